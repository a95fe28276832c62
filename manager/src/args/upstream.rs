//! Handles command lines that were copied from kube-controller-manager. `run` accepts some of that program's flags for compatibility. For
//! the other flags, this module suggests a corrected command.

use std::ffi::OsString;
use std::str::FromStr;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Args, Command};
use service_controller::controller::ControllerId;
use service_controller::selection::{ControllerSelection, ENDPOINT_CONTROLLERS};

use super::DEFAULT_SECURE_PORT;

/// The flags that must not be copied. A copied `--controllers` would disable the very controllers that this program should take over. The
/// other flags would make both programs use the same port and Lease.
const FLAGS_NOT_TO_COPY: [&str; 4] =
    ["--controllers", "--secure-port", "--leader-elect-resource-name", "--leader-elect-resource-namespace"];

/// The flags of kube-controller-manager that `run` does not have. `*` matches any suffix.
const INAPPLICABLE: &str = "
    allocate-node-cidrs allow-metric-* allow-untagged-cloud attach-detach-reconcile-sync-period authentication-*
    authorization-kubeconfig authorization-webhook-* cert-dir cidr-allocator-type client-ca-file cloud-*
    cluster-* concurrent-* configure-cloud-routes contention-profiling controller-* disable-* disabled-metrics
    emulated-version enable-* external-cloud-volume-plugin feature-gates flex-volume-plugin-dir horizontal-pod-*
    http2-max-streams-per-connection large-cluster-size-threshold leader-migration-config
    legacy-service-account-token-clean-up-period log-flush-frequency log-json-* log-text-* min-*
    namespace-sync-period node-* permit-* profiling pv-recycler-* pvclaimbinder-sync-period requestheader-*
    resource-quota-sync-period root-ca-file route-reconciliation-period secondary-node-eviction-rate
    service-account-private-key-file service-cluster-ip-range show-hidden-metrics-for-version
    terminated-pod-gc-threshold tls-curve-preferences tls-sni-cert-key unhealthy-zone-threshold
    use-service-account-credentials";

/// The flags that `run` accepts for compatibility with kube-controller-manager.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct UpstreamArgs {
    /// Address of the API server. It overrides the one in the kubeconfig.
    #[arg(long, env = "SCM_MASTER", value_name = "URL")]
    pub(crate) master: Option<String>,
    /// Oldest TLS version that the secure port accepts. Versions before 1.2 are never accepted.
    #[arg(long, env = "SCM_TLS_MIN_VERSION", value_name = "VERSION", default_value = "VersionTLS12", help_heading = "Secure port",
        hide_possible_values = true, value_parser = ["VersionTLS10", "VersionTLS11", "VersionTLS12", "VersionTLS13"])]
    tls_min_version: String,
    /// Cipher suites that the secure port may use with TLS 1.2. Only those with ECDHE and either GCM or ChaCha20 have an effect.
    #[arg(
        long,
        env = "SCM_TLS_CIPHER_SUITES",
        value_name = "NAME[,NAME]",
        value_delimiter = ',',
        help_heading = "Secure port"
    )]
    tls_cipher_suites: Vec<String>,
    /// Kind of the lock object.
    #[arg(long = "leader-elect-resource-lock", env = "SCM_LEADER_ELECT_RESOURCE_LOCK", value_name = "KIND",
        default_value = "leases", value_parser = ["leases"], help_heading = "Leader election")]
    _lock: String,
}

impl UpstreamArgs {
    /// Whether the secure port may use this cipher suite of TLS 1.2.
    pub(crate) fn allows_in_tls12(&self, suite: &str) -> bool {
        // Go also names the ChaCha20 suites without their hash.
        let is_named = |name: &String| name == suite || suite.strip_suffix("_SHA256") == Some(name.as_str());
        self.tls_min_version != "VersionTLS13"
            && (self.tls_cipher_suites.is_empty() || self.tls_cipher_suites.iter().any(is_named))
    }
}

/// If the arguments of `run` include a flag that only kube-controller-manager has, returns a message that lists every error and ends with
/// the corrected command.
pub(super) fn correction(root: &Command, arguments: &[OsString]) -> Option<String> {
    let words: Vec<&str> = arguments.iter().map(|word| word.to_str()).collect::<Option<_>>()?;
    let [program, "run", words @ ..] = &words[..] else { return None };
    let mut run = root.find_subcommand("run")?.clone();
    let mut kept = Vec::new();
    let mut inapplicable = Vec::new();
    let mut invalid = Vec::new();
    for flag in join_values(words) {
        match run.try_get_matches_from_mut(["run", flag.as_str()]).map_err(|error| error.kind()) {
            Ok(_) | Err(ErrorKind::MissingRequiredArgument) => add_or_merge(&mut kept, flag, &run),
            Err(ErrorKind::UnknownArgument) if is_inapplicable(flag_name(&flag), &run) => {
                inapplicable.push(format!("'{}'", flag_name(&flag)));
            }
            Err(_) => invalid.push(format!("'{}'", flag_name(&flag))),
        }
    }

    let mut parts = vec![match &inapplicable[..] {
        [] => return None,
        [flag] => format!("{flag} is a flag of kube-controller-manager that does not apply to this program"),
        flags => format!(
            "{} are flags of kube-controller-manager that do not apply to this program",
            flags.join(", ")
        ),
    }];
    if !invalid.is_empty() {
        parts.push(format!(
            "also left out, because the name or the value is not valid here: {}",
            invalid.join(", ")
        ));
    }
    let replaced = separate_from_upstream(&mut kept);
    if !replaced.is_empty() {
        parts.push(format!(
            "not copied, because the two programs need different values: {}",
            replaced.join(", ")
        ));
    }
    if words.iter().any(|word| flag_name(word) == "--use-service-account-credentials") {
        parts.push(
            "all controllers act as the kubeconfig's user, usually system:kube-controller-manager, so bind the roles of \
             manifests/rbac.yaml to that user".to_owned(),
        );
    }
    let command = [*program, "run"].into_iter().chain(kept.iter().map(String::as_str));
    parts.push(format!("use: {}", command.map(shell_word).collect::<Vec<_>>().join(" ")));
    Some(parts.join("; "))
}

/// Changes the copied `flags` so that this program and kube-controller-manager can run on the same node.
/// Returns the quoted names of the flags that it removed or replaced.
fn separate_from_upstream(flags: &mut Vec<String>) -> Vec<String> {
    let selection: Option<ControllerSelection> = flag_value(flags, "--controllers");
    let given_port: Option<u16> = flag_value(flags, "--secure-port");
    if selection.is_some_and(|selection| selection.enables_extension()) {
        // The list enables a controller that only this program has, so the list was not copied and the flags can stay.
        return Vec::new();
    }

    let removed = flags.extract_if(.., |flag| FLAGS_NOT_TO_COPY.contains(&flag_name(flag)));
    let removed = removed.map(|flag| format!("'{}'", flag_name(&flag))).collect();
    flags.push(format!("--controllers={}", ENDPOINT_CONTROLLERS.map(ControllerId::name).join(",")));
    if given_port == Some(DEFAULT_SECURE_PORT) {
        flags.push(format!("--secure-port={}", DEFAULT_SECURE_PORT + 1));
    }
    removed
}

fn flag_value<T: FromStr>(flags: &[String], name: &str) -> Option<T> {
    flags.iter().find_map(|flag| flag.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
}

/// Rewrites `--flag value` as `--flag=value`. A value may begin with one dash, as in `--controllers -ttl`.
fn join_values(words: &[&str]) -> Vec<String> {
    let mut flags: Vec<String> = Vec::new();
    for &word in words {
        let is_verbosity = word.strip_prefix("-v").is_some_and(|rest| !rest.starts_with(char::is_alphabetic));
        let is_value = !word.starts_with("--") && !is_verbosity;
        match flags.last_mut() {
            Some(flag) if is_value && !flag.contains('=') => flag.extend(["=", word]),
            _ => flags.push(word.to_owned()),
        }
    }
    flags
}

fn flag_name(flag: &str) -> &str {
    if flag.starts_with("-v") { "--v" } else { flag.split_once('=').map_or(flag, |(name, _)| name) }
}

/// Whether an unknown flag belongs to kube-controller-manager. A misspelled flag of `run` may also match a pattern in `INAPPLICABLE`. For
/// such a flag this returns false, so that clap suggests the correct spelling.
fn is_inapplicable(flag: &str, run: &Command) -> bool {
    let name = flag.trim_start_matches('-');
    let mut known_flags = run.get_arguments().filter_map(Arg::get_long);
    if name.contains("endpoint") || known_flags.any(|known| strsim::osa_distance(name, known) <= 2) {
        return false;
    }
    INAPPLICABLE
        .split_whitespace()
        .any(|pattern| pattern.strip_suffix('*').map_or(name == pattern, |prefix| name.starts_with(prefix)))
}

/// Adds `flag` to `kept`. kube-controller-manager allows a flag to be repeated: the values of a list flag are joined, and for any other
/// flag the last value wins.
fn add_or_merge(kept: &mut Vec<String>, flag: String, run: &Command) {
    let long = flag_name(&flag).strip_prefix("--");
    let is_list = long == Some("controllers")
        || run
            .get_arguments()
            .any(|known| known.get_long() == long && matches!(known.get_action(), ArgAction::Append));
    let Some(earlier) = kept.iter_mut().find(|earlier| flag_name(earlier) == flag_name(&flag)) else {
        kept.push(flag);
        return;
    };
    match flag.split_once('=') {
        Some((_, value)) if is_list => earlier.extend([",", value]),
        _ => *earlier = flag,
    }
}

fn shell_word(word: &str) -> String {
    if word.chars().all(|character| character.is_ascii_alphanumeric() || "/._-+=,:".contains(character)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::Cli;
    use crate::args::tests::{parse, without_variables};

    const ENDPOINTS: &str =
        "--controllers=endpointslice-controller,endpoints-controller,endpointslice-mirroring-controller";

    /// Returns the flags of the suggested command. Asserts that the command is valid, and that the message mentions every given flag.
    fn suggestion(given: &str) -> String {
        let arguments: Vec<OsString> = format!("scm run {given}").split(' ').map(Into::into).collect();
        let message = correction(&without_variables(Cli::command()), &arguments).unwrap();
        let (_, command) = message.split_once("; use: ").unwrap();
        parse::<Cli>(command.replace('\'', "").split(' ')).unwrap();
        for flag in given.split(' ').filter(|word| word.starts_with("--")) {
            assert!(message.contains(flag_name(flag)), "{flag} is dropped silently: {message}");
        }
        command.strip_prefix("scm run ").unwrap().to_owned()
    }

    #[rstest::rstest]
    #[case("--allocate-node-cidrs --cluster-cidr 10.0.0.0/8 --controllers=*,tokencleaner", "")]
    #[case("--controllers * --cert-dir=/a --controllers -endpoint,-endpointslice", "")]
    #[case("--profiling --controllers=deployment,not-yet-invented", "")]
    #[case(
        "--profiling --leader-elect-resource-name=kube-controller-manager --leader-elect-resource-namespace=a",
        ""
    )]
    #[case("--profiling --secure-port 10257", "")]
    #[case("--profiling --secure-port=10270", " --secure-port=10271")]
    #[case("--concurrent-resourceclaim-syncs=5", "")]
    #[case("--controller-shutdown-timeout=5s", "")]
    fn the_suggestion_replaces_the_copied_controller_list_and_port_and_drops_the_lease_flags(
        #[case] given: &str,
        #[case] port_flag: &str,
    ) {
        assert_eq!(suggestion(given), format!("{ENDPOINTS}{port_flag}"));
    }

    #[test]
    fn the_suggestion_keeps_a_selection_of_controllers_that_only_this_program_has() {
        assert_eq!(
            suggestion(
                "--controllers=* --profiling --controllers service-pool --leader-elect-resource-name=pools"
            ),
            "'--controllers=*,service-pool' --leader-elect-resource-name=pools"
        );
    }

    #[rstest::rstest]
    #[case(
        "--profiling -v 2 --kube-api-qps -1 --master=https://a:1 --v=3",
        "--v=3 --kube-api-qps=-1 --master=https://a:1"
    )]
    #[case(
        "--vmodule=gc*=4 --not-yet-invented=1 --profiling=false --leader-elect-resource-lock=leases",
        "--leader-elect-resource-lock=leases"
    )]
    #[case(
        "--tls-cert-file=a --client-ca-file=b --tls-private-key-file=c",
        "--tls-cert-file=a --tls-private-key-file=c"
    )]
    #[case("--allow-untagged-cloud=true --v=2", "--v=2")]
    fn the_suggestion_drops_all_unusable_flags_and_keeps_the_others(#[case] given: &str, #[case] kept: &str) {
        assert_eq!(suggestion(given), format!("{kept} {ENDPOINTS}"));
    }

    #[test]
    fn the_tls_flags_restrict_the_cipher_suites() {
        let chacha = "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256";
        let mut flags = UpstreamArgs::default();
        assert!(flags.allows_in_tls12(chacha));
        flags.tls_cipher_suites.push("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305".to_owned());
        assert!(
            flags.allows_in_tls12(chacha) && !flags.allows_in_tls12("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256")
        );
        flags.tls_min_version = "VersionTLS13".to_owned();
        assert!(!flags.allows_in_tls12(chacha));
    }
}
