//! The source of a plan's values. A source is either all ranges or a part of them, such as a pool.
//!
//! A source chooses values but never allocates them.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::ServicePort;
use rand::Rng;

use crate::error::{AddressError, ChoiceError};
use crate::ip::AddressLedger;
use crate::port::{PortError, PortLedger};
use crate::prefix::Family;
use crate::value::Value;

/// Chooses values for one Service, and may reject the values that the Service requests.
///
/// A source that wraps another should deny `clippy::missing_trait_methods`, because a default method would bypass the inner source.
pub trait Source {
    /// Chooses a free address.
    ///
    /// # Errors
    /// If no free value is left for this Service.
    fn choose_address(
        &mut self,
        ledger: &AddressLedger,
        family: Family,
    ) -> Result<IpAddr, ChoiceError<AddressError>>;

    /// Chooses a node port for one port of the Service, or for its health check if `port` is `None`. It skips the ports in `except`, which
    /// must be in ascending order.
    ///
    /// The result need not be free. It may be a node port that an update would otherwise release. It may also be in `except`, if the
    /// Service uses that node port only for other protocols.
    ///
    /// # Errors
    /// If no free value is left for this Service.
    fn choose_port(
        &mut self,
        port: Option<&ServicePort>,
        ledger: &PortLedger,
        except: &[u16],
    ) -> Result<u16, ChoiceError<PortError>>;

    /// Whether the planner may reuse a node port of the Service for `port`, or for the health check if `port` is `None`, instead of
    /// getting one from [`Self::choose_port`].
    fn suits_port(&self, port: Option<&ServicePort>, node_port: u16) -> bool {
        let _ = (port, node_port);
        true
    }

    /// The node port that is set aside for `port` itself. The planner then asks [`Self::choose_port`], instead of sharing the node
    /// port of another protocol.
    fn tied_node_port(&self, port: &ServicePort) -> Option<u16> {
        let _ = port;
        None
    }

    /// Whether the planner checks that a requested value is free, in range and allowed. Return false if the caller has checked the value,
    /// or an API server does so afterwards.
    fn checks_request(&self, value: Value) -> bool {
        let _ = value;
        true
    }

    /// Checks that this Service may have the address that it requests. Whether the address is free is checked separately.
    ///
    /// # Errors
    /// If a rule forbids the Service to have the value.
    fn admit_address(&self, address: IpAddr) -> Result<(), AddressError> {
        let _ = address;
        Ok(())
    }

    /// Checks that this Service may have a port that it requests.
    ///
    /// # Errors
    /// If a rule forbids the Service to have the value.
    fn admit_port(&self, port: u16) -> Result<(), PortError> {
        let _ = port;
        Ok(())
    }
}

/// A source that behaves like kube-apiserver. It chooses from all ready ranges, and uses the lowest values of a range (its lower band)
/// last.
#[derive(Debug)]
pub struct WholeRanges<'r, R>(pub &'r mut R);

impl<R: Rng> Source for WholeRanges<'_, R> {
    fn choose_address(
        &mut self,
        ledger: &AddressLedger,
        family: Family,
    ) -> Result<IpAddr, ChoiceError<AddressError>> {
        Ok(ledger.choose(family, self.0)?)
    }

    fn choose_port(
        &mut self,
        _: Option<&ServicePort>,
        ledger: &PortLedger,
        except: &[u16],
    ) -> Result<u16, ChoiceError<PortError>> {
        Ok(ledger.choose(except, self.0)?)
    }
}
