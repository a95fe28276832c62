//! A variant of [`Chooser`] in which the caller names the Service's pool. That one pool is used for all kinds of value: IPv4 addresses,
//! IPv6 addresses and node ports.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::ServicePort;
use rand::Rng;

use super::{Chooser, PoolId, Pools, Seconds, Selection, Share, Value};
use crate::error::AddressError;
use crate::ip::AddressLedger;
use crate::plan::Source;
use crate::port::{PortError, PortLedger};
use crate::prefix::Family;
use crate::service_key::ServiceKey;

/// A [`Source`] that applies pools. Prefer [`Chooser`], which finds the pool for each kind of value.
#[derive(Debug)]
pub struct SinglePoolChooser<'a, R> {
    /// All pools.
    pub pools: &'a Pools,
    /// The pool that selects the Service, if any.
    pub pool: Option<PoolId>,
    /// The Service to choose for.
    pub service: ServiceKey,
    /// The part of the free values that this replica may choose from.
    pub share: Share,
    /// The current time.
    pub now: Seconds,
    /// The source of randomness.
    pub rng: &'a mut R,
}

impl<R: Rng> SinglePoolChooser<'_, R> {
    fn selection(&self) -> Selection {
        Selection::of(self.pools, self.pool)
    }

    fn chooser(&mut self) -> Chooser<'_, R> {
        let selection = self.selection();
        Chooser::with_selection(self.pools, self.service.clone(), selection, self.now, &mut *self.rng)
            .within(self.share)
    }
}

#[deny(clippy::missing_trait_methods)]
impl<R: Rng> Source for SinglePoolChooser<'_, R> {
    fn choose_address(&mut self, ledger: &AddressLedger, family: Family) -> Result<IpAddr, AddressError> {
        self.chooser().choose_address(ledger, family)
    }

    fn choose_port(&mut self, ledger: &PortLedger, except: &[u16]) -> Result<u16, PortError> {
        self.chooser().choose_port(ledger, except)
    }

    fn choose_port_for(
        &mut self,
        port: Option<&ServicePort>,
        ledger: &PortLedger,
        except: &[u16],
    ) -> Result<u16, PortError> {
        self.chooser().choose_port_for(port, ledger, except)
    }

    fn suits_port(&self, port: Option<&ServicePort>, node_port: u16) -> bool {
        let is_untied = || self.pools.tied_port(Value::Port(node_port), self.now).is_none();
        self.pools.own_tie(&self.service, port, self.now).map_or_else(is_untied, |tied| tied == node_port)
    }

    fn tied_node_port(&self, port: &ServicePort) -> Option<u16> {
        self.pools.own_tie(&self.service, Some(port), self.now)
    }

    /// This type keeps no state between choices.
    fn failure(&self) -> Option<String> {
        None
    }

    fn checks_requests(&self) -> bool {
        true
    }

    fn admit_address(&self, address: IpAddr) -> Result<(), AddressError> {
        Ok(self.pools.admit(&self.service, &self.selection(), Value::Address(address), self.now)?)
    }

    fn admit_port(&self, port: u16) -> Result<(), PortError> {
        Ok(self.pools.admit(&self.service, &self.selection(), Value::Port(port), self.now)?)
    }
}
