//! kube-proxy's configuration file (`KubeProxyConfiguration`, `kubeproxy.config.k8s.io/v1alpha1`).

use serde_json::Value;
use service_client::settings_file;

const KIND: &str = "KubeProxyConfiguration";
const GROUP: &str = "kubeproxy.config.k8s.io/";

/// The reason why a configuration file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigFileError {
    /// The file is not valid YAML, or has several configurations.
    #[error("{0}")]
    Parse(String),
    /// The file has another kind or API group.
    #[error("expected a {KIND} of {GROUP}v1alpha1, found kind {kind:?} and apiVersion {api_version:?}")]
    Kind {
        /// The kind in the file.
        kind: String,
        /// The API version in the file.
        api_version: String,
    },
}

/// The `KubeProxyConfiguration` among the YAML documents of a file, without its null fields.
pub fn parse(text: &str) -> Result<Value, ConfigFileError> {
    let documents =
        settings_file::documents(text).map_err(|error| ConfigFileError::Parse(error.to_string()))?;
    let mut matching = documents.iter().filter(|document| document["kind"] == KIND);
    let document = matching.next().or(documents.first()).cloned().unwrap_or_default();
    if matching.next().is_some() {
        return Err(ConfigFileError::Parse(format!("the file has more than one {KIND}")));
    }
    let [kind, api_version] =
        ["kind", "apiVersion"].map(|name| document[name].as_str().unwrap_or_default().to_owned());
    if kind != KIND || !api_version.starts_with(GROUP) {
        return Err(ConfigFileError::Kind { kind, api_version });
    }
    Ok(document)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_that_kubeadm_writes_is_parsed() {
        let text = "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nbindAddress: 0.0.0.0\n\
            clientConnection: {acceptContentTypes: '', burst: 0, kubeconfig: /var/lib/kube-proxy/kubeconfig.conf, qps: 0}\n\
            clusterCIDR: 172.20.0.0/16\nconfigSyncPeriod: 0s\nconntrack: {maxPerCore: null}\nhostnameOverride: ''\n\
            iptables: {masqueradeBit: null}\nmode: nftables\nnftables: {masqueradeAll: false, masqueradeBit: null, syncPeriod: 0s}\n\
            nodePortAddresses: null\nwinkernel: {enableDSR: false}\n";
        let file = parse(text).unwrap();
        assert_eq!([&file["clusterCIDR"], &file["mode"]], ["172.20.0.0/16", "nftables"]);
        assert_eq!(file["clientConnection"]["kubeconfig"], "/var/lib/kube-proxy/kubeconfig.conf");
        assert_eq!(file.get("nodePortAddresses"), None);
    }

    #[test]
    fn a_limit_of_the_parser_is_named() {
        let error = parse(&("[".repeat(65) + &"]".repeat(65))).unwrap_err();
        assert_eq!(error.to_string(), "the file exceeds the limit of 64 levels of nesting");
    }

    #[test]
    fn parse_uses_the_last_duplicate_key_like_kube_proxy() {
        let text = "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nmode: ''\nmode: ipvs\n";
        assert_eq!(parse(text).unwrap()["mode"], "ipvs");
    }

    #[test]
    fn comments_and_scalars_are_read_like_kube_proxy() {
        let text = format!(
            "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nhostnameOverride: 41e7093\n\
            conntrack:\n{}  min: 0120\n",
            "  # maxPerCore: 0\n".repeat(33)
        );
        let file = parse(&text).unwrap();
        assert_eq!(
            (file["hostnameOverride"].as_str(), file["conntrack"]["min"].as_u64()),
            (Some("41e7093"), Some(80))
        );
    }

    #[test]
    fn another_kind_is_rejected_and_named_in_the_error() {
        let error =
            parse("kind: KubeletConfiguration\napiVersion: kubelet.config.k8s.io/v1beta1\n").unwrap_err();
        assert!(error.to_string().contains("KubeletConfiguration"), "{error}");
        std::assert_matches!(parse("kind: [").unwrap_err(), ConfigFileError::Parse(_));
    }
}
