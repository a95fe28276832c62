//! The serving certificate of the secure port. By default, it is generated and rotated before it expires. It can also come from files,
//! which are reloaded when they change.

use std::{
    fmt,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::RwLock;
use rustls::{
    ServerConfig,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use service_tls::{Authority, TlsError, reload};

/// The rotation period of a generated certificate, which is valid for at least a year.
const RENEW: Duration = Duration::from_hours(24 * 180);

/// Why no certificate is available.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The certificate could not be generated.
    #[error(transparent)]
    Make(#[from] TlsError),
    /// A file cannot be read or has invalid content.
    #[error("{flag} {file}: {reason}")]
    File {
        /// The flag that specifies the file.
        flag: &'static str,
        /// The file.
        file: PathBuf,
        /// The underlying error.
        reason: String,
    },
    /// rustls rejects the certificate or its key.
    #[error("--tls-cert-file and --tls-private-key-file: {0}")]
    Rustls(#[from] rustls::Error),
}

/// Where the certificate comes from.
#[derive(Debug, Clone)]
enum Source {
    Made(Vec<IpAddr>),
    Files { certificate: PathBuf, key: PathBuf },
}

/// The certificate that the server currently presents.
pub struct Certificate {
    source: Source,
    shown: RwLock<Arc<CertifiedKey>>,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Certificate").field("source", &self.source).finish_non_exhaustive()
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.shown.read()))
    }
}

impl Certificate {
    /// Generates a certificate for `localhost` and `addresses`. Clients cannot verify it, because its CA is discarded.
    pub fn made(addresses: &[IpAddr]) -> Result<Arc<Self>, CertificateError> {
        Self::of(Source::Made(addresses.to_vec()))
    }

    /// Loads a certificate chain and its key from two files.
    pub fn from_files(certificate: &Path, key: &Path) -> Result<Arc<Self>, CertificateError> {
        Self::of(Source::Files { certificate: certificate.to_owned(), key: key.to_owned() })
    }

    fn of(source: Source) -> Result<Arc<Self>, CertificateError> {
        let shown = RwLock::new(Arc::new(source.get()?));
        Ok(Arc::new(Self { source, shown }))
    }

    /// Returns a server configuration that presents this certificate. ALPN offers HTTP/2 first.
    pub fn server_config(self: &Arc<Self>) -> Result<Arc<ServerConfig>, CertificateError> {
        self.server_config_with(|_| true)
    }

    /// Like [`server_config`](Self::server_config), with only those cipher suites of TLS 1.2 whose IANA names are allowed.
    pub fn server_config_with(
        self: &Arc<Self>,
        allows: impl Fn(&str) -> bool,
    ) -> Result<Arc<ServerConfig>, CertificateError> {
        let mut provider = ring::default_provider();
        provider
            .cipher_suites
            .retain(|suite| suite.tls13().is_some() || suite.suite().as_str().is_some_and(&allows));
        let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::<Self>::clone(self));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }

    /// Reloads or regenerates the certificate forever.
    pub async fn keep_fresh(self: Arc<Self>) {
        let period = match self.source {
            Source::Made(_) => RENEW,
            Source::Files { .. } => reload::FILE_PERIOD,
        };
        reload::every(period, || self.renew()).await;
    }

    fn renew(&self) -> Result<(), CertificateError> {
        let new = self.source.get()?;
        if new.cert != self.shown.read().cert {
            *self.shown.write() = Arc::new(new);
            tracing::info!("loaded a new serving certificate");
        }
        Ok(())
    }
}

impl Source {
    fn get(&self) -> Result<CertifiedKey, CertificateError> {
        let (chain, key) = match self {
            Self::Made(addresses) => Authority::generate()?.certificate(addresses)?,
            Self::Files { certificate, key } => {
                let failed = |flag, file: &Path, error: &dyn fmt::Display| CertificateError::File {
                    flag,
                    file: file.to_owned(),
                    reason: error.to_string(),
                };
                let chain = CertificateDer::pem_file_iter(certificate)
                    .and_then(Iterator::collect::<Result<Vec<_>, _>>)
                    .map_err(|error| failed("--tls-cert-file", certificate, &error))?;
                if chain.is_empty() {
                    return Err(failed("--tls-cert-file", certificate, &"the file contains no certificate"));
                }
                let key = PrivateKeyDer::from_pem_file(key)
                    .map_err(|error| failed("--tls-private-key-file", key, &error))?;
                (chain, key)
            }
        };
        Ok(CertifiedKey::from_der(chain, key, &ring::default_provider())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_files_are_reloaded() {
        let dir = tempfile::tempdir().unwrap();
        let (certificate, key) = (dir.path().join("tls.crt"), dir.path().join("tls.key"));
        let missing = Certificate::from_files(&certificate, &key).unwrap_err().to_string();
        assert!(missing.starts_with("--tls-cert-file ") && missing.contains("tls.crt"), "{missing}");
        // The files of a stored CA serve as a certificate and its key.
        Authority::load_or_generate(dir.path()).unwrap();
        std::fs::rename(dir.path().join("ca.crt"), &certificate).unwrap();
        std::fs::rename(dir.path().join("ca.key"), &key).unwrap();
        let shown = Certificate::from_files(&certificate, &key).unwrap();
        let first = shown.shown.read().cert.clone();
        std::fs::write(&key, "no key").unwrap();
        shown.renew().unwrap_err();
        assert_eq!(shown.shown.read().cert, first, "what cannot be used changes nothing");
        Authority::load_or_generate(&dir.path().join(".")).unwrap();
        std::fs::rename(dir.path().join("ca.crt"), &certificate).unwrap();
        std::fs::rename(dir.path().join("ca.key"), &key).unwrap();
        shown.renew().unwrap();
        assert_ne!(shown.shown.read().cert, first);
        shown.server_config().unwrap();
    }

    #[test]
    fn a_generated_certificate_is_rotated() {
        let shown = Certificate::made(&["127.0.0.1".parse().unwrap()]).unwrap();
        let first = shown.shown.read().cert.clone();
        shown.renew().unwrap();
        assert_ne!(shown.shown.read().cert, first);
    }
}
