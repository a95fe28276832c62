//! Waits for the work of a controller that may not be running.
//!
//! A cluster does not publish which controllers it runs, so a missing controller shows only as a timeout. The run waits for that timeout
//! only once for each controller.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use service_controller::controller::ControllerId;

use super::api::Api;
use super::outcome::{Outcome, Stop};

/// The minimum time to wait for a controller's first response in a lab, where a separate `run` process may still be starting.
///
/// In a lab, a controller either responds within milliseconds or is disabled, so a long wait is pointless. The wait is a third of
/// `--timeout` or this minimum, whichever is longer, but never more than `--timeout`.
const SHORTEST_WAIT_IN_A_LAB: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
enum State {
    Responded,
    TimedOut,
}

pub(super) struct Controllers<'a> {
    api: &'a Api,
    is_lab: bool,
    states: RefCell<BTreeMap<ControllerId, State>>,
}

impl<'a> Controllers<'a> {
    pub(super) fn new(api: &'a Api, is_lab: bool) -> Self {
        Self { api, is_lab, states: RefCell::default() }
    }

    /// Repeats a check that passes once the controller has acted. If the check times out and the controller has never responded, this step
    /// fails, and later steps that need the controller are blocked.
    pub(super) async fn wait_for<T>(
        &self,
        controller: ControllerId,
        check: impl AsyncFn() -> Outcome<T>,
    ) -> Outcome<T> {
        let state = self.states.borrow().get(&controller).copied();
        match state {
            Some(State::Responded) => self.api.eventually(check).await,
            Some(State::TimedOut) => Err(Stop::Blocked(format!("{} did not respond", controller.name()))),
            None => self.wait_for_first_response(controller, check).await,
        }
    }

    async fn wait_for_first_response<T>(
        &self,
        controller: ControllerId,
        check: impl AsyncFn() -> Outcome<T>,
    ) -> Outcome<T> {
        let mut timeout = self.api.timeout;
        if self.is_lab {
            timeout = timeout.min(SHORTEST_WAIT_IN_A_LAB.max(timeout / 3));
        }
        match self.api.with_timeout(timeout).eventually(check).await {
            Ok(result) => {
                self.states.borrow_mut().insert(controller, State::Responded);
                Ok(result)
            }
            Err(Stop::Fail { expected, seen }) => {
                self.states.borrow_mut().insert(controller, State::TimedOut);
                Err(Stop::fail(expected, format!("{seen}; {}", self.advice(controller))))
            }
            Err(stop) => Err(stop),
        }
    }

    fn advice(&self, controller: ControllerId) -> String {
        let name = controller.name();
        if self.is_lab {
            format!("if {name} is not running, start or restart `run` with --controllers '*,{name}'")
        } else {
            format!("check that {name} is running")
        }
    }
}
