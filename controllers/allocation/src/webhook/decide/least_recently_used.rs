//! Prefers values that have not been used recently.
//!
//! A recently used value may still be allocated in the API server although it looks free. The webhook sets a request's values aside only
//! briefly, and a slow request may need them for longer. Also, no watch shows when a node port is freed.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::ServicePort;
use service_allocators::plan::Source;
use service_allocators::pools::Value;
use service_allocators::port::PortError;
use service_allocators::{AddressError, AddressLedger, ChoiceError, Family, PortLedger};

use crate::ledger::LedgerCache;

/// A choice is repeated at most this many times to avoid a recently used value.
const MAX_RETRIES: usize = 8;

/// Draws several candidates from `source`, and picks the one that was used longest ago. It does not check requested values.
pub(super) struct LeastRecentlyUsed<'a, S> {
    pub(super) source: &'a mut S,
    pub(super) cache: &'a LedgerCache,
}

impl<S> LeastRecentlyUsed<'_, S> {
    fn best_candidate<T: Copy, E>(
        &mut self,
        value: fn(T) -> Value,
        choose: impl Fn(&mut S) -> Result<T, E>,
    ) -> Result<T, E> {
        let risk = |candidate: &T| self.cache.releases.possibly_held_for(value(*candidate));
        let mut best = choose(self.source)?;
        for _ in 0..MAX_RETRIES {
            if risk(&best).is_zero() {
                break;
            }
            best = std::cmp::min_by_key(best, choose(self.source)?, risk);
        }
        Ok(best)
    }
}

#[deny(clippy::missing_trait_methods)]
impl<S: Source> Source for LeastRecentlyUsed<'_, S> {
    fn choose_address(
        &mut self,
        ledger: &AddressLedger,
        family: Family,
    ) -> Result<IpAddr, ChoiceError<AddressError>> {
        self.best_candidate(Value::Address, |source| source.choose_address(ledger, family))
    }

    fn choose_port(
        &mut self,
        port: Option<&ServicePort>,
        ledger: &PortLedger,
        except: &[u16],
    ) -> Result<u16, ChoiceError<PortError>> {
        self.best_candidate(Value::Port, |source| source.choose_port(port, ledger, except))
    }

    fn suits_port(&self, port: Option<&ServicePort>, node_port: u16) -> bool {
        self.source.suits_port(port, node_port)
    }

    fn tied_node_port(&self, port: &ServicePort) -> Option<u16> {
        self.source.tied_node_port(port)
    }

    fn checks_requests(&self) -> bool {
        false
    }

    fn admit_address(&self, _: IpAddr) -> Result<(), AddressError> {
        Ok(())
    }

    fn admit_port(&self, _: u16) -> Result<(), PortError> {
        Ok(())
    }
}
