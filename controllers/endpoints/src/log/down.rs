//! Names the Services that are down, for the gauge that the alert `ServiceDown` reads.
//!
//! Most Services without endpoints are empty on purpose, so a Service counts only if it has a pod that is meant to run. The result depends
//! on the caches alone. It is therefore the same after a restart, and at every log level.

use service_controller::controller::{ControllerId, Key};
use service_controller::report::format::ServiceState;

use super::{Logger, Name};
use crate::objects::Service;

impl Logger<'_> {
    /// The Services that are down. There are none for a standby, and while the watches of shadow mode are interrupted.
    pub(crate) fn services_down(&self) -> Vec<Name> {
        if !self.covers(ControllerId::Slices) {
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
        let key = Key::new(ControllerId::Slices, &service.namespace, &service.name);
        let states = self.judge(&key, service).states(&self.slices(&key));
        !service.deleting
            && states.iter().all(|(_, state)| matches!(state, ServiceState::Down | ServiceState::NoneServing))
    }
}
