//! `lab`: starts the embedded API server and its controllers, and prints how to connect to it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::{Request, header};
use ipnet::IpNet;
use kube::api::PostParams;
use kube::{Api, Client};
use prometheus_client::registry::Registry;
use service_allocators::NodePortRange;
use service_api::address::Family;
use service_api::crds;
use service_commands::explain::ClusterExplainer;
use service_controller::controller::ControllerId;
use service_controller::selection::{
    ENDPOINT_CONTROLLERS, GARBAGE_COLLECTOR, NAMESPACE, ROOT_CA, SERVICE_ACCOUNT,
};
use service_controller::shutdown;
use service_lab_apiserver::http::auth::Token;
use service_lab_apiserver::registry::{self, Allocation};
use service_lab_apiserver::server::{self, Bound, Controllers, LabConfig};
use service_lab_simulator::demo::{self, Access, LoadBalancers};
use service_lab_simulator::{self as simulator, nodes};
use service_telemetry::trace;
use service_web::{Reconciles, WebUi};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use super::lab_demo::Demo;
use super::private_directory::{self, PrivateDirectory};
use super::{CommandError, controllers, lab_network};
use crate::args::{AllocationMode, LabArgs};
use crate::web_ui;

/// How long the lab's controllers wait before they remove a terminating ServiceCIDR that is no longer in use.
const SERVICE_CIDR_GRACE: Duration = Duration::from_secs(1);
const KUBECONFIG: &str = "kubeconfig";
const DEMO_NODES: usize = 3;
const DEMO_ZONES: [&str; 2] = ["zone-a", "zone-b"];
/// The workload resources. The simulator creates the pods of these workloads.
const WORKLOADS: [(&str, &str); 5] = [
    ("apps", "daemonsets"),
    ("apps", "deployments"),
    ("apps", "replicasets"),
    ("apps", "statefulsets"),
    ("batch", "jobs"),
];

/// Runs the lab until a signal arrives.
pub(super) async fn run(mut args: LabArgs) -> Result<(), CommandError> {
    let reconciles = Reconciles::default();
    trace::start(&args.logging, args.demo, Some(service_web::lines::layer(reconciles.clone())))?;
    args.check()?;
    let token = args.token()?;
    extend_star(&mut args);
    controllers::warn_about_foreign_controllers(&args.controllers.selection);
    let shutdown = shutdown::on_signal_or_hangup().map_err(CommandError::Signals)?;
    let location = KubeconfigLocation::choose(&args)?;
    let config = config(&args, token, location.file.clone());
    // Invalid nodes are reported before the data directory changes, although only that directory knows their final IP families.
    nodes::simulated_nodes(&nodes(&args), &families(&config.service_cidrs))?;
    let lab_server = server::build(config).await?;
    let requested_nodes = nodes::simulated_nodes(&nodes(&args), &families(lab_server.service_cidrs()))?;
    let simulated_nodes = resumed_nodes(&args, &lab_server).unwrap_or(requested_nodes);
    let node_count = simulated_nodes.len();
    let has_load_balancers = args.controllers.selection.enables(ControllerId::LoadBalancer);
    if has_load_balancers || args.controllers.selection.has_star() {
        install_pool_definition(client(&lab_server)).await;
    }
    warn_about_inactive_kinds(&args, node_count, &lab_server.api().registry);
    let network = if args.network {
        let command: Vec<String> =
            args.proxy_command.iter().flat_map(|line| line.split_whitespace()).map(str::to_owned).collect();
        let load_balancer = has_load_balancers.then(|| args.features.load_balancer.clone());
        Some(
            lab_network::create(
                lab_server.api(),
                &simulated_nodes,
                lab_server.service_cidrs(),
                &command,
                load_balancer,
            )
            .await?,
        )
    } else {
        None
    };
    let (api, client) = (lab_server.api(), client(&lab_server));
    let web_ui = web_ui(&args, &lab_server, client.clone(), reconciles.clone(), shutdown.clone());
    lab_server.mount(service_web::ROOT, web_ui.router());
    print_connection_info(&args, node_count, &lab_server, &location.file, &web_ui);
    // A link to the web UI can be used only once, so the demo prints a new link at its end.
    let demo_link = args.demo.then(|| web_ui.link(&lab_server.url(), lab_server.token().reveal()));
    let prober = network.as_ref().map(lab_network::Network::prober);
    let network_task = network.map(|network| {
        network.print_access_info();
        lab_server.serve_pods(network.pods());
        tokio::spawn(network.run(
            connect_address(lab_server.address()),
            client.clone(),
            location.file.clone(),
            shutdown.clone(),
        ))
    });
    let node_ports = lab_server.node_ports();
    let server_task = tokio::spawn(lab_server.run(shutdown.clone()));
    let simulator_task =
        tokio::spawn(simulator::run(Arc::clone(&api), simulated_nodes, prober, shutdown.clone()));
    let controllers_task = tokio::spawn(run_controllers(&args, node_ports, client.clone(), shutdown.clone()));
    if let Some(link) = demo_link {
        let access = Access { kubeconfig: &location.file, nodes: node_count };
        // The demo's Service has no load balancer class, so a controller that is limited to a class leaves it pending.
        let load_balancers =
            match (has_load_balancers && args.features.load_balancer.class().is_none(), args.network) {
                (false, _) => LoadBalancers::Pending,
                (true, false) => LoadBalancers::Assigned,
                (true, true) => LoadBalancers::Announced,
            };
        let demo = Demo { args: &args, access, load_balancers, reconciles, link };
        tokio::select! {
            shown = demo.run(&api) => shown?,
            () = shutdown.cancelled() => {}
        }
    }
    let controllers_result =
        controllers_task.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
    shutdown.cancel();
    // The server stops only on the shutdown signal. A panic in one of these tasks terminates the process.
    for task in [Some(server_task), Some(simulator_task), network_task].into_iter().flatten() {
        task.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
    }
    api.store.close()?;
    Ok(controllers_result?)
}

/// Makes `--controllers=*` stand for more controllers, because the lab always has their CRDs. load-balancer-controller is included only in
/// the demo. It adds a condition to every LoadBalancer Service, which would make the lab differ from a plain cluster.
fn extend_star(args: &mut LabArgs) {
    let selection = &mut args.controllers.selection;
    selection.extend_star([ControllerId::PortRanges, ControllerId::Pools]);
    selection.extend_star((args.allocation == AllocationMode::Reconcile).then_some(ControllerId::Allocation));
    selection.extend_star(args.demo.then_some(ControllerId::LoadBalancer));
}

/// Makes the API server warn about objects that this lab stores but does not act on. Each warning names the flag that enables the missing
/// feature.
fn warn_about_inactive_kinds(args: &LabArgs, node_count: usize, registry: &registry::Registry) {
    if node_count == 0 {
        for (group, resource) in WORKLOADS {
            let warning = "this lab has no nodes, so workloads get no pods; start it with --nodes 3";
            registry.warn_on_create(group, resource, warning);
        }
    }
    // If the user selected the controllers explicitly, load-balancer-controller may be running in another process, so there is no warning.
    let selection = &args.controllers.selection;
    if selection.has_star() && !args.demo && selection.entry(ControllerId::LoadBalancer.name()).is_none() {
        let warning = "this lab does not assign load balancer addresses; start it with \
                       --controllers='*,load-balancer-controller'";
        registry.warn_on_create(crds::GROUP, "loadbalancerpools", warning);
        if args.network {
            registry.warn_about_load_balancers(
                "this lab does not assign load balancer addresses; use the node port, or start the lab with --demo",
            );
        }
    }
}

/// Creates the CRD of LoadBalancerPool, unless the data directory already contains that CRD.
async fn install_pool_definition(client: Client) {
    match Api::all(client).create(&PostParams::default(), &crds::load_balancer_definition()).await {
        Ok(_) => {}
        Err(kube::Error::Api(status)) if status.is_already_exists() => {}
        Err(error) => tracing::warn!(%error, "failed to install the LoadBalancerPool CRD"),
    }
}

/// Returns the address at which local programs reach a server that listens on `listen_address`.
pub(super) fn connect_address(listen_address: SocketAddr) -> SocketAddr {
    let ip = match listen_address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listen_address.port())
}

/// Creates an in-process client that calls the server's router directly, without a port or TLS.
fn client(lab_server: &Bound) -> Client {
    let bearer = header::HeaderValue::from_str(&format!("Bearer {}", lab_server.token().reveal()));
    let service = lab_server.router().map_request(move |mut request: Request<kube::client::Body>| {
        if let Ok(bearer) = &bearer {
            request.headers_mut().insert(header::AUTHORIZATION, bearer.clone());
        }
        request
    });
    Client::new(service, "default")
}

/// Creates the web UI, which reads the cluster through `client`.
fn web_ui(
    args: &LabArgs,
    lab_server: &Bound,
    client: Client,
    reconciles: Reconciles,
    shutdown: CancellationToken,
) -> WebUi {
    let settings = service_web::Settings {
        title: format!("lab on {}", lab_server.address()),
        node_ports: lab_server.node_ports(),
        hosts: Vec::new(),
        slice_limits: web_ui::slice_limits(&args.sync),
        linger: web_ui::LINGER,
        shutdown,
    };
    let authorizer = Arc::new(web_ui::TokenAuthorizer(lab_server.token().clone()));
    let explainer = ClusterExplainer::new(
        client.clone(),
        args.sync.max_endpoints_per_slice.get().into(),
        args.features.endpoints.options(),
    );
    WebUi::new(client, authorizer, Arc::new(explainer), reconciles, settings)
}

/// Returns a future that runs the enabled controllers of the Service control plane until the server shuts down.
fn run_controllers(
    args: &LabArgs,
    node_ports: NodePortRange,
    client: Client,
    shutdown: CancellationToken,
) -> impl Future<Output = Result<(), service_client::error::Error>> + use<> {
    let mut settings = controllers::settings(&args.sync, &args.controllers.selection);
    // A short grace period is enough, because the lab's allocator sees every change to a range immediately.
    settings.service_cidr_grace = SERVICE_CIDR_GRACE;
    let (ports, sharing) = (node_ports, args.node_port_sharing.into());
    let selection = &args.controllers.selection;
    let ledger = controllers::ledger_settings(selection, ports, sharing);
    let set = controllers::build_set(settings, ledger, selection, &args.features, &mut Registry::default());
    Box::pin(set.run(client, shutdown))
}

fn config(args: &LabArgs, token: Option<String>, kubeconfig: PathBuf) -> LabConfig {
    let ranges = args.service_cluster_ip_range.as_ref();
    LabConfig {
        bind_address: args.bind_address,
        port: args.secure_port,
        service_cidrs: ranges
            .map_or_else(|| LabConfig::local().service_cidrs, |given| given.as_slice().to_vec()),
        resume_service_cidrs: ranges.is_none(),
        node_ports: args.service_node_port_range.unwrap_or_default(),
        resume_node_ports: args.service_node_port_range.is_none(),
        port_sharing: args.node_port_sharing.into(),
        allocation: match args.allocation {
            AllocationMode::Transaction => Allocation::Transaction,
            AllocationMode::Reconcile => Allocation::Reconcile,
        },
        data_dir: args.data_dir.clone(),
        token: token.map(Token::new),
        controllers: Controllers {
            garbage_collector: args.controllers.selection.enables_name(GARBAGE_COLLECTOR),
            namespaces: args.controllers.selection.enables_name(NAMESPACE),
            accounts: args.controllers.selection.enables_name(SERVICE_ACCOUNT),
            root_ca: args.controllers.selection.enables_name(ROOT_CA),
        },
        event_ttl: args.event_ttl.0,
        kubeconfig: Some(kubeconfig),
        ..LabConfig::local()
    }
}

/// The simulated nodes. The demo has nodes and zones by default.
fn nodes(args: &LabArgs) -> nodes::Settings {
    let count = if args.demo && args.nodes == 0 { DEMO_NODES } else { args.nodes.into() };
    let zones = if args.demo && args.zones.is_empty() {
        DEMO_ZONES.map(str::to_owned).into()
    } else {
        args.zones.clone()
    };
    nodes::Settings { count, zones }
}

/// The nodes that are stored in the data directory. Returns `None` if no nodes are stored, or if the flags specify nodes or zones.
fn resumed_nodes(args: &LabArgs, lab_server: &Bound) -> Option<Vec<nodes::SimulatedNode>> {
    if args.nodes > 0 || !args.zones.is_empty() {
        return None;
    }
    let families = args.service_cluster_ip_range.is_some().then(|| families(lab_server.service_cidrs()));
    Some(nodes::stored(lab_server.api(), families.as_deref())).filter(|stored| !stored.is_empty())
}

/// The IP families of nodes and pods. They are the families of the Service ranges, in the same order.
fn families(ranges: &[IpNet]) -> Vec<Family> {
    ranges.iter().map(|range| Family::of(range.addr())).collect()
}

/// Prints how to reach the server. This is the command's output, not its log.
fn print_connection_info(
    args: &LabArgs,
    node_count: usize,
    lab_server: &Bound,
    kubeconfig: &Path,
    web_ui: &WebUi,
) {
    println!("The API server listens on {}.", lab_server.url());
    if lab_server.address().ip().is_unspecified() {
        println!("{}", remote_access_hint(&lab_server.external_addresses(), lab_server.address().port()));
    }
    println!("Point kubectl at it: export KUBECONFIG={}", demo::shell_path(kubeconfig));
    println!("Web UI: {}", web_ui.link(&lab_server.url(), lab_server.token().reveal()));
    if node_count == 0 {
        println!("This lab has no nodes, so workloads get no pods. Add --nodes 3, or try --demo.");
    }
    if !args.demo && ENDPOINT_CONTROLLERS.into_iter().all(|each| args.controllers.selection.enables(each)) {
        let disabled = ENDPOINT_CONTROLLERS.map(ControllerId::name).join(",-");
        println!(
            "This lab publishes endpoints itself. To let `run` publish them instead, add --controllers='*,-{disabled}'."
        );
    }
    println!("Press Ctrl-C to stop.");
}

/// Describes how other machines reach a server that listens on all addresses. `detected` lists this machine's addresses.
fn remote_access_hint(detected: &[SocketAddr], port: u16) -> String {
    let urls: Vec<String> = detected.iter().map(|address| format!("https://{address}")).collect();
    if urls.is_empty() {
        return format!(
            "Listening on all addresses. Other hosts can connect to port {port} with the token and --tls-server-name localhost."
        );
    }
    format!(
        "Listening on all addresses. Other hosts can connect to {} with the token; port {port} on any other address also requires --tls-server-name localhost.",
        urls.join(" or ")
    )
}

/// The location of the kubeconfig. If the file is in a temporary directory, dropping this value removes that directory.
struct KubeconfigLocation {
    file: PathBuf,
    _temporary: Option<PrivateDirectory>,
}

impl KubeconfigLocation {
    fn choose(args: &LabArgs) -> Result<Self, CommandError> {
        if let Some(file) = &args.kubeconfig_out {
            return Ok(Self { file: file.clone(), _temporary: None });
        }
        if let Some(dir) = &args.data_dir {
            return Ok(Self { file: dir.join(KUBECONFIG), _temporary: None });
        }
        let parent_dir = std::env::temp_dir();
        private_directory::remove_abandoned(&parent_dir);
        let dir = PrivateDirectory::new(&parent_dir).map_err(CommandError::TemporaryDirectory)?;
        Ok(Self { file: dir.path().join(KUBECONFIG), _temporary: Some(dir) })
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::tests::parse;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        lab: LabArgs,
    }

    fn is_enabled(line: &str, controller: ControllerId) -> bool {
        let mut args = parse::<CommandLine>(line.split(' ')).unwrap().lab;
        extend_star(&mut args);
        args.controllers.selection.enables(controller)
    }

    #[rstest::rstest]
    #[case::default("*", true)]
    #[case::none("none", false)]
    #[case::another("endpointslice-controller", false)]
    #[case::without("*,-service-allocation-controller", false)]
    fn the_allocation_controller_runs_only_if_the_controllers_flag_includes_it(
        #[case] selection: &str,
        #[case] runs: bool,
    ) {
        let line = format!("lab --allocation=reconcile --controllers={selection}");
        assert_eq!(is_enabled(&line, ControllerId::Allocation), runs);
    }

    #[rstest::rstest]
    #[case("lab", false)]
    #[case("lab --controllers=*,load-balancer-controller", true)]
    #[case("lab --demo", true)]
    #[case("lab --demo --controllers=*,-load-balancer-controller", false)]
    #[case("lab --demo --controllers=none", false)]
    fn load_balancer_controller_runs_by_name_or_in_the_demo(#[case] line: &str, #[case] runs: bool) {
        assert_eq!(is_enabled(line, ControllerId::LoadBalancer), runs);
        assert!(!is_enabled(line, ControllerId::EndpointHealth));
    }

    #[test]
    fn the_remote_access_hint_lists_the_detected_addresses() {
        let known = ["192.0.2.7:6443".parse().unwrap(), "[2001:db8::7]:6443".parse().unwrap()];
        let hint = remote_access_hint(&known, 6443);
        assert!(
            hint.contains("to https://192.0.2.7:6443 or https://[2001:db8::7]:6443 with the token"),
            "{hint}"
        );
        assert!(remote_access_hint(&[], 6443).contains("connect to port 6443"));
    }
}
