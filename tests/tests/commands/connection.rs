//! Tests how the kubeconfig and the environment affect the first request of `run`. One loopback listener acts as both the API server
//! and the HTTP proxy.

use rstest::rstest;
use serde_json::{Value, json};
use service_tests::{eventually::eventually, servers::process::Process};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    process::Command,
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    head
}

/// Starts `run`. Returns the head (request line and headers) of its first request, and the log of the process. If `run` opens a proxy
/// tunnel, the head of the `CONNECT` request is followed by the head of the first request through the tunnel.
///
/// In the arguments, `LISTENER` stands for the listener's URL.
async fn first_request(cluster: Value, user: Value, variables: &[(&str, &str)]) -> (String, String) {
    let (listener, dir) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), tempfile::tempdir().unwrap());
    let url = format!("http://{}", listener.local_addr().unwrap());
    let kubeconfig = json!({"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": cluster}], "users": [{"name": "u", "user": user}]});
    std::fs::write(dir.path().join("kubeconfig"), kubeconfig.to_string().replace("LISTENER", &url)).unwrap();
    std::fs::write(dir.path().join("token"), "hunter2").unwrap();
    let mut command = Command::new(BINARY);
    command.args(["run", "--secure-port=0", "--kubeconfig=kubeconfig"]).current_dir(&dir).env_clear();
    command.envs(variables.iter().map(|(name, value)| (name, value.replace("LISTENER", &url))));
    let mut process = Process::start(command, &dir.path().join("log")).unwrap();

    let mut stream = tokio::select! {
        accepted = listener.accept() => accepted.unwrap().0,
        error = eventually("a request", async || process.check_running().err()) => panic!("{error}"),
    };
    let mut head = read_head(&mut stream).await;
    if head.starts_with("CONNECT ") {
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        head += &read_head(&mut stream).await;
    }
    process.signal("TERM").await.unwrap();
    (head, process.ended().await.unwrap().1)
}

#[rstest]
#[case::token(json!({"token": "hunter2"}))]
#[case::token_file(json!({"tokenFile": "token"}))]
#[case::password(json!({"username": "me", "password": "hunter2"}))]
#[case::plugin(json!({"exec": {"command": "/bin/echo", "args": [r#"{"status": {"token": "hunter2"}}"#]}}))]
#[case::provider(json!({"auth-provider": {"name": "oidc", "config": {"id-token": "hunter2"}}}))]
#[tokio::test]
async fn plain_http_carries_credentials_only_on_loopback(#[case] mut user: Value) {
    user["as"] = "viewer".into();
    for (server, master, is_sent) in [
        ("LISTENER", "", true),
        ("https://api.invalid", "LISTENER", true),
        ("http://api.invalid", "", false),
        ("https://api.invalid", "http://api.invalid", false),
    ] {
        let cluster = json!({"server": server, "proxy-url": "LISTENER"});
        let (head, log) = first_request(cluster, user.clone(), &[("SCM_MASTER", master)]).await;
        assert_eq!(head.contains("authorization: "), is_sent, "{head}");
        assert!(head.contains("impersonate-user: viewer"), "{head}");
        let warning = if is_sent { "plain HTTP to a loopback address" } else { "not sending credentials" };
        assert!(log.contains(warning) && !log.contains("hunter2"), "{log}");
    }
}

#[rstest]
#[case("LISTENER", ",127.0.0.1")]
#[case("LISTENER", "127.0.0.1,")]
#[case("LISTENER", "10/8,<local>, ,a:b")]
#[case("not a URL", "")]
#[tokio::test]
async fn proxy_variables_that_kubectl_tolerates_are_accepted(#[case] proxy: &str, #[case] no_proxy: &str) {
    let variables = [("HTTPS_PROXY", proxy), ("NO_PROXY", no_proxy)];
    let (head, _) = first_request(json!({"server": "LISTENER"}), json!({}), &variables).await;
    assert!(head.starts_with("GET /version"), "{head}");
}

#[rstest]
#[tokio::test]
async fn no_proxy_does_not_affect_the_proxy_of_a_kubeconfig(#[values("*", ",")] no_proxy: &str) {
    let cluster = json!({"server": "LISTENER", "proxy-url": "LISTENER"});
    let (head, _) = first_request(cluster, json!({}), &[("NO_PROXY", no_proxy)]).await;
    assert!(head.starts_with("CONNECT "), "{head}");
}

#[tokio::test]
async fn run_explains_that_it_ignores_the_default_kubeconfig() {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join(".kube")).unwrap();
    std::fs::write(home.path().join(".kube/config"), "").unwrap();
    let mut command = Command::new(BINARY);
    let output =
        command.args(["run", "--secure-port=0"]).env_clear().env("HOME", home.path()).output().await.unwrap();
    let log = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(log.contains("ignores ~/.kube/config") && log.contains("--context"), "{log}");
}
