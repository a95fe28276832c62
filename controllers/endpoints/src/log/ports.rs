//! Logs the suspicion that a ready pod does not listen on a numeric `targetPort`. The slices look healthy in that case.
//!
//! Many pods listen on ports that they do not declare, so a missing declaration alone means nothing. It counts only after a pod of the
//! Service has declared the port: for a pod that joins later, and if the `targetPort` changes to a number that no pod declares.

use std::collections::BTreeSet;
use std::sync::Arc;

use service_client::text::Text;
use service_controller::controller::ControllerId;
use service_controller::report::format::{PORT, PORT_SUSPICION_ENDED, PORT_UNDECLARED};

use super::{Logger, Name, describe_change};
use crate::cache::PodUpdate;
use crate::objects::{Pod, Protocol, Service, ServicePort, TargetPort};

const TARGET: &str = ControllerId::Slices.names().target;

type Target = (i32, Protocol);

/// A `targetPort` that the Service's new pods are expected to declare.
#[derive(Debug)]
pub(super) struct ExpectedPort {
    target: Target,
    suspicion: Option<Box<Suspicion>>,
}

#[derive(Debug, Default)]
struct Suspicion {
    pods: BTreeSet<Text>,
    /// The change of the Service that began it.
    changed: Option<Text>,
    is_logged: bool,
}

impl ExpectedPort {
    /// Logs the suspicion once, if `pod` is suspected and ready.
    fn log(&mut self, name: &Name, pod: &Pod) {
        let Some(suspicion) = self.suspicion.as_mut().filter(|suspicion| suspicion.pods.contains(&pod.name))
        else {
            return;
        };
        if pod.ready && !std::mem::replace(&mut suspicion.is_logged, true) {
            log(name, self.target, Some(&pod.name), suspicion.changed.as_deref(), PORT_UNDECLARED);
        }
    }

    fn end(&mut self, name: &Name, is_logging: bool) {
        if self.suspicion.take().is_some_and(|suspicion| suspicion.is_logged && is_logging) {
            log(name, self.target, None, None, PORT_SUSPICION_ENDED);
        }
    }

    fn end_if_no_pod_remains(&mut self, name: &Name, is_logging: bool) {
        if self.suspicion.as_ref().is_some_and(|suspicion| suspicion.pods.is_empty()) {
            self.end(name, is_logging);
        }
    }
}

impl Logger<'_> {
    /// Otherwise the order of events may be that of a list, so no pod is blamed.
    fn follows_pods(&self) -> bool {
        self.covers(ControllerId::Slices)
    }

    /// Call this when the cache has a new, changed or deleted pod.
    pub(super) fn check_ports_of_pod(&mut self, PodUpdate { namespace, name: pod_name, change }: &PodUpdate) {
        let (index, is_logging) = (self.index, self.follows_pods());
        let Some(objects) = index.namespace(namespace) else { return };
        let is_recreated =
            change.old.as_ref().zip(change.new.as_ref()).is_some_and(|(old, new)| old.uid != new.uid);
        for (service, has_moved) in &change.services {
            let name = (namespace.clone(), service.clone());
            let Some((service, logged)) = objects.services.get(service).zip(self.log.services.get_mut(&name))
            else {
                continue;
            };
            let pod = objects.pods.pod_of(&name.1, pod_name).filter(|pod| is_running(pod));
            for target in service.ports.iter().filter_map(|port| target_of(service, port)) {
                let lacking = pod.filter(|pod| !objects.declares_port(pod, target.0, target.1));
                match (logged.ports.iter_mut().find(|port| port.target == target), lacking) {
                    (None, None) if pod.is_some() => {
                        logged.ports.push(ExpectedPort { target, suspicion: None });
                    }
                    (Some(port), Some(pod)) if is_logging => {
                        if *has_moved || is_recreated {
                            port.suspicion.get_or_insert_default().pods.insert(pod.name.clone());
                        }
                        port.log(&name, pod);
                    }
                    (Some(port), None) => {
                        if let Some(suspicion) = &mut port.suspicion {
                            suspicion.pods.remove(pod_name);
                        }
                        port.end_if_no_pod_remains(&name, is_logging);
                    }
                    _ => {}
                }
            }
        }
    }

    /// Call this when the cache has a new or changed Service.
    pub(super) fn check_ports_of_service(&mut self, name: &Name, old: Option<&Service>, new: &Service) {
        let (index, is_logging) = (self.index, self.follows_pods());
        let Some((objects, logged)) = index.namespace(&name.0).zip(self.log.services.get_mut(name)) else {
            return;
        };
        let pods = || objects.pods.pods_of(&name.1).map(Arc::as_ref).filter(|pod| is_running(pod));
        let was_selected = |pod: &Pod| {
            let selector = old.and_then(|old| old.selector.as_ref());
            selector
                .zip(objects.pods.get(&pod.name))
                .is_some_and(|(selector, (_, labels))| labels.contain_all(selector))
        };
        let expected: Vec<Target> = logged.ports.iter().map(|port| port.target).collect();
        let mut earlier = std::mem::take(&mut logged.ports);
        for port in &new.ports {
            let is_unseen = |target: &Target| logged.ports.iter().all(|port| port.target != *target);
            let Some(target) = target_of(new, port).filter(is_unseen) else { continue };
            let declares = |pod: &Pod| objects.declares_port(pod, target.0, target.1);
            let old_target =
                old.and_then(|old| target_of(old, old.ports.iter().find(|other| other.name == port.name)?));
            let kept = earlier.extract_if(.., |port| port.target == target).next();
            let suspects: Vec<&Pod> = match kept {
                Some(_) => pods().filter(|pod| !was_selected(pod) && !declares(pod)).collect(),
                None if pods().any(declares) => Vec::new(),
                None if old_target.is_some_and(|old| expected.contains(&old)) => pods().collect(),
                None => continue,
            };
            let mut port = kept.unwrap_or(ExpectedPort { target, suspicion: None });
            if let Some(suspicion) = &mut port.suspicion {
                suspicion.pods.retain(|pod| objects.pods.pod_of(&name.1, pod).is_some());
            }
            for pod in suspects.into_iter().filter(|_| is_logging) {
                let changed = || old.and_then(|old| describe_change(old, new));
                let suspicion = port
                    .suspicion
                    .get_or_insert_with(|| Suspicion { changed: changed(), ..Suspicion::default() }.into());
                suspicion.pods.insert(pod.name.clone());
                port.log(name, pod);
            }
            port.end_if_no_pod_remains(name, is_logging);
            logged.ports.push(port);
        }
        for mut port in earlier {
            port.end(name, is_logging);
        }
    }

    /// Logs the open suspicions again, after a gap in the log.
    pub(super) fn repeat_suspicions(&mut self, name: &Name) {
        let Some((objects, logged)) = self.index.namespace(&name.0).zip(self.log.services.get_mut(name))
        else {
            return;
        };
        for port in &mut logged.ports {
            let Some(suspicion) = &mut port.suspicion else { continue };
            suspicion.is_logged = false;
            objects.pods.pods_of(&name.1).for_each(|pod| port.log(name, pod));
        }
    }
}

/// The clients of a headless Service choose the port themselves, and a pod that lacks a named port gets no traffic on it.
fn target_of(service: &Service, port: &ServicePort) -> Option<Target> {
    match port.target {
        TargetPort::Number(number) if !service.headless => Some((number, port.protocol)),
        _ => None,
    }
}

const fn is_running(pod: &Pod) -> bool {
    !pod.finished && !pod.terminating
}

fn log(
    (namespace, service): &Name,
    (number, protocol): Target,
    pod: Option<&str>,
    changed: Option<&str>,
    message: &str,
) {
    tracing::info!(
        target: TARGET,
        controller = ControllerId::Slices.name(),
        namespace = &**namespace,
        service = &**service,
        { PORT } = format!("{number}/{}", protocol.name()),
        pod,
        changed,
        "{message}"
    );
}
