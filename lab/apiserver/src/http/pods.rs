//! Recognizes requests for the subresources that need a running pod: `log`, `exec`, `attach`, `portforward` and `proxy`.
//!
//! The component that runs the pods handles these requests. If there is no such component, the server does not serve these subresources.

use std::{future::Future, pin::Pin};

use axum::{extract::Request, response::Response};

/// The requested subresource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodVerb {
    /// `log`, which returns the pod's past output.
    Log,
    /// `exec`, which runs a command in the pod.
    Exec,
    /// `attach`, which streams the pod's new output.
    Attach,
    /// `portforward`, which connects to the pod's ports.
    PortForward,
    /// `proxy`, which forwards an HTTP request to the pod, or to a pod of a Service.
    Proxy,
}

/// The kind of object whose subresource is requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParentKind {
    /// A pod.
    Pod,
    /// A Service, which supports only `proxy`.
    Service,
}

/// A request for a subresource of a pod or a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodRequest<'a> {
    /// The kind of the object.
    pub parent_kind: ParentKind,
    /// The namespace of the object.
    pub namespace: &'a str,
    /// The name of the object.
    pub name: &'a str,
    /// The requested subresource.
    pub verb: PodVerb,
    /// `https` if the request must be forwarded over TLS.
    pub scheme: &'a str,
    /// The port after the object's name. It is a number, a port name or empty.
    pub port: &'a str,
    /// The rest of the path after `proxy`, with its leading slash and not percent-decoded.
    pub rest: &'a str,
}

impl<'a> PodRequest<'a> {
    /// Parses a path. Returns `None` if it does not address one of these subresources.
    pub(crate) fn of(path: &'a str) -> Option<Self> {
        let mut parts = path.strip_prefix("/api/v1/namespaces/")?.splitn(4, '/');
        let (namespace, resource, id, verb) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
        let parent_kind = match resource {
            "pods" => ParentKind::Pod,
            "services" => ParentKind::Service,
            _ => return None,
        };
        let (word, rest) = verb.split_at(verb.find('/').unwrap_or(verb.len()));
        let verb = match (parent_kind, word) {
            (_, "proxy") => PodVerb::Proxy,
            (ParentKind::Pod, "log") => PodVerb::Log,
            (ParentKind::Pod, "exec") => PodVerb::Exec,
            (ParentKind::Pod, "attach") => PodVerb::Attach,
            (ParentKind::Pod, "portforward") => PodVerb::PortForward,
            _ => return None,
        };
        let (scheme, name, port) = match verb {
            PodVerb::Proxy => scheme_name_port(id)?,
            _ if !rest.is_empty() => return None,
            _ => ("", id, ""),
        };
        let is_complete = !namespace.is_empty() && !name.is_empty();
        is_complete.then_some(Self { parent_kind, namespace, name, verb, scheme, port, rest })
    }
}

/// Parses `name`, `name:port` or `scheme:name:port`, in which scheme and port may be empty.
fn scheme_name_port(id: &str) -> Option<(&str, &str, &str)> {
    let mut parts = id.split(':');
    match (parts.next()?, parts.next(), parts.next(), parts.next()) {
        (name, None, ..) => Some(("", name, "")),
        (name, Some(port), None, _) => Some(("", name, port)),
        (scheme @ ("" | "http" | "https"), Some(name), Some(port), None) => Some((scheme, name, port)),
        _ => None,
    }
}

/// A future that resolves to the response.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Response> + Send>>;

/// The component that runs pods and serves their subresources.
pub trait PodServer: Send + Sync {
    /// Handles a request for an existing pod or Service.
    fn handle(&self, pod_request: PodRequest<'_>, request: Request) -> ResponseFuture;
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("/api/v1/namespaces/demo/pods/a/log", Some(PodVerb::Log))]
    #[case("/api/v1/namespaces/demo/pods/a/exec", Some(PodVerb::Exec))]
    #[case("/api/v1/namespaces/demo/pods/a/attach", Some(PodVerb::Attach))]
    #[case("/api/v1/namespaces/demo/pods/a/portforward", Some(PodVerb::PortForward))]
    #[case("/api/v1/namespaces/demo/pods/a/proxy", Some(PodVerb::Proxy))]
    #[case("/api/v1/namespaces/demo/pods/a/status", None)]
    #[case("/api/v1/namespaces/demo/pods/a", None)]
    #[case("/api/v1/namespaces/demo/services/a/log", None)]
    #[case("/api/v1/namespaces/demo/pods/a/log/more", None)]
    #[case("/api/v1/namespaces//pods/a/log", None)]
    fn only_subresources_of_a_running_pod_are_recognized(
        #[case] path: &str,
        #[case] expected: Option<PodVerb>,
    ) {
        let pod_request = PodRequest::of(path);
        assert_eq!(pod_request.map(|pod_request| pod_request.verb), expected);
        assert!(pod_request.is_none_or(|pod_request| (
            pod_request.namespace,
            pod_request.name,
            pod_request.rest
        ) == ("demo", "a", "")));
    }

    #[rstest]
    #[case("a/proxy", Some(("", "a", "", "")))]
    #[case("a:80/proxy/", Some(("", "a", "80", "/")))]
    #[case("a:http/proxy/x/y%20z", Some(("", "a", "http", "/x/y%20z")))]
    #[case("https:a:/proxy/x", Some(("https", "a", "", "/x")))]
    #[case("http:a:web/proxy", Some(("http", "a", "web", "")))]
    #[case("ftp:a:21/proxy", None)]
    #[case("a:b:c:d/proxy", None)]
    #[case(":80/proxy", None)]
    fn a_proxy_path_is_split_into_scheme_name_port_and_rest(
        #[case] rest: &str,
        #[case] expected: Option<(&str, &str, &str, &str)>,
    ) {
        let path = format!("/api/v1/namespaces/demo/services/{rest}");
        let pod_request = PodRequest::of(&path);
        assert_eq!(
            pod_request.map(|pod_request| (
                pod_request.scheme,
                pod_request.name,
                pod_request.port,
                pod_request.rest
            )),
            expected
        );
        assert!(pod_request.is_none_or(|pod_request| pod_request.parent_kind == ParentKind::Service));
    }
}
