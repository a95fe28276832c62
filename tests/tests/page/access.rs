//! Tests a browser's session with `run --page` on kube-apiserver, through a forwarded port.

use serde_json::{Value, json};
use service_tests::cli::browser::Browser;
use service_tests::eventually::eventually;
use service_tests::require;
use service_tests::servers::account::{Account, path};
use service_tests::servers::api_server::{ASSETS, ApiServer, ranges};
use service_tests::servers::external_controllers::{ExternalControllers, SERVICES};
use service_tests::servers::lab::service;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use crate::viewer::BINARY;

/// Forwards another loopback port to `target`, as `kubectl port-forward` does. Returns the URL of the web UI there.
async fn forward(target: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/page/", listener.local_addr().unwrap());
    forward_from(listener, target);
    url
}

pub(crate) fn forward_from(listener: TcpListener, target: String) {
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(&target).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
}

/// Opens `/page/` on another port of the same address, and returns the request that arrives there.
async fn request_to_another_port(browser: &Browser) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/page/", listener.local_addr().unwrap());
    let serve = async {
        let (mut stream, mut request) = (listener.accept().await.unwrap().0, Vec::new());
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }
        stream
            .write_all(b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<p>Another application")
            .await
            .unwrap();
        String::from_utf8(request).unwrap()
    };
    let (request, opened) = tokio::join!(serve, browser.open(&url));
    opened.unwrap();
    request
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs kube-apiserver and chromedriver"]
async fn a_session_stays_on_its_port_survives_a_failing_review_and_ends_with_its_role() {
    let server = ApiServer::real(require::variable(ASSETS).into(), &ranges()).await.unwrap();
    let cluster = ExternalControllers::on(server, BINARY, Account::Controllers, &["--page"]).await.unwrap();
    let rbac = "rbac.authorization.k8s.io/v1";
    let role = json!({"apiVersion": rbac, "kind": "ClusterRole", "metadata": {"name": "viewer"},
        "rules": [{"verbs": ["get"], "nonResourceURLs": ["/page/"]}]});
    let binding = json!({"apiVersion": rbac, "kind": "ClusterRoleBinding", "metadata": {"name": "viewer"},
        "roleRef": {"kind": "ClusterRole", "name": "viewer"}, "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": "viewer"}]});
    for object in [&role, &binding] {
        cluster.server.apply(object).await.unwrap();
    }
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    cluster.send("POST", accounts, &json!({"metadata": {"name": "viewer"}})).await.unwrap();
    let issued =
        cluster.send("POST", &format!("{accounts}/viewer/token"), &json!({"spec": {}})).await.unwrap();
    let get =
        async |path| cluster.get_from_controllers(path, issued["status"]["token"].as_str()).await.unwrap();
    let (_, link) = get("/page/link").await;
    let (address, key) = link.trim().trim_start_matches("https://").split_once("/page/").expect(&link);
    let url = forward(address.to_owned()).await;
    let browser = Browser::start().await.unwrap();
    let shows = async |text: &str| {
        browser.until(&format!("return document.body.innerText.includes({text:?})")).await.unwrap()
    };

    browser.open(&format!("{url}{key}")).await.unwrap();
    shows("default/kubernetes").await;
    let session = browser.run("return localStorage.getItem('Page-Session')").await.unwrap();
    let request = request_to_another_port(&browser).await;
    assert!(
        !request.contains(session.as_str().unwrap()) && !request.to_lowercase().contains("cookie"),
        "{request}"
    );
    assert_eq!(browser.run("return localStorage.length").await.unwrap(), 0);

    // The session is kept, and the controllers' role is not enough to check the pools.
    browser.open(&format!("{url}#/addresses")).await.unwrap();
    shows("Not checked: this process cannot read servicepools, namespaces").await;
    let states = "return document.querySelector('.holders-list [data-label=State]')?.textContent";
    assert_eq!(browser.until(states).await.unwrap(), "not checked");

    browser.run("location.hash = '#/pool/ServicePool/gold'").await.unwrap();
    shows("This pool cannot be read.").await;

    // Reviews fail while the controllers may not request them.
    let mut objects = Account::Controllers.objects().unwrap().into_iter();
    let reviewer = objects.find(|object| object["rules"].to_string().contains("tokenreviews")).unwrap();
    let mut rules = reviewer["rules"].as_array().unwrap().clone();
    rules.retain(|rule| !rule.to_string().contains("tokenreviews"));
    cluster.send("PATCH", &path(&reviewer), &json!({"rules": rules})).await.unwrap();
    eventually("the review to fail", async || (get("/page/data").await.0 == 503).then_some(())).await;
    cluster.send("POST", SERVICES, &service("during", &json!({"ports": [{"port": 80}]}))).await.unwrap();
    browser.run("location.hash = '#/services'").await.unwrap();
    shows("/during").await;
    shows("live").await;

    cluster.send("PATCH", &path(&reviewer), &json!({"rules": reviewer["rules"]})).await.unwrap();
    cluster.send("DELETE", &path(&binding), &Value::Null).await.unwrap();
    // The form appears only once the server has ended the stream.
    shows("Sign in").await;
    shows("cannot get path").await;
    browser.end().await.unwrap();
    cluster.stop().await.unwrap();
}
