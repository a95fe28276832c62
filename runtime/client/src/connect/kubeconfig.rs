//! Reads kubeconfig files, selects a context, and returns the settings of a client.
//!
//! Only the selected context, cluster and user are decoded, because kubectl also accepts incomplete entries that it does not use.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use encoding_rs_io::DecodeReaderBytesBuilder;
use kube::{
    Config,
    config::{AuthInfo, Cluster, ExecAuthCluster, KubeconfigError},
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use super::proxy::{Environment, ProxyError};
use crate::settings_file::{self, InvalidFile, read_limited};

/// The largest kubeconfig file, which has room for thousands of clusters with inline certificates.
const MAX_MEBIBYTES: u64 = 64;

/// Why no server can be determined from a kubeconfig.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file, or a URL or certificate in it, cannot be read.
    #[error(transparent)]
    Read(#[from] KubeconfigError),
    /// The file is not valid YAML, or a field has the wrong type.
    #[error(transparent)]
    Invalid(#[from] InvalidFile),
    /// The kubeconfig selects no context.
    #[error(
        "no current-context is set; use --context or `kubectl config use-context NAME` (available: {})",
        join_names(.0)
    )]
    NoCurrentContext(Vec<String>),
    /// The selected context does not exist.
    #[error("context {name:?} does not exist (available: {})", join_names(known))]
    UnknownContext {
        /// The selected context.
        name: String,
        /// The contexts that exist.
        known: Vec<String>,
    },
    /// The context's cluster does not exist.
    #[error("context {context:?} refers to the undefined cluster {cluster:?}")]
    UnknownCluster {
        /// The context.
        context: String,
        /// The name of its cluster.
        cluster: String,
    },
    /// The cluster has no `server`.
    #[error("the cluster {0:?} has no server")]
    NoServer(String),
    /// The environment has an unusable proxy.
    #[error(transparent)]
    Proxy(#[from] ProxyError),
}

fn join_names(names: &[String]) -> String {
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

/// The result of reading a kubeconfig.
#[derive(Debug)]
pub(super) struct LoadedKubeconfig {
    /// The settings of the selected context.
    pub(super) config: Config,
    /// The name of that context.
    pub(super) context: String,
    pub(super) origins: Origins,
    /// Set if the context names a user that no file defines. Like kubectl, we allow this, because some servers need no credentials.
    undefined_user: Option<String>,
}

/// The kubeconfig files that define the cluster and the user of a context. Any inline certificates come from these files.
#[derive(Debug, Clone, Default)]
pub(super) struct Origins {
    pub(super) cluster: PathBuf,
    pub(super) user: PathBuf,
}

impl LoadedKubeconfig {
    /// Logs the settings that are unsafe or may not work.
    pub(super) fn warn(&self) {
        if let Some(user) = &self.undefined_user {
            tracing::warn!(
                user,
                context = self.context,
                "user not found in the kubeconfig; sending no credentials"
            );
        }
        if self.config.accept_invalid_certs {
            tracing::warn!("insecure-skip-tls-verify is set; the API server's certificate is not verified");
        }
        if self.config.auth_info.auth_provider.as_ref().is_some_and(|provider| provider.name == "oidc") {
            tracing::warn!(
                "the id-token of auth-provider oidc is not refreshed; when it expires, run kubectl, or use an exec plugin"
            );
        }
    }
}

/// An error, with the files at fault.
type Failure = (PathBuf, Box<FileError>);

/// One kubeconfig file.
struct Source<'a> {
    file: &'a Path,
    text: String,
    documents: Vec<Document>,
}

/// A YAML document of a kubeconfig, with its entries still undecoded.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Document {
    current_context: String,
    contexts: Vec<Value>,
    clusters: Vec<Value>,
    users: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Context {
    cluster: String,
    user: String,
    namespace: Option<String>,
}

impl<'a> Source<'a> {
    /// Reads a file, in UTF-8 or in UTF-16 with a byte order mark.
    fn read(file: &'a Path) -> Result<Self, FileError> {
        let text = File::open(file)
            .and_then(|opened| {
                read_limited(
                    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(opened),
                    MAX_MEBIBYTES,
                )
            })
            .map_err(|error| KubeconfigError::ReadConfig(error, file.to_owned()))?;
        Self::parse(file, text)
    }

    fn parse(file: &'a Path, text: String) -> Result<Self, FileError> {
        let decode = |document| settings_file::decode(document, "", &text);
        let documents = settings_file::documents(&text)?.into_iter().map(decode).collect::<Result<_, _>>()?;
        Ok(Self { file, text, documents })
    }

    /// The entries of a kind (`context`, `cluster` or `user`), each with its position and its name. As in kubectl, a missing name is empty,
    /// so the entry is selected wherever none is named.
    fn entries(&self, kind: &str) -> impl Iterator<Item = (usize, &str, &Value)> {
        let lists = self.documents.iter().map(move |document| match kind {
            "context" => &document.contexts,
            "cluster" => &document.clusters,
            _ => &document.users,
        });
        let entries = lists.flat_map(|entries| entries.iter().enumerate());
        entries.filter_map(|(position, entry)| {
            Some((position, entry.as_object()?.get("name").map_or(Some(""), Value::as_str)?, entry))
        })
    }
}

/// Decodes the first entry with this kind and name, and returns it with its file.
fn find<'a, T: DeserializeOwned>(
    sources: &[Source<'a>],
    kind: &str,
    name: &str,
) -> Result<Option<(T, &'a Path)>, Failure> {
    for source in sources {
        if let Some((position, _, entry)) = source.entries(kind).find(|(_, other, _)| *other == name) {
            let section = normalized(&entry[kind]);
            return settings_file::decode(section, &format!("{kind}s[{position}].{kind}"), &source.text)
                .map(|section| Some((section, source.file)))
                .map_err(|error| (source.file.to_owned(), Box::new(error.into())));
        }
    }
    Ok(None)
}

/// Merges `files` as kubectl does (the first file to set a value wins) and selects a context.
pub(super) fn read(
    files: &[PathBuf],
    context: Option<&str>,
    server: Option<&http::Uri>,
    environment: &Environment,
) -> Result<LoadedKubeconfig, Failure> {
    let sources =
        files.iter().map(|file| Source::read(file).map_err(|error| (file.clone(), Box::new(error))));
    select_context(&sources.collect::<Result<Vec<_>, _>>()?, context, server, environment)
}

fn select_context(
    sources: &[Source<'_>],
    context: Option<&str>,
    server: Option<&http::Uri>,
    environment: &Environment,
) -> Result<LoadedKubeconfig, Failure> {
    let failed = |error: FileError| -> Failure {
        let names: Vec<_> = sources.iter().map(|source| source.file.to_string_lossy()).collect();
        (names.join(":").into(), Box::new(error))
    };
    let known = || {
        sources
            .iter()
            .flat_map(|source| source.entries("context"))
            .map(|(_, name, _)| name.to_owned())
            .filter(|name| !name.is_empty())
            .collect()
    };
    let current = sources.iter().flat_map(|source| &source.documents).map(|one| one.current_context.as_str());
    let name =
        context.into_iter().chain(current).find(|name| !name.is_empty()).unwrap_or_default().to_owned();
    let Some((context, _)) = find::<Context>(sources, "context", &name)? else {
        return Err(failed(if name.is_empty() {
            FileError::NoCurrentContext(known())
        } else {
            FileError::UnknownContext { name, known: known() }
        }));
    };
    let Some((mut cluster, cluster_file)) = find::<Cluster>(sources, "cluster", &context.cluster)? else {
        return Err(failed(FileError::UnknownCluster { context: name, cluster: context.cluster }));
    };
    cluster.server = server.map(http::Uri::to_string).or(cluster.server);
    if cluster.server.is_none() {
        return Err(failed(FileError::NoServer(context.cluster)));
    }
    let user = find::<AuthInfo>(sources, "user", &context.user)?;
    let undefined_user = Some(context.user).filter(|name| user.is_none() && !name.is_empty());
    let (mut user, user_file) = user.unwrap_or_else(|| (AuthInfo::default(), Path::new("")));
    resolve_paths(cluster_file, [cluster.certificate_authority.as_mut()]);
    // A command without a separator is looked up in `PATH` instead.
    let command = user.exec.as_mut().and_then(|exec| exec.command.as_mut());
    let command = command.filter(|command| command.contains(std::path::MAIN_SEPARATOR));
    resolve_paths(
        user_file,
        [user.client_certificate.as_mut(), user.client_key.as_mut(), user.token_file.as_mut(), command],
    );
    let mut config = cluster_config(&cluster, environment).map_err(failed)?;
    if let Some(exec) = user.exec.as_mut().filter(|exec| exec.provide_cluster_info) {
        exec.cluster = Some(ExecAuthCluster::try_from(&cluster).map_err(|error| failed(error.into()))?);
    }
    config.auth_info = user;
    config.default_namespace = context.namespace.unwrap_or(config.default_namespace);
    let origins = Origins { cluster: cluster_file.to_owned(), user: user_file.to_owned() };
    Ok(LoadedKubeconfig { config, context: name, origins, undefined_user })
}

/// Makes paths relative to the directory of their kubeconfig.
fn resolve_paths<const N: usize>(kubeconfig: &Path, paths: [Option<&mut String>; N]) {
    for path in paths.into_iter().flatten() {
        *path = kubeconfig.with_file_name(&*path).to_string_lossy().into_owned();
    }
}

/// The settings of a cluster. `Config::from_custom_kubeconfig` is not used, because it also parses `HTTPS_PROXY` and `NO_PROXY`,
/// and fails on values that kubectl accepts.
fn cluster_config(cluster: &Cluster, environment: &Environment) -> Result<Config, FileError> {
    let server = cluster.server.as_deref().unwrap_or_default();
    let mut config = Config::new(server.parse().map_err(KubeconfigError::ParseClusterUrl)?);
    config.proxy_url = match &cluster.proxy_url {
        Some(url) => Some(url.parse().map_err(KubeconfigError::ParseProxyUrl)?),
        None => environment.proxy_for(&config.cluster_url)?,
    };
    config.accept_invalid_certs = cluster.insecure_skip_tls_verify.unwrap_or_default();
    config.tls_server_name.clone_from(&cluster.tls_server_name);
    if cluster.certificate_authority_data.is_none() {
        // kube rereads this file every minute, so removing a CA from the file takes effect without a restart.
        config.root_cert_file = cluster.certificate_authority.as_ref().map(PathBuf::from);
    }
    // This conversion loads the CA bundle from either field.
    if let Some(bundle) = ExecAuthCluster::try_from(cluster)?.certificate_authority_data {
        // The `pem` crate is used, as in kube, because the rustls parser rejects a bundle with a byte order mark or an incomplete
        // last block.
        let blocks = pem::parse_many(bundle).map_err(KubeconfigError::ParseCertificates)?;
        let certificates = blocks.into_iter().filter(|block| block.tag() == "CERTIFICATE");
        config.root_cert = Some(certificates.map(pem::Pem::into_contents).collect());
    }
    Ok(config)
}

/// Reads the fields of an entry as kubectl does: an empty string is unset, base64 may have line breaks, and an extension may be incomplete.
fn normalized(section: &Value) -> Value {
    let mut section = if section.is_null() { Map::new().into() } else { section.clone() };
    if let Value::Object(fields) = &mut section {
        fields.retain(|name, value| {
            match value {
                Value::String(text) if name.ends_with("-data") => text.retain(|c| !matches!(c, '\r' | '\n')),
                Value::Array(extensions) if name == "extensions" => {
                    extensions.retain(|one| one["name"].is_string() && !one["extension"].is_null());
                }
                Value::Object(_) if name == "exec" => *value = normalized(value),
                _ => {}
            }
            *value != ""
        });
    }
    section
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    const VALID_KUBECONFIG: &str = r#"{"current-context": "work", "contexts": [
        {"name": "play", "context": {"cluster": "toy", "user": "me"}},
        {"name": "work", "context": {"cluster": "real", "user": "me"}}],
        "clusters": [{"name": "toy", "cluster": {"server": "http://toy:1"}},
        {"name": "real", "cluster": {"server": "https://real:2"}}],
        "users": [{"name": "me", "user": {"token": "t"}}]}"#;

    fn select(text: &str, context: Option<&str>) -> Result<LoadedKubeconfig, FileError> {
        let sources = [Source::parse(Path::new("kubeconfig"), text.to_owned())?];
        select_context(&sources, context, None, &Environment::default()).map_err(|(_, error)| *error)
    }

    fn read(text: &str) -> Result<Config, FileError> {
        select(text, None).map(|loaded| loaded.config)
    }

    #[test]
    fn the_current_context_is_selected() {
        assert_eq!(read(VALID_KUBECONFIG).unwrap().cluster_url.to_string(), "https://real:2/");
        let other = VALID_KUBECONFIG.replace(r#""current-context": "work""#, r#""current-context": "play""#);
        assert_eq!(read(&other).unwrap().cluster_url.to_string(), "http://toy:1/");
    }

    #[test]
    fn an_explicit_context_overrides_the_current_one() {
        let loaded = select(VALID_KUBECONFIG, Some("play")).unwrap();
        assert_eq!((loaded.context.as_str(), loaded.config.cluster_url.host()), ("play", Some("toy")));
        assert!(select(VALID_KUBECONFIG, Some("gone")).is_err());
    }

    #[rstest]
    #[case::unset(r#""current-context": "work","#, "", "available: play, work")]
    #[case::empty(r#""current-context": "work""#, r#""current-context": """#, "use-context")]
    #[case::unknown_context(
        r#""current-context": "work""#,
        r#""current-context": "wrk""#,
        "\"wrk\" does not exist (available: play, work)"
    )]
    #[case::unknown_cluster(r#""cluster": "real""#, r#""cluster": "reel""#, "undefined cluster \"reel\"")]
    #[case::no_server(r#""server": "https://real:2""#, "", "the cluster \"real\" has no server")]
    #[test]
    fn the_error_names_the_missing_part(#[case] from: &str, #[case] to: &str, #[case] part: &str) {
        let error = read(&VALID_KUBECONFIG.replace(from, to)).unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    }

    #[rstest]
    #[case::byte_order_mark("\u{feff}BLOCK\nBLOCK\n")]
    #[case::indented("  BLOCK\n  BLOCK\n")]
    #[case::no_line_break("BLOCKBLOCK")]
    #[case::incomplete_block("BLOCK\nBLOCK\n-----BEGIN CERTIFICATE-----\nAQ")]
    #[case::other_block("BLOCK\n-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\nBLOCK\n")]
    fn an_untidy_ca_bundle_is_read(#[case] template: &str) {
        use base64::prelude::*;

        let bundle =
            template.replace("BLOCK", "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----");
        let cluster = Cluster {
            server: Some("https://real:2".to_owned()),
            certificate_authority_data: Some(BASE64_STANDARD.encode(bundle)),
            ..Cluster::default()
        };
        let config = cluster_config(&cluster, &Environment::default()).unwrap();
        assert_eq!(config.root_cert.unwrap(), [[1, 2, 3]; 2]);
    }

    const HAND_WRITTEN: &str = "current-context: work
clusters:
- name: real
  cluster:
    server: https://real:2
contexts:
- name: work
  context: {cluster: real, user: me, namespace: shop}
users:
- name: me
  user:
    token: hunter2
";

    /// kubectl 1.34 accepts each of these edits, which put `added` after `anchor`.
    #[rstest]
    #[case::comments("clusters:\n", &"# - name: old\n".repeat(100))]
    #[case::duplicate_field("  user:\n", "    token: old\n")]
    #[case::duplicate_list("current-context: work\n", "users: []\n")]
    #[case::context_without_cluster("contexts:\n", "- {name: old, context: {user: me}}\n")]
    #[case::entry_without_name("clusters:\n", "- cluster: {server: x}\n")]
    #[case::empty_entry("users:\n", "-\n")]
    #[case::provider_without_name("users:\n", "- {name: old, user: {auth-provider: {config: null}}}\n")]
    #[case::unknown_mode("users:\n", "- {name: old, user: {exec: {interactiveMode: never}}}\n")]
    #[case::empty_fields("  cluster:\n", "    proxy-url:\n    tls-server-name: ''\n")]
    #[case::empty_mode("  user:\n", "    exec: {command: login, interactiveMode: ''}\n")]
    #[case::incomplete_extensions("  cluster:\n", "    extensions: [{name: a}, {extension: {}}]\n")]
    #[case::commit_hash("  user:\n", "    extensions: [{name: a, extension: {commit: 41e7093}}]\n")]
    #[case::empty_preferences("current-context: work\n", "preferences:\nextensions: [{name: a}]\n")]
    fn a_hand_written_kubeconfig_is_read(#[case] anchor: &str, #[case] added: &str) {
        use secrecy::ExposeSecret as _;

        let config = read(&HAND_WRITTEN.replacen(anchor, &format!("{anchor}{added}"), 1)).unwrap();
        assert_eq!((config.cluster_url.host(), &*config.default_namespace), (Some("real"), "shop"));
        assert_eq!(config.auth_info.token.unwrap().expose_secret(), "hunter2");
    }

    #[rstest]
    #[case("token: hunter2", "token: 73519", "line 12: users[0].user.token: expected a string")]
    #[case("\n    token: hunter2", " hunter2", "line 11: users[0].user: expected a map")]
    #[case(
        "token: hunter2",
        "exec: {args: 'a, expected hunter2'}",
        "line 12: users[0].user.exec.args: expected a sequence"
    )]
    #[case("token: hunter2", "token: *hunter2", "invalid YAML: line 12: reference to unknown value")]
    #[case("users:\n- name: me\n", "users:\n  name: me\n", "line 9: users: expected a sequence")]
    #[case(HAND_WRITTEN, "hunter2", "line 1: expected a map")]
    fn an_error_names_the_line_and_the_field_but_no_value(
        #[case] from: &str,
        #[case] to: &str,
        #[case] expected: &str,
    ) {
        assert_eq!(read(&HAND_WRITTEN.replace(from, to)).unwrap_err().to_string(), expected);
    }

    #[test]
    fn entries_without_a_name_are_selected_where_none_is_named() {
        let text = "clusters: [cluster: {server: 'https://real:2'}]\ncontexts: [context: {}]\nusers: [user: {token: t}]";
        let config = read(text).unwrap();
        assert_eq!((config.cluster_url.host(), config.auth_info.token.is_some()), (Some("real"), true));
    }

    #[test]
    fn an_empty_file_has_no_context() {
        let error = read("{}").unwrap_err().to_string();
        assert!(error.contains("available: none"), "{error}");
    }

    #[test]
    fn an_undefined_user_has_no_credentials() {
        let config = read(&VALID_KUBECONFIG.replace(r#""name": "me""#, r#""name": "you""#)).unwrap();
        assert!(config.auth_info.token.is_none());
    }

    #[test]
    fn the_proxy_url_of_the_kubeconfig_is_used() {
        let with_proxy = VALID_KUBECONFIG.replace(
            r#""server": "https://real:2""#,
            r#""server": "https://real:2", "proxy-url": "http://p:1""#,
        );
        assert_eq!(read(&with_proxy).unwrap().proxy_url.unwrap().to_string(), "http://p:1/");
    }
}
