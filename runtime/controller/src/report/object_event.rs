//! The contents of the Kubernetes Events that the controllers emit. The module `events` sends them.

use std::borrow::Cow;

use service_client::text::{Text, Uid};

/// An Event about an object.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ObjectEvent {
    /// Kind of the object.
    pub kind: Cow<'static, str>,
    /// API version of the object.
    pub api_version: Cow<'static, str>,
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
            kind: K::kind(&()),
            api_version: K::api_version(&()),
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
