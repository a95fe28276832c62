//! The kernel settings that kube-proxy applies.
//!
//! Only `/proc/sys` is written. The files for the machine-wide conntrack limits are writable only in the host's network namespace. So if
//! the node itself runs in a container, the proxy cannot change these limits.

use std::{fs, io, path::Path, time::Duration};

/// The upper limit for the conntrack size that is computed from the number of CPUs. Only `conntrack_min` can exceed it.
const SCALED_CONNTRACK_LIMIT: u64 = 1 << 20;

/// The settings; a zero or `false` leaves the kernel's value unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sysctls {
    /// Conntrack entries per CPU, up to 1,048,576 in total. Zero also disables `conntrack_min`.
    pub conntrack_max_per_core: u32,
    /// Lower bound of the conntrack limit.
    pub conntrack_min: u32,
    /// Idle timeout of established TCP connections.
    pub tcp_established: Duration,
    /// Timeout in `CLOSE_WAIT`.
    pub tcp_close_wait: Duration,
    /// Accept out-of-window TCP segments.
    pub tcp_be_liberal: bool,
    /// Idle timeout of unreplied UDP flows.
    pub udp: Duration,
    /// Idle timeout of assured UDP flows.
    pub udp_stream: Duration,
    /// Route loopback addresses, which node ports on 127.0.0.1 need.
    pub route_localnet: bool,
    /// Forward IPv4 packets, which kube-proxy turns on in mode `ipvs`.
    pub ip_forward: bool,
    /// Use only an interface's own addresses in its ARP packets, as `ipvs.strictARP` does.
    pub strict_arp: bool,
}

/// Lists the sysctls that could not be set. After a failure, the remaining sysctls are still tried.
#[derive(Debug, thiserror::Error)]
#[error("cannot set {}: {source}", settings.join(" "))]
pub struct SysctlError {
    settings: Vec<String>,
    source: io::Error,
}

impl Sysctls {
    /// Writes the values that differ. The conntrack limits are only ever raised.
    pub fn apply(&self) -> Result<(), SysctlError> {
        if *self == Self::default() {
            return Ok(());
        }
        if !Path::new("/proc/sys/net/netfilter/nf_conntrack_max").exists()
            && let Some(warning) = crate::conntrack::load_module()
        {
            tracing::warn!("{warning}");
        }
        // The limit depends on all CPUs of the machine, not on the container's share of them.
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        let cpus = stat.lines().skip(1).filter(|line| line.starts_with("cpu")).count();
        self.apply_under(Path::new("/proc/sys"), cpus.max(1) as u64)
    }

    /// Whether there are sysctls to set, but this process cannot write them.
    pub(crate) fn are_read_only(&self) -> bool {
        *self != Self::default()
            && fs::File::options().write(true).open("/proc/sys/net/ipv4/ip_forward").is_err()
    }

    fn apply_under(&self, root: &Path, cpus: u64) -> Result<(), SysctlError> {
        let max = match u64::from(self.conntrack_max_per_core) {
            0 => 0,
            per_core => (per_core * cpus).min(SCALED_CONNTRACK_LIMIT).max(self.conntrack_min.into()),
        };
        let mut failed = None;
        for (name, value, machine_wide) in [
            ("net.netfilter.nf_conntrack_max", max, true),
            ("net.netfilter.nf_conntrack_buckets", max / 4, true),
            ("net.netfilter.nf_conntrack_tcp_timeout_established", self.tcp_established.as_secs(), false),
            ("net.netfilter.nf_conntrack_tcp_timeout_close_wait", self.tcp_close_wait.as_secs(), false),
            ("net.netfilter.nf_conntrack_tcp_be_liberal", self.tcp_be_liberal.into(), false),
            ("net.netfilter.nf_conntrack_udp_timeout", self.udp.as_secs(), false),
            ("net.netfilter.nf_conntrack_udp_timeout_stream", self.udp_stream.as_secs(), false),
            ("net.ipv4.conf.all.route_localnet", self.route_localnet.into(), false),
            ("net.ipv4.ip_forward", self.ip_forward.into(), false),
            ("net.ipv4.conf.all.arp_ignore", self.strict_arp.into(), false),
            ("net.ipv4.conf.all.arp_announce", if self.strict_arp { 2 } else { 0 }, false),
        ] {
            let path = root.join(name.replace('.', "/"));
            let current: Option<u64> =
                fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
            if value == 0
                || current.is_some_and(|current| current == value || (machine_wide && current > value))
            {
                continue;
            }
            if machine_wide && fs::metadata(&path).is_ok_and(|file| file.permissions().readonly()) {
                tracing::warn!(
                    name,
                    value,
                    "skipping a sysctl that only the host's network namespace can set"
                );
                continue;
            }
            match fs::write(&path, value.to_string()) {
                Ok(()) => tracing::info!(name, value, "set sysctl"),
                Err(source) => {
                    failed
                        .get_or_insert(SysctlError { settings: Vec::new(), source })
                        .settings
                        .push(format!("{name}={value}"));
                }
            }
        }
        failed.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case::scaled(32_768, 8, "1000", ["262144", "65536"])]
    #[case::capped(32_768, 96, "1000", ["1048576", "262144"])]
    #[case::minimum(32_768, 2, "1000", ["131072", "32768"])]
    #[case::never_lowered(32_768, 2, "999999", ["999999", "999999"])]
    #[case::disabled(0, 2, "1000", ["1000", "1000"])]
    fn apply_scales_the_conntrack_limits_with_the_cpus_and_never_lowers_them(
        #[case] per_core: u32,
        #[case] cpus: u64,
        #[case] before: &str,
        #[case] after: [&str; 2],
    ) {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("net/netfilter");
        fs::create_dir_all(&directory).unwrap();
        let files = ["nf_conntrack_max", "nf_conntrack_buckets"].map(|name| directory.join(name));
        for file in &files {
            fs::write(file, before).unwrap();
        }
        let sysctls = Sysctls {
            conntrack_max_per_core: per_core,
            conntrack_min: 131_072,
            route_localnet: true,
            ..Sysctls::default()
        };
        let error = sysctls.apply_under(root.path(), cpus).unwrap_err();
        assert_eq!(error.settings, ["net.ipv4.conf.all.route_localnet=1"]);
        assert_eq!(files.map(|file| fs::read_to_string(file).unwrap()), after);
    }
}
