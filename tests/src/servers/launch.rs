//! Starts servers and controllers as separate processes, and waits until they are ready.
//!
//! A *case* is a recorded conformance test.

use std::{
    ffi::OsString,
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use serde_json::Value;
use tempfile::TempDir;
use tokio::{process::Command, time::sleep};

use crate::{
    case::{Case, ServerOptions, field},
    servers::{
        http::{Client, HttpError, Target},
        process::{Process, ProcessError},
        tls::{self, TrustError},
    },
};

/// The administrator's bearer token for the servers that the tests start.
pub const TOKEN: &str = "admintoken";
const READY_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(15);
/// How many times a start is attempted. A start fails if another process takes the chosen port before the server binds it.
pub(crate) const MAX_START_ATTEMPTS: usize = 3;
/// The text that precedes the lab's port in its output.
const LAB_PORT_PREFIX: &str = "The API server listens on https://127.0.0.1:";
/// The controllers log the port on which they serve metrics and readiness. These texts precede that port, one for each log format.
const ADMIN_PORT_PREFIXES: [&str; 3] = [
    "metrics and readiness address=127.0.0.1:",
    "\"metrics and readiness\" address=127.0.0.1:",
    "\"metrics and readiness\",\"address\":\"127.0.0.1:",
];
/// The name of the garbage collector. This controller runs inside the lab, whereas a case's other controllers run in a separate process.
pub const GARBAGE_COLLECTOR: &str = "garbage-collector-controller";

/// A failure to start a server or the controllers.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    /// The process fails.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// A request got no response.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The TLS configuration cannot be built.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// Files cannot be written, or no port is free.
    #[error("cannot prepare to start a process: {0}")]
    Prepare(#[from] std::io::Error),
}

/// How a server is started.
#[derive(Debug, Clone)]
pub enum Launcher {
    /// Run this project's binary as a lab.
    Binary(PathBuf),
    /// Run a shell command in which `{port}`, `{cidrs}`, `{node-ports}`, `{token}` and `{dir}` are replaced.
    Shell(String),
}

/// A running server with its working directory.
#[derive(Debug)]
pub struct Server {
    /// The process.
    pub process: Process,
    /// The server's address and credentials.
    pub target: Target,
    /// The server's temporary working directory.
    pub dir: TempDir,
}

impl Server {
    /// Sends the server SIGTERM, and fails if it does not exit within the grace period.
    pub async fn stop(self) -> Result<(), LaunchError> {
        self.process.terminate().await?;
        Ok(())
    }
}

/// Reserves a port for a server that takes seconds to start.
///
/// The port is left in `TIME_WAIT`, so for a minute Linux does not give it to other tests that bind port 0. The server can still bind the
/// port with `SO_REUSEADDR`.
pub(crate) fn free_port() -> std::io::Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let _client = TcpStream::connect(address)?;
    // The side that closes first enters `TIME_WAIT`.
    drop(listener.accept()?);
    Ok(address.port())
}

impl Launcher {
    /// Starts a server for a case, and waits for the initial objects that every case expects.
    pub async fn server(&self, case: &Case) -> Result<Server, LaunchError> {
        let needs_garbage_collector = case.controllers.iter().any(|name| name == GARBAGE_COLLECTOR);
        let controllers = if needs_garbage_collector { GARBAGE_COLLECTOR } else { "none" };
        let server = self.start(&case.server, &["--controllers", controllers]).await?;
        wait_for_start_objects(&server).await?;
        Ok(server)
    }

    /// Starts a server and waits until it is ready. The arguments in `extra_flags` apply only to our binary.
    pub async fn start(&self, options: &ServerOptions, extra_flags: &[&str]) -> Result<Server, LaunchError> {
        let mut attempts = 1;
        loop {
            match self.try_start(options, extra_flags).await {
                Err(LaunchError::Process(ProcessError::Ended { .. })) if attempts < MAX_START_ATTEMPTS => {
                    attempts += 1;
                }
                result => return result,
            }
        }
    }

    async fn try_start(&self, options: &ServerOptions, extra_flags: &[&str]) -> Result<Server, LaunchError> {
        let dir = tempfile::tempdir()?;
        let (mut command, port) = match self {
            Self::Binary(binary) => {
                // The path must be absolute, because the server runs in its own working directory.
                let mut command = Command::new(std::path::absolute(binary)?);
                command.args(lab_arguments(options)).args(extra_flags);
                (command, None)
            }
            Self::Shell(template) => {
                let (mut command, port) = (Command::new("sh"), free_port()?);
                let line = expand_template(template, port, options, dir.path());
                command.arg("-c").arg(format!("exec {line}"));
                (command, Some(port))
            }
        };
        command.env("TMPDIR", dir.path()).current_dir(dir.path());
        let mut process = Process::start(command, &dir.path().join("server.log"))?;
        let port = match port {
            Some(port) => port,
            None => wait_for_printed_port(&mut process, &[LAB_PORT_PREFIX]).await?,
        };
        let target = Target::new(
            &format!("https://127.0.0.1:{port}"),
            tls::trusting_any_server()?,
            Some(TOKEN.to_owned()),
        )?;
        wait_ready(&mut process, &target).await?;
        Ok(Server { process, target, dir })
    }
}

/// The arguments with which the lab is started for cases.
fn lab_arguments(options: &ServerOptions) -> Vec<OsString> {
    let text = [
        "lab",
        "--secure-port=0",
        "--service-cluster-ip-range",
        &options.service_cidrs.join(","),
        "--service-node-port-range",
        &options.node_port_range,
        "--token",
        TOKEN,
    ];
    text.iter().map(OsString::from).collect()
}

fn expand_template(template: &str, port: u16, options: &ServerOptions, dir: &Path) -> String {
    template
        .replace("{port}", &port.to_string())
        .replace("{cidrs}", &options.service_cidrs.join(","))
        .replace("{node-ports}", &options.node_port_range)
        .replace("{token}", TOKEN)
        .replace("{dir}", &dir.to_string_lossy())
}

/// Waits until a process prints its port after one of `prefixes`, and returns the port.
///
/// The process chooses its own port. If the test chose the port, an unrelated process could bind it first and get the test's requests.
pub(crate) async fn wait_for_printed_port(
    process: &mut Process,
    prefixes: &[&str],
) -> Result<u16, LaunchError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let output = process.output();
        if let Some(port) = prefixes.iter().find_map(|prefix| port_after(&output, prefix)) {
            return Ok(port);
        }
        process.check_running()?;
        if Instant::now() > deadline {
            return Err(process.not_ready(format!("its output does not contain {}PORT", prefixes[0])).into());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs a command that starts controllers, and waits until they are ready. Their output goes to the file `log`.
pub async fn start_controllers(mut command: Command, log: &Path) -> Result<Process, LaunchError> {
    // Turn off the shutdown delay, during which a webhook would keep serving after SIGTERM.
    command.arg("--secure-port=0").env("SCM_SHUTDOWN_DELAY_DURATION", "0s");
    let mut process = Process::start(command, log)?;
    wait_for_printed_port(&mut process, &ADMIN_PORT_PREFIXES).await?;
    let admin_target = secure_port(&process)?;
    wait_ready(&mut process, &admin_target).await?;
    Ok(process)
}

/// Returns the address at which `process` serves metrics and readiness. The process must come from [`start_controllers`].
pub fn secure_port(process: &Process) -> Result<Target, LaunchError> {
    let output = process.output();
    let port =
        ADMIN_PORT_PREFIXES.iter().find_map(|prefix| port_after(&output, prefix)).ok_or_else(|| {
            process.not_ready(format!("its output does not contain {}PORT", ADMIN_PORT_PREFIXES[0]))
        })?;
    Ok(Target::new(&format!("https://127.0.0.1:{port}"), tls::trusting_any_server()?, None)?)
}

/// Parses the port that follows `prefix` in the output. If the output ends with the digits, more digits may follow, so this returns `None`.
fn port_after(output: &str, prefix: &str) -> Option<u16> {
    let (_, rest) = output.split_once(prefix)?;
    rest.split_once(|c: char| !c.is_ascii_digit())?.0.parse().ok()
}

/// Waits until `/readyz` returns 200.
pub(crate) async fn wait_ready(process: &mut Process, target: &Target) -> Result<(), LaunchError> {
    let client = Client::new(target.clone());
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let reason = match client.get("/readyz").await {
            Ok((200, _)) => return Ok(()),
            Ok((code, body)) => format!("/readyz returned {code}: {body}"),
            Err(error) => error.to_string(),
        };
        process.check_running()?;
        if Instant::now() > deadline {
            return Err(process.not_ready(reason).into());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the namespace, the Service, the IPAddress and the ServiceCIDR that every case begins with.
async fn wait_for_start_objects(server: &Server) -> Result<(), LaunchError> {
    let client = Client::new(server.target.clone());
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let Some(missing) = missing_start_object(&client).await? else { return Ok(()) };
        if Instant::now() > deadline {
            return Err(server.process.not_ready(format!("{missing} does not exist")).into());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the first initial object that does not exist yet.
pub async fn missing_start_object(client: &Client) -> Result<Option<&'static str>, HttpError> {
    const NETWORKING: &str = "/apis/networking.k8s.io/v1";
    if client.get("/api/v1/namespaces/default").await?.0 != 200 {
        return Ok(Some("the namespace default"));
    }
    let (code, service) = client.get("/api/v1/namespaces/default/services/kubernetes").await?;
    let Some(address) = field(&service, "spec.clusterIP").and_then(Value::as_str).filter(|_| code == 200)
    else {
        return Ok(Some("the service kubernetes"));
    };
    if client.get(&format!("{NETWORKING}/ipaddresses/{address}")).await?.0 != 200 {
        return Ok(Some("the IPAddress of the service kubernetes"));
    }
    let (_, cidr) = client.get(&format!("{NETWORKING}/servicecidrs/kubernetes")).await?;
    let ready = field(&cidr, "status.conditions").and_then(Value::as_array).is_some_and(|conditions| {
        conditions.iter().any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
    });
    Ok(if ready { None } else { Some("the condition Ready of the ServiceCIDR kubernetes") })
}

/// The controllers of a case, which all run in one process.
#[derive(Debug)]
pub struct Controllers {
    binary: PathBuf,
    arguments: Vec<String>,
    dir: PathBuf,
    process: Option<Process>,
}

impl Controllers {
    /// Prepares controllers for the server at a plain-HTTP URL. Their files are written to `dir`.
    pub fn new(binary: PathBuf, case: &Case, server_url: &str, dir: &Path) -> Result<Self, LaunchError> {
        let kubeconfig = dir.join("controllers.kubeconfig");
        std::fs::write(&kubeconfig, kubeconfig_text(server_url))?;
        let names: Vec<&str> =
            case.controllers.iter().map(String::as_str).filter(|name| *name != GARBAGE_COLLECTOR).collect();
        let mut arguments = vec![
            "run".to_owned(),
            format!("--kubeconfig={}", kubeconfig.display()),
            format!("--controllers={}", names.join(",")),
            "--leader-elect=false".to_owned(),
        ];
        arguments.extend(case.controller_args.iter().map(|(flag, value)| match value {
            Value::String(text) => format!("--{flag}={text}"),
            value => format!("--{flag}={value}"),
        }));
        Ok(Self { binary, arguments, dir: dir.to_owned(), process: None })
    }

    /// Starts the controllers and waits until they are ready.
    pub async fn start(&mut self) -> Result<(), LaunchError> {
        let mut command = Command::new(std::path::absolute(&self.binary)?);
        command.args(&self.arguments).env("TMPDIR", &self.dir);
        self.process = Some(start_controllers(command, &self.dir.join("controllers.log")).await?);
        Ok(())
    }

    /// Stops the controllers gracefully.
    pub async fn stop(&mut self) -> Result<(), LaunchError> {
        if let Some(process) = self.process.take() {
            process.terminate().await?;
        }
        Ok(())
    }

    /// Returns the process ID while the controllers run.
    pub(crate) fn id(&self) -> Option<u32> {
        self.process.as_ref()?.id()
    }

    /// Fails if the controllers were started and have exited.
    pub fn check(&mut self) -> Result<(), LaunchError> {
        self.process.as_mut().map_or(Ok(()), |process| Ok(process.check_running()?))
    }
}

/// Returns an administrator's kubeconfig for a server. If the server uses TLS, its certificate is not verified.
pub fn kubeconfig_text(server_url: &str) -> String {
    kubeconfig_as(server_url, None)
}

/// Like `kubeconfig_text`, but the administrator impersonates `user` if that is set.
pub fn kubeconfig_as(server_url: &str, user: Option<&str>) -> String {
    let user = user.map_or_default(|user| format!("    as: {user}\n"));
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: c\n\
         clusters:\n- name: c\n  cluster:\n    server: {server_url}\n    insecure-skip-tls-verify: true\n\
         users:\n- name: u\n  user:\n    token: {TOKEN}\n{user}\
         contexts:\n- name: c\n  context:\n    cluster: c\n    user: u\n"
    )
}
