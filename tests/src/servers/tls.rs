//! The TLS trust settings of the test client. The crypto provider is passed explicitly; no process-wide default is set.

use std::sync::Arc;

use rustls::{
    ClientConfig, Error, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};

/// A certificate authority that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The text is not valid PEM.
    #[error("not a PEM certificate: {0}")]
    Pem(#[from] rustls::pki_types::pem::Error),
    /// rustls rejected the certificate or the configuration.
    #[error("the certificate cannot be used: {0}")]
    Tls(#[from] Error),
}

/// Returns a client configuration that trusts the certificate authorities in `pem`.
pub fn trusting(pem: &[u8]) -> Result<Arc<ClientConfig>, TrustError> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem) {
        roots.add(certificate?)?;
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(service_tls::crypto_provider()))
        .with_safe_default_protocol_versions()?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

/// Returns a client configuration that trusts any server. It is meant for local test servers, which generate a new CA when they start.
pub fn trusting_any_server() -> Result<Arc<ClientConfig>, TrustError> {
    Ok(service_tls::unverified::config()?)
}
