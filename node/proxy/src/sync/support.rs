//! Checks whether the kernel supports an IP family's rules. If a required feature is missing, nothing is written to that family's table.

use std::io;

use service_api::address::Family;

use super::{
    Syncer,
    family::{FamilySync, Support},
    inputs::PlanInputs,
};
use crate::nft::{
    features::{self, Feature},
    run::{Kernel, RunError},
};

impl FamilySync {
    /// Tests the kernel's features. Every call repeats the test until all required features are present, because an administrator can load
    /// a module at any time.
    pub(super) fn check_support(
        &mut self,
        kernel: &mut dyn Kernel,
        inputs: PlanInputs<'_>,
    ) -> Result<(), RunError> {
        if self.support != Support::Sufficient {
            self.table.missing = kernel.missing_features(self.family)?;
        }
        let base = inputs.plan_base(&self.table, self.family);
        let required: Vec<Feature> =
            self.table.missing.iter().copied().filter(|feature| feature.is_required(&base)).collect();
        self.support = if required.is_empty() {
            Support::Sufficient
        } else if self.is_needed(inputs) {
            Support::Lacking(required)
        } else {
            Support::Unneeded(required)
        };
        self.missing_support().map_or(Ok(()), Err)
    }

    /// Whether this family needs a table. The IPv4 table is always needed, because it also guards 127.0.0.0/8.
    pub(super) fn is_needed(&self, inputs: PlanInputs<'_>) -> bool {
        self.family == Family::V4 || inputs.cluster.has_services(self.family)
    }

    pub(super) const fn is_skipped(&self) -> bool {
        matches!(self.support, Support::Unneeded(_))
    }

    fn missing_support(&self) -> Option<RunError> {
        let Support::Lacking(required) = &self.support else { return None };
        Some(unsupported(required, self.family))
    }

    fn warnings(&self) -> Vec<String> {
        match &self.support {
            Support::Unknown | Support::Lacking(_) => Vec::new(),
            Support::Sufficient => {
                self.table.missing.iter().map(|feature| feature.warning(self.family)).collect()
            }
            Support::Unneeded(required) => vec![format!(
                "the kernel lacks {}, so {} Services would not work; the cluster has none of these Services",
                features::options(required, self.family),
                self.family
            )],
        }
    }
}

impl<K: Kernel> Syncer<K> {
    /// Fails if an IP family needs a table, but the kernel lacks a required feature for that family. Writes nothing.
    pub(crate) fn check_support(&mut self, inputs: PlanInputs<'_>) -> Result<(), RunError> {
        self.families.iter_mut().try_for_each(|sync| sync.check_support(&mut self.kernel, inputs))
    }

    /// The error from the last check of the kernel's features, if it failed. Every full sync repeats that check.
    pub(crate) fn missing_support(&self) -> Option<RunError> {
        self.families.iter().find_map(FamilySync::missing_support)
    }

    /// Returns warnings about features that do not work on this kernel, although the rest of the proxy works.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.families.iter().flat_map(FamilySync::warnings).collect()
    }
}

/// The error for required features that are missing.
fn unsupported(required: &[Feature], family: Family) -> RunError {
    let remedy = format!(
        "it lacks {}; load the modules or use another kernel, or else keep kube-proxy in mode iptables",
        features::options(required, family)
    );
    RunError::Unsupported {
        feature: match family {
            Family::V4 => "support for the proxy's IPv4 rules",
            Family::V6 => "support for the proxy's IPv6 rules",
        },
        source: io::Error::new(io::ErrorKind::Unsupported, remedy),
    }
}
