//! An emulation of `agnhost` for commands that run in pods. It implements the documented subcommands that run to completion.
//!
//! Subcommands that start a server, such as `netexec`, are not handled here, because the lab runs its built-in servers in their place.

use std::{
    fmt::Write as _,
    fs, io,
    net::{SocketAddr, TcpStream, ToSocketAddrs as _},
    time::Duration,
};

use service_api::duration;

use crate::sctp;

/// The program name that selects this emulation.
pub const NAME: &str = "agnhost";
/// The default connection timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The subcommands that run to completion.
const SUPPORTED_SUBCOMMANDS: [&str; 5] =
    ["connect", "dns-suffix", "dns-server-list", "entrypoint-tester", "etc-hosts"];

/// Returns whether a subcommand runs to completion, as opposed to being a server.
pub(crate) fn runs_to_completion(subcommand: &str) -> bool {
    SUPPORTED_SUBCOMMANDS.contains(&subcommand)
}

/// Runs the command with these arguments and returns its output.
///
/// # Errors
/// Returns the error output. For `connect`, the output starts with the keyword from agnhost's documentation, such as `TIMEOUT`.
pub fn run(args: &[String]) -> Result<String, String> {
    let read = |path: &str| fs::read_to_string(path).map_err(|error| format!("{path}: {error}\n"));
    match args.split_first().map(|(first, rest)| (first.as_str(), rest)) {
        Some(("connect", rest)) => connect(rest).map(|()| String::new()),
        Some(("dns-suffix", _)) => read("/etc/resolv.conf").map(|text| resolv_conf_values(&text, "search")),
        Some(("dns-server-list", _)) => {
            read("/etc/resolv.conf").map(|text| resolv_conf_values(&text, "nameserver"))
        }
        Some(("etc-hosts", _)) => read("/etc/hosts"),
        Some(("entrypoint-tester", rest)) => Ok(format!("{}\n", rest.join(" "))),
        other => {
            let names = SUPPORTED_SUBCOMMANDS.join(", ");
            Err(format!("unsupported command {:?}; available: {names}\n", other.map(|(first, _)| first)))
        }
    }
}

/// Returns the values after `keyword` in a `resolv.conf`, separated by commas.
fn resolv_conf_values(text: &str, keyword: &str) -> String {
    let lines = text.lines().filter_map(|line| line.trim().strip_prefix(keyword));
    let values: Vec<&str> = lines.flat_map(str::split_whitespace).collect();
    values.join(",") + "\n"
}

/// The arguments of `connect`.
#[derive(Debug, PartialEq, Eq)]
struct ConnectOptions {
    target: String,
    time_limit: Duration,
    sctp: bool,
}

impl ConnectOptions {
    fn parse(args: &[String]) -> Result<Self, String> {
        let mut options = Self { target: String::new(), time_limit: DEFAULT_TIMEOUT, sctp: false };
        let mut rest = args.iter();
        while let Some(word) = rest.next() {
            let Some(flag) = word.strip_prefix("--") else {
                options.target.clone_from(word);
                continue;
            };
            let (name, value) = match flag.split_once('=') {
                Some((name, value)) => (name, value),
                None => (flag, rest.next().map_or_default(String::as_str)),
            };
            match (name, value) {
                ("timeout", value) => {
                    options.time_limit = duration::parse(value)
                        .ok_or(format!("--timeout: {value:?} is not a valid duration"))?;
                }
                ("protocol", "tcp") => options.sctp = false,
                ("protocol", "sctp") => options.sctp = true,
                ("protocol", other) => {
                    return Err(format!("--protocol: {other:?} is neither tcp nor sctp"));
                }
                (other, _) => return Err(format!("unknown flag for connect: --{other}")),
            }
        }
        if options.target.is_empty() { Err("HOST:PORT is required".to_owned()) } else { Ok(options) }
    }
}

fn connect(args: &[String]) -> Result<(), String> {
    let options = ConnectOptions::parse(args).map_err(|reason| format!("UNKNOWN: {reason}\n"))?;
    let addresses = options.target.to_socket_addrs().map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => format!("UNKNOWN: {error}\n"),
        _ => format!("DNS: {error}\n"),
    })?;
    let mut last_error = "DNS: no address\n".to_owned();
    for target in addresses {
        match try_connect(target, &options) {
            Ok(()) => return Ok(()),
            Err(reason) => last_error = reason,
        }
    }
    Err(last_error)
}

fn try_connect(target: SocketAddr, options: &ConnectOptions) -> Result<(), String> {
    let connection = if options.sctp {
        sctp::connect(target, options.time_limit)
    } else {
        TcpStream::connect_timeout(&target, options.time_limit)
    };
    let Err(error) = connection else { return Ok(()) };
    let word = match error.kind() {
        io::ErrorKind::Unsupported => return Err(format!("UNKNOWN: {error}\n")),
        io::ErrorKind::TimedOut => "TIMEOUT",
        io::ErrorKind::ConnectionRefused => "REFUSED",
        _ => "OTHER",
    };
    let mut text = word.to_owned();
    if word == "OTHER" {
        let _ = write!(text, ": {error}");
    }
    Err(text + "\n")
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn args(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[rstest]
    #[case("10.0.0.1:80", Ok(("10.0.0.1:80", 10, false)))]
    #[case("--timeout=3s web:80", Ok(("web:80", 3, false)))]
    #[case("--timeout 3s --protocol tcp web:80", Ok(("web:80", 3, false)))]
    #[case("--protocol=sctp web:80", Ok(("web:80", 10, true)))]
    #[case("--timeout=soon web:80", Err(()))]
    #[case("--protocol=udp web:80", Err(()))]
    #[case("", Err(()))]
    fn connect_arguments_are_parsed(#[case] line: &str, #[case] expected: Result<(&str, u64, bool), ()>) {
        let options = ConnectOptions::parse(&args(line)).map_err(|_| ());
        let expected = expected.map(|(target, seconds, sctp)| ConnectOptions {
            target: target.to_owned(),
            time_limit: Duration::from_secs(seconds),
            sctp,
        });
        assert_eq!(options, expected);
    }

    #[test]
    fn connect_reports_its_outcome_in_one_word() {
        let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let target = listener.local_addr().unwrap();
        assert_eq!(run(&args(&format!("connect {target}"))), Ok(String::new()));
        let (_socket, target) = crate::testing::refusing_address();
        assert_eq!(run(&args(&format!("connect {target}"))), Err("REFUSED\n".to_owned()));
        assert!(run(&args("connect here")).unwrap_err().starts_with("UNKNOWN"));
        assert!(run(&args("netexec")).is_err());
    }

    #[test]
    fn resolv_conf_values_are_listed_with_commas() {
        let file =
            "search demo.svc.cluster.local svc.cluster.local\nnameserver 10.96.0.10\noptions ndots:5\n";
        assert_eq!(resolv_conf_values(file, "search"), "demo.svc.cluster.local,svc.cluster.local\n");
        assert_eq!(resolv_conf_values(file, "nameserver"), "10.96.0.10\n");
    }
}
