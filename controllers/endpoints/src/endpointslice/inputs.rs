//! The cached objects from which the EndpointSlices of a Service are planned.

use std::collections::BTreeSet;
use std::sync::Arc;

use foldhash::HashMap;
use service_client::objects::metadata::Seconds;
use service_client::text::Text;

use crate::cache::topology::Topology;
use crate::cache::verdict::EndpointRules;
use crate::objects::{Node, Pod, Service, Slice};

/// The objects that a plan depends on, except the pods, which are in the [`Scope`].
#[derive(Debug)]
pub struct Inputs<'a> {
    /// The Service.
    pub service: &'a Service,
    /// The rules by which its pods become endpoints.
    pub rules: &'a EndpointRules<'a>,
    /// The existing slices whose labels name this Service and this controller. Slices that are being deleted are excluded.
    pub slices: &'a [Arc<Slice>],
    /// The Nodes, by name.
    pub nodes: &'a HashMap<Text, Node>,
    /// Each zone's share of the cluster's allocatable CPU, for `topology-mode: Auto`.
    pub topology: &'a Topology,
    /// The value of `--max-endpoints-per-slice`.
    pub max_per_slice: usize,
    /// The time of the change that triggered this plan, for the annotation `last-change-trigger-time`.
    pub trigger: Option<Seconds>,
}

/// The pods that a plan covers.
#[derive(Debug)]
pub enum Scope<'a> {
    /// A full plan covers every pod that the Service selects.
    All(Vec<&'a Pod>),
    /// An incremental plan covers the pods that changed since the last successful reconcile. It assumes that everything else is
    /// up to date, so it does not have to read the other pods of a large Service.
    Pods {
        /// The changed pods, by name. A pod is `None` if it was deleted or is no longer selected.
        changed: Vec<(Text, Option<&'a Pod>)>,
        /// The indexes in [`Inputs::slices`] of the slices that contain those pods.
        touched: BTreeSet<usize>,
    },
}
