//! Recognizes the DNS name of a Service in the forms in which clients' errors print it.

/// Returns the host name without the scheme, user, port, path and trailing punctuation that may surround it.
pub(super) fn name_in(text: &str) -> &str {
    let authority = match text.split_once("://") {
        // gRPC's targets have a third slash.
        Some((_, rest)) => rest.trim_start_matches('/').split(['/', '?']).next().unwrap_or_default(),
        // The slash starts a path in `web:80/healthz` and `web.demo.svc/healthz`, but is part of the name in `demo/web`.
        None => text
            .split_once('/')
            .map(|(host, _)| host)
            .filter(|host| host.contains(':') || host.contains(".svc"))
            .unwrap_or(text),
    };
    let host = authority.rsplit('@').next().unwrap_or_default().trim_end_matches([':', ',']);
    let without_port = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    without_port.map_or(host, |(host, _)| host).trim_end_matches('.')
}

/// Returns the namespace and name of the Service to which a DNS name refers within a cluster.
///
/// This also works for an SRV record, and for a pod of a headless Service, because their DNS names end with the Service's DNS name.
pub(super) fn service_of(host: &str) -> Option<(String, String)> {
    let host = host.to_ascii_lowercase();
    let labels: Vec<&str> = host.split('.').collect();
    let end = labels.iter().skip(2).position(|label| *label == "svc").map_or(labels.len(), |index| index + 2);
    match labels[..end] {
        [.., name, namespace] => Some((namespace.to_owned(), name.to_owned())),
        _ => None,
    }
}
