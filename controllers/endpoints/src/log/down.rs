//! Names the Services that are down, for the gauge that the alert `ServiceDown` reads.
//!
//! Most Services without endpoints are empty on purpose, so a Service counts only if it has a pod that is meant to run. The result depends
//! on the caches alone. It is therefore the same after a restart, and at every log level.

use service_controllers_runtime::cache::{Endpoint, Service};
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::report::format::ServiceState;

use super::verdict::{can_be_kept, state_in};
use super::{Logger, Mode, Name, other_controller};
use crate::verdict::EndpointRules;

impl Logger<'_> {
    /// The Services that are down. There are none for a standby, and while the watches of shadow mode are interrupted.
    pub(crate) fn services_down(&self) -> Vec<Name> {
        if self.log.mode == Mode::Off || !self.running.contains(&Controller::Slices) {
            return Vec::new();
        }
        let mut down = Vec::new();
        for (namespace, objects) in &self.index.namespaces {
            let names = objects.pods.services_with(|pod| self.index.is_failing_to_run(namespace, pod));
            let services = names.iter().filter_map(|name| objects.services.get(name));
            let services = services.filter(|service| self.is_down_in_all_families(service));
            down.extend(services.map(|service| (namespace.clone(), service.name.clone())));
        }
        down
    }

    fn is_down_in_all_families(&self, service: &Service) -> bool {
        let key = Key::new(Controller::Slices, &service.namespace, &service.name);
        let slices = [self.slices(&key), self.slices(&other_controller(&key))].concat();
        // Upstream keeps no endpoints.
        let rules = (self.log.mode == Mode::Writing).then(|| EndpointRules::new(self.index, service));
        let is_kept = |endpoint: &Endpoint| {
            rules.as_ref().is_some_and(|rules| can_be_kept(self.index, rules, endpoint))
        };
        let mut states =
            service.slice_families().iter().map(|family| state_in(*family, service, &slices, &is_kept));
        !service.deleting
            && !self.log.external.serve(&(key.namespace, key.name))
            && states.all(|state| matches!(state, ServiceState::Down | ServiceState::NoneServing))
    }
}
