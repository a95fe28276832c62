//! Parses the edits of `--set`. The `stages` module applies them.

use std::str::FromStr;

use ipnet::IpNet;
use serde_json::Value;

/// The maximum number of nodes in a new zone. It equals the size limit of a Kubernetes cluster.
const MAX_NODES: usize = 5000;

/// An edit.
#[derive(Clone, Debug, PartialEq)]
pub enum Edit {
    /// `max-endpoints-per-slice=N`.
    MaxEndpointsPerSlice(usize),
    /// `zone.NAME=NODES`: adds a zone with this number of nodes.
    Zone {
        /// Its name.
        name: String,
        /// The number of nodes in it.
        nodes: usize,
    },
    /// `node.NAME=drained`: the node is cordoned, and its pods are evicted and replaced.
    Drain(String),
    /// `node.NAME=gone`: the node is deleted, and its pods are replaced.
    NodeGone(String),
    /// `node.NAME=zone:ZONE`: moves the node to another zone.
    NodeZone {
        /// The node.
        node: String,
        /// The zone.
        zone: String,
    },
    /// `servicecidr.NAME=CIDR[,CIDR]`: sets the ranges of a ServiceCIDR.
    Cidr {
        /// Its name.
        name: String,
        /// Its ranges.
        cidrs: Vec<IpNet>,
    },
    /// `service.NAMESPACE/NAME.FIELD=VALUE`, or a named change such as `service.NAMESPACE/NAME=dual-stack`.
    Service {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
        /// The change to make.
        change: ServiceEdit,
    },
}

/// A change to a Service.
#[derive(Clone, Debug, PartialEq)]
pub enum ServiceEdit {
    /// `=dual-stack`.
    DualStack,
    /// `=external-name:HOST`.
    ExternalName(String),
    /// `.FIELD=VALUE`: sets a field. The field's path starts either at the top of the object or inside its spec. A null value removes the
    /// field.
    Field {
        /// The path of the field, starting with the outermost name.
        path: Vec<String>,
        /// The value.
        value: Value,
    },
}

/// Why an edit cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EditError {
    /// The edit has no `=VALUE` part.
    #[error(
        "{0:?} has no value: expected KEY=VALUE, such as max-endpoints-per-slice=50 or node.NAME=drained"
    )]
    NoValue(String),
    /// An unknown key.
    #[error(
        "{0:?} is not a known key: expected max-endpoints-per-slice, zone.NAME, node.NAME, servicecidr.NAME, service.NAMESPACE/NAME or \
         service.NAMESPACE/NAME.FIELD"
    )]
    Key(String),
    /// The value is invalid for its key.
    #[error("{key}: {value:?} is not a {expected}")]
    Value {
        /// The key.
        key: String,
        /// The value.
        value: String,
        /// A description of the expected value.
        expected: &'static str,
    },
}

impl FromStr for Edit {
    type Err = EditError;

    fn from_str(text: &str) -> Result<Self, EditError> {
        let (key, value) = text.split_once('=').ok_or_else(|| EditError::NoValue(text.to_owned()))?;
        let invalid_value =
            |expected| EditError::Value { key: key.to_owned(), value: value.to_owned(), expected };
        let count =
            |expected| value.parse().ok().filter(|n: &usize| *n > 0).ok_or_else(|| invalid_value(expected));
        let (kind, rest) = key.split_once('.').unwrap_or((key, ""));
        match (kind, rest) {
            ("max-endpoints-per-slice", "") => count("positive number").map(Self::MaxEndpointsPerSlice),
            ("zone", name) if !name.is_empty() => {
                let nodes = value.parse().ok().filter(|nodes| (1..=MAX_NODES).contains(nodes));
                Ok(Self::Zone {
                    name: name.to_owned(),
                    nodes: nodes.ok_or_else(|| invalid_value("number of nodes from 1 to 5000"))?,
                })
            }
            ("node", name) if !name.is_empty() => match (value, value.strip_prefix("zone:")) {
                ("drained", _) => Ok(Self::Drain(name.to_owned())),
                ("gone", _) => Ok(Self::NodeGone(name.to_owned())),
                (_, Some(zone)) => Ok(Self::NodeZone { node: name.to_owned(), zone: zone.to_owned() }),
                _ => Err(invalid_value("node change: expected drained, gone or zone:ZONE")),
            },
            ("servicecidr", name) if !name.is_empty() => {
                let cidrs: Result<Vec<IpNet>, _> = value.split(',').map(|cidr| cidr.trim().parse()).collect();
                let cidrs = cidrs.map_err(|_| invalid_value("list of CIDRs such as 10.96.0.0/20"))?;
                Ok(Self::Cidr { name: name.to_owned(), cidrs })
            }
            ("service", rest) if rest.contains('/') => parse_service_edit(rest, value).ok_or_else(|| {
                invalid_value("Service change: expected dual-stack, external-name:HOST or .FIELD=VALUE")
            }),
            _ => Err(EditError::Key(key.to_owned())),
        }
    }
}

fn parse_service_edit(rest: &str, value: &str) -> Option<Edit> {
    let (service, path) = rest.split_once('.').unwrap_or((rest, ""));
    let (namespace, name) = service.split_once('/').filter(|(_, name)| !name.is_empty())?;
    let change = match (path, value.strip_prefix("external-name:")) {
        ("", _) if value == "dual-stack" => ServiceEdit::DualStack,
        ("", Some(host)) if !host.is_empty() => ServiceEdit::ExternalName(host.to_owned()),
        ("", _) => return None,
        (path, _) => {
            let mut path: Vec<String> = path.replace("\\.", ".").split('.').map(Into::into).collect();
            if path[0] != "spec" && path[0] != "metadata" {
                path.insert(0, "spec".to_owned());
            }
            let mut parsed = serde_json::from_str::<Value>(value).ok();
            // The keys of these maps may contain dots, and their values are strings.
            if path.len() > 2 && matches!(path[1].as_str(), "selector" | "labels" | "annotations") {
                let key = path.split_off(2).join(".");
                path.push(key);
                parsed = parsed.filter(|parsed| parsed.is_string() || parsed.is_null());
            }
            ServiceEdit::Field { path, value: parsed.unwrap_or_else(|| value.into()) }
        }
    };
    Some(Edit::Service { namespace: namespace.to_owned(), name: name.to_owned(), change })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn valid_edits_are_parsed() {
        let field = |value: Value| Edit::Service {
            namespace: "demo".into(),
            name: "hello".into(),
            change: ServiceEdit::Field { path: vec!["spec".into(), "trafficDistribution".into()], value },
        };
        for (text, expected) in [
            ("max-endpoints-per-slice=50", Edit::MaxEndpointsPerSlice(50)),
            ("zone.eu-1c=3", Edit::Zone { name: "eu-1c".into(), nodes: 3 }),
            ("node.worker.example=drained", Edit::Drain("worker.example".into())),
            ("node.n=zone:z2", Edit::NodeZone { node: "n".into(), zone: "z2".into() }),
            (
                "servicecidr.kubernetes=10.96.0.0/24",
                Edit::Cidr { name: "kubernetes".into(), cidrs: vec!["10.96.0.0/24".parse().unwrap()] },
            ),
            ("service.demo/hello.trafficDistribution=PreferSameZone", field(json!("PreferSameZone"))),
            ("service.demo/hello.spec.trafficDistribution=null", field(Value::Null)),
        ] {
            assert_eq!(text.parse::<Edit>().unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn invalid_edits_are_explained() {
        for (text, fragment) in [
            ("x", "has no value"),
            ("max-endpoints-per-slice=0", "is not a positive number"),
            ("node.a=up", "drained, gone or zone:ZONE"),
            ("servicecidr.a=10.0.0.0", "list of CIDRs"),
            ("service.demo/hello=x", "dual-stack, external-name:HOST"),
            ("pod.a=b", "is not a known key"),
            ("zone.a=2000000", "from 1 to 5000"),
        ] {
            let message = text.parse::<Edit>().unwrap_err().to_string();
            assert!(message.contains(fragment), "{message}");
        }
    }
}
