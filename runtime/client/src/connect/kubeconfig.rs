//! Reads kubeconfig files, selects a context, and returns the settings of a client.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use encoding_rs_io::DecodeReaderBytesBuilder;
use kube::{
    Config,
    config::{Cluster, Context, ExecAuthCluster, Kubeconfig, KubeconfigError},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::proxy::{Environment, ProxyError};
use crate::settings_file::read_limited;

/// The largest kubeconfig file, which has room for thousands of clusters with inline certificates.
const MAX_MEBIBYTES: u64 = 64;

/// Why no server can be determined from a kubeconfig.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file cannot be read or parsed.
    #[error(transparent)]
    Read(#[from] KubeconfigError),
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

/// Merges `files` as kubectl does (the first file to set a value wins) and selects a context. An error names the files at fault.
pub(super) fn read(
    files: &[PathBuf],
    context: Option<&str>,
    server: Option<&http::Uri>,
    environment: &Environment,
) -> Result<LoadedKubeconfig, (PathBuf, Box<FileError>)> {
    let (mut merged, mut sources) = (Kubeconfig::default(), Vec::new());
    for file in files {
        let failed = |error: KubeconfigError| (file.clone(), Box::new(FileError::from(error)));
        let mut next = read_file(file).map_err(failed)?;
        // kubectl writes an empty string for an unset context.
        next.current_context.take_if(|name| name.is_empty());
        merged = merged.merge(next.clone()).map_err(failed)?;
        sources.push((file.as_path(), next));
    }
    if let Some(server) = server {
        for cluster in merged.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
            cluster.server = Some(server.to_string());
        }
    }
    select_context(merged, &sources, context, environment).map_err(|error| {
        let names: Vec<_> = files.iter().map(|file| file.to_string_lossy()).collect();
        (names.join(":").into(), Box::new(error))
    })
}

/// Reads one file, in UTF-8 or in UTF-16 with a byte order mark. `Kubeconfig::read_from` is not used, because it has no size limit.
fn read_file(file: &Path) -> Result<Kubeconfig, KubeconfigError> {
    let text = File::open(file)
        .and_then(|opened| {
            read_limited(
                DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(opened),
                MAX_MEBIBYTES,
            )
        })
        .map_err(|error| KubeconfigError::ReadConfig(error, file.to_owned()))?;
    // For an `auth-provider` without settings, kubectl writes null in YAML and in JSON, but kube requires a map.
    let text = text.replace(" config: null", " config: {}").replace(r#""config": null"#, r#""config": {}"#);
    let mut kubeconfig = Kubeconfig::from_yaml(&text)?;
    resolve_paths(&mut kubeconfig, file.parent().unwrap_or(file));
    Ok(kubeconfig)
}

/// Paths in a kubeconfig are relative to its directory. A command without a separator is looked up in `PATH` instead.
fn resolve_paths(kubeconfig: &mut Kubeconfig, directory: &Path) {
    let resolve = |path: Option<&mut String>| {
        if let Some(path) = path.filter(|path| !path.is_empty()) {
            *path = directory.join(&*path).to_string_lossy().into_owned();
        }
    };
    for cluster in kubeconfig.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
        resolve(cluster.certificate_authority.as_mut());
    }
    for user in kubeconfig.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        resolve(user.client_certificate.as_mut());
        resolve(user.client_key.as_mut());
        resolve(user.token_file.as_mut());
        let command = user.exec.as_mut().and_then(|exec| exec.command.as_mut());
        resolve(command.filter(|command| command.contains(std::path::MAIN_SEPARATOR)));
    }
}

/// Selects a context of the kubeconfig that was merged from `sources`.
fn select_context(
    mut kubeconfig: Kubeconfig,
    sources: &[(&Path, Kubeconfig)],
    context: Option<&str>,
    environment: &Environment,
) -> Result<LoadedKubeconfig, FileError> {
    if let Some(context) = context {
        kubeconfig.current_context = Some(context.to_owned());
    }
    kubeconfig.clusters.iter_mut().for_each(|named| normalize(&mut named.cluster));
    kubeconfig.auth_infos.iter_mut().for_each(|named| normalize(&mut named.auth_info));
    let (context, cluster) = current_context_and_cluster(&kubeconfig)?;
    let mut config = cluster_config(cluster, environment)?;
    if let Some(namespace) = &context.namespace {
        config.default_namespace.clone_from(namespace);
    }
    let user_name = context.user.as_deref().filter(|name| !name.is_empty());
    let user = kubeconfig.auth_infos.iter().find(|named| named.name == user_name.unwrap_or_default());
    let undefined_user = user_name.filter(|_| user.is_none()).map(str::to_owned);
    config.auth_info = user.and_then(|named| named.auth_info.clone()).unwrap_or_default();
    if let Some(exec) = config.auth_info.exec.as_mut().filter(|exec| exec.provide_cluster_info) {
        exec.cluster = Some(ExecAuthCluster::try_from(cluster)?);
    }
    let origins = origins(sources, context);
    Ok(LoadedKubeconfig {
        config,
        context: kubeconfig.current_context.unwrap_or_default(),
        origins,
        undefined_user,
    })
}

fn origins(sources: &[(&Path, Kubeconfig)], context: &Context) -> Origins {
    let first_file = |defines: &dyn Fn(&Kubeconfig) -> bool| {
        sources.iter().find(|(_, source)| defines(source)).map_or_default(|(file, _)| file.to_path_buf())
    };
    let user = context.user.as_deref().unwrap_or_default();
    Origins {
        cluster: first_file(&|source| source.clusters.iter().any(|named| named.name == context.cluster)),
        user: first_file(&|source| source.auth_infos.iter().any(|named| named.name == user)),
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

/// Reads the fields of a cluster or a user as kubectl does: an empty string is unset, and base64 may have line breaks.
fn normalize<T: Serialize + DeserializeOwned>(section: &mut T) {
    let Value::Object(mut fields) = json!(section) else { return };
    fields.retain(|name, value| {
        let Value::String(text) = value else { return true };
        if name.ends_with("-data") {
            text.retain(|character| !matches!(character, '\r' | '\n'));
        }
        !text.is_empty()
    });
    if let Ok(normalized) = serde_json::from_value(fields.into()) {
        *section = normalized;
    }
}

/// The current context and its cluster.
fn current_context_and_cluster(kubeconfig: &Kubeconfig) -> Result<(&Context, &Cluster), FileError> {
    let context_names = || kubeconfig.contexts.iter().map(|context| context.name.clone()).collect();
    let name = kubeconfig.current_context.as_deref().filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| FileError::NoCurrentContext(context_names()))?;
    let context = kubeconfig.contexts.iter().find(|context| context.name == name);
    let context = context.and_then(|context| context.context.as_ref());
    let context =
        context.ok_or_else(|| FileError::UnknownContext { name: name.to_owned(), known: context_names() })?;
    let cluster = kubeconfig.clusters.iter().find(|cluster| cluster.name == context.cluster);
    let cluster = cluster.and_then(|cluster| cluster.cluster.as_ref());
    let cluster = cluster.ok_or_else(|| FileError::UnknownCluster {
        context: name.to_owned(),
        cluster: context.cluster.clone(),
    })?;
    if cluster.server.as_ref().is_none_or(String::is_empty) {
        return Err(FileError::NoServer(context.cluster.clone()));
    }
    Ok((context, cluster))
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

    fn read(text: &str) -> Result<Config, FileError> {
        let loaded = select_context(serde_json::from_str(text).unwrap(), &[], None, &Environment::default());
        loaded.map(|loaded| loaded.config)
    }

    #[test]
    fn the_current_context_is_selected() {
        assert_eq!(read(VALID_KUBECONFIG).unwrap().cluster_url.to_string(), "https://real:2/");
        let other = VALID_KUBECONFIG.replace(r#""current-context": "work""#, r#""current-context": "play""#);
        assert_eq!(read(&other).unwrap().cluster_url.to_string(), "http://toy:1/");
    }

    #[test]
    fn an_explicit_context_overrides_the_current_one() {
        let file = || serde_json::from_str(VALID_KUBECONFIG).unwrap();
        let loaded = select_context(file(), &[], Some("play"), &Environment::default()).unwrap();
        assert_eq!((loaded.context.as_str(), loaded.config.cluster_url.host()), ("play", Some("toy")));
        assert!(select_context(file(), &[], Some("gone"), &Environment::default()).is_err());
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
