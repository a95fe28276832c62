//! Checks that the controllers export the traces of their reconciles to a mock collector, with OTLP over gRPC.

use std::{collections::BTreeMap, convert::Infallible, fmt::Write as _, future};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use opentelemetry_proto::tonic::{collector::trace::v1::ExportTraceServiceRequest, trace::v1::Span};
use prost::Message as _;
use serde_json::{Value, json};
use service_tests::servers::process::clean_command;
use service_tests::servers::{
    account::Account,
    external_controllers::{ExternalControllers, SERVICES, SLICES},
    lab::service,
};
use tokio::{net::TcpListener, sync::mpsc};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// Starts a mock collector. Returns its address and a channel of the requests that it receives.
async fn collector() -> (String, mpsc::UnboundedReceiver<ExportTraceServiceRequest>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, received) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let sender = sender.clone();
            let handler = hyper::service::service_fn(move |request: Request<Incoming>| {
                let sender = sender.clone();
                async move {
                    assert_eq!(request.uri().path(), EXPORT);
                    let body = request.into_body().collect().await.unwrap().to_bytes();
                    // A gRPC message starts with a one-byte compression flag and a four-byte length.
                    sender.send(ExportTraceServiceRequest::decode(&body[5..]).unwrap()).unwrap();
                    // Respond with an empty message, and a trailer that reports success.
                    let trailers =
                        HeaderMap::from_iter([("grpc-status".parse().unwrap(), "0".parse().unwrap())]);
                    let empty = Full::new(Bytes::from_static(&[0; 5]));
                    let body = empty.with_trailers(future::ready(Some(Ok(trailers))));
                    let response = Response::builder().header("content-type", "application/grpc");
                    Ok::<_, Infallible>(response.body(body).unwrap())
                }
            });
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), handler));
        }
    });
    (address.to_string(), received)
}

fn spans(received: &mut mpsc::UnboundedReceiver<ExportTraceServiceRequest>) -> Vec<Span> {
    let mut spans = Vec::new();
    while let Ok(request) = received.try_recv() {
        for of_resource in request.resource_spans {
            let attributes = of_resource.resource.unwrap().attributes.into_iter();
            assert!(attributes.map(|attribute| attribute.key).any(|key| key == "service.name"));
            spans.extend(of_resource.scope_spans.into_iter().flat_map(|scope| scope.spans));
        }
    }
    spans
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Runs the controllers until they have written one slice. `rate` is the sampling rate per million. Returns the log and the exported spans.
async fn trace(rate: u32) -> (String, Vec<Span>) {
    let (endpoint, mut received) = collector().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tracing.yaml");
    let kind = "apiVersion: apiserver.config.k8s.io/v1\nkind: TracingConfiguration\n";
    std::fs::write(&file, format!("{kind}endpoint: {endpoint}\nsamplingRatePerMillion: {rate}\n")).unwrap();
    let flag = format!("--tracing-config-file={}", file.display());
    let hello = service("hello", &json!({"selector": {"app": "hello"}, "ports": [{"port": 80}]}));
    let extra_flags = ["--leader-elect=false", "--controllers=endpointslice-controller", &flag];
    let cluster =
        ExternalControllers::start(BINARY, Account::Controllers, &[(SERVICES, hello)], &extra_flags)
            .await
            .unwrap();
    let has_a_slice = |list: &Value| list["items"].as_array().is_some_and(|items| !items.is_empty());
    cluster.until("the slice", SLICES, has_a_slice).await.unwrap();
    cluster.until_logged(&["wrote slices"]).await.unwrap();
    let log = cluster.output();
    // Pending spans are flushed at shutdown.
    cluster.stop().await.unwrap();
    (log, spans(&mut received))
}

#[tokio::test]
async fn a_reconcile_is_traced_with_the_id_of_its_log_line() {
    let (log, spans) = trace(1_000_000).await;
    let by_name: BTreeMap<&str, &Span> = spans.iter().map(|span| (span.name.as_str(), span)).collect();
    let root_span = by_name["reconcile"];
    let id = to_hex(&root_span.trace_id);
    assert!(log.contains(&format!("id={}", &id[16..])), "{id} is not in {log}");
    assert_eq!(id[..16], "0".repeat(16));
    assert!(root_span.parent_span_id.is_empty());
    for name in ["plan", "write", "create endpointslices"] {
        let child = by_name[name];
        assert_eq!(
            (&child.trace_id, &child.parent_span_id),
            (&root_span.trace_id, &root_span.span_id),
            "{name}"
        );
        assert!(child.start_time_unix_nano >= root_span.start_time_unix_nano, "{name}");
        assert!(child.end_time_unix_nano <= root_span.end_time_unix_nano, "{name}");
    }
    let span_attributes: BTreeMap<String, String> = root_span
        .attributes
        .iter()
        .map(|attribute| (attribute.key.clone(), format!("{:?}", attribute.value)))
        .collect();
    assert!(
        span_attributes["controller"].contains("endpointslice-controller")
            && span_attributes["trigger"].contains("start"),
        "{span_attributes:?}"
    );
}

#[tokio::test]
async fn an_optional_controller_has_traces_metrics_and_a_log_level() {
    const NAME: &str = "load-balancer-controller";
    let (endpoint, mut received) = collector().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tracing.yaml");
    let kind = "apiVersion: apiserver.config.k8s.io/v1\nkind: TracingConfiguration\n";
    std::fs::write(&file, format!("{kind}endpoint: {endpoint}\nsamplingRatePerMillion: 1000000\n")).unwrap();
    let flags = [
        "--leader-elect=false",
        "--authorization-always-allow-paths=/metrics,/readyz,/debug/levels",
        &format!("--controllers={NAME}"),
        &format!("--vmodule={NAME}=4"),
        &format!("--tracing-config-file={}", file.display()),
    ];
    let web = service("web", &json!({"type": "LoadBalancer", "ports": [{"port": 80}]}));
    let cluster =
        ExternalControllers::start(BINARY, Account::Admin, &[(SERVICES, web)], &flags).await.unwrap();
    cluster.until_logged(&["wrote load balancer status"]).await.unwrap();
    let (_, metrics) = cluster.get_from_controllers("/metrics", None).await.unwrap();
    for series in [
        r#"load_balancer_controller_syncs{result="success"}"#,
        r#"load_balancer_controller_changes{operation="patch"}"#,
        r#"workqueue_depth{name="load-balancer-controller"}"#,
        r#"rest_client_rate_limiter_duration_seconds_count{verb="PATCH""#,
    ] {
        // The counters exist from the start, so only a value above 0 proves that a counter is incremented.
        let has_counted = |line: &str| !line.ends_with(" 0") || line.starts_with("workqueue_depth");
        assert!(
            metrics.lines().any(|line| line.starts_with(series) && has_counted(line)),
            "{series} is not in {metrics}"
        );
    }
    let (_, levels) = cluster.get_from_controllers("/debug/levels", None).await.unwrap();
    assert_eq!(serde_json::from_str::<Value>(&levels).unwrap()["controllers"], json!({NAME: 4}));
    cluster.stop().await.unwrap();
    assert!(format!("{:?}", spans(&mut received)).contains(NAME));
}

#[tokio::test]
async fn nothing_is_traced_at_a_sampling_rate_of_zero() {
    assert_eq!(trace(0).await.1.len(), 0);
}

#[tokio::test]
async fn an_invalid_or_missing_tracing_file_is_rejected_in_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tracing.yaml");
    std::fs::write(&file, "apiVersion: v1\nkind: Pod\n").unwrap();
    for (file, message) in [
        (&file, "is not apiserver.config.k8s.io/v1"),
        (&dir.path().join("none"), "cannot read --tracing-config-file"),
    ] {
        let kubeconfig = dir.path().join("kubeconfig");
        let mut command = clean_command(BINARY);
        command.arg("run").arg(format!("--kubeconfig={}", kubeconfig.display()));
        command.arg("--secure-port=0").arg(format!("--tracing-config-file={}", file.display()));
        let output = command.output().await.unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(
            stderr.lines().last().is_some_and(|line| line.starts_with("error: ") && line.contains(message)),
            "{stderr}"
        );
    }
}
