//! Runs `iptables-save` and `iptables-restore`.

use std::{io, process::Stdio};

use service_api::address::Family;
use tokio::{io::AsyncWriteExt as _, process::Command};

use super::Prefix;

/// The variant of iptables that the proxy writes: nft or legacy.
#[derive(Debug, Clone, Copy, Default)]
pub struct IptablesVariant {
    pub(crate) is_legacy: bool,
    /// Whether the programs without a variant in their names are those of the other variant.
    pub(crate) overrides_system: bool,
}

impl IptablesVariant {
    pub(crate) const fn tool(self, family: Family) -> Tool {
        match (self.overrides_system, self.is_legacy) {
            (false, _) => Tool::system(family),
            (true, true) => Tool::legacy(family),
            (true, false) => Tool::named(family, "iptables-nft", "ip6tables-nft"),
        }
    }
}

/// The save and restore programs for one IP family, found on `PATH`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tool {
    /// The programs' name without `-save` or `-restore`.
    name: &'static str,
    /// The prefix of the chain names, for a proxy with `--service-proxy-name`.
    chain_prefix: Option<Prefix>,
}

impl Tool {
    const fn named(family: Family, ipv4: &'static str, ipv6: &'static str) -> Self {
        Self { name: if matches!(family, Family::V4) { ipv4 } else { ipv6 }, chain_prefix: None }
    }

    /// The variant of iptables that the distribution selected.
    pub(crate) const fn system(family: Family) -> Self {
        Self::named(family, "iptables", "ip6tables")
    }

    pub(crate) const fn legacy(family: Family) -> Self {
        Self::named(family, "iptables-legacy", "ip6tables-legacy")
    }

    /// Returns a tool for the proxy with this `--service-proxy-name`. The tool presents that proxy's chains under kube-proxy's names.
    pub(crate) fn for_proxy(self, name: Option<&str>) -> Self {
        Self { chain_prefix: name.map(Prefix::of), ..self }
    }

    pub(crate) const fn name(self) -> &'static str {
        self.name
    }

    /// Whether this is iptables-nft.
    pub(crate) async fn uses_nftables(self) -> io::Result<bool> {
        Ok(self.run("save", &["--version"], "").await?.contains("nf_tables"))
    }

    /// Fails unless the `nat` table can be used.
    pub(crate) async fn check(self) -> io::Result<()> {
        self.run("save", &["-t", "nat"], "").await?;
        self.restore("").await
    }

    pub(crate) async fn save(self) -> io::Result<String> {
        self.run("save", &[], "").await
    }

    /// Lists one table. iptables-nft cannot list a table that has rules in nft's own syntax.
    pub(crate) async fn save_table(self, table: &str) -> io::Result<String> {
        let text = self.run("save", &["-t", table], "").await?;
        // For some rules in nft's own syntax, `iptables-save` prints only a comment that calls the table incompatible, and exits with
        // status 0.
        match text.lines().find(|line| line.starts_with("# Table") && line.contains("incompatible")) {
            Some(comment) => Err(io::Error::other(format!("{}-save printed \"{comment}\"", self.name))),
            None => Ok(text),
        }
    }

    /// Applies a script, waiting up to five seconds for the xtables lock.
    pub(crate) async fn restore(self, script: &str) -> io::Result<()> {
        self.run("restore", &["-w", "5", "--noflush"], script).await.map(drop)
    }

    /// Checks a script without applying it.
    pub(crate) async fn test(self, script: &str) -> io::Result<()> {
        self.run("restore", &["-w", "5", "--noflush", "--test"], script).await.map(drop)
    }

    async fn run(self, verb: &str, arguments: &[&str], input: &str) -> io::Result<String> {
        let program = format!("{}-{verb}", self.name);
        let renamed = self.chain_prefix.map(|prefix| prefix.apply(input));
        let input = renamed.as_deref().unwrap_or(input);
        let mut child = Command::new(&program)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| io::Error::new(error.kind(), format!("cannot run {program}: {error}")))?;
        let stdin = child.stdin.take();
        let write = async move {
            if let Some(mut stdin) = stdin {
                // A write error can be ignored, because a program that stops reading reports the reason itself.
                let _ = stdin.write_all(input.as_bytes()).await;
            }
        };
        let output = tokio::join!(write, child.wait_with_output()).1?;
        if output.status.success() {
            let text = String::from_utf8_lossy(&output.stdout);
            return Ok(match self.chain_prefix {
                Some(prefix) => prefix.remove(&text),
                None => text.into_owned(),
            });
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        let cause: Vec<&str> = stderr.split_whitespace().take(50).collect();
        let remedy = if stderr.contains("socket to ipset") {
            "; rules with ipsets need the capability NET_RAW"
        } else {
            ""
        };
        Err(io::Error::other(format!("{program} failed ({}): {}{remedy}", output.status, cause.join(" "))))
    }
}
