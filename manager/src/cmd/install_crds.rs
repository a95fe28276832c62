//! `install-crds`: applies the CRDs that this binary was built with. It never deletes or downgrades a CRD.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{
    Api, CustomResourceExt as _, ResourceExt as _,
    api::{Patch, PatchParams},
    runtime::wait::{Condition as _, conditions::is_crd_established},
};
use semver::Version;
use service_api::crds;
use service_client::connect::{self, ClientHooks, ClusterError};
use service_client::error::with_causes;
use service_commands::cluster;
use tokio::time::{sleep, timeout};

use crate::args::InstallCrdsArgs;

/// The annotation that records which release applied a CRD.
const INSTALLED_BY: &str = "service-control-plane.io/installed-by-version";
const VERSION: &str = env!("CARGO_PKG_VERSION");
const TIMEOUT: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
pub(crate) enum InstallError {
    #[error("{}", cluster::with_next_step(.0))]
    Cluster(#[from] ClusterError),
    #[error("cannot install CRD {name}: {}", describe(name, source))]
    Request { name: String, source: Box<kube::Error> },
    #[error(
        "CRD {0} is being deleted; remove the finalizers of its objects (kubectl get {0}), then try again"
    )]
    Terminating(String),
    #[error("timed out waiting for CRD {0} to be established; see kubectl describe crd {0}")]
    Timeout(String),
}

fn describe(name: &str, error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) if status.code == 403 => {
            let folder = if name == crds::LoadBalancerPool::crd_name() { "load-balancer" } else { "ledger" };
            format!("{}; grant the permissions in manifests/{folder}/rbac-crds.yaml", status.message)
        }
        kube::Error::Api(status) => status.message.clone(),
        error => with_causes(error),
    }
}

pub(crate) async fn run(args: &InstallCrdsArgs) -> Result<(), InstallError> {
    let api = Api::all(connect::connect_as_kubectl(&args.cluster, ClientHooks::default()).await?);
    // The load balancer's CRD is installed separately, because each component's ServiceAccount may write only that component's CRDs.
    let definitions =
        if args.load_balancer { vec![crds::load_balancer_definition()] } else { crds::definitions().into() };
    for definition in definitions {
        let name = definition.name_any();
        let outcome = timeout(TIMEOUT, install(&api, definition)).await;
        let outcome = outcome.map_err(|_| InstallError::Timeout(name.clone()))??;
        // A closed pipe must not interrupt the installation.
        let _ = writeln!(io::stdout(), "customresourcedefinition/{name} {outcome}");
    }
    Ok(())
}

/// Installs one CRD and returns the outcome, worded as `kubectl apply` would.
async fn install(
    api: &Api<CustomResourceDefinition>,
    mut definition: CustomResourceDefinition,
) -> Result<&'static str, InstallError> {
    let name = definition.name_any();
    let failed = |source| InstallError::Request { name: name.clone(), source: Box::new(source) };
    let before = api.get_opt(&name).await.map_err(failed)?;
    if let Some(before) = &before {
        if before.metadata.deletion_timestamp.is_some() {
            return Err(InstallError::Terminating(name));
        }
        // With an older schema, the API server would prune the newer fields from stored objects.
        if before.annotations().get(INSTALLED_BY).is_some_and(|installed| is_newer(installed, VERSION)) {
            return Ok("unchanged (installed by a newer release)");
        }
    }
    definition.annotations_mut().insert(INSTALLED_BY.to_owned(), VERSION.to_owned());
    let parameters = PatchParams::apply("service-controller-manager").force();
    let mut current = api.patch(&name, &parameters, &Patch::Apply(&definition)).await.map_err(failed)?;
    while !is_crd_established().matches_object(Some(&current)) {
        sleep(POLL).await;
        current = api.get(&name).await.map_err(failed)?;
    }
    Ok(match before {
        None => "created",
        Some(before) if before.spec == current.spec => "unchanged",
        Some(_) => "configured",
    })
}

fn is_newer(installed: &str, ours: &str) -> bool {
    matches!((Version::parse(installed), Version::parse(ours)), (Ok(installed), Ok(ours)) if installed > ours)
}

#[cfg(test)]
mod tests {
    #[rstest::rstest]
    #[case("0.10.0", true)]
    #[case("0.9.0", false)]
    #[case("0.9.0-rc.1", false)]
    #[case("edited", false)]
    fn versions_compare_as_semver(#[case] installed: &str, #[case] newer: bool) {
        assert_eq!(super::is_newer(installed, "0.9.0"), newer);
    }
}
