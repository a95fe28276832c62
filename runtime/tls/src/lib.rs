//! TLS for the whole product: a local CA, certificate reloading ([`reload`]), warnings before a certificate expires ([`expiry`]) and the
//! HTTPS accept loop ([`server`]).
//!
//! The lab (the local test cluster) stores its CA in the data directory, so that a kubeconfig still works after a restart. Serving
//! certificates are generated at each start and never leave memory.

#![cfg_attr(doc, doc(hidden))]

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{RootCertStore, ServerConfig};

pub mod expiry;
mod private_file;
pub mod reload;
pub mod server;
pub mod unverified;
mod validity;

pub use private_file::write_private;
pub use validity::{Validity, set_unlimited_validity};

const DNS_NAMES: &[&str] = &[
    "localhost",
    "kubernetes",
    "kubernetes.default",
    "kubernetes.default.svc",
    "kubernetes.default.svc.cluster.local",
];

/// The algorithms of our TLS connections. They come from ring, as those of kube's client do, and include no post-quantum key exchange.
#[expect(
    deprecated,
    reason = "rustls prefers AWS-LC, a large C library that every first build would have to compile"
)]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Returns the configuration of a server that asks for no client certificate. ALPN offers HTTP/2 first.
pub fn server_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Why no certificate is available.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file of the CA cannot be read or written.
    #[error("certificate authority in {path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// One of the two files of the CA is missing or damaged.
    #[error(
        "certificate authority in {path} is damaged ({why}); remove ca.crt and ca.key from that directory to generate a new CA"
    )]
    Damaged {
        /// The directory.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
    /// A certificate cannot be generated.
    #[error("certificate: {0}")]
    Generate(#[from] rcgen::Error),
    /// rustls rejects the generated certificate or the configuration.
    #[error("TLS: {0}")]
    Rustls(#[from] rustls::Error),
}

/// The CA that signs the server's certificate.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl CertificateAuthority {
    /// Generates a new CA that exists only in memory.
    pub fn generate() -> Result<Self, TlsError> {
        let key = KeyPair::generate()?;
        let params = authority_params();
        let pem = params.self_signed(&key)?.pem();
        Ok(Self { issuer: Issuer::new(params, key), pem })
    }

    /// Loads the CA that is stored in `dir`, or generates one and stores it there.
    pub fn load_or_generate(dir: &Path) -> Result<Self, TlsError> {
        let (cert_path, key_path) = (dir.join("ca.crt"), dir.join("ca.key"));
        match (read(&cert_path)?, read(&key_path)?) {
            (Some(pem), Some(key)) => {
                let damaged = |why: String| TlsError::Damaged { path: dir.to_owned(), why };
                let key = KeyPair::from_pem(&key).map_err(|error| damaged(error.to_string()))?;
                check_certificate(&pem, &key).map_err(damaged)?;
                Ok(Self { issuer: Issuer::new(authority_params(), key), pem })
            }
            (None, None) => {
                let authority = Self::generate()?;
                let file_error = |path: &Path, source| TlsError::File { path: path.to_owned(), source };
                write_private(&key_path, &authority.issuer.key().serialize_pem())
                    .map_err(|e| file_error(&key_path, e))?;
                write_private(&cert_path, &authority.pem).map_err(|e| file_error(&cert_path, e))?;
                Ok(authority)
            }
            (cert, _) => Err(TlsError::Damaged {
                path: dir.to_owned(),
                why: format!("{} is missing", if cert.is_none() { "ca.crt" } else { "ca.key" }),
            }),
        }
    }

    /// Returns the CA certificate in PEM format, for clients.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Issues a serving certificate for the lab's DNS names and `addresses`, and returns it with its key.
    pub fn certificate(
        &self,
        addresses: &[IpAddr],
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
        let key = KeyPair::generate()?;
        let mut params =
            CertificateParams::new(DNS_NAMES.iter().map(ToString::to_string).collect::<Vec<_>>())?;
        for address in addresses {
            params.subject_alt_names.push(SanType::IpAddress(*address));
        }
        params.distinguished_name.push(DnType::CommonName, "service-lab");
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // Strict verifiers, such as Python 3.13, require this extension.
        params.use_authority_key_identifier_extension = true;
        set_unlimited_validity(&mut params);
        let cert = params.signed_by(&key, &self.issuer)?;
        let chain = vec![cert.der().clone()];
        Ok((chain, PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()))))
    }

    /// Returns a server configuration with a certificate for the lab's DNS names and `addresses`.
    pub fn server_config(&self, addresses: &[IpAddr]) -> Result<Arc<ServerConfig>, TlsError> {
        let (chain, key) = self.certificate(addresses)?;
        Ok(server_config(chain, key)?)
    }
}

/// Checks that clients could trust this certificate, and that it belongs to `key`.
fn check_certificate(pem: &str, key: &KeyPair) -> Result<(), String> {
    let invalid = |cause: &dyn std::fmt::Display| format!("ca.crt is not a valid certificate: {cause}");
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| invalid(&error))?;
    RootCertStore::empty().add(certificate.clone()).map_err(|error| invalid(&error))?;
    let public_key = key.public_key_raw();
    if certificate.windows(public_key.len()).any(|part| part == public_key) {
        return Ok(());
    }
    Err("ca.crt is not the certificate of ca.key".to_owned())
}

fn read(path: &Path) -> Result<Option<String>, TlsError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(TlsError::File { path: path.to_owned(), source }),
    }
}

/// Returns the parameters of the CA. Its name and the method that derives its key identifier must never change, because certificates that
/// are signed later refer to the stored CA by both.
fn authority_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "service-lab-ca");
    params.key_usages =
        vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
    set_unlimited_validity(&mut params);
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ca_survives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let first = CertificateAuthority::load_or_generate(dir.path()).unwrap();
        let second = CertificateAuthority::load_or_generate(dir.path()).unwrap();
        assert_eq!(first.pem(), second.pem());
        second.server_config(&["127.0.0.1".parse().unwrap()]).unwrap();
    }

    #[test]
    fn generated_certificates_are_valid_at_any_date() {
        let authority = CertificateAuthority::generate().unwrap();
        let (mut chain, _) = authority.certificate(&[]).unwrap();
        chain.push(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap());
        for certificate in chain {
            let validity = Validity::of_certificate(&certificate).unwrap();
            for now in ["1970-01-01T00:00:00Z", "2200-01-01T00:00:00Z"] {
                assert!(validity.contains(now.parse().unwrap()), "{validity:?}");
            }
        }
    }

    #[test]
    fn a_ca_without_its_key_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        CertificateAuthority::load_or_generate(dir.path()).unwrap();
        fs::remove_file(dir.path().join("ca.key")).unwrap();
        let error = CertificateAuthority::load_or_generate(dir.path()).err().unwrap();
        assert!(error.to_string().contains("ca.key is missing"), "{error}");
    }

    #[test]
    fn a_damaged_ca_certificate_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let intact = CertificateAuthority::load_or_generate(dir.path()).unwrap().pem().to_owned();
        let other = CertificateAuthority::generate().unwrap().pem().to_owned();
        let mut zeroed = intact.clone().into_bytes();
        zeroed[200..264].fill(0);
        for (damaged, expected) in [
            (&intact.as_bytes()[..40], "ca.crt is not a valid certificate"),
            (zeroed.as_slice(), "ca.crt is not a valid certificate"),
            (other.as_bytes(), "ca.crt is not the certificate of ca.key"),
        ] {
            fs::write(dir.path().join("ca.crt"), damaged).unwrap();
            let error = CertificateAuthority::load_or_generate(dir.path()).err().unwrap();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
