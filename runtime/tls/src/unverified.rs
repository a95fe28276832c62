//! TLS for probes and for connections to pods. As in the kubelet, the server's certificate is not verified, so callers must not
//! send credentials on these connections.

use std::{
    io,
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use rustls::{
    ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::Resumption,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;

/// A connection with or without TLS.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// Accepts any certificate without parsing it.
///
/// The handshake's signature is not checked either. That check would prove nothing, because the certificate is not verified. It would also
/// reject certificates that webpki cannot read, such as X.509 version 1 certificates and certificates with short RSA keys.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = crate::crypto_provider().signature_verification_algorithms.supported_schemes();
        schemes.extend([
            SignatureScheme::ECDSA_NISTP521_SHA512,
            SignatureScheme::ED448,
            SignatureScheme::RSA_PKCS1_SHA1,
            SignatureScheme::ECDSA_SHA1_Legacy,
        ]);
        schemes
    }
}

/// A client configuration that accepts any server. Each connection makes a full handshake.
pub fn config() -> Result<Arc<ClientConfig>, Error> {
    static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    if let Some(config) = CONFIG.get() {
        return Ok(Arc::clone(config));
    }
    let mut config = ClientConfig::builder_with_provider(Arc::new(crate::crypto_provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::clone(CONFIG.get_or_init(|| Arc::new(config))))
}

/// Starts TLS on a connection to `address`. If `host` is a DNS name, it is sent as the server name (SNI).
pub async fn handshake(
    stream: TcpStream,
    address: IpAddr,
    host: Option<&str>,
) -> io::Result<Box<dyn Connection>> {
    let name = host.and_then(|host| ServerName::try_from(host.to_owned()).ok()).unwrap_or(address.into());
    let connector = TlsConnector::from(config().map_err(io::Error::other)?);
    Ok(Box::new(connector.connect(name, stream).await?))
}

/// Returns `stream` as a connection to the address `to`, and first starts TLS on it if `secure` is set.
pub async fn connection(stream: TcpStream, to: IpAddr, secure: bool) -> io::Result<Box<dyn Connection>> {
    if !secure {
        return Ok(Box::new(stream));
    }
    // A server that does not respond in TLS most likely speaks HTTP. The kubelet reports the same error message.
    handshake(stream, to, None).await.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => io::Error::other("http: server gave HTTP response to HTTPS client"),
        _ => error,
    })
}
