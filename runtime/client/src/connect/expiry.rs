//! Finds out when a client's credentials expire, and notices when their files have been renewed.
//!
//! A session is the HTTP transport that was built from one set of credentials. A plugin is a kubeconfig's `exec` credential plugin.

use std::path::{Path, PathBuf};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use jiff::Timestamp;
use kube::{Config, config::AuthInfo};
use parking_lot::Mutex;
use secrecy::ExposeSecret as _;
use serde::Deserialize;
use service_tls::{
    Validity,
    expiry::{Credential, Monitor, Renewal, Usage},
    reload::FILE_PERIOD,
};

use super::{kubeconfig::Origins, tls, token_file};

/// A client's credentials that have an expiry time.
#[derive(Debug, Default)]
pub(super) struct ExpiringCredentials {
    /// The credentials that can be replaced only by building a new session.
    loaded_once: Vec<Credential>,
    /// The CA file and the token file, which a session rereads by itself.
    reread_files: Vec<RereadFile>,
    /// The certificate from a plugin. A plugin's token is not tracked, because an expired token is renewed before the next request.
    pub(super) from_plugin: Option<Credential>,
}

impl ExpiringCredentials {
    /// Reads the credentials that `config` names, without running its plugin. Skips unusable credentials, because they are reported when
    /// the session is built.
    pub(super) fn of(config: &Config, origins: &Origins) -> Self {
        let mut found = Self::default();
        let user = &config.auth_info;
        if let Some(validity) = tls::client_chain(user).and_then(|chain| Validity::of_chain(&chain)) {
            found.loaded_once.push(match (&user.client_certificate_data, &user.client_certificate) {
                (None, Some(file)) => Credential::new(Usage::Client, file, validity, Renewal::Unknown),
                _ => Credential::new(Usage::Client, origins.user.display(), validity, Renewal::Manual),
            });
        }
        let bundle = config.root_cert.as_deref().filter(|_| !config.accept_invalid_certs);
        if let Some(validity) = bundle.and_then(Validity::of_bundle) {
            if let Some(path) = config.root_cert_file.clone() {
                found.reread_files.push(RereadFile { usage: Usage::Ca, path, validity: Some(validity) });
            } else {
                let file = origins.cluster.display();
                found.loaded_once.push(Credential::new(Usage::Ca, file, validity, Renewal::Manual));
            }
        }
        if let Some(path) = &user.token_file {
            let mut file = RereadFile { usage: Usage::Token, path: path.into(), validity: None };
            file.reread();
            found.reread_files.push(file);
        } else if let Some(validity) = inline_token(user).and_then(token_validity) {
            found.loaded_once.push(Credential::new(
                Usage::Token,
                origins.user.display(),
                validity,
                Renewal::Unknown,
            ));
        }
        found
    }

    fn all(&self) -> Vec<Credential> {
        let reread = self.reread_files.iter().filter_map(RereadFile::credential);
        self.loaded_once.iter().cloned().chain(reread).chain(self.from_plugin.clone()).collect()
    }
}

/// A file that a session rereads, and the validity period of the credential that was last read from the file.
#[derive(Debug)]
struct RereadFile {
    usage: Usage,
    path: PathBuf,
    /// `None` for a token that does not reveal when it expires.
    validity: Option<Validity>,
}

impl RereadFile {
    /// Updates `validity` from the file. If the file is unusable, `validity` is kept, because the session keeps the previous credential.
    fn reread(&mut self) {
        if self.usage == Usage::Ca {
            self.validity = ca_file_validity(&self.path).or(self.validity);
        } else if let Ok(header) = token_file::read(&self.path) {
            self.validity = header.to_str().ok().and_then(token_validity);
        }
    }

    fn credential(&self) -> Option<Credential> {
        Some(Credential::new(self.usage, self.path.display(), self.validity?, Renewal::Unknown))
    }
}

fn ca_file_validity(file: &Path) -> Option<Validity> {
    // Reading a pipe could block.
    if !file.is_file() {
        return None;
    }
    let blocks = pem::parse_many(std::fs::read(file).ok()?).ok()?;
    let bundle: Vec<&[u8]> = blocks.iter().map(pem::Pem::contents).collect();
    Validity::of_bundle(&bundle)
}

fn inline_token(user: &AuthInfo) -> Option<&str> {
    match &user.auth_provider {
        Some(provider) => provider.config.get("id-token").map(String::as_str),
        None => Some(user.token.as_ref()?.expose_secret()),
    }
}

/// The validity of a JSON Web Token, such as a service account token. Other tokens do not reveal when they expire.
fn token_validity(token: &str) -> Option<Validity> {
    #[derive(Deserialize)]
    struct Claims {
        #[serde(default, rename = "iat")]
        issued_at: i64,
        #[serde(rename = "exp")]
        expires_at: i64,
    }
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let Claims { issued_at, expires_at } = serde_json::from_slice(&claims).ok()?;
    Some(Validity::from_seconds(issued_at, expires_at))
}

/// The credentials that a client currently uses.
#[derive(Debug, Default)]
pub(super) struct CredentialsInUse {
    credentials: Mutex<ExpiringCredentials>,
    /// `None` for a one-off command, which mentions its credentials only if they are rejected.
    monitor: Option<Monitor>,
}

impl CredentialsInUse {
    /// Creates the state for a long-running component. Expiring credentials are logged and exported as metrics.
    pub(super) fn monitored() -> Self {
        Self { monitor: Some(Monitor::default()), ..Self::default() }
    }

    pub(super) const fn is_monitored(&self) -> bool {
        self.monitor.is_some()
    }

    /// Records the credentials of a new session.
    pub(super) fn replace(&self, credentials: ExpiringCredentials) {
        *self.credentials.lock() = credentials;
    }

    /// Records the current contents of the files that the session rereads by itself.
    pub(super) fn reread_files(&self) {
        self.credentials.lock().reread_files.iter_mut().for_each(RereadFile::reread);
    }

    /// Whether `on_disk` has a new credential that is valid at `now`. Only the credentials that need a new session are compared.
    pub(super) fn is_replaced_by(&self, on_disk: &ExpiringCredentials, now: Timestamp) -> bool {
        let in_use = self.credentials.lock();
        on_disk.loaded_once.iter().any(|new| !in_use.loaded_once.contains(new) && new.validity.contains(now))
    }

    /// Whether the certificate from a plugin expires before the next check.
    pub(super) fn plugin_certificate_expires_soon(&self, now: Timestamp) -> bool {
        let next_check = now.saturating_add(FILE_PERIOD).unwrap_or(now);
        let in_use = self.credentials.lock();
        in_use.from_plugin.as_ref().is_some_and(|certificate| certificate.validity.not_after < next_check)
    }

    /// Updates the metrics, and logs the credentials that have expired or expire soon.
    pub(super) fn report(&self, now: Timestamp) {
        if let Some(monitor) = &self.monitor {
            monitor.set(self.credentials.lock().all());
            monitor.log(now);
        }
    }

    /// Describes each credential that is not valid at `now`.
    pub(super) fn problems(&self, now: Timestamp) -> Vec<String> {
        self.credentials.lock().all().iter().filter_map(|credential| credential.fault(now)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client_certificate(start: i64, end: i64) -> Credential {
        Credential::new(Usage::Client, "kubeconfig", Validity::from_seconds(start, end), Renewal::Manual)
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn in_use_with(credentials: ExpiringCredentials) -> CredentialsInUse {
        CredentialsInUse { credentials: Mutex::new(credentials), monitor: None }
    }

    fn token(claims: &str) -> String {
        format!("header.{}.signature", URL_SAFE_NO_PAD.encode(claims))
    }

    #[test]
    fn is_replaced_by_requires_another_valid_credential() {
        let valid_between = |start, end| ExpiringCredentials {
            loaded_once: vec![client_certificate(start, end)],
            ..ExpiringCredentials::default()
        };
        let in_use = in_use_with(valid_between(0, 1000));
        assert!(in_use.is_replaced_by(&valid_between(400, 2000), at(500)));
        for on_disk in [
            valid_between(0, 1000),
            valid_between(600, 2000),
            valid_between(0, 400),
            ExpiringCredentials::default(),
        ] {
            assert!(!in_use.is_replaced_by(&on_disk, at(500)), "{on_disk:?}");
        }
    }

    #[test]
    fn a_plugin_certificate_is_renewed_at_the_last_check_before_it_expires() {
        let in_use = in_use_with(ExpiringCredentials {
            from_plugin: Some(client_certificate(0, 1000)),
            ..ExpiringCredentials::default()
        });
        assert_eq!(
            [930, 950, 90_000].map(|now| in_use.plugin_certificate_expires_soon(at(now))),
            [false, true, true]
        );
    }

    #[test]
    fn reread_files_loads_a_changed_token_and_keeps_it_if_the_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        let mut config = Config::new("https://server".parse().unwrap());
        config.auth_info.token_file = Some(file.display().to_string());
        std::fs::write(&file, token(r#"{"exp": 20}"#)).unwrap();
        let in_use = in_use_with(ExpiringCredentials::of(&config, &Origins::default()));
        let problem_count_at = |second| {
            in_use.reread_files();
            in_use.problems(at(second)).len()
        };
        assert_eq!(problem_count_at(30), 1);
        std::fs::write(&file, token(r#"{"exp": 40}"#)).unwrap();
        assert_eq!(problem_count_at(30), 0);
        std::fs::remove_file(&file).unwrap();
        assert_eq!(problem_count_at(50), 1);
    }

    #[test]
    fn token_validity_reads_only_a_json_web_token_with_an_expiry() {
        assert_eq!(token_validity(&token(r#"{"iat": 10, "exp": 20}"#)), Some(Validity::from_seconds(10, 20)));
        for other in [token(r#"{"iat": 10}"#).as_str(), "abcdef.0123456789abcdef", "static"] {
            assert_eq!(token_validity(other), None);
        }
    }
}
