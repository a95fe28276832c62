//! Renders the kubeconfig that points kubectl at the lab, and decides whether it may overwrite an existing file.

use std::path::{Path, PathBuf};
use std::{fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};

use crate::http::auth::Token;

/// The common name of every lab's CA. A lab's kubeconfig is recognized by this name. A marker in a YAML comment would not work, because
/// `kubectl config` drops comments when it edits the file.
const CA_NAME: &[u8] = b"service-lab-ca";
/// A file larger than this is not read. It cannot be a lab's kubeconfig, which has about 1 KiB.
const MAX_BYTES: u64 = 64 << 10;

/// Returns a kubeconfig for a server, as YAML. Falls back to JSON, which is also valid YAML, if the YAML serializer fails.
pub(crate) fn render(server: &str, ca_pem: &str, token: &Token) -> String {
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "lab",
        "clusters": [{
            "name": "lab",
            "cluster": { "server": server, "certificate-authority-data": STANDARD.encode(ca_pem) },
        }],
        "users": [{ "name": "lab", "user": { "token": token.reveal() } }],
        "contexts": [{ "name": "lab", "context": { "cluster": "lab", "user": "lab", "namespace": "default" } }],
    });
    serde_saphyr::to_string(&config).unwrap_or_else(|_| config.to_string())
}

/// The file to write for `path`, with symbolic links resolved.
///
/// # Errors
/// If `path` exists and is neither an empty file nor a lab's kubeconfig.
pub(crate) fn destination(path: &Path) -> io::Result<PathBuf> {
    if path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        return Ok(path.to_owned());
    }
    let file = fs::canonicalize(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.len() <= MAX_BYTES {
        let content = fs::read(&file)?;
        if content.is_empty() || str::from_utf8(&content).is_ok_and(is_only_for_a_lab) {
            return Ok(file);
        }
    }
    let reason = "it exists and is not a kubeconfig with only a lab's context, so it was left unchanged";
    Err(io::Error::new(io::ErrorKind::AlreadyExists, reason))
}

/// Whether a kubeconfig has exactly one cluster, one user and one context, and that cluster is a lab.
fn is_only_for_a_lab(text: &str) -> bool {
    let config: Value = service_yaml::parse(text, serde_saphyr::Options::default()).unwrap_or_default();
    let has_one = |list: &str| config[list].as_array().is_some_and(|entries| entries.len() == 1);
    let ca = config["clusters"][0]["cluster"]["certificate-authority-data"].as_str().unwrap_or_default();
    let pem = STANDARD.decode(ca).unwrap_or_default();
    let is_lab_ca = CertificateDer::from_pem_slice(&pem)
        .is_ok_and(|certificate| certificate.windows(CA_NAME.len()).any(|bytes| bytes == CA_NAME));
    is_lab_ca && ["clusters", "users", "contexts"].into_iter().all(has_one)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kubeconfig_contains_the_server_and_token() {
        let text = render("https://127.0.0.1:6443", "PEM", &Token::new("secret"));
        // `UEVN` is "PEM" in base64.
        assert!(
            text.contains("https://127.0.0.1:6443") && text.contains("secret") && text.contains("UEVN"),
            "{text}"
        );
    }
}
