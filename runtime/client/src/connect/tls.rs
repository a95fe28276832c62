//! Client certificates, and the cases in which rustls is stricter than kubectl.

use std::{error::Error, io, path::Path};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use kube::config::AuthInfo;
use rustls::{
    AlertDescription, CertificateError, InconsistentKeys,
    crypto::ring::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};
use secrecy::ExposeSecret;

/// Why a client certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum IdentityError {
    #[error("{field} {file}: {source}")]
    Read { field: &'static str, file: String, source: io::Error },
    #[error("{0}-data is not valid base64")]
    Base64(&'static str),
    #[error("the client certificate is not in PEM format")]
    Certificate,
    #[error("the client certificate needs an unencrypted client key in PEM format")]
    Key,
    #[error(
        "the type of the client key is not supported; use RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384 (not P-521), or Ed25519 (not ML-DSA)"
    )]
    KeyType,
    #[error("the client key does not belong to the client certificate")]
    Mismatch,
}

/// Loads the client certificate and removes it from `user`. kube must not load it, because kube rejects X.509 version 1 certificates.
pub(super) fn take_identity(user: &mut AuthInfo) -> Result<Option<CertifiedKey>, IdentityError> {
    let key_data = user.client_key_data.take();
    let key_file = user.client_key.take();
    let data = user.client_certificate_data.take();
    let Some(certificate) = load("client-certificate", data.as_deref(), user.client_certificate.take())?
    else {
        return Ok(None);
    };
    let key = load("client-key", key_data.as_ref().map(ExposeSecret::expose_secret), key_file)?;
    identity(&certificate, &key.ok_or(IdentityError::Key)?).map(Some)
}

/// The client certificates of `user`, without reading the key.
pub(super) fn client_chain(user: &AuthInfo) -> Option<Vec<CertificateDer<'static>>> {
    // A pipe can be read only once, and `take_identity` needs its content.
    let file = user.client_certificate.clone().filter(|file| Path::new(file).is_file());
    let pem = load("client-certificate", user.client_certificate_data.as_deref(), file);
    CertificateDer::pem_slice_iter(&pem.ok()??).collect::<Result<_, _>>().ok()
}

fn load(
    field: &'static str,
    data: Option<&str>,
    file: Option<String>,
) -> Result<Option<Vec<u8>>, IdentityError> {
    match (data, file) {
        (Some(data), _) => STANDARD.decode(data).map(Some).map_err(|_| IdentityError::Base64(field)),
        (None, Some(file)) => {
            std::fs::read(&file).map(Some).map_err(|source| IdentityError::Read { field, file, source })
        }
        (None, None) => Ok(None),
    }
}

/// Loads a certificate chain and its key from PEM. Whether the certificate is valid is for the server to decide.
pub(super) fn identity(certificate: &[u8], key: &[u8]) -> Result<CertifiedKey, IdentityError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or(IdentityError::Certificate)?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| IdentityError::Key)?;
    let identity = CertifiedKey::new(chain, any_supported_type(&key).map_err(|_| IdentityError::KeyType)?);
    match identity.keys_match() {
        Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => Err(IdentityError::Mismatch),
        _ => Ok(identity),
    }
}

/// The TLS error among the causes of `error`.
pub(super) fn cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    // `io::Error::source` skips the error that it wraps.
    let mut causes = std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => error.source(),
    });
    causes.find_map(|error| error.downcast_ref())
}

/// Returns a suffix for an error message, with the date on which the server's certificate expired. rustls prints only a Unix time.
pub(super) fn server_expiry(error: &kube::Error) -> Option<String> {
    let rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) = cause(error)?
    else {
        return None;
    };
    let date = Timestamp::from_second(not_after.as_secs().try_into().ok()?).ok()?;
    Some(format!("; the server's certificate expired at {date}"))
}

/// Returns a suffix for an error message if `error` may be due to a limitation of rustls. The suffix explains why a kubeconfig can work
/// with kubectl but fail here.
pub(super) fn rustls_limitation(error: &kube::Error) -> &'static str {
    match cause(error) {
        Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::Other(_),
        )) => {
            "; the server's certificate must have CA:FALSE, and certificate-authority must be its issuer \
             (unlike kubectl, this program does not accept the server's own certificate as the CA)"
        }
        Some(
            rustls::Error::AlertReceived(AlertDescription::HandshakeFailure)
            | rustls::Error::InvalidCertificate(
                CertificateError::UnsupportedSignatureAlgorithmContext { .. }
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
            ),
        ) => {
            "; unlike kubectl, this program does not support P-521 keys, ML-DSA keys, ECDSA with SHA-512, or CBC cipher suites"
        }
        _ => "",
    }
}
