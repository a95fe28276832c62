//! `lab --demo` creates a Service of every type in the namespace `demo`, and shows their addresses, ports and endpoints.
//!
//! With simulated nodes it also runs a Deployment, replaces one pod and crashes all three. The output fits on two screens of 80 columns,
//! and the user can run every command that it shows. Running the demo again on the same data directory reuses the existing objects.

mod bands;
mod load_balancer;
mod objects;
mod outage;
mod slicing;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use service_api::keys;
use service_api::keys::MANAGED_BY;
use thiserror::Error;

pub use self::load_balancer::LoadBalancers;
use self::objects::{broken_service, deployment, legacy_slice, services};
pub use self::slicing::show_slicing;
use crate::local::{DEPLOYMENTS, GroupResource, Local, NODES, PODS};
use crate::registry::error::ApiError;
use crate::registry::object::meta;
use crate::registry::table::text_table;
use crate::registry::verbs::Api;
use crate::workloads::replicas;

const NAMESPACE: &str = "demo";
const NAMESPACES: GroupResource = ("", "namespaces");
const SERVICES: GroupResource = ("", "services");
const SLICES: GroupResource = ("discovery.k8s.io", "endpointslices");
/// How long the demo waits for allocations, pods or endpoints before it continues without them.
const WAIT_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The table of endpoints is cut off after this many rows, but terminating endpoints are always shown.
const MAX_ROWS: usize = 4;

/// Why the demo failed.
#[derive(Debug, Error)]
pub enum DemoError {
    /// The lab rejected an object.
    #[error("cannot create {what}: {reason}")]
    Rejected {
        /// The kind and the name.
        what: String,
        /// The API server's error response.
        reason: ApiError,
    },
    /// The text could not be printed.
    #[error("cannot print the demo: {0}")]
    Output(#[from] io::Error),
}

/// Where the demo runs and how kubectl finds it.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a> {
    /// The kubeconfig that the lab wrote.
    pub kubeconfig: &'a Path,
    /// How many simulated nodes there will be; the demo waits for them.
    pub nodes: usize,
}

/// Creates the demo's objects and prints them. Returns the LoadBalancer Service's address if a node announces it.
///
/// # Errors
/// Fails if the lab rejects an object, or if the output is closed. An object that already exists is not an error.
pub async fn tour(
    api: &Arc<Api>,
    access: Access<'_>,
    load_balancers: LoadBalancers,
    out: &mut (impl Write + Send),
) -> Result<Option<IpAddr>, DemoError> {
    let demo = Demo::new(api);
    demo.create_namespace(NAMESPACE).await?;
    // An earlier demo may have been stopped during its outage.
    demo.set_out_of_memory(false);
    demo.create_service_pool()?;
    if load_balancers != LoadBalancers::Pending {
        demo.create_pool()?;
    }
    if access.nodes > 0 {
        demo.wait(NODES, None, |nodes| nodes.len() >= access.nodes).await;
        demo.create(DEPLOYMENTS, "Deployment", NAMESPACE, &deployment("hello", 3))?;
    }
    for service in services().into_iter().chain([broken_service()]) {
        demo.create(SERVICES, "Service", NAMESPACE, &service)?;
    }
    demo.create(SLICES, "EndpointSlice", NAMESPACE, &legacy_slice(demo.is_ipv6("legacy-api")))?;
    demo.wait(SERVICES, Some(NAMESPACE), |services| !services.iter().any(is_pending)).await;
    if load_balancers != LoadBalancers::Pending {
        demo.wait_for_address().await;
    }
    writeln!(out, "\nThe namespace {NAMESPACE} has a Service of every type:")?;
    demo.show(out, "Service", SERVICES)?;
    let announced = demo.show_load_balancer(out, load_balancers).await?;
    demo.show_bands(out)?;
    if access.nodes > 0 {
        demo.wait(PODS, Some(NAMESPACE), |pods| pods.iter().filter(|pod| is_ready(pod)).count() >= 3).await;
        demo.show_endpoints(out).await?;
        demo.create(DEPLOYMENTS, "Deployment", NAMESPACE, &deployment("hallo", 1))?;
    }
    Ok(announced)
}

/// Ends the demo with four things to try and the link to the web UI. `program` is the command that runs this binary, and
/// `announced` is the address that [`tour`] returned.
///
/// # Errors
/// When the output is closed.
pub fn suggest(
    out: &mut impl Write,
    access: Access<'_>,
    program: &str,
    link: Option<&str>,
    announced: Option<IpAddr>,
) -> Result<(), DemoError> {
    let kubectl = |command| format!("kubectl -n {NAMESPACE} {command}");
    let (last_suggestion, command) = match announced {
        Some(address) => {
            ("Connect to the load balancer", format!("curl 'http://{}/'", SocketAddr::new(address, 80)))
        }
        None if access.nodes > 0 => {
            ("Add pods until hello needs a second slice", kubectl("scale deployment hello --replicas=120"))
        }
        None => ("List the Services and their endpoints", kubectl("get services,endpointslices")),
    };
    let warning = "The lab has its own CA, so your browser will warn about the certificate.";
    let link = link.map_or_default(|link| format!("\nWeb UI: {link}\n{warning}\n"));
    // The commands are pasted together. They have no comments, because an interactive zsh would run those.
    let text = format!(
        "
The lab keeps serving until Ctrl-C. Four things to try in another terminal:
1. Draw the history of hello from the lab's log, and list all outages.
2. Test the allocators and the endpoint controllers.
3. Find out why the Service \"broken\" has no endpoints.
4. {last_suggestion}.
  export KUBECONFIG={}
  {program} logs --timeline --object {NAMESPACE}/hello
  {program} logs --outages
  {program} verify
  {program} explain service {NAMESPACE}/broken
  {command}
{link}",
        shell_path(access.kubeconfig)
    );
    out.write_all(text.as_bytes())?;
    Ok(out.flush()?)
}

/// Formats a path as one word of a shell command. The path is made absolute, so that the command works in any directory.
pub fn shell_path(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).display().to_string();
    if path.chars().all(|character| character.is_alphanumeric() || "/._-+".contains(character)) {
        return path;
    }
    format!("'{}'", path.replace('\'', r"'\''"))
}

struct Demo {
    local: Local,
    /// The timeout of each wait.
    wait_timeout: Duration,
}

impl Demo {
    fn new(api: &Arc<Api>) -> Self {
        Self { local: Local::new(Arc::clone(api), "lab-demo"), wait_timeout: WAIT_TIMEOUT }
    }

    fn create(
        &self,
        kind: GroupResource,
        name: &str,
        namespace: &str,
        object: &Value,
    ) -> Result<(), DemoError> {
        match self.local.create(kind, namespace, object) {
            Err(reason) if reason.code() != 409 => {
                Err(DemoError::Rejected { what: format!("{name} {}", meta(object, "name")), reason })
            }
            _ => Ok(()),
        }
    }

    /// Creates a namespace. An earlier lab may have stopped while it was deleting the namespace, so this first waits for that deletion to
    /// finish.
    async fn create_namespace(&self, name: &str) -> Result<(), DemoError> {
        let is_terminating = |namespace: &Value| {
            meta(namespace, "name") == name && !meta(namespace, "deletionTimestamp").is_empty()
        };
        self.wait(NAMESPACES, None, |namespaces| !namespaces.iter().any(is_terminating)).await;
        self.create(NAMESPACES, "Namespace", "", &json!({"metadata": {"name": name}}))
    }

    /// Whether the Service's primary IP family is IPv6.
    fn is_ipv6(&self, service: &str) -> bool {
        let service = self.local.get(SERVICES, NAMESPACE, service);
        service.is_some_and(|service| service.pointer("/spec/ipFamilies/0") == Some(&json!("IPv6")))
    }

    /// Prints the `kubectl get` command for `resource`, followed by its table without the last column, AGE.
    fn show(&self, out: &mut impl Write, kind: &str, resource: GroupResource) -> Result<(), DemoError> {
        let objects = self.local.list(resource, Some(NAMESPACE));
        writeln!(out, "$ kubectl -n {NAMESPACE} get {}", resource.1)?;
        for row in text_table(kind, &objects, false, Timestamp::now()).lines() {
            writeln!(out, "{}", row.rsplit_once("  ").map_or(row, |(rest, _age)| rest.trim_end()))?;
        }
        Ok(())
    }

    /// Waits until `done` returns true for the list of objects of this `kind`. Returns false on a timeout.
    async fn wait(
        &self,
        kind: GroupResource,
        namespace: Option<&str>,
        done: impl Fn(&[Value]) -> bool,
    ) -> bool {
        let wait = async {
            while !done(&self.local.list(kind, namespace)) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(self.wait_timeout, wait).await.is_ok()
    }

    /// Deletes one pod of the Service `hello`, and shows the Service's endpoints while that pod terminates. Then causes an outage.
    async fn show_endpoints(&self, out: &mut (impl Write + Send)) -> Result<(), DemoError> {
        if !self
            .wait(SLICES, Some(NAMESPACE), |slices| ready_endpoints(slices) >= 3 && have_same_pods(slices))
            .await
        {
            return self.explain_missing_endpoints(out);
        }
        // Delete the pod on the first node. That node shares its zone with the third node, so both zones keep a ready endpoint.
        let pods = self.local.list(PODS, Some(NAMESPACE));
        let first_node_pod = pods
            .iter()
            .filter(|pod| is_ready(pod) && meta(pod, "name").starts_with("hello-"))
            .min_by_key(|&pod| pod["spec"]["nodeName"].as_str());
        let Some(pod) = first_node_pod else { return Ok(()) };
        self.replace_pod(out, pod).await?;
        writeln!(out, " Then all pods run out of memory.")?;
        self.cause_outage().await;
        Ok(())
    }

    /// Prints why there are no endpoints to show.
    fn explain_missing_endpoints(&self, out: &mut impl Write) -> Result<(), DemoError> {
        let slices = self.local.list(SLICES, Some(NAMESPACE));
        let has_managed_slices = slices.iter().any(|slice| {
            slice.pointer("/metadata/labels").is_some_and(|labels| labels[MANAGED_BY] == keys::SLICE_MANAGER)
        });
        if !has_managed_slices {
            let text = "No EndpointSlice controller runs here, so the Services have no endpoints.";
            return Ok(writeln!(out, "\n{text}")?);
        }
        let count = ready_endpoints(&slices);
        writeln!(
            out,
            "\nAfter {} s Service hello has {count} ready endpoints, not three:\n",
            WAIT_TIMEOUT.as_secs()
        )?;
        self.show(out, "EndpointSlice", SLICES)
    }

    async fn replace_pod(&self, out: &mut (impl Write + Send), pod: &Value) -> Result<(), DemoError> {
        let name = meta(pod, "name");
        let uid = meta(pod, "uid");
        // In a reused data directory, the Service may have no `trafficDistribution`, or the nodes may have no zones.
        let slices = self.local.list(SLICES, Some(NAMESPACE));
        let has_hints = endpoints(&slices).any(|endpoint| endpoint["hints"].is_object());
        let preference = if has_hints { "prefers the client's zone" } else { "has no zone hints" };
        writeln!(out, "\nhello {preference}. A deleted pod serves while it terminates:\n")?;
        // The pod may already be gone.
        let _ = self.local.delete(PODS, (NAMESPACE, name), None, Some(uid));
        let terminating =
            |slices: &[Value]| conditions_of(slices, uid).is_some_and(|found| found["terminating"] == true);
        self.show_endpoints_when(out, terminating).await?;
        let replaced = |slices: &[Value]| {
            conditions_of(slices, uid).is_none() && ready_endpoints(slices) >= 3 && have_same_pods(slices)
        };
        let outcome =
            if self.wait(SLICES, Some(NAMESPACE), replaced).await { "has been" } else { "has not been" };
        Ok(write!(out, "\nSeconds later, that pod {outcome} replaced.")?)
    }

    /// Waits for the endpoints of Service `hello` to satisfy `done`, and prints them.
    async fn show_endpoints_when(
        &self,
        out: &mut (impl Write + Send),
        done: impl Fn(&[Value]) -> bool,
    ) -> Result<(), DemoError> {
        let has_arrived = self.wait(SLICES, Some(NAMESPACE), done).await;
        let slices = self.local.list(SLICES, Some(NAMESPACE));
        let columns = [
            ("ENDPOINT", "/addresses/0"),
            ("READY", "/conditions/ready"),
            ("SERVING", "/conditions/serving"),
            ("TERMINATING", "/conditions/terminating"),
            ("ZONE HINT", "/hints/forZones/0/name"),
            ("POD", "/targetRef/name"),
        ];
        let (shown, omitted): (Vec<_>, Vec<_>) = endpoints(&slices)
            .enumerate()
            .partition(|(row, endpoint)| *row < MAX_ROWS || endpoint["conditions"]["terminating"] == true);
        let rows = shown.into_iter().map(|(_, endpoint)| {
            columns.map(|(_, path)| match endpoint.pointer(path) {
                Some(Value::String(text)) => text.clone(),
                Some(value) => value.to_string(),
                None => "<none>".to_owned(),
            })
        });
        write_table(out, columns.map(|(heading, _)| heading), rows)?;
        if !omitted.is_empty() {
            writeln!(out, "(and {} more)", omitted.len())?;
        }
        if !has_arrived {
            writeln!(out, "(The change did not arrive within {} s.)", WAIT_TIMEOUT.as_secs())?;
        }
        Ok(())
    }
}

/// Prints aligned columns.
fn write_table<const N: usize>(
    out: &mut impl Write,
    headings: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> io::Result<()> {
    let rows: Vec<_> = std::iter::once(headings.map(str::to_owned)).chain(rows).collect();
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or_default());
    for row in &rows {
        let cells: Vec<_> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        writeln!(out, "{}", cells.join("  ").trim_end())?;
    }
    Ok(())
}

/// Whether a Service still waits for the allocation controller. Checking the cluster IP is enough, because the controller writes the node
/// ports in the same update.
fn is_pending(service: &Value) -> bool {
    let spec = &service["spec"];
    spec["type"] != "ExternalName" && spec["clusterIP"].as_str().is_none_or(str::is_empty)
}

fn is_ready(pod: &Value) -> bool {
    meta(pod, "deletionTimestamp").is_empty() && replicas::is_ready(pod)
}

/// Counts the ready endpoints of Service `hello`.
fn ready_endpoints(slices: &[Value]) -> usize {
    endpoints(slices).filter(|endpoint| endpoint.pointer("/conditions/ready") == Some(&json!(true))).count()
}

fn endpoints(slices: &[Value]) -> impl Iterator<Item = &Value> {
    endpoints_of(slices, "hello")
}

/// Whether the demo's Services list the same pods. They can differ briefly, because each Service is reconciled separately.
fn have_same_pods(slices: &[Value]) -> bool {
    let pods = |service| -> BTreeSet<_> {
        endpoints_of(slices, service).map(|endpoint| endpoint["targetRef"]["uid"].as_str()).collect()
    };
    ["hello-np", "hello-lb", "hello-headless"].into_iter().all(|service| pods(service) == pods("hello"))
}

fn endpoints_of<'a>(slices: &'a [Value], service: &'static str) -> impl Iterator<Item = &'a Value> {
    slices
        .iter()
        .filter(move |slice| {
            slice.pointer("/metadata/labels").is_some_and(|labels| labels[keys::SERVICE_NAME] == service)
        })
        .flat_map(|slice| slice["endpoints"].as_array().into_iter().flatten())
}

fn conditions_of<'a>(slices: &'a [Value], uid: &str) -> Option<&'a Value> {
    endpoints(slices)
        .find(|endpoint| endpoint.pointer("/targetRef/uid").is_some_and(|target_uid| target_uid == uid))?
        .get("conditions")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn shell_path_quotes_a_path_with_special_characters() {
        assert_eq!(shell_path(Path::new("/tmp/lab-1/kubeconfig")), "/tmp/lab-1/kubeconfig");
        assert_eq!(shell_path(Path::new("/Ann's $files/kc")), r"'/Ann'\''s $files/kc'");
    }

    #[tokio::test]
    async fn a_long_table_is_cut_but_keeps_the_terminating_endpoint() {
        let demo = Demo::new(&testing::api());
        demo.create_namespace(NAMESPACE).await.unwrap();
        let endpoint = |host| json!({"addresses": [format!("10.1.0.{host}")], "conditions": {"terminating": host == 30}});
        let slice = json!({
            "metadata": {"name": "hello", "labels": {"kubernetes.io/service-name": "hello"}},
            "addressType": "IPv4", "endpoints": (1..=50).map(endpoint).collect::<Vec<_>>(),
        });
        demo.create(SLICES, "EndpointSlice", NAMESPACE, &slice).unwrap();
        let mut shown = Vec::new();
        demo.show_endpoints_when(&mut shown, |_| true).await.unwrap();
        let text = String::from_utf8(shown).unwrap();
        assert!(text.contains("10.1.0.30") && text.ends_with("(and 45 more)\n"), "{text}");
    }

    #[tokio::test]
    async fn the_demo_shows_every_service_type_and_can_run_twice() {
        let api = testing::api();
        let access = Access { kubeconfig: Path::new("/tmp/lab.kubeconfig"), nodes: 0 };
        let mut shown = Vec::new();
        for _ in 0..2 {
            shown.clear();
            tour(&api, access, LoadBalancers::Pending, &mut shown).await.unwrap();
            suggest(&mut shown, access, "service-controller-manager", None, None).unwrap();
        }
        let text = String::from_utf8(shown).unwrap();
        for expected in [
            "NodePort",
            "80:30080/TCP",
            "<pending>",
            "hello-lb is pending: load-balancer-controller does not serve it",
            "None",
            "ghcr.io",
            "ServicePool demo",
            "export KUBECONFIG=/tmp/lab.kubeconfig",
        ] {
            assert!(text.contains(expected), "{expected} is missing in:\n{text}");
        }
        let local = Local::new(api, "test");
        assert_eq!(local.list(SERVICES, Some(NAMESPACE)).len(), 7);
    }
}
