//! Defaulting, validation and update rules for Services and related objects. The errors match those of Kubernetes v1.36. This crate also
//! defines the types of this project's CRDs. A *value* is a cluster IP or a node port.
//!
//! Everything is a pure function of API objects, with no I/O, clock or randomness. Allocation is in `service-allocators`.
//!
//! # Creating a Service
//!
//! An API server calls [`service::default`] and [`service::prepare_create`], allocates the cluster IPs and node ports, and then
//! calls [`service::validate_create`]. The errors have the field paths and messages that kube-apiserver returns.
//!
//! ```
//! use k8s_openapi::api::core::v1::Service;
//! use service_api::service;
//!
//! let mut web: Service = serde_json::from_value(serde_json::json!({
//!     "metadata": {"name": "web", "namespace": "shop"},
//!     "spec": {"ports": [{"port": 70000}]},
//! }))?;
//! service::default(&mut web);
//! service::prepare_create(&mut web);
//! assert_eq!(service::type_of(service::spec_of(&web)), "ClusterIP");
//!
//! let errors = service::validate_create(&web);
//! assert!(errors.iter().any(|error| error.to_string().starts_with("spec.ports[0].port: Invalid value: 70000")));
//! # Ok::<(), serde_json::Error>(())
//! ```
//!
//! An update takes the same steps with [`service::prepare_update`] and [`service::validate_update`]. If the client has omitted allocated
//! addresses or ports, `prepare_update` copies them from the stored Service.
//!
//! # Modules
//!
//! A program that validates objects needs the module of each kind that it handles, such as [`service`], and [`errors`] for the
//! results. An API server also needs [`status`]. A client of this project's CRDs needs only [`crds`].
//!
//! | For | Use |
//! | --- | --- |
//! | The rules of each kind | [`service`], [`endpointslice`], [`endpoints`], [`servicecidr`], [`ipaddress`] |
//! | NodePort, NodePortRange, ServicePool and LoadBalancerPool | [`crds`] |
//! | Metadata, names and addresses | [`meta`], [`names`], [`keys`], [`address`] |
//! | Label and field selectors | [`labels`], [`fields`] |
//! | Field errors, and the `Status` of a response | [`errors`], [`status`] |
//!
//! [`cut`], [`metrics_text`] and [`object`] are internal utilities. They are public because this project's other crates use them.

#![deny(missing_docs)]

pub mod address;
pub mod bad_value;
#[allow(unreachable_pub, reason = "the derived schemas make private copies of the types")]
#[allow(clippy::duplicated_attributes, reason = "each column has a type")]
pub mod crds;
pub mod cut;
pub mod duration;
pub mod endpoints;
pub mod endpointslice;
pub mod errors;
pub mod fields;
pub mod ipaddress;
pub mod keys;
pub mod lab_nodes;
pub mod labels;
#[doc(hidden)]
pub mod log_messages;
pub mod meta;
pub mod metrics_text;
pub mod names;
pub mod object;
pub mod path;
pub mod service;
pub mod servicecidr;
pub mod status;
mod versions;
