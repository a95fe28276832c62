//! `lab --network` on systems other than Linux: an error at run time.

use std::{future, net::SocketAddr, path::PathBuf, sync::Arc};

use ipnet::IpNet;
use kube::Client;
use service_lab_apiserver::{http::pods::PodServer, registry::verbs::Api};
use service_lab_simulator::nodes::{Prober, SimulatedNode};
use tokio_util::sync::CancellationToken;

use crate::args::LoadBalancerArgs;

/// An empty enum, because no network can be created on this system.
pub(super) enum Network {}

/// The system has no network namespaces.
#[derive(Debug, thiserror::Error)]
#[error("--network requires Linux; omit the flag, or run the lab in a Linux virtual machine")]
pub(crate) struct LabNetworkError;

pub(super) fn create(
    _: Arc<Api>,
    _: &[SimulatedNode],
    _: &[IpNet],
    _: &[String],
    _: Option<LoadBalancerArgs>,
) -> future::Ready<Result<Network, LabNetworkError>> {
    future::ready(Err(LabNetworkError))
}

impl Network {
    pub(super) fn print_access_info(&self) {
        match *self {}
    }

    pub(super) fn pods(&self) -> Arc<dyn PodServer> {
        match *self {}
    }

    pub(super) fn prober(&self) -> Arc<dyn Prober> {
        match *self {}
    }

    pub(super) fn run(self, _: SocketAddr, _: Client, _: PathBuf, _: CancellationToken) -> future::Ready<()> {
        match self {}
    }
}
