//! Finds a running kube-proxy.
//!
//! An idle kube-proxy writes nothing, and its process is not visible from another pod. So kube-proxy is recognized by its HTTP responses on
//! its default ports and on the ports in this proxy's configuration, which is normally also kube-proxy's configuration. No other port is
//! contacted.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use futures::future::{join, join_all};
use service_api::address::Family;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::peers::{self, Listener};
use crate::{
    config::{Backend, Mode},
    health::IDENTITY,
    migrate,
    names::TABLE,
};

pub(crate) const HEALTH_PORT: u16 = 10256;
pub(crate) const METRICS_PORT: u16 = 10249;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const RESPONSE_LIMIT: u64 = 4 << 20;

/// A running kube-proxy.
#[derive(Debug, Clone, Default)]
pub(super) struct KubeProxy {
    /// The address at which kube-proxy responded.
    pub(super) address: Option<SocketAddr>,
    pub(super) pid: Option<u32>,
    /// The back end that matches kube-proxy's mode, if kube-proxy reports its mode. Mode `ipvs` counts as iptables.
    pub(super) backend: Option<Backend>,
    /// Whether it reports that its mode is `ipvs`.
    pub(super) uses_ipvs: bool,
    /// The families that it has synced, if its metrics were read.
    pub(super) synced: Option<Vec<Family>>,
    /// Whether its metrics show that a sync has failed.
    pub(super) has_failed: bool,
}

impl KubeProxy {
    /// kube-proxy's mode. If kube-proxy does not report it, its interface or its table reveals any mode but the default.
    pub(super) fn mode(&self) -> Mode {
        let has_table = |family| migrate::has_chain(family, TABLE, "services");
        match self.backend {
            Some(Backend::Nftables) => Mode::Nftables,
            Some(Backend::Iptables) if self.uses_ipvs => Mode::Ipvs,
            None if migrate::has_ipvs_interface() => Mode::Ipvs,
            None if has_table(Family::V4) || has_table(Family::V6) => Mode::Nftables,
            _ => Mode::Iptables,
        }
    }
}

/// The addresses at which kube-proxy may listen.
#[derive(Debug, Clone)]
pub(crate) struct Search {
    health: Vec<SocketAddr>,
    metrics: Vec<SocketAddr>,
}

impl Search {
    pub(crate) fn new(health: Option<SocketAddr>, metrics: Option<SocketAddr>) -> Self {
        Self { health: candidates(health, HEALTH_PORT), metrics: candidates(metrics, METRICS_PORT) }
    }

    /// Searches once, and returns kube-proxy's mode if it runs.
    pub(crate) async fn kube_proxy_mode(&self) -> Option<Mode> {
        self.run(None, false).await.map(|found| found.mode())
    }

    /// Searches for kube-proxy. `previous` is the result of the last search: a kube-proxy that has become too slow to respond still counts
    /// as running.
    pub(super) async fn run(&self, previous: Option<KubeProxy>, read_sync_status: bool) -> Option<KubeProxy> {
        let listeners = peers::listeners();
        let metrics = adjust_to_listeners(&self.metrics, &listeners);
        let health = adjust_to_listeners(&self.health, &listeners);
        let (modes, checks) = join(get_all(&metrics, "/proxyMode"), get_all(&health, "/livez")).await;
        let mut found = KubeProxy::default();
        for (address, body) in &modes {
            let backend = match body.as_deref() {
                Ok("iptables" | "ipvs") => Backend::Iptables,
                Ok("nftables") => Backend::Nftables,
                _ => continue,
            };
            (found.address, found.backend) = (Some(*address), Some(backend));
            found.uses_ipvs = matches!(body.as_deref(), Ok("ipvs"));
            if !read_sync_status {
                found.synced = previous.and_then(|previous| previous.synced);
            } else if let Ok(metrics) = get(*address, "/metrics").await {
                found.synced = Some(synced_families(&metrics));
                found.has_failed = has_failed(&metrics);
            }
            return Some(found);
        }
        let healthy =
            checks.iter().find(|(_, body)| body.as_ref().is_ok_and(|body| body.contains("\"lastUpdated\"")));
        found.address = healthy.map(|(address, _)| *address);
        let previous_address = previous.as_ref().and_then(|previous| previous.address);
        let timed_out = modes.iter().chain(&checks).any(|(address, body)| {
            Some(*address) == previous_address
                && body.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut)
        });
        if timed_out {
            return previous;
        }
        if found.address.is_none() {
            found.pid = previous
                .and_then(|previous| previous.pid)
                .filter(|pid| is_kube_proxy(*pid))
                .or_else(find_kube_proxy_process);
        }
        (found.address.is_some() || found.pid.is_some()).then_some(found)
    }
}

fn candidates(configured: Option<SocketAddr>, default_port: u16) -> Vec<SocketAddr> {
    let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
    let specific = configured.map(|address| address.ip()).filter(|ip| !ip.is_unspecified());
    let ports =
        configured.map(|address| address.port()).filter(|port| *port != 0).into_iter().chain([default_port]);
    let mut all: Vec<_> = ports
        .flat_map(|port| loopback.into_iter().chain(specific).map(move |ip| SocketAddr::new(ip, port)))
        .collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// Adjusts `candidates` to the sockets that listen on their ports:
///
/// - The address of each privileged listener is added. This can be the node's own address, for example.
/// - A candidate is removed if all listeners on its port are unprivileged.
fn adjust_to_listeners(candidates: &[SocketAddr], listeners: &[Listener]) -> Vec<SocketAddr> {
    let mut refined = Vec::new();
    for candidate in candidates {
        let (privileged, others): (Vec<&Listener>, Vec<&Listener>) = (listeners.iter())
            .filter(|listener| listener.address.port() == candidate.port())
            .partition(|listener| peers::is_privileged(listener.user));
        if others.is_empty() || !privileged.is_empty() {
            refined.push(*candidate);
        }
        refined.extend(
            privileged
                .iter()
                .map(|listener| listener.address)
                .filter(|address| !address.ip().is_unspecified()),
        );
    }
    refined.sort_unstable();
    refined.dedup();
    refined
}

async fn get_all(addresses: &[SocketAddr], path: &str) -> Vec<(SocketAddr, io::Result<String>)> {
    let bodies = join_all(addresses.iter().map(|address| get(*address, path)).collect::<Vec<_>>()).await;
    addresses.iter().copied().zip(bodies).collect()
}

/// The body of the response, or an empty string if one of our own proxies responds.
async fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        // With HTTP/1.0 the body is not chunked, and ends with the connection.
        stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        stream.take(RESPONSE_LIMIT).read_to_string(&mut response).await?;
        let parts = response.split_once("\r\n\r\n").filter(|(head, _)| !head.contains(IDENTITY));
        Ok(parts.map_or_default(|(_, body)| body.to_owned()))
    };
    timeout(REQUEST_TIMEOUT, exchange).await?
}

/// The families whose first sync is done, according to kube-proxy's metrics. Older versions have one series for both families.
fn synced_families(metrics: &str) -> Vec<Family> {
    let series = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("kubeproxy_sync_proxy_rules_last_timestamp_seconds"));
    let done: Vec<&str> = series.filter(|series| !series.ends_with(" 0")).collect();
    // A series counts for a family unless it has the label of the other family.
    let families = [(Family::V4, "IPv6"), (Family::V6, "IPv4")].into_iter();
    families
        .filter(|(_, other)| done.iter().any(|series| !series.contains(other)))
        .map(|(family, _)| family)
        .collect()
}

/// Whether kube-proxy's metrics show that a sync has failed.
fn has_failed(metrics: &str) -> bool {
    let counters = ["iptables_restore_failures_total", "nftables_sync_failures_total"];
    let mut series = metrics.lines().filter_map(|line| line.strip_prefix("kubeproxy_sync_proxy_rules_"));
    series.any(|series| counters.iter().any(|counter| series.starts_with(counter)) && !series.ends_with(" 0"))
}

/// Returns the ID of a visible kube-proxy process, regardless of the ports that it uses.
fn find_kube_proxy_process() -> Option<u32> {
    let entries = fs::read_dir("/proc").ok()?.flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(|pid| is_kube_proxy(*pid))
}

fn is_kube_proxy(pid: u32) -> bool {
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    read("comm").trim_end() == "kube-proxy"
        // This program may be installed under kube-proxy's name.
        && !read("cmdline").split('\0').any(|word| word == "proxy")
        && peers::can_write_rules(pid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case(" 0", &[])]
    #[case(" 1.7e+09", &[Family::V4, Family::V6])]
    #[case("{ip_family=\"IPv6\"} 1.7e+09", &[Family::V6])]
    fn synced_families_are_read_from_the_last_sync_timestamp(
        #[case] series: &str,
        #[case] families: &[Family],
    ) {
        assert_eq!(
            synced_families(&format!("kubeproxy_sync_proxy_rules_last_timestamp_seconds{series}\n")),
            families
        );
    }
}
