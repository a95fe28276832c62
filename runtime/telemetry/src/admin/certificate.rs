//! The serving certificate of the secure port. By default, it is generated and never expires. It can also come from files, which are
//! reloaded when they change.

use std::{
    fmt,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use jiff::Timestamp;
use parking_lot::RwLock;
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use service_tls::{
    CertificateAuthority, TlsError, Validity,
    expiry::{Credential, Monitor, Renewal, Usage},
    reload,
};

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

/// The files of a certificate that the user supplies.
#[derive(Debug)]
struct Files {
    certificate: PathBuf,
    key: PathBuf,
    expiry: Monitor,
}

/// The certificate that the server currently presents.
pub struct Certificate {
    /// `None` if the certificate was generated.
    files: Option<Files>,
    current: RwLock<Arc<CertifiedKey>>,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Certificate").field("files", &self.files).finish_non_exhaustive()
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }
}

impl Certificate {
    /// Generates a certificate for `localhost` and `addresses`. Clients cannot verify it, because its CA is discarded.
    pub fn self_signed(addresses: &[IpAddr]) -> Result<Arc<Self>, CertificateError> {
        let (chain, key) = CertificateAuthority::generate()?.certificate(addresses)?;
        let generated = CertifiedKey::from_der(chain, key, &service_tls::crypto_provider())?;
        Ok(Arc::new(Self { files: None, current: RwLock::new(Arc::new(generated)) }))
    }

    /// Loads a certificate chain and its key from two files. An expired certificate is logged but still used, because the kubelet's probes
    /// and most scrapers do not verify it.
    pub fn from_files(certificate: &Path, key: &Path) -> Result<Arc<Self>, CertificateError> {
        let files =
            Files { certificate: certificate.to_owned(), key: key.to_owned(), expiry: Monitor::default() };
        let loaded = files.load()?;
        files.expiry.log(Timestamp::now());
        Ok(Arc::new(Self { files: Some(files), current: RwLock::new(Arc::new(loaded)) }))
    }

    /// Returns a server configuration that presents this certificate. ALPN offers HTTP/2 first.
    pub fn server_config(self: &Arc<Self>) -> Result<Arc<ServerConfig>, CertificateError> {
        self.server_config_with(|_| true)
    }

    /// Like [`server_config`](Self::server_config), but offers a TLS 1.2 cipher suite only if `allows` accepts its IANA name.
    pub fn server_config_with(
        self: &Arc<Self>,
        allows: impl Fn(&str) -> bool,
    ) -> Result<Arc<ServerConfig>, CertificateError> {
        let mut provider = service_tls::crypto_provider();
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

    /// If the certificate came from files, reloads them periodically and warns before the certificate expires. Never returns.
    pub async fn keep_fresh(self: Arc<Self>) {
        let Some(files) = &self.files else { return std::future::pending().await };
        reload::every(reload::FILE_PERIOD, || self.reload(files)).await;
    }

    fn reload(&self, files: &Files) -> Result<(), CertificateError> {
        let loaded = files.load();
        // Check the expiry even if loading failed, because the previous certificate then stays in use.
        files.expiry.log(Timestamp::now());
        let loaded = loaded?;
        if loaded.cert != self.current.read().cert {
            *self.current.write() = Arc::new(loaded);
            tracing::info!("loaded a new serving certificate");
        }
        Ok(())
    }
}

impl Files {
    /// Reads the files. If the certificate is usable, its expiry is monitored from then on.
    fn load(&self) -> Result<CertifiedKey, CertificateError> {
        let Self { certificate, key, expiry } = self;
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
        let loaded = CertifiedKey::from_der(chain, key, &service_tls::crypto_provider())?;
        let credential =
            |validity| Credential::new(Usage::Serving, certificate.display(), validity, Renewal::Unknown);
        expiry.set(Validity::of_chain(&loaded.cert).map(credential));
        Ok(loaded)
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
        // Generating a CA is a simple way to get a certificate file and a key file.
        CertificateAuthority::load_or_generate(dir.path()).unwrap();
        std::fs::rename(dir.path().join("ca.crt"), &certificate).unwrap();
        std::fs::rename(dir.path().join("ca.key"), &key).unwrap();
        let served = Certificate::from_files(&certificate, &key).unwrap();
        let (files, first) = (served.files.as_ref().unwrap(), served.current.read().cert.clone());
        std::fs::write(&key, "no key").unwrap();
        served.reload(files).unwrap_err();
        assert_eq!(served.current.read().cert, first, "unusable files change nothing");
        let mut monitored = service_tls::expiry::monitored().into_iter();
        assert!(monitored.any(|credential| Path::new(&credential.file) == certificate));
        CertificateAuthority::load_or_generate(&dir.path().join(".")).unwrap();
        std::fs::rename(dir.path().join("ca.crt"), &certificate).unwrap();
        std::fs::rename(dir.path().join("ca.key"), &key).unwrap();
        served.reload(files).unwrap();
        assert_ne!(served.current.read().cert, first);
        served.server_config().unwrap();
    }
}
