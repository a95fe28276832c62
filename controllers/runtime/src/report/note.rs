//! The contents of the Kubernetes Events that the controllers emit. The module `events` sends them.

use crate::cache::Service;
use crate::controller::Controller;
use crate::text::{Text, Uid};

/// An Event, together with the controller that emits it. A controller that has no variant in [`Controller`] uses [`ObjectEvent`] instead.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Note {
    /// Kind of the object.
    pub kind: &'static str,
    /// API version of the object.
    pub api_version: &'static str,
    /// The namespace of the object.
    pub namespace: Text,
    /// The name of the object.
    pub name: Text,
    /// The UID of the object.
    pub uid: Uid,
    /// Whether the Event has the type `Warning`.
    pub warning: bool,
    /// The Event's `reason`, a stable identifier.
    pub reason: &'static str,
    /// The Event's `message`, with the details.
    pub message: String,
    /// The controller that emits it.
    pub controller: Controller,
}

impl Note {
    /// A warning on a Service.
    pub fn on(service: &Service, controller: Controller, reason: &'static str, message: String) -> Self {
        Self {
            kind: "Service",
            api_version: "v1",
            namespace: service.namespace.clone(),
            name: service.name.clone(),
            uid: service.uid.clone(),
            warning: true,
            reason,
            message,
            controller,
        }
    }
}

/// An Event about an object. Unlike a [`Note`], it does not name the controller that emits it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectEvent {
    pub(crate) kind: String,
    pub(crate) api_version: String,
    pub(crate) namespace: Text,
    pub(crate) name: Text,
    pub(crate) uid: Uid,
    pub(crate) warning: bool,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl ObjectEvent {
    /// An Event of type `Normal`.
    pub fn normal<K: kube::Resource<DynamicType = ()>>(
        object: &K,
        reason: &'static str,
        message: String,
    ) -> Self {
        let (meta, text) =
            (object.meta(), |text: &Option<String>| text.as_deref().unwrap_or_default().into());
        Self {
            kind: K::kind(&()).into(),
            api_version: K::api_version(&()).into(),
            namespace: text(&meta.namespace),
            name: text(&meta.name),
            uid: meta.uid.as_deref().unwrap_or_default().into(),
            warning: false,
            reason,
            message,
        }
    }

    /// An Event of type `Warning`, which is also logged.
    pub fn warning<K: kube::Resource<DynamicType = ()>>(
        object: &K,
        reason: &'static str,
        message: String,
    ) -> Self {
        Self { warning: true, ..Self::normal(object, reason, message) }
    }
}

impl From<Note> for ObjectEvent {
    fn from(Note { kind, api_version, namespace, name, uid, warning, reason, message, .. }: Note) -> Self {
        Self {
            kind: kind.into(),
            api_version: api_version.into(),
            namespace,
            name,
            uid,
            warning,
            reason,
            message,
        }
    }
}
