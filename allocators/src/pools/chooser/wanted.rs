//! One value that a Service needs, and the ranges that it can come from.

use k8s_openapi::api::core::v1::ServicePort;
use rand::Rng;

use crate::ip::AddressLedger;
use crate::pools::segments::Ranges;
use crate::port::PortLedger;
use crate::prefix::Family;
use crate::service_key::ServiceKey;
use crate::value::{Kind, Value};

/// One value to choose.
#[derive(Clone, Copy)]
pub(super) enum Wanted<'a> {
    Address(&'a AddressLedger, Family),
    Port {
        ledger: &'a PortLedger,
        /// The port of the Service that needs a node port, or `None` for the health check.
        target: Option<&'a ServicePort>,
        /// The node ports that the plan already has, in ascending order.
        except: &'a [u16],
    },
}

impl<'a> Wanted<'a> {
    pub(super) fn kind(self) -> Kind {
        match self {
            Self::Address(_, family) => Kind::of(family),
            Self::Port { .. } => Kind::Port,
        }
    }

    pub(super) fn ranges(self) -> &'a dyn Ranges {
        match self {
            Self::Address(ledger, _) => ledger,
            Self::Port { ledger, .. } => ledger,
        }
    }

    pub(super) fn target(self) -> Option<&'a ServicePort> {
        match self {
            Self::Address(..) => None,
            Self::Port { target, .. } => target,
        }
    }

    pub(super) fn except(self) -> &'a [u16] {
        match self {
            Self::Address(..) => &[],
            Self::Port { except, .. } => except,
        }
    }

    /// A random free value, without regard to pools.
    pub(super) fn choose_from_ranges(self, rng: &mut impl Rng) -> Option<Value> {
        match self {
            Self::Address(ledger, family) => ledger.choose(family, rng).ok().map(Value::Address),
            Self::Port { ledger, except, .. } => ledger.choose(except, rng).ok().map(Value::Port),
        }
    }

    /// Whether the value is unallocated, is not in the plan yet, and may be chosen automatically.
    pub(super) fn is_free(self, value: Value) -> bool {
        match (self, value) {
            (Self::Address(ledger, _), Value::Address(ip)) => ledger.is_usable(ip) && !ledger.contains(ip),
            (Self::Port { ledger, except, .. }, Value::Port(port)) => {
                ledger.is_dynamic(port) && !ledger.contains(port) && except.binary_search(&port).is_err()
            }
            _ => false,
        }
    }

    /// Whether `service` can get one of its reserved or previous values. Unlike a value that is chosen at random, such a value may be a
    /// port that the Service itself holds, or a port that is allocated only on request (`StaticOnly`).
    pub(super) fn reusability_of(self, value: Value, service: &ServiceKey) -> Reuse {
        let is_taken = match (self, value) {
            (Self::Address(ledger, _), Value::Address(ip)) if ledger.is_usable(ip) => ledger.contains(ip),
            (Self::Port { ledger, except, .. }, Value::Port(port))
                if ledger.check_range(port.into()).is_ok() && except.binary_search(&port).is_err() =>
            {
                ledger.holders(port).iter().any(|holder| holder.owner != *service)
            }
            _ => return Reuse::NotApplicable,
        };
        if is_taken { Reuse::Taken } else { Reuse::Available }
    }
}

/// Whether a Service can get a particular value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reuse {
    /// The value is out of range, or is already in the plan.
    NotApplicable,
    /// Another Service or object holds the value.
    Taken,
    Available,
}
