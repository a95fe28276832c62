//! Finds listen addresses and the addresses of other servers in arguments, variables and configuration files.
//!
//! These are heuristics over free text. Values may hold credentials, so only hosts and port numbers are kept.

use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of settings that are used from one container or ConfigMap key.
pub(super) const MAX_SETTINGS: usize = 200;
/// The maximum length of a text that is read. Longer text is assumed to be data rather than configuration.
const MAX_TEXT: usize = 64 << 10;
/// The maximum length of a setting's name. Longer words are assumed not to be names.
const MAX_NAME: usize = 100;

/// Keys that set the main listen address.
const BIND_KEYS: &str = "addr address aspnetcoreurls b bind bindaddr bindaddress bindhost bindip flaskrunhost host httpaddr \
    httphost ip listen listenaddr listenaddress listenaddresses listenhost networkhost runserver serveraddress serverhost uvicornhost";
/// Keys that set the main port.
const PORT_KEYS: &str = "apiport appport aspnetcorehttpports bindport flaskrunport httplistenport httpport httpserver listen \
    listenport port runserver secureport serverhttpport serverport simplehttpserver webport";
/// Endings of keys whose value is a host name, even without a scheme or a port.
const HOST_KEYS: &str = "addr address endpoint host hostname server uri url";
/// A key that contains one of these words configures a listener other than the main listener.
const SECONDARY_LISTENER_KEYS: &str =
    "admin cluster debug diagnostic gossip health metric peer probe prof stat telemetry";
/// If a key contains one of these words, its value is not an address that the container connects to.
const NON_DESTINATION_KEYS: &str =
    "allow callback cors external image issuer noproxy origin password public redirect secret token";
/// Endings of keys whose value can be `USER:PASSWORD`. Such a value looks like `HOST:PORT` if the password is a number.
const CREDENTIAL_KEYS: &str =
    "apikey auth credential credentials creds login passwd pwd user userinfo userpass users";

/// The interpretation of a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// A port of this server or of another server. `main` is true if the key is commonly used for a server's own main port.
    Port { main: bool },
    /// The server listens on loopback only.
    Loopback,
    /// The container connects to `host`. `implied_port` is the default port of the URL's scheme, if the URL has no explicit port.
    Remote { host: String, implied_port: Option<u16> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    /// The setting's name in lower case and without punctuation, prefixed with the name of its section.
    pub(crate) key: String,
    /// The text that identifies the setting in a message.
    pub(crate) name: String,
    pub(crate) meaning: Meaning,
    pub(crate) port: Option<u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) found: Vec<Setting>,
    /// Every number in the text that could be a port, whether or not it belongs to a recognized setting.
    pub(crate) numbers: BTreeSet<u16>,
    /// The normalized names of variables to which a port is appended, as in `$upstream:3100` or `$(API):80`.
    pub(crate) prefixes: BTreeSet<String>,
    /// Whether some settings may be missing, because a text was too long to be read or its source is not in the input.
    pub(crate) incomplete: bool,
}

/// Returns `name` in lower case and without punctuation.
pub(crate) fn normalize_key(name: &str) -> String {
    name.bytes().filter(u8::is_ascii_alphanumeric).map(|byte| char::from(byte.to_ascii_lowercase())).collect()
}

pub(crate) fn is_loopback(host: &str) -> bool {
    matches!(host, "localhost" | "127.0.0.1")
}

/// Whether front-end build tools pass a variable with this key on to the browser.
pub(crate) fn is_for_browser(key: &str) -> bool {
    any_word("nextpublic nuxtpublic reactapp vite vueapp", |prefix| key.starts_with(prefix))
        && !key.starts_with("vitess")
}

fn any_word(list: &str, test: impl Fn(&str) -> bool) -> bool {
    list.split(' ').any(test)
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    let is_break =
        |c| matches!(c, ' ' | '\t' | '=' | '"' | '\'' | ',' | ';' | '[' | ']' | '(' | ')' | '{' | '}');
    line.split(is_break).filter(|word| !matches!(*word, "" | ":" | "-"))
}

impl Settings {
    /// The settings under each key of a ConfigMap.
    pub(crate) fn of_config_map(object: &serde_json::Value) -> BTreeMap<String, Self> {
        let mut all: BTreeMap<String, Self> = BTreeMap::new();
        for (name, text) in object["data"].as_object().into_iter().flatten() {
            all.entry(name.clone()).or_default().read_value(name, text.as_str().unwrap_or_default());
        }
        all
    }

    /// Returns the namespace and name of each Service that the hosts in these settings could refer to. `pod_namespace` is the namespace of
    /// the pod that uses the settings.
    pub(crate) fn services(&self, pod_namespace: &str) -> Vec<(String, String)> {
        let mut keys = Vec::new();
        for setting in &self.found {
            let Meaning::Remote { host, .. } = &setting.meaning else { continue };
            // The Service's name is the first label of the host, or the second label if the host starts with the name of a pod.
            let names = host.split('.').take(2);
            keys.extend(
                names.clone().map(|name| (pod_namespace, name)).chain(host.split('.').skip(1).zip(names)),
            );
        }
        keys.into_iter().map(|(namespace, name)| (namespace.to_owned(), name.to_owned())).collect()
    }

    /// Reads an environment variable or a key of a ConfigMap, which may be a whole file.
    pub(crate) fn read_value(&mut self, name: &str, text: &str) {
        if name.len() > MAX_NAME || !self.read_numbers(text) {
            return;
        }
        if text.trim_end().contains(['\n', ' ', '{']) {
            return self.read_lines(name, text);
        }
        let key = normalize_key(name);
        for word in text.trim_end().split([',', ';']) {
            match word.split_once('=').filter(|(inner, _)| !inner.contains([':', '/'])) {
                Some((inner, word)) => self.read_word(&format!("{key}{}", normalize_key(inner)), name, word),
                None => self.read_word(&key, name, word),
            }
        }
    }

    /// Reads a container's command and arguments.
    pub(super) fn read_command(&mut self, text: &str) {
        if self.read_numbers(text) {
            self.read_lines("its command", text);
        }
    }

    /// Collects the numbers in `text`, and the variables that precede a port. Returns false if the text is too long to be read.
    fn read_numbers(&mut self, text: &str) -> bool {
        if text.len() > MAX_TEXT {
            self.incomplete = true;
            return false;
        }
        let runs = text.split(|c: char| !c.is_ascii_digit()).filter(|run| run.len() > 1);
        self.numbers.extend(runs.filter_map(|run| run.parse::<u16>().ok()));
        let variables = text.split('$').skip(1).filter_map(|rest| {
            let rest = rest.trim_start_matches(['(', '{']);
            let (name, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_')?);
            let port = rest.trim_start_matches([')', '}']).strip_prefix(':')?;
            port.starts_with(|c: char| c.is_ascii_digit() || c == '$').then(|| normalize_key(name))
        });
        self.prefixes.extend(variables.filter(|name| !name.is_empty()).take(MAX_SETTINGS));
        true
    }

    fn read_lines(&mut self, origin: &str, text: &str) {
        // The YAML or INI sections that enclose the current line, each with the minimum indentation of its content.
        let mut sections: Vec<(usize, String)> = Vec::new();
        let mut upstreams = Vec::new();
        for line in text.lines() {
            let content = line.trim();
            if content.is_empty() || content.starts_with(['#', ';']) || content.starts_with("//") {
                continue;
            }
            let indent = line.len() - line.trim_start().len();
            sections.retain(|(min_indent, _)| *min_indent <= indent);
            let words: Vec<&str> = words(content.split(" #").next().unwrap_or_default()).collect();
            match words[..] {
                [name] if content.starts_with('[') => sections = vec![(0, normalize_key(name))],
                [name] if content.ends_with([':', '{']) => sections.push((indent + 1, normalize_key(name))),
                // The name of an nginx upstream is not a DNS name, because nginx resolves it itself.
                ["upstream", name, ..] => upstreams.push(name),
                _ => {}
            }
            let section = sections.last().map_or("", |(_, name)| name);
            for (before, word) in std::iter::once(&"").chain(&words).zip(&words) {
                if before.len() + section.len() > MAX_NAME || word.ends_with(':') {
                    continue;
                }
                let key = normalize_key(before);
                // In free text, a plain word is treated as a host name only if its key suggests a host name.
                if !(before.starts_with("--")
                    || key.ends_with("host")
                    || word.contains([':', '.'])
                    || is_loopback(word)
                    || word.parse::<u16>().is_ok())
                {
                    continue;
                }
                let is_main_listener = key.starts_with("listen") && matches!(section, "server" | "http");
                let key = if is_main_listener || section == "net" { key } else { format!("{section}{key}") };
                // A word such as `--auth:value` contains a value that may be secret, so messages must not quote the word.
                let is_flag = before.starts_with("--") && !before.contains(':');
                self.read_word(&key, if is_flag { before } else { origin }, word);
            }
        }
        self.found.retain(|setting| !matches!(&setting.meaning, Meaning::Remote { host, .. } if upstreams.contains(&host.as_str())));
    }

    fn read_word(&mut self, key: &str, name: &str, word: &str) {
        if self.found.len() < MAX_SETTINGS
            && let Some((meaning, port)) = interpret(key, word)
        {
            let name = if meaning == Meaning::Loopback {
                let host = if word.contains("localhost") { "localhost" } else { "127.0.0.1" };
                let address = port.map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
                if normalize_key(name) == key {
                    format!("{name}={address}")
                } else {
                    format!("{address} in {name}")
                }
            } else {
                name.to_owned()
            };
            self.found.push(Setting { key: key.to_owned(), name, meaning, port });
        }
    }
}

/// Interprets `word` as the value of the setting `key`. Returns its meaning and its explicit port.
///
/// Returns `None` if `word` is neither a port nor an address.
fn interpret(key: &str, word: &str) -> Option<(Meaning, Option<u16>)> {
    if let Ok(port @ 1..) = word.parse::<u16>() {
        let main = any_word(PORT_KEYS, |candidate| candidate == key);
        return (main || key.ends_with("port")).then_some((Meaning::Port { main }, Some(port)));
    }
    if key.ends_with(|c: char| c.is_ascii_digit()) && !word.contains([':', '.']) {
        return None;
    }
    let (scheme, rest) = word.split_once("://").unwrap_or(("", word));
    if scheme.is_empty() && (key == "u" || any_word(CREDENTIAL_KEYS, |ending| key.ends_with(ending))) {
        return None;
    }
    let authority = rest.rsplit('@').next()?.split(['/', '?']).next()?;
    let (host, port_text) = authority.split_once(':').unwrap_or((authority, ""));
    // Numbers up to 20 are more often versions than ports, as in `postgres:16`.
    let port = port_text.parse().ok().filter(|port| *port > 20);
    if matches!(host, "" | "0.0.0.0" | "*" | "+") {
        // Only a general key sets the main port. A more specific key, such as `--console-address`, may configure one of several listeners.
        let is_general = key.len() <= 1
            || [BIND_KEYS, PORT_KEYS, "http"].iter().any(|keys| any_word(keys, |candidate| candidate == key))
            || any_word("bind listen", |word| key.contains(word));
        let main = is_general && !any_word(SECONDARY_LISTENER_KEYS, |marker| key.contains(marker));
        return port.map(|port| (Meaning::Port { main }, Some(port)));
    }
    if is_loopback(host) {
        let binds = any_word(BIND_KEYS, |candidate| candidate == key)
            || (key.contains("bind") || key.contains("listen"))
                && (port.is_some() || !any_word(SECONDARY_LISTENER_KEYS, |marker| key.contains(marker)));
        if binds && (port.is_some() || port_text.is_empty()) {
            return Some((Meaning::Loopback, port));
        }
    }
    let is_address = port.is_some()
        || !matches!(scheme, "" | "file" | "unix" | "s3" | "gs")
        || host.contains(".svc")
        || (word == host && any_word(HOST_KEYS, |ending| key.ends_with(ending)));
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'))
    };
    let host = host.trim_end_matches('.');
    // If the host starts with a variable, as in `$(POD).web.shop.svc`, `host` has only the part after the variable.
    let after_pod_name = host.strip_prefix('.').filter(|rest| rest.split('.').nth(2) == Some("svc"));
    if !is_address
        || host.len() > 253
        || !after_pod_name.unwrap_or(host).split('.').all(is_label)
        || (any_word(NON_DESTINATION_KEYS, |part| key.contains(part)) && !is_for_browser(key))
    {
        return None;
    }
    let implied_port = match scheme {
        _ if authority.contains(':') => None,
        "http" | "ws" => Some(80),
        "https" | "wss" => Some(443),
        "redis" => Some(6379),
        "mongodb" => Some(27017),
        "postgres" | "postgresql" | "jdbc:postgresql" => Some(5432),
        "mysql" | "jdbc:mysql" => Some(3306),
        _ => None,
    };
    Some((
        Meaning::Remote { host: format!("{}{host}", after_pod_name.map_or("", |_| "*")), implied_port },
        port,
    ))
}
