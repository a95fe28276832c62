//! Connections, lists, watches and retries against a Kubernetes API server.
//!
//! Every consumer (controllers, node proxy, web UI, commands) reaches the API server through this crate. It makes no decision about
//! Services. The *lab* is this project's embedded API server.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | [`connect`] | A client that uses a kubeconfig or a service account, detects dead connections and reloads credentials |
//! | [`watch`] | Paged lists and watches that back off, relist and skip undecodable objects |
//! | [`protobuf`] | The protobuf encoding of built-in kinds |
//! | [`retry`] | Retries for the reads of one-off commands |
//!
//! # Example
//!
//! Follow the Services of a server whose first response is an error. For a real cluster, get the client from
//! [`connect::connect`].
//!
//! ```
//! use std::sync::Arc;
//!
//! use futures::StreamExt as _;
//! use kube::client::Body;
//! use service_client::objects::{Lenient, ObjectKind, ServiceWire};
//! use service_client::watch::guard::Guard;
//! use service_client::watch::stream::{Selectors, WatchEvent, events};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! let list = r#"{"metadata": {"resourceVersion": "7"}, "items": [{"metadata": {"namespace": "shop", "name": "web"}}]}"#;
//! let mut first = Some(503);
//! let server = tower::service_fn(move |_: http::Request<Body>| {
//!     let status: u16 = first.take().unwrap_or(200);
//!     std::future::ready(http::Response::builder().status(status).body(Body::from(list.as_bytes().to_vec())))
//! });
//! let client = kube::Client::new(server, "default");
//!
//! let guard = Guard::new(ObjectKind::Services, Arc::new(()));
//! let mut services = events::<Lenient<ServiceWire>>(client, guard, Selectors::default());
//! let mut names = Vec::new();
//! while let Some(event) = services.next().await {
//!     match event {
//!         WatchEvent::Seen(service) => names.push(service.identity().key()),
//!         WatchEvent::ListEnds => break,
//!         _ => {}
//!     }
//! }
//! assert_eq!(names, ["shop/web"]);
//! # }
//! ```

#![cfg_attr(doc, doc(hidden))]

pub mod api;
pub mod backoff;
pub mod bounded;
pub mod cause;
pub mod connect;
pub mod error;
pub mod leadership;
pub mod metrics;
pub mod objects;
pub mod protobuf;
pub mod retry;
pub mod settings_file;
pub mod status;
pub mod terminal;
pub mod text;
pub mod watch;
