//! Checks the generated certificates with OpenSSL's strict verification, which Python enables since 3.13.

use std::{path::Path, sync::Arc};

use rustls::ServerConfig;
use service_allocation::webhook;
use service_tls::CertificateAuthority;
use tokio::{net::TcpListener, process::Command};
use tokio_rustls::TlsAcceptor;

/// Writes a CA with the name, extensions and key identifier of those that releases up to 0.6.0 stored.
const WRITE_EARLIER_CA: &str = "
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out ca.key
    identifier=$(openssl pkey -in ca.key -pubout -outform DER | sha256sum | cut -c1-40)
    openssl req -x509 -config /dev/null -key ca.key -subj /CN=service-lab-ca -out ca.crt \
        -addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,digitalSignature,keyCertSign,cRLSign \
        -addext subjectKeyIdentifier=$identifier -addext authorityKeyIdentifier=none";

async fn run(dir: &Path, script: &str) {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().await.unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

async fn assert_verifies(config: Arc<ServerConfig>, authority: &str) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("ca.crt"), authority).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { TlsAcceptor::from(config).accept(listener.accept().await?.0).await });
    let script = format!(
        "openssl s_client -connect {address} < /dev/null | openssl x509 -out server.crt
        openssl verify -x509_strict -purpose sslserver -CAfile ca.crt server.crt"
    );
    run(dir.path(), &script).await;
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn generated_certificates_pass_strict_verification() {
    service_tests::require::programs(&["openssl"]);
    let data_dir = tempfile::tempdir().unwrap();
    run(data_dir.path(), WRITE_EARLIER_CA).await;
    for authority in [
        CertificateAuthority::generate().unwrap(),
        CertificateAuthority::load_or_generate(data_dir.path()).unwrap(),
    ] {
        assert_verifies(authority.server_config(&[]).unwrap(), authority.pem()).await;
    }
    let generated = webhook::tls::generate(&["webhook".to_owned()], jiff::Timestamp::now()).unwrap();
    assert_verifies(generated.config, &generated.authority.unwrap()).await;
}
