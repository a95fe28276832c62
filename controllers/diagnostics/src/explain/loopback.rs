//! Recognizes a server that its arguments or environment bind to loopback, where no Service can reach it.

use std::sync::LazyLock;

use memchr::memmem::Finder;
use serde_json::Value;

const HOSTS: [&str; 2] = ["127.0.0.1", "localhost"];
/// Flags and variables that commonly set the main listen address, in lower case and without punctuation.
const SETTINGS: [&str; 12] = [
    "address",
    "aspnetcoreurls",
    "bind",
    "bindaddr",
    "bindaddress",
    "bindip",
    "flaskrunhost",
    "host",
    "listen",
    "listenaddr",
    "listenaddress",
    "runserver",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Loopback {
    /// The flag or variable with the address, and nothing else of its value.
    pub setting: String,
    /// `None` if it applies to all ports.
    pub port: Option<i32>,
}

/// A quick test that spares most pods a second parse.
pub(crate) fn is_mentioned(json: &[u8]) -> bool {
    static FINDERS: LazyLock<[Finder<'static>; 2]> = LazyLock::new(|| HOSTS.map(Finder::new));
    FINDERS.iter().any(|finder| finder.find(json).is_some())
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The loopback listeners of a pod spec.
pub(crate) fn listeners(spec: &Value) -> Vec<Loopback> {
    let containers = items(&spec["containers"]);
    let mut found = Vec::new();
    for container in containers {
        let env =
            items(&container["env"]).iter().flat_map(|variable| [&variable["name"], &variable["value"]]);
        let line = items(&container["command"]).iter().chain(items(&container["args"])).chain(env);
        let words: Vec<&str> =
            line.filter_map(Value::as_str).flat_map(|text| text.split([' ', '=', '\n'])).collect();
        // Another container may proxy to this one, unless this one declares the port itself.
        let is_direct = |listener: &Loopback| {
            let declares =
                |number: i32| items(&container["ports"]).iter().any(|port| port["containerPort"] == number);
            containers.len() == 1 || listener.port.is_some_and(declares)
        };
        found.extend(words.windows(2).filter_map(|pair| listener(pair[0], pair[1])).filter(is_direct));
    }
    found
}

fn listener(name: &str, value: &str) -> Option<Loopback> {
    let address = value.trim_start_matches("http://");
    let (host, port) = match address.split_once(':') {
        Some((host, port)) => (host, Some(port.parse().ok()?)),
        None => (address, None),
    };
    let bare = name.replace(['-', '_', '.'], "").to_lowercase();
    let listens = SETTINGS.contains(&bare.as_str())
        || (port.is_some() && (bare.contains("bind") || bare.contains("listen")));
    (listens && HOSTS.contains(&host)).then(|| Loopback { setting: format!("{name}={address}"), port })
}
