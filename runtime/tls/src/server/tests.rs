use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject as _},
};
use tokio::io::AsyncReadExt as _;
use tokio_rustls::{TlsConnector, client};

use super::*;
use crate::CertificateAuthority;

async fn connect(options: Options) -> client::TlsStream<TcpStream> {
    let authority = CertificateAuthority::generate().unwrap();
    let config = authority.server_config(&[]).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let router = Router::new().fallback(async || "");
    tokio::spawn(serve(listener, move || Arc::clone(&config), router, options, CancellationToken::new()));
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap()).unwrap();
    let client = ClientConfig::builder_with_provider(Arc::new(crate::crypto_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    TlsConnector::from(Arc::new(client)).connect("localhost".try_into().unwrap(), stream).await.unwrap()
}

async fn get(stream: &mut client::TlsStream<TcpStream>) -> String {
    stream.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    head
}

#[tokio::test]
async fn an_idle_connection_outlasts_the_idle_timeout_of_client_go() {
    let mut stream = connect(Options::default()).await;
    get(&mut stream).await;
    tokio::time::pause();
    sleep(Duration::from_secs(95)).await;
    tokio::time::resume();
    assert!(get(&mut stream).await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn a_draining_server_responds_and_then_closes_the_connection() {
    let options = Options::default();
    let mut stream = connect(options.clone()).await;
    assert!(!get(&mut stream).await.contains("connection: close"));
    options.draining.cancel();
    let head = get(&mut stream).await;
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("connection: close"), "{head}");
    assert!(stream.read_u8().await.is_err());
}
