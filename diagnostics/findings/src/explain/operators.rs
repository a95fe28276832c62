//! Tracks custom resources from which an operator may create pods and Services. Such pods and Services may be absent from the input.

use std::collections::BTreeMap;

use foldhash::HashMap;
use serde_json::Value;

/// If a resource's `spec` has one of these fields, an operator probably creates pods for the resource.
const POD_FIELDS: [&str; 11] = [
    "chart",
    "chartRef",
    "image",
    "instances",
    "podTemplate",
    "replicas",
    "size",
    "source",
    "sources",
    "template",
    "version",
];
/// If a resource's `spec.<component>` has one of these fields, an operator probably creates pods for the resource.
const COMPONENT_FIELDS: [&str; 3] = ["image", "replicas", "resources"];
/// Kinds whose names end in these words create no pods, even if they have the fields above.
const KIND_SUFFIXES_WITHOUT_PODS: [&str; 2] = ["Secret", "Topic"];
/// Fields of `spec` that name a chart or a repository to install.
const INSTALLER_FIELDS: [&str; 4] = ["chart", "chartRef", "source", "sources"];

#[derive(Debug, Default)]
pub(crate) struct Operators {
    /// The custom resources, by the namespace in which they take effect.
    resources: HashMap<String, Vec<Resource>>,
    /// For each namespace, the kind and name of one resource that installs a chart or a repository there. The empty namespace stands for
    /// all namespaces.
    installers: BTreeMap<String, String>,
}

#[derive(Debug)]
struct Resource {
    group: String,
    kind: String,
    name: String,
    has_pods: bool,
}

impl Operators {
    pub(crate) fn add(&mut self, group: &str, kind: &str, (namespace, name): (String, String), spec: &Value) {
        // A resource that describes several components has these fields once for each component.
        let mut components = spec.as_object().into_iter().flatten().map(|(_, component)| component);
        let has_pods = (POD_FIELDS.iter().any(|field| spec.get(field).is_some())
            || components
                .any(|component| COMPONENT_FIELDS.iter().any(|field| component.get(field).is_some())))
            && !KIND_SUFFIXES_WITHOUT_PODS.iter().any(|ending| kind.ends_with(ending));
        // A Flux or Argo CD resource may install into a namespace other than its own.
        let target = spec["targetNamespace"].as_str().or(spec["destination"]["namespace"].as_str());
        let namespace = target.map_or(namespace, ToOwned::to_owned);
        if kind == "ApplicationSet" {
            self.installers.entry(String::new()).or_insert_with(|| format!("{kind} {name}"));
        } else if INSTALLER_FIELDS.iter().any(|field| spec.get(field).is_some()) {
            self.installers.entry(namespace.clone()).or_insert_with(|| format!("{kind} {name}"));
        }
        let resource = Resource { group: group.to_owned(), kind: kind.to_owned(), name, has_pods };
        self.resources.entry(namespace).or_default().push(resource);
    }

    /// The kind and name of the resource that is the most likely source of pods with these labels.
    pub(crate) fn of_pods(&self, namespace: &str, labels: &[(&str, &str)]) -> Option<String> {
        let resources = self.resources.get(namespace)?.iter().rev();
        let related = resources.map(|resource| (resource.match_score(labels), resource));
        let (_, best) = related
            .filter(|(match_score, _)| *match_score > 0)
            .max_by_key(|(match_score, resource)| (*match_score, resource.has_pods))?;
        Some(format!("{} {}", best.kind, best.name))
    }

    /// The kind and name of the resource that a Service is named after. For example, the Service `db-rw` is named after the resource `db`.
    pub(crate) fn of_service(&self, namespace: &str, name: &str) -> Option<String> {
        let mut resources = self.resources.get(namespace)?.iter();
        let found = resources.find(|resource| resource.has_pods && has_words(name, &resource.name))?;
        Some(format!("{} {}", found.kind, found.name))
    }

    pub(crate) fn may_create_service(&self, namespace: &str, name: &str) -> bool {
        self.of_service(namespace, name).is_some()
    }

    /// The kind and name of a resource that may install arbitrary objects into `namespace`. If `namespace` is `None`, a resource for any
    /// namespace is returned.
    pub(crate) fn installer(&self, namespace: Option<&str>) -> Option<&str> {
        let installer = match namespace {
            Some(namespace) => self.installers.get(namespace).or(self.installers.get("")),
            None => self.installers.values().next(),
        };
        installer.map(String::as_str)
    }
}

impl Resource {
    /// Returns a score from 0 to 3. The resource's name, kind and API group each add one point if they appear in `labels`.
    fn match_score(&self, labels: &[(&str, &str)]) -> usize {
        let any_label =
            |test: &dyn Fn(&str, &str) -> bool| labels.iter().any(|(key, value)| test(key, value));
        let is_kind = |word: &str| word.eq_ignore_ascii_case(&self.kind);
        let by_name = self.has_pods
            && any_label(&|_, value| has_words(value, &self.name) || has_words(&self.name, value));
        let by_kind = any_label(&|key, value| is_kind(value) || (key != "app" && is_kind(key)));
        let by_group = any_label(&|key, _| {
            key.split_once('/').is_some_and(|(domain, _)| base_domain(domain).eq(base_domain(&self.group)))
        });
        usize::from(by_name) + usize::from(by_kind) + usize::from(by_group)
    }
}

/// The last two labels of a domain, which name its owner.
fn base_domain(domain: &str) -> impl Iterator<Item = &str> {
    domain.rsplit('.').take(2)
}

/// Whether `part` consists of consecutive whole words of the hyphenated `name`.
fn has_words(name: &str, part: &str) -> bool {
    format!("-{name}-").contains(&format!("-{part}-"))
}
