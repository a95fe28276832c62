//! kube-proxy's configuration file (`KubeProxyConfiguration`, `kubeproxy.config.k8s.io/v1alpha1`).

use serde::Deserialize;
use serde_json::Value;

const KIND: &str = "KubeProxyConfiguration";
const GROUP: &str = "kubeproxy.config.k8s.io/";

/// What the file says; what it leaves out is empty. Durations are as they are written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConfigFile {
    /// `kubeproxy.config.k8s.io/v1alpha1`.
    pub api_version: String,
    /// `KubeProxyConfiguration`.
    pub kind: String,
    /// The node's name.
    pub hostname_override: String,
    /// How to reach the API server.
    pub client_connection: ClientConnection,
    /// The cluster's pod networks, separated by commas.
    #[serde(rename = "clusterCIDR")]
    pub cluster_cidr: String,
    /// How traffic of this node's pods is known.
    pub detect_local_mode: String,
    /// Names for that.
    pub detect_local: DetectLocal,
    /// Which addresses take node port traffic.
    pub node_port_addresses: Option<Vec<String>>,
    /// Where `/healthz` answers.
    pub healthz_bind_address: String,
    /// Where `/metrics` answers.
    pub metrics_bind_address: String,
    /// A port that is taken ends the process.
    pub bind_address_hard_fail: bool,
    /// The mode.
    pub mode: String,
    /// Choices of the mode `nftables`.
    pub nftables: Nftables,
}

/// How to reach the API server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ClientConnection {
    /// A kubeconfig.
    pub kubeconfig: String,
}

/// Names of interfaces of pods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DetectLocal {
    /// The bridge.
    pub bridge_interface: String,
    /// How names begin.
    pub interface_name_prefix: String,
}

/// Choices of the mode `nftables`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Nftables {
    /// Rewrites the source of all traffic to cluster IPs.
    pub masquerade_all: bool,
    /// Which bit marks packets whose source is to be rewritten.
    pub masquerade_bit: Option<u8>,
    /// How often what failed is tried again.
    pub sync_period: String,
    /// The least time between two syncs.
    pub min_sync_period: String,
}

/// A file that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigFileError {
    /// Not YAML, or of another shape.
    #[error("{0}")]
    Parse(String),
    /// Something else.
    #[error("expected a {KIND} of {GROUP}v1alpha1, found kind {kind:?} and apiVersion {api_version:?}")]
    Kind {
        /// Its kind.
        kind: String,
        /// Its API version.
        api_version: String,
    },
}

/// Parses the fields of [`ConfigFile`]; [`document`] returns all of them.
pub fn parse(text: &str) -> Result<ConfigFile, ConfigFileError> {
    serde_json::from_value(document(text)?).map_err(|error| ConfigFileError::Parse(error.to_string()))
}

/// The `KubeProxyConfiguration` among the YAML documents of a file, without its null fields.
pub fn document(text: &str) -> Result<Value, ConfigFileError> {
    // kube-proxy accepts a key that a script has appended to a file which already had it.
    let options = serde_saphyr::options! { duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins };
    let documents: Vec<Value> =
        serde_saphyr::from_str_multiple_with_options(text, options).map_err(|error| {
            ConfigFileError::Parse(error.to_string().trim_start_matches("error: ").to_owned())
        })?;
    let mut matching = documents.iter().filter(|document| document["kind"] == KIND);
    let mut document = matching.next().or(documents.first()).cloned().unwrap_or_default();
    if matching.next().is_some() {
        return Err(ConfigFileError::Parse(format!("the file has more than one {KIND}")));
    }
    let [kind, api_version] =
        ["kind", "apiVersion"].map(|name| document[name].as_str().unwrap_or_default().to_owned());
    if kind != KIND || !api_version.starts_with(GROUP) {
        return Err(ConfigFileError::Kind { kind, api_version });
    }
    remove_nulls(&mut document);
    Ok(document)
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.retain(|_, value| !value.is_null());
        fields.values_mut().for_each(remove_nulls);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_kubeadm_is_read() {
        let text = "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nbindAddress: 0.0.0.0\n\
            clientConnection: {acceptContentTypes: '', burst: 0, kubeconfig: /var/lib/kube-proxy/kubeconfig.conf, qps: 0}\n\
            clusterCIDR: 172.20.0.0/16\nconfigSyncPeriod: 0s\nconntrack: {maxPerCore: null}\nhostnameOverride: ''\n\
            iptables: {masqueradeBit: null}\nmode: nftables\nnftables: {masqueradeAll: false, masqueradeBit: null, syncPeriod: 0s}\n\
            nodePortAddresses: null\nwinkernel: {enableDSR: false}\n";
        let file = parse(text).unwrap();
        assert_eq!((file.cluster_cidr.as_str(), file.mode.as_str()), ("172.20.0.0/16", "nftables"));
        assert_eq!(file.client_connection.kubeconfig, "/var/lib/kube-proxy/kubeconfig.conf");
        assert_eq!(file.node_port_addresses, None);
    }

    #[test]
    fn the_last_of_duplicate_keys_counts_as_in_kube_proxy() {
        let text = "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nmode: ''\nmode: ipvs\n";
        assert_eq!(parse(text).unwrap().mode, "ipvs");
    }

    #[test]
    fn another_kind_is_refused_by_name() {
        let error =
            parse("kind: KubeletConfiguration\napiVersion: kubelet.config.k8s.io/v1beta1\n").unwrap_err();
        assert!(error.to_string().contains("KubeletConfiguration"), "{error}");
        assert!(matches!(parse("kind: [").unwrap_err(), ConfigFileError::Parse(_)));
    }
}
