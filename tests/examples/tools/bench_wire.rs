//! A lower bound for the results of `bench_upstream`. This tool causes the same traffic as the controllers, but spends CPU time only on TLS
//! and system calls.
//!
//! It reads the same lists and watches as the controllers, on blocking sockets and without decoding them. For each pod event, it
//! rewrites one slice and one Endpoints object. The argument `UPDATES` is the number of pod events to handle.

use std::{
    error::Error,
    io::{self, BufRead as _, BufReader, Read, Write as _},
    net::TcpStream,
    process::ExitCode,
    sync::Arc,
};

use kube::{
    Config,
    client::ConfigExt as _,
    config::{KubeConfigOptions, Kubeconfig},
};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use service_client::{objects::ObjectKind, protobuf::ContentType, status::PROTOBUF_METADATA};
use service_tests::servers::launch::TOKEN;

type BenchResult<T> = Result<T, Box<dyn Error>>;
type Connection = BufReader<StreamOwned<ClientConnection, TcpStream>>;

const PROTOBUF: &str = ContentType::Protobuf.as_str();

struct Server {
    address: String,
    tls: Arc<ClientConfig>,
}

/// Formats a request. It uses HTTP/1.0, so that the server does not send a chunked response.
fn request(request_line: &str, accept: &str, body: &str) -> String {
    let body_headers =
        if body.is_empty() { "" } else { "connection: keep-alive\r\ncontent-type: application/json\r\n" };
    format!(
        "{request_line} HTTP/1.0\r\nauthorization: Bearer {TOKEN}\r\naccept: {accept}\r\n{body_headers}content-length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Reads the headers of a successful response. Returns the `Content-Length`, or 0 if that header is missing.
fn read_headers(connection: &mut Connection) -> BenchResult<u64> {
    let mut head = String::new();
    while connection.read_line(&mut head)? > 2 {}
    if !head.starts_with("HTTP/1.0 200") {
        return Err(format!("unexpected response: {head}").into());
    }
    Ok(head.lines().find_map(|line| line.strip_prefix("Content-Length: ")).map_or(Ok(0), str::parse)?)
}

fn skip(connection: &mut Connection, length: u64) -> io::Result<u64> {
    io::copy(&mut connection.take(length), &mut io::sink())
}

fn skip_event(watch: &mut Connection) -> io::Result<u64> {
    let mut length = [0; 4];
    watch.read_exact(&mut length)?;
    skip(watch, u32::from_be_bytes(length).into())
}

impl Server {
    fn connect(&self) -> BenchResult<Connection> {
        let tcp = TcpStream::connect(&self.address)?;
        tcp.set_nodelay(true)?;
        let tls = ClientConnection::new(Arc::clone(&self.tls), tcp.peer_addr()?.ip().into())?;
        Ok(BufReader::new(StreamOwned::new(tls, tcp)))
    }

    fn get(&self, kind: ObjectKind, query: &str, accept: &str) -> BenchResult<Connection> {
        let mut connection = self.connect()?;
        connection
            .get_mut()
            .write_all(request(&format!("GET {}?{query}", kind.path()), accept, "").as_bytes())?;
        read_headers(&mut connection)?;
        Ok(connection)
    }

    /// Lists the objects of a kind and starts a watch of them. Returns the watch's connection and the first object of the list.
    fn list_and_watch(&self, kind: ObjectKind, accept: &str) -> BenchResult<(Connection, serde_json::Value)> {
        skip(&mut self.get(kind, "limit=0", PROTOBUF)?, u64::MAX)?;
        let mut list: serde_json::Value =
            serde_json::from_reader(self.get(kind, "limit=1", "application/json")?)?;
        let version = list["metadata"]["resourceVersion"].as_str().unwrap_or_default();
        Ok((
            self.get(kind, &format!("watch=true&resourceVersion={version}"), accept)?,
            list["items"][0].take(),
        ))
    }
}

/// Returns two requests that update an object regardless of its version. They set an annotation to different values, so sending them
/// alternately always changes the object.
fn updates(kind: ObjectKind, mut object: serde_json::Value) -> [String; 2] {
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
    let collection = kind.path().replace("/v1/", &format!("/v1/namespaces/{}/", text("namespace")));
    let request_line = format!("PUT {collection}/{}", text("name"));
    object["metadata"]["resourceVersion"].take();
    object["metadata"]["managedFields"].take();
    ["a", "b"].map(|value| {
        object["metadata"]["annotations"]["bench"] = value.into();
        request(&request_line, PROTOBUF_METADATA, &object.to_string())
    })
}

async fn run() -> BenchResult<()> {
    let file = crate::command_line().find_map(|flag| flag.strip_prefix("--kubeconfig=").map(str::to_owned));
    let (file, count) =
        file.zip(crate::command_line().nth(1)).ok_or("usage: tools bench_wire UPDATES --kubeconfig=FILE")?;
    let config =
        Config::from_custom_kubeconfig(Kubeconfig::read_from(file)?, &KubeConfigOptions::default()).await?;
    let address = config.cluster_url.authority().ok_or("the server's URL has no host")?.to_string();
    let server = Server { address, tls: config.rustls_client_config()?.into() };
    let _idle_watches = [
        server.list_and_watch(ObjectKind::Services, PROTOBUF)?,
        server.list_and_watch(ObjectKind::Nodes, PROTOBUF)?,
    ];
    let mut written_kinds = Vec::new();
    for kind in [ObjectKind::Slices, ObjectKind::Endpoints] {
        let (watch, object) = server.list_and_watch(kind, PROTOBUF_METADATA)?;
        written_kinds.push((server.connect()?, updates(kind, object), watch));
    }
    let (mut pods, _) = server.list_and_watch(ObjectKind::Pods, PROTOBUF)?;
    for number in 0..count.parse::<usize>()? {
        skip_event(&mut pods)?;
        for (writer, updates, _) in &mut written_kinds {
            writer.get_mut().write_all(updates[number % 2].as_bytes())?;
        }
        for (writer, _, watch) in &mut written_kinds {
            let length = read_headers(writer)?;
            skip(writer, length)?;
            skip_event(watch)?;
        }
    }
    skip(&mut pods, u64::MAX)?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> ExitCode {
    if let Err(error) = run().await {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
