//! Tests of the headers that requests carry, and of how an unusable server is reported.

use std::os::unix::fs::PermissionsExt as _;

use kube::config::{ExecConfig, InClusterError};
use rstest::rstest;
use service_tls::reload::FILE_PERIOD;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    task::JoinHandle,
};

use super::{error::describe_in_cluster_error, *};

/// Starts a server for one request. The server's task returns the request's head: its request line and headers.
async fn serve(response: &'static str, credentials: AuthInfo) -> (Client, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let head = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        stream.write_all(response.as_bytes()).await.unwrap();
        String::from_utf8(head).unwrap()
    });
    let mut config = Config::new(url.parse().unwrap());
    config.default_retry = false;
    config.auth_info = credentials;
    (client(config, Source::default(), ClientHooks::default()).await.unwrap(), head)
}

#[rstest]
#[case::custom_agent(Some("custom-agent"), "custom-agent")]
#[case::default_agent(None, connection::USER_AGENT)]
#[tokio::test]
async fn a_request_has_one_user_agent(#[case] custom_agent: Option<&str>, #[case] expected: &str) {
    let (client, head) = serve("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}", AuthInfo::default()).await;
    let mut request = http::Request::get("/version");
    if let Some(custom_agent) = custom_agent {
        request = request.header(http::header::USER_AGENT, custom_agent);
    }
    client.request_text(request.body(Vec::new()).unwrap()).await.unwrap();
    let head = head.await.unwrap();
    let agents: Vec<&str> = head.lines().filter_map(|line| line.strip_prefix("user-agent: ")).collect();
    assert_eq!(agents, [expected]);
}

#[rstest]
#[case::busy(429, usize::MAX, true)]
#[case::rbac_is_not_loaded(403, 5, true)]
#[case::the_version_is_forbidden(403, usize::MAX, true)]
#[case::authentication_is_not_ready(401, 5, true)]
#[case::wrong_credentials(401, usize::MAX, false)]
#[tokio::test(start_paused = true)]
async fn startup_fails_only_if_the_server_keeps_returning_401(
    #[case] code: u16,
    #[case] times: usize,
    #[case] starts: bool,
) {
    let mut codes = std::iter::repeat_n(code, times);
    let server = tower::service_fn(move |_: Request<Body>| {
        let version = serde_json::to_vec(&k8s_openapi::apimachinery::pkg::version::Info::default()).unwrap();
        let (code, body) = codes.next().map_or((200, version), |code| (code, b"no".to_vec()));
        std::future::ready(http::Response::builder().status(code).body(Body::from(body)))
    });
    assert_eq!(wait_for_server(&Client::new(server, "default"), "url").await.is_ok(), starts);
}

#[rstest]
#[case::without_an_inline_token(None)]
#[case::with_an_inline_token("older".parse().ok())]
#[tokio::test]
async fn a_token_file_is_sent_without_its_line_ending(#[case] inline_token: Option<String>) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, "secret\n").unwrap();
    let credentials = AuthInfo {
        token: inline_token.map(Into::into),
        token_file: Some(file.display().to_string()),
        ..AuthInfo::default()
    };
    let (client, head) = serve("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}", credentials).await;
    client.request_text(http::Request::get("/version").body(Vec::new()).unwrap()).await.unwrap();
    let head = head.await.unwrap();
    let sent: Vec<&str> = head.lines().filter_map(|line| line.strip_prefix("authorization: ")).collect();
    assert_eq!(sent, ["Bearer secret"]);
}

#[test]
fn the_inline_token_is_used_if_the_token_file_is_missing() {
    let mut credentials =
        AuthInfo { token_file: Some("/nowhere/token".into()), token: None, ..AuthInfo::default() };
    assert!(token_file(&mut credentials.clone()).unwrap_err().to_string().contains("/nowhere/token"));
    credentials.token = Some("kept".to_owned().into());
    assert!(token_file(&mut credentials).unwrap().is_none() && credentials.token.is_some());
}

#[test]
fn a_token_with_a_line_ending_is_rejected_without_a_panic() {
    let mut config = Config::new("https://somewhere".parse().unwrap());
    config.auth_info.token = Some("hunter2\n".into());
    let error = build_session_blocking(config, watch::Sender::new(0)).err();
    std::assert_matches!(error, Some(ClusterError::Unsendable(_)));
}

#[rstest]
fn a_password_in_the_url_is_removed(#[values("https", "ftp")] scheme: &str) {
    let mut source =
        Source { address: Some(format!("{scheme}://me:hunter2@somewhere")), ..Source::default() };
    let shown = source.read().map_or_else(|error| error.to_string(), |config| config.cluster_url.to_string());
    assert!(shown.contains("://somewhere") && !shown.contains("hunter2"), "{shown}");
}

/// Returns the error of connecting with `command` as the credential plugin.
async fn plugin_error(command: &str) -> String {
    let exec = ExecConfig {
        command: Some(command.to_owned()),
        install_hint: Some("get it\n  from us\n".into()),
        ..serde_json::from_str(
            r#"{"apiVersion": "client.authentication.k8s.io/v1", "interactiveMode": "Never"}"#,
        )
        .unwrap()
    };
    let mut config = Config::new("https://somewhere".parse().unwrap());
    config.auth_info.exec = Some(exec);
    client(config, Source::default(), ClientHooks::default()).await.err().unwrap().to_string()
}

#[tokio::test]
async fn a_plugin_failure_reports_the_install_hint_or_stderr() {
    let missing = plugin_error("/nowhere/login").await;
    for part in ["\"/nowhere/login\"", "No such file", "get it from us"] {
        assert!(missing.contains(part), "{missing}");
    }
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("login");
    std::fs::write(&program, "#!/bin/sh\necho no session >&2\necho log in first >&2\nexit 3\n").unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).unwrap();
    let failing = plugin_error(&program.display().to_string()).await;
    assert!(
        failing.ends_with("login\" of the kubeconfig failed (exit status: 3): no session log in first"),
        "{failing}"
    );
}

#[tokio::test(start_paused = true)]
async fn waiting_for_a_silent_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let client =
        client(Config::new(url.parse().unwrap()), Source::default(), ClientHooks::default()).await.unwrap();
    let error = wait_for_server(&client, &url).await.unwrap_err();
    std::assert_matches!(error, ClusterError::Silent { .. });
}

#[test]
fn in_cluster_errors_name_the_missing_variable_or_file() {
    let unset = InClusterError::ReadEnvironmentVariable(std::env::VarError::NotPresent);
    assert!(describe_in_cluster_error(&unset).contains("KUBERNETES_SERVICE_HOST"));
    let file = InClusterError::ReadDefaultNamespace(std::io::ErrorKind::NotFound.into());
    assert!(describe_in_cluster_error(&file).contains("serviceaccount/namespace"));
}

/// Starts a server that accepts any request that carries the token in the file `accepted_token_file`.
async fn server_with_token(accepted_token_file: PathBuf) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            let token = std::fs::read_to_string(&accepted_token_file).unwrap();
            let has_token =
                String::from_utf8(head).unwrap().contains(&format!("authorization: Bearer {token}\r\n"));
            let (status, body) = if has_token {
                (
                    "200 OK",
                    r#"{"gitVersion": "v1", "major": "1", "minor": "36", "gitCommit": "", "gitTreeState": "",
                "buildDate": "", "goVersion": "", "compiler": "", "platform": ""}"#,
                )
            } else {
                ("401 Unauthorized", r#"{"message": "Unauthorized", "code": 401}"#)
            };
            let length = body.len();
            let response =
                format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    url
}

/// Writes a kubeconfig in which the context `c` uses `server`, and the context `d` uses another server. Both use `user`.
fn write_kubeconfig(file: &Path, server: &str, user: &str, current: &str) {
    let text = format!(
        r#"{{"current-context": "{current}", "users": [{{"name": "u", "user": {user}}}],
        "clusters": [{{"name": "c", "cluster": {{"server": "{server}"}}}}, {{"name": "d", "cluster": {{"server": "http://d"}}}}],
        "contexts": [{{"name": "c", "context": {{"cluster": "c", "user": "u"}}}},
        {{"name": "d", "context": {{"cluster": "d", "user": "u"}}}}]}}"#
    );
    std::fs::write(file, text).unwrap();
}

async fn is_accepted(client: &Client) -> bool {
    client.apiserver_version().await.is_ok()
}

/// Returns the user section of a kubeconfig: either an inline token, or a plugin in `dir` that prints the expected token.
fn kubeconfig_user(dir: &Path, use_plugin: bool, token: &str) -> String {
    if !use_plugin {
        return format!(r#"{{"token": "{token}"}}"#);
    }
    let program = dir.join("login");
    let credential = r#"'{"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential", "status": {"token": "%s"}}'"#;
    let script = format!("#!/bin/sh\nprintf {credential} \"$(cat '{}/accepted-token')\"\n", dir.display());
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).unwrap();
    r#"{"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": "./login", "interactiveMode": "Never"}}"#
        .to_owned()
}

#[rstest]
#[case::in_the_file(false)]
#[case::from_a_command(true)]
#[tokio::test]
async fn credentials_are_reloaded_after_a_rejection(#[case] use_plugin: bool) {
    let dir = tempfile::tempdir().unwrap();
    let (accepted_token_file, file) = (dir.path().join("accepted-token"), dir.path().join("kubeconfig"));
    std::fs::write(&accepted_token_file, "one").unwrap();
    let url = server_with_token(accepted_token_file.clone()).await;
    write_kubeconfig(&file, &url, &kubeconfig_user(dir.path(), use_plugin, "one"), "c");
    let client = connect(Some(file.as_path()), ClientHooks::default(), ContentType::default()).await.unwrap();
    std::fs::write(&accepted_token_file, "two").unwrap();
    // The current context changes to `d` too, but the client must keep using the context `c`.
    write_kubeconfig(&file, &url, &kubeconfig_user(dir.path(), use_plugin, "two"), "d");
    assert!(!is_accepted(&client).await, "the credentials must not be reloaded before a rejection");
    let accepted = async { while !is_accepted(&client).await {} };
    tokio::time::timeout(Duration::from_mins(1), accepted).await.unwrap();
}

#[test]
fn a_changed_server_in_the_kubeconfig_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kubeconfig");
    write_kubeconfig(&file, "http://one:1", "{}", "c");
    let mut source = Source { files: vec![file.clone()], ..Source::default() };
    source.read().unwrap();
    write_kubeconfig(&file, "http://two:1", "{}", "c");
    let error = source.read().unwrap_err().to_string();
    assert!(error.contains("changed from http://one:1/ to http://two:1/"), "{error}");
}

#[tokio::test]
async fn a_hanging_plugin_does_not_block_the_runtime() {
    let dir = tempfile::tempdir().unwrap();
    let (program, file) = (dir.path().join("login"), dir.path().join("kubeconfig"));
    // The plugin blocks until the test writes to the FIFO.
    let script = format!("#!/bin/sh\nmkfifo '{0}/go'\ncat '{0}/go'\nexit 1\n", dir.path().display());
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).unwrap();
    let user = r#"{"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": "./login", "interactiveMode": "Never"}}"#;
    write_kubeconfig(&file, "http://127.0.0.1:1", user, "c");
    let fifo = dir.path().join("go");
    let plugin_started = async {
        let start = std::time::Instant::now();
        while !fifo.exists() {
            assert!(start.elapsed() < std::time::Duration::from_mins(2), "the plugin does not start");
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        connected = connect(Some(file.as_path()), ClientHooks::default(), ContentType::default()) => panic!("{:?}", connected.err()),
        () = plugin_started => {}
    }
    std::fs::write(&fifo, "").unwrap();
}

#[tokio::test]
async fn a_token_that_is_invalid_in_a_header_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kubeconfig");
    write_kubeconfig(&file, "http://127.0.0.1:1", r#"{"token": "one\ntwo"}"#, "c");
    let error = connect(Some(file.as_path()), ClientHooks::default(), ContentType::default())
        .await
        .err()
        .unwrap()
        .to_string();
    assert!(error.contains("http://127.0.0.1:1/") && error.contains("line end"), "{error}");
}

#[rstest]
#[case::in_its_last_minute(59, 1)]
#[case::expired(-1, 2)]
#[tokio::test]
async fn a_plugin_runs_again_only_when_its_token_has_expired(#[case] seconds_left: i64, #[case] runs: usize) {
    let dir = tempfile::tempdir().unwrap();
    let path_of = |name| dir.path().join(name);
    std::fs::write(path_of("accepted-token"), "one").unwrap();
    let url = server_with_token(path_of("accepted-token")).await;
    let expiry = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(seconds_left);
    // Later tokens have no expiry.
    let script = format!(
        r#"[ -e "$RUNS" ] || more=', "expirationTimestamp": "{expiry}"'; echo >> "$RUNS"; printf '{{"status": {{"token": "one"%s}}}}' "$more""#
    );
    let user = serde_json::json!({"exec": {"command": "sh", "args": ["-c", script], "env": [{"name": "RUNS", "value": path_of("runs")}]}});
    write_kubeconfig(&path_of("kubeconfig"), &url, &user.to_string(), "c");
    let client =
        connect(Some(path_of("kubeconfig").as_path()), ClientHooks::default(), ContentType::default())
            .await
            .unwrap();
    for _ in 0..5 {
        assert!(is_accepted(&client).await);
    }
    assert_eq!(std::fs::read_to_string(path_of("runs")).unwrap().lines().count(), runs);
}

#[test]
fn kubeconfig_files_are_merged_and_the_first_value_wins() {
    let dir = tempfile::tempdir().unwrap();
    let files = ["empty", "unset", "current", "first", "second"].map(|name| dir.path().join(name));
    std::fs::write(&files[0], "").unwrap();
    std::fs::write(&files[1], "current-context: \"\"\nclusters: null\n").unwrap();
    std::fs::write(&files[2], "current-context: c\n").unwrap();
    write_kubeconfig(&files[3], "http://one:1", "{}", "d");
    write_kubeconfig(&files[4], "http://two:1", "{}", "d");
    let mut source = Source { files: files.to_vec(), ..Source::default() };
    assert_eq!(source.read().unwrap().cluster_url, "http://one:1/");
    let mut overridden = Source { address: Some("three:1".into()), server: None, ..source.clone() };
    assert_eq!(overridden.read().unwrap().cluster_url, "https://three:1/");
    std::fs::write(&files[4], "clusters: 7").unwrap();
    let error = source.read().unwrap_err().to_string();
    assert!(error.starts_with(&format!("kubeconfig {}: ", files[4].display())), "{error}");
}

#[tokio::test]
async fn an_http_proxy_gets_a_connect_request_with_its_credentials() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut config = Config::new("http://api.invalid:8080".parse().unwrap());
    config.proxy_url = Some(format!("http://me:p%40ss@{}", listener.local_addr().unwrap()).parse().unwrap());
    let client = client(config, Source::default(), ClientHooks::default()).await.unwrap();
    tokio::spawn(async move { client.apiserver_version().await });
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    assert!(head.starts_with("CONNECT api.invalid:8080 ") && head.contains("Basic bWU6cEBzcw=="), "{head}");
}

#[rstest]
#[tokio::test]
async fn a_socks_proxy_is_asked_for_the_servers_name(#[values("socks5", "socks5h", "SOCKS5H")] scheme: &str) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut config = Config::new("http://api.invalid:8080".parse().unwrap());
    config.proxy_url = Some(format!("{scheme}://{}", listener.local_addr().unwrap()).parse().unwrap());
    let client = client(config, Source::default(), ClientHooks::default()).await.unwrap();
    tokio::spawn(async move { client.apiserver_version().await });
    let (mut stream, _) = listener.accept().await.unwrap();
    let (mut greeting, mut request) = ([0; 3], [0; 18]);
    stream.read_exact(&mut greeting).await.unwrap();
    stream.write_all(&[5, 0]).await.unwrap();
    stream.read_exact(&mut request).await.unwrap();
    assert_eq!((greeting, &request), ([5, 1, 0], b"\x05\x01\x00\x03\x0bapi.invalid\x1f\x90"));
}

#[rstest]
#[case("socks5://proxy", "proxy:1080")]
#[case("socks5h://me:secret@[fd00::1]/", "[fd00::1]:1080")]
#[case("socks5h://proxy:9050", "proxy:9050")]
fn a_socks_proxy_has_the_default_port_of_socks(#[case] url: &str, #[case] expected: &str) {
    assert_eq!(transport::socks_address(&url.parse().unwrap()).authority().unwrap(), expected);
}

#[tokio::test]
async fn an_unsupported_proxy_is_reported_without_its_password() {
    let mut config = Config::new("http://api.invalid".parse().unwrap());
    config.proxy_url = Some("socks4://me:secret@proxy.invalid".parse().unwrap());
    let error = client(config, Source::default(), ClientHooks::default()).await.err().unwrap().to_string();
    assert!(error.contains("\"socks4\" is not supported") && !error.contains("secret"), "{error}");
}

#[test]
fn a_kubeconfig_beyond_a_limit_gets_a_plain_message() {
    let message = |file: &std::path::Path| {
        let (file, source) =
            kubeconfig::read(&[file.to_owned()], None, None, &proxy::Environment::default()).unwrap_err();
        ClusterError::Kubeconfig { file, source }.to_string()
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("x: [{}]", "0,".repeat(250_000))).unwrap();
    assert!(
        message(file.path())
            .ends_with("exceeds the limit of 250000 values once its YAML aliases are expanded")
    );
    file.as_file().set_len(1 << 30).unwrap();
    assert!(message(file.path()).contains("the file exceeds the limit of 64 MiB"));
}

#[rstest]
#[case::syntax("   x: [")]
#[case::wrong_type("    exec: 7")]
fn a_kubeconfig_error_names_the_line_but_no_credentials(#[case] last_line: &str) {
    let rest = "current-context: c\ncontexts: [{name: c, context: {cluster: c, user: u}}]\n\
        clusters: [{name: c, cluster: {server: 'https://api.invalid'}}]\n";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("users:\n- name: u\n  user:\n    token: hunter2\n{last_line}\n{rest}"))
        .unwrap();
    let mut source = Source { files: vec![file.path().to_owned()], ..Source::default() };
    let error = source.read().unwrap_err().to_string();
    assert!(error.contains("line 5") && !error.contains("hunter2"), "{error}");
}

#[test]
fn the_empty_entries_that_kubectl_config_writes_are_accepted() {
    let text = "clusters: [{name: empty, cluster: {server: ''}}]
contexts: [{name: empty, context: {cluster: '', namespace: x, user: ''}}]
preferences: {}
users:
- {name: empty, user: {}}
- {name: provider, user: {auth-provider: {config: {}, name: oidc}}}
- {name: old, user: {auth-provider: { config: null, name: gcp}}}
- {name: json, user: {auth-provider: {\"name\": \"gcp\", \"config\": null}}}
- {name: plugin, user: {exec: {args: null, command: login, env: null, interactiveMode: IfAvailable}}}
";
    let dir = tempfile::tempdir().unwrap();
    let files = ["unused", "used"].map(|name| dir.path().join(name));
    std::fs::write(&files[0], text).unwrap();
    write_kubeconfig(&files[1], "http://one:1", "{}", "c");
    let mut source = Source { files: files.to_vec(), ..Source::default() };
    assert_eq!(source.read().unwrap().cluster_url, "http://one:1/");
}

#[rstest]
#[case("v1.29.4-eks-036c24b", true)]
#[case("v1.9.0", true)]
#[case("v1.30.0+k3s1", false)]
#[case("v2.0.0", false)]
#[case("v0.0.0-master", false)]
#[case("unknown", false)]
fn old_versions_are_recognised(#[case] version: &str, #[case] unsupported: bool) {
    assert_eq!(is_unsupported(version), unsupported);
}

#[tokio::test]
async fn a_token_review_is_not_sent_to_another_host_without_tls() {
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut config = Config::new("http://api.invalid".parse().unwrap());
    config.proxy_url = Some(format!("http://{}", proxy.local_addr().unwrap()).parse().unwrap());
    let client = client(config, Source::default(), ClientHooks::default()).await.unwrap();
    let review = Request::post("/apis/authentication.k8s.io/v1/tokenreviews?").body(Vec::new()).unwrap();
    let error = client.request_text(review).await.unwrap_err().to_string();
    assert!(error.contains("not sent for review"), "{error}");
}

/// Writes a kubeconfig whose inline client certificate expires at the start of `year`.
fn write_kubeconfig_with_certificate(file: &Path, server: &str, year: i32) {
    use base64::prelude::*;

    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(year, 1, 1);
    let user = serde_json::json!({
        "client-certificate-data": BASE64_STANDARD.encode(params.self_signed(&key).unwrap().pem()),
        "client-key-data": BASE64_STANDARD.encode(key.serialize_pem()),
    });
    write_kubeconfig(file, server, &user.to_string(), "c");
}

#[tokio::test]
async fn a_rejection_names_the_file_and_the_date_of_an_expired_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let [accepted_token_file, file] = ["accepted-token", "kubeconfig"].map(|name| dir.path().join(name));
    std::fs::write(&accepted_token_file, "another").unwrap();
    write_kubeconfig_with_certificate(&file, &server_with_token(accepted_token_file).await, 2020);
    let error =
        connect_as_kubectl(Some(file.as_path()), ClientHooks::default()).await.err().unwrap().to_string();
    let fault = format!("the client certificate from {} expired at 2020-01-01T00:00:00Z", file.display());
    assert!(error.ends_with(&format!("rejected the credentials: Unauthorized; {fault}")), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_expired_certificate_is_logged_and_its_renewal_is_loaded_without_a_rejection() {
    let dir = tempfile::tempdir().unwrap();
    let [log, other, file] = ["log", "other", "kubeconfig"].map(|name| dir.path().join(name));
    let writer = Arc::new(std::fs::File::create(&log).unwrap());
    let _log = tracing::subscriber::set_default(
        tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish(),
    );
    std::fs::write(&other, "current-context: c").unwrap();
    write_kubeconfig_with_certificate(&file, "http://127.0.0.1:1", 2020);
    let source = Source {
        files: vec![other, file.clone()],
        in_use: Arc::new(CredentialsInUse::monitored()),
        ..Source::default()
    };
    let _client = build(source, ClientHooks::default()).await.unwrap();
    let certificate_expiry = || {
        let credential =
            service_tls::expiry::monitored().into_iter().find(|found| Path::new(&found.file) == file);
        credential.unwrap().validity.not_after.to_string()
    };
    sleep(3 * FILE_PERIOD).await;
    assert_eq!(certificate_expiry(), "2020-01-01T00:00:00Z");

    write_kubeconfig_with_certificate(&file, "http://127.0.0.1:1", 2200);
    sleep(3 * FILE_PERIOD).await;
    assert_eq!(certificate_expiry(), "2200-01-01T00:00:00Z");
    let text = std::fs::read_to_string(log).unwrap();
    let line =
        format!("the client certificate has expired; renew it file={file:?} not_after=2020-01-01T00:00:00Z");
    assert_eq!((text.matches(&line).count(), text.matches("reloaded").count()), (1, 1), "{text}");
}

#[tokio::test]
async fn valid_credentials_are_replaced_only_by_ones_that_the_server_accepts() {
    use base64::prelude::*;

    let dir = tempfile::tempdir().unwrap();
    let [accepted_token_file, file] = ["accepted-token", "kubeconfig"].map(|name| dir.path().join(name));
    let [old, new] = [r#"{"exp": 8000000000}"#, r#"{"exp": 9000000000}"#]
        .map(|claims| format!("header.{}.signature", BASE64_URL_SAFE_NO_PAD.encode(claims)));
    std::fs::write(&accepted_token_file, &old).unwrap();
    let url = server_with_token(accepted_token_file.clone()).await;
    write_kubeconfig(&file, &url, &kubeconfig_user(dir.path(), false, &old), "c");
    let mut source = Source { files: vec![file.clone()], ..Source::default() };
    let _client = build(source.clone(), ClientHooks::default()).await.unwrap();

    write_kubeconfig(&file, &url, &kubeconfig_user(dir.path(), false, &new), "c");
    let too_early = follow::needs_new_session(&mut source, Timestamp::now()).await;
    std::assert_matches!(too_early, Err(ClusterError::Refused { .. }));
    std::fs::write(&accepted_token_file, &new).unwrap();
    assert!(follow::needs_new_session(&mut source, Timestamp::now()).await.unwrap());
}
