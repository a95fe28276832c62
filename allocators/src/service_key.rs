//! The namespace and name of a Service, in a form that is cheap to clone.

use std::fmt;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;

/// The namespace and name of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ServiceKey(Arc<(Box<str>, Box<str>)>);

impl ServiceKey {
    /// The key of `namespace/name`.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self(Arc::new((namespace.into().into_boxed_str(), name.into().into_boxed_str())))
    }

    /// The key of a Service. A missing namespace or name is treated as empty.
    pub fn of(service: &Service) -> Self {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        Self::new(text(&service.metadata.namespace), text(&service.metadata.name))
    }

    /// The namespace.
    pub fn namespace(&self) -> &str {
        &self.0.0
    }

    /// The name.
    pub fn name(&self) -> &str {
        &self.0.1
    }

    /// This Service as a message for the namespace `namespace` may mention it.
    pub fn seen_from(&self, namespace: &str) -> OtherService {
        OtherService { key: self.clone(), is_named: self.namespace() == namespace }
    }
}

impl fmt::Display for ServiceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace(), self.name())
    }
}

impl serde::Serialize for ServiceKey {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A Service in a response or an Event about another Service. The reader may have no access to other namespaces, so it is displayed as
/// `Service shop/web` only within its own namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherService {
    key: ServiceKey,
    is_named: bool,
}

impl OtherService {
    /// Makes the Service appear by name, for a reader who sees all namespaces.
    pub(crate) fn reveal(&mut self) {
        self.is_named = true;
    }
}

impl fmt::Display for OtherService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_named {
            write!(f, "Service {}", self.key)
        } else {
            f.write_str("a Service in another namespace")
        }
    }
}
