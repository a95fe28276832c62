//! Infers from a pod spec where its application listens, what it connects to and how it is probed.

mod defaults;
mod settings;
mod waits;

use std::collections::BTreeMap;

use foldhash::HashMap;
use serde::Deserialize as _;
use serde_json::Value;
use service_client::objects::IntOrText;

pub(crate) use self::defaults::image_ports;
pub(crate) use self::settings::{Meaning, Setting, Settings, is_for_browser, is_loopback, normalize_key};

/// The settings under each key of each ConfigMap, by namespace and name.
pub(crate) type ConfigMaps = HashMap<(String, String), BTreeMap<String, Settings>>;

/// The properties of an application that are inferred from its pod spec. The replicas of a workload share one profile.
#[derive(Debug, Default)]
pub(crate) struct Profile {
    /// The regular containers, followed by the sidecars.
    pub(crate) containers: Vec<Container>,
    pub(crate) init_containers: Vec<Container>,
    /// The setting that makes the pod use its node's resolver.
    pub(crate) node_dns: Option<&'static str>,
    /// Whether the pod has its own host aliases or search domains.
    pub(crate) custom_dns: bool,
    pub(crate) host_network: bool,
    /// The hosts that the init containers wait for.
    pub(crate) waits: Vec<waits::Wait>,
    /// `Some(true)` if a manifest enables sidecar injection, and `Some(false)` if it disables injection.
    pub(crate) injection: Option<bool>,
}

#[derive(Debug)]
pub(crate) struct Container {
    pub(crate) name: String,
    /// The image name, without its tag or digest.
    pub(crate) image: String,
    pub(crate) ports: Vec<u16>,
    pub(crate) probes: Vec<Probe>,
    pub(crate) identical_probes: bool,
    pub(crate) program: Program,
    pub(crate) settings: Settings,
    /// The ConfigMaps that the container reads. Each entry has the ConfigMap's name and a key. The key is `None` if the container reads all
    /// keys.
    pub(crate) config_maps: Vec<(String, Option<String>)>,
}

/// What a container runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    /// The image's entrypoint.
    Image,
    /// Only `sleep` or a similar command that keeps the container alive.
    Idle,
    /// A server that listens on loopback by default.
    Loopback(&'static str),
    Other,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Probe {
    pub(crate) field: &'static str,
    pub(crate) port: Option<u16>,
    /// A port name that the container does not declare.
    pub(crate) missing_name: Option<String>,
}

/// A container's own settings, together with the settings in the ConfigMaps that it reads.
pub(crate) struct Configuration<'a> {
    parts: Vec<&'a Settings>,
    /// Whether the input contains the container's whole configuration.
    pub(crate) complete: bool,
}

pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn command_line(container: &Value) -> String {
    let words = items(&container["command"]).iter().chain(items(&container["args"]));
    words.map(text).collect::<Vec<_>>().join(" ")
}

/// Returns whether the labels or annotations of a pod or namespace enable sidecar injection, or `None` if they do not mention it.
pub(crate) fn injection(metadata: &Value) -> Option<bool> {
    let pairs =
        ["labels", "annotations"].into_iter().filter_map(|field| metadata[field].as_object()).flatten();
    let switches = pairs.filter(|(key, _)| {
        key.ends_with("inject")
            || key.ends_with("injection")
            || matches!(key.as_str(), "istio.io/rev" | "dapr.io/enabled")
    });
    switches.map(|(_, value)| !matches!(text(value), "false" | "disabled")).max()
}

impl Profile {
    pub(crate) fn read(spec: &Value) -> Self {
        let volumes = items(&spec["volumes"]).iter().map(|volume| (text(&volume["name"]), volume)).collect();
        let read = |container| Container::read(container, &volumes);
        let (sidecars, init): (Vec<_>, Vec<_>) = items(&spec["initContainers"])
            .iter()
            .partition(|container| container["restartPolicy"] == "Always");
        let host_network = spec["hostNetwork"] == true;
        Self {
            containers: items(&spec["containers"]).iter().chain(sidecars).map(read).collect(),
            waits: init.iter().flat_map(|container| waits::read(&command_line(container))).collect(),
            injection: None,
            init_containers: init.into_iter().map(read).collect(),
            node_dns: match text(&spec["dnsPolicy"]) {
                "Default" => Some("dnsPolicy: Default"),
                "" | "ClusterFirst" if host_network => {
                    Some("hostNetwork without dnsPolicy: ClusterFirstWithHostNet")
                }
                _ => None,
            },
            custom_dns: !items(&spec["hostAliases"]).is_empty()
                || !items(&spec["dnsConfig"]["searches"]).is_empty(),
            host_network,
        }
    }

    /// The container that a port is meant for: the container that declares the port, or else the pod's only container.
    pub(crate) fn server(&self, port: u16) -> Option<&Container> {
        let declaring = self.containers.iter().find(|container| container.ports.contains(&port));
        declaring.or(self.containers.first().filter(|_| self.containers.len() == 1))
    }

    /// Whether a running pod (`self`) has the same settings and probes as `manifest`. Additional containers in the pod are ignored, because
    /// webhooks may have added them.
    pub(crate) fn includes(&self, manifest: &Self) -> bool {
        self.containers.iter().zip(&manifest.containers).all(|(running, wanted)| {
            (&running.settings.found, &running.probes, running.program)
                == (&wanted.settings.found, &wanted.probes, wanted.program)
        })
    }
}

impl Container {
    fn read(container: &Value, volumes: &HashMap<&str, &Value>) -> Self {
        let line = command_line(container);
        let reference = text(&container["image"]).split('@').next().unwrap_or_default();
        let (image, tag) =
            reference.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((reference, ""));
        let ports = items(&container["ports"]);
        let (readiness, liveness) = (&container["readinessProbe"], &container["livenessProbe"]);
        let probes = ["startupProbe", "readinessProbe", "livenessProbe"].into_iter();
        let has_custom_command = !items(&container["command"]).is_empty() || defaults::is_base_image(image);
        let mut parsed = Self {
            name: text(&container["name"]).to_owned(),
            image: image.to_owned(),
            ports: ports.iter().filter_map(|port| u16::deserialize(&port["containerPort"]).ok()).collect(),
            probes: probes
                .filter_map(|field| Some(Probe::read(field, container.get(field)?, ports)))
                .collect(),
            identical_probes: readiness.is_object()
                && ["httpGet", "tcpSocket", "grpc", "exec"]
                    .iter()
                    .all(|action| readiness[action] == liveness[action]),
            program: match defaults::loopback_server(&line) {
                Some(server) => Program::Loopback(server),
                None if has_custom_command && is_idle(&line) => Program::Idle,
                None if has_custom_command || tag.contains("fpm") => Program::Other,
                None => Program::Image,
            },
            settings: Settings::default(),
            config_maps: Vec::new(),
        };
        parsed.settings.read_command(&line);
        parsed.read_environment(container);
        for mount in items(&container["volumeMounts"]) {
            let volume = volumes.get(text(&mount["name"]));
            if let Some(name) = volume.and_then(|volume| volume["configMap"]["name"].as_str()) {
                parsed.config_maps.push((name.to_owned(), None));
            } else {
                let path = text(&mount["mountPath"]);
                parsed.settings.incomplete |= path.contains("/etc") || path.contains("conf");
            }
        }
        parsed
    }

    fn read_environment(&mut self, container: &Value) {
        for variable in items(&container["env"]) {
            let name = text(&variable["name"]);
            if matches!(name, "FLASK_RUN_HOST" | "UVICORN_HOST") {
                self.program = Program::Other;
            }
            if let Some(value) = variable["value"].as_str() {
                self.settings.read_value(name, value);
            } else if let Some(source) = variable["valueFrom"].get("configMapKeyRef") {
                self.config_maps
                    .push((text(&source["name"]).to_owned(), Some(text(&source["key"]).to_owned())));
            } else {
                self.settings.incomplete |= name.contains("PORT");
            }
        }
        for source in items(&container["envFrom"]) {
            if matches!(self.program, Program::Loopback(_)) {
                self.program = Program::Other;
            }
            match source["configMapRef"]["name"].as_str() {
                Some(name) => self.config_maps.push((name.to_owned(), None)),
                None => self.settings.incomplete = true,
            }
        }
    }

    pub(crate) fn has_probe(&self, field: &str) -> bool {
        self.probes.iter().any(|probe| probe.field == field)
    }

    /// Whether the container reads any of the ConfigMaps in `maps`.
    pub(crate) fn reads_any(&self, namespace: &str, maps: &ConfigMaps) -> bool {
        self.config_maps.iter().any(|(name, _)| maps.contains_key(&(namespace.to_owned(), name.clone())))
    }

    pub(crate) fn probes_port(&self, port: u16) -> bool {
        self.probes.iter().any(|probe| probe.port == Some(port))
    }

    pub(crate) fn configuration<'a>(&'a self, namespace: &str, maps: &'a ConfigMaps) -> Configuration<'a> {
        let (mut parts, mut complete) = (vec![&self.settings], true);
        for (name, key) in &self.config_maps {
            match (maps.get(&(namespace.to_owned(), name.clone())), key) {
                (Some(map), Some(key)) => parts.extend(map.get(key)),
                (Some(map), None) if parts.len() + map.len() <= settings::MAX_SETTINGS => {
                    parts.extend(map.values());
                }
                _ => complete = false,
            }
        }
        Configuration { complete: complete && !parts.iter().any(|part| part.incomplete), parts }
    }
}

/// Whether a command line only keeps its container alive.
fn is_idle(line: &str) -> bool {
    let mut steps = line.rsplit(" -c ").next().unwrap_or_default().split([';', '&', '\n', '|']);
    (line.contains("sleep ") || line.contains("tail -f /dev/null"))
        && line.matches(" -c ").count() <= 1
        && steps.all(|step| {
            let program = step.split_whitespace().find(|word| !matches!(*word, "while" | "do" | "--"));
            matches!(program, None | Some("sleep" | "/bin/sleep" | "tail" | "echo" | "true" | "done"))
        })
}

impl Probe {
    fn read(field: &'static str, probe: &Value, ports: &[Value]) -> Self {
        let port = ["httpGet", "tcpSocket", "grpc"].iter().find_map(|action| probe[action].get("port"));
        let (port, missing_name) = match port.and_then(|port| IntOrText::deserialize(port).ok()) {
            Some(IntOrText::Int(number)) => (u16::try_from(number).ok(), None),
            Some(IntOrText::Text(name)) => match ports.iter().find(|port| port["name"] == name) {
                Some(port) => (u16::deserialize(&port["containerPort"]).ok(), None),
                None => (None, Some(name)),
            },
            None => (None, None),
        };
        Self { field, port, missing_name }
    }
}

impl<'a> Configuration<'a> {
    pub(crate) fn settings(&self) -> impl Iterator<Item = &'a Setting> {
        self.parts.iter().flat_map(|part| &part.found).take(settings::MAX_SETTINGS)
    }

    pub(crate) fn mentions(&self, port: u16) -> bool {
        self.parts.iter().any(|part| part.numbers.contains(&port))
    }

    /// The port of an address setting. If the address includes no port, the port is taken from the matching port setting, such as `DB_PORT`
    /// for `DB_HOST`. If several such settings disagree, the result is `None`.
    pub(crate) fn port_of(&self, address: &Setting) -> Option<u16> {
        address.port.or_else(|| {
            let stem = ["host", "hostname", "server", "url", "address"]
                .iter()
                .find_map(|end| address.key.strip_suffix(end))?;
            let mut ports = self.settings().filter(|other| other.key.strip_suffix("port") == Some(stem));
            let port = ports.next()?.port;
            port.filter(|_| ports.all(|other| other.port == port))
        })
    }

    /// Whether `address` is a variable that is used elsewhere with a port appended, as in `$(API):80`.
    pub(crate) fn is_port_appended(&self, address: &Setting) -> bool {
        self.parts.iter().flat_map(|part| &part.prefixes).any(|variable| address.key.ends_with(variable))
    }

    /// The settings that configure a port of the container itself, rather than a port of a server that it connects to.
    pub(crate) fn own_ports(&self) -> impl Iterator<Item = (&'a Setting, u16)> {
        let remote = self
            .settings()
            .filter(|setting| matches!(&setting.meaning, Meaning::Remote { host, .. } if !is_loopback(host)));
        let remote: Vec<u16> = remote.filter_map(|address| self.port_of(address)).collect();
        let ports = self.settings().filter(|setting| matches!(setting.meaning, Meaning::Port { .. }));
        ports.filter_map(move |setting| Some((setting, setting.port.filter(|port| !remote.contains(port))?)))
    }
}
