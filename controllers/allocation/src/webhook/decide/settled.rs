//! Prefers values that have not been used recently.
//!
//! A slow request outlives its claim, and no watch shows when a node port is freed. So a recently used value may still be taken.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::ServicePort;
use service_allocators::plan::Source;
use service_allocators::pools::Value;
use service_allocators::port::PortError;
use service_allocators::{AddressError, AddressLedger, Family, PortLedger};

use crate::ledger::LedgerCache;

/// How often a choice is repeated to avoid a recently used value.
const REDRAWS: usize = 8;

/// A source that takes the least recently used of several draws from another source. It does not check requested values.
pub(super) struct Settled<'a, S> {
    pub(super) source: &'a mut S,
    pub(super) cache: &'a LedgerCache,
}

impl<S> Settled<'_, S> {
    fn best_draw<T: Copy, E>(
        &mut self,
        value: fn(T) -> Value,
        draw: impl Fn(&mut S) -> Result<T, E>,
    ) -> Result<T, E> {
        let risk = |drawn: &T| self.cache.releases.possibly_held_for(value(*drawn));
        let mut best = draw(self.source)?;
        for _ in 0..REDRAWS {
            if risk(&best).is_zero() {
                break;
            }
            best = std::cmp::min_by_key(best, draw(self.source)?, risk);
        }
        Ok(best)
    }
}

impl<S: Source> Source for Settled<'_, S> {
    fn choose_address(&mut self, ledger: &AddressLedger, family: Family) -> Result<IpAddr, AddressError> {
        self.best_draw(Value::Address, |source| source.choose_address(ledger, family))
    }

    fn choose_port(&mut self, ledger: &PortLedger, except: &[u16]) -> Result<u16, PortError> {
        self.choose_port_for(None, ledger, except)
    }

    fn choose_port_for(
        &mut self,
        port: Option<&ServicePort>,
        ledger: &PortLedger,
        except: &[u16],
    ) -> Result<u16, PortError> {
        self.best_draw(Value::Port, |source| source.choose_port_for(port, ledger, except))
    }

    fn failure(&self) -> Option<String> {
        self.source.failure()
    }

    fn checks_requests(&self) -> bool {
        false
    }
}
