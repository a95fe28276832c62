//! Sets the severity of a finding that is based on a missing object.
//!
//! Files are an incomplete view of a cluster. Two objects that contradict each other are a fault in any input. A missing object is a fault
//! only if the input is a live cluster or a complete dump, or if the object cannot come from elsewhere, such as a chart. Otherwise the
//! finding becomes a note that explains why the check is inconclusive. Every check that reports a missing object passes its finding
//! through [`adjust_severity`].
//!
//! The "subject" is the object that the finding is about.

use service_client::objects::ObjectKind;

use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::pools::has_placeholder;
use crate::explain::related::{Key, ObjectId};
use crate::explain::report::Severity;
use crate::explain::snapshot::Snapshot;

/// The missing object that a finding is based on.
#[derive(Clone, Copy)]
pub(crate) enum Absent<'a> {
    /// Pods with these labels, in the subject's namespace.
    Pods { labels: &'a [(&'a str, &'a str)], workload: Confidence },
    /// An autoscaler for a workload manifest that has no replicas.
    Autoscaler,
    /// The endpoints of a Service without a selector.
    Endpoints { workload: Confidence },
    /// A Service. `closest` is the existing Service that was probably meant.
    Service { namespace: &'a str, name: &'a str, closest: Option<&'a Key> },
    /// A NetworkPolicy rule, in the subject's namespace, that allows some traffic.
    PolicyRule,
    /// A pool, or a load balancer's advertisement.
    Pool,
}

impl Absent<'_> {
    fn name(self) -> &'static str {
        match self {
            Self::Pods { .. } => "the pods",
            Self::Autoscaler => "an autoscaler",
            Self::Endpoints { .. } => "the endpoints",
            Self::Service { .. } => "the Service",
            Self::PolicyRule => "a policy that allows the traffic",
            Self::Pool => "other pools and advertisements",
        }
    }

    /// Whether the missing object is often managed separately, so that the input files would not mention it.
    fn is_often_separate(self) -> bool {
        match self {
            Self::Service { .. } | Self::PolicyRule | Self::Pool => true,
            // If no workload seems to belong to the Service, the Service probably omits its selector on purpose and gets its
            // endpoints from a script.
            Self::Endpoints { workload } => workload < Confidence::Likely,
            Self::Pods { .. } | Self::Autoscaler => false,
        }
    }
}

/// How likely it is that a workload in the input is the intended backend of a Service that has no backends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Confidence {
    /// No workload could be the intended backend.
    None,
    /// A workload could be the intended backend.
    Possible,
    /// A workload is defined alongside the Service and could serve its port.
    Likely,
    /// A workload has the Service's name, or labels that nearly match its selector. The two objects contradict each other.
    Certain,
}

/// Adjusts the severity of a finding about a missing object, according to how sure it is that the object is missing.
pub(crate) fn adjust_severity(
    snapshot: &Snapshot,
    subject: &ObjectId,
    absent: Absent<'_>,
    finding: Finding,
) -> Finding {
    let evidence = Evidence { snapshot, subject, absent };
    if let Some(reason) = evidence.inconclusive_reason() {
        let message = format!("{} Not checked: {reason}.", finding.message);
        let note = Finding { severity: Severity::Note, message, ..finding };
        return if matches!(absent, Absent::Pods { .. }) { note.with_fix(Fix::CheckOnCluster) } else { note };
    }
    if absent.is_often_separate() && !evidence.is_complete() {
        return Finding { severity: finding.severity.max(Severity::Warning), ..finding };
    }
    finding
}

struct Evidence<'a> {
    snapshot: &'a Snapshot,
    subject: &'a ObjectId,
    absent: Absent<'a>,
}

impl Evidence<'_> {
    /// Returns the reason why the absence is inconclusive, if there is one.
    fn inconclusive_reason(&self) -> Option<String> {
        if let Some(policy) = self.network_plugin_policy() {
            return Some(format!("other kinds of policy, such as {policy}, may allow the traffic"));
        }
        if self.is_complete() && !self.is_manifest() {
            return None;
        }
        let confidence = self.confidence();
        if confidence == Confidence::Certain {
            return None;
        }
        if let Some(resource) = self.operator_resource() {
            return Some(format!("an operator may create {} from {resource}", self.absent.name()));
        }
        if let Some(file) = self.unparsed_file_in_folder() {
            return Some(format!("{} may be in {file}, which was not read", self.absent.name()));
        }
        if confidence == Confidence::Likely {
            return None;
        }
        if let Some(installer) = self.installer() {
            return Some(format!("{installer} installs objects that are not in the input"));
        }
        if self.is_complete() { None } else { self.gap_in_input(confidence) }
    }

    fn namespace(&self) -> &str {
        match self.absent {
            Absent::Service { namespace, .. } => namespace,
            _ => &self.subject.key.0,
        }
    }

    /// Whether the input is complete enough to show that the object is really missing from the cluster.
    fn is_complete(&self) -> bool {
        let snapshot = self.snapshot;
        match self.absent {
            // If files mix manifests with a few exported pods, the manifests' namespaces may have other pods that were not exported.
            Absent::Pods { .. } => {
                snapshot.knows(ObjectKind::Pods) && (snapshot.is_from_server || !self.is_manifest())
            }
            Absent::Endpoints { .. } | Absent::Autoscaler => snapshot.is_from_server || !self.is_manifest(),
            Absent::Service { .. } | Absent::PolicyRule | Absent::Pool => snapshot.is_from_server,
        }
    }

    /// Whether the subject has not been applied yet. The missing object may then be applied together with it.
    fn is_manifest(&self) -> bool {
        let related = &self.snapshot.related;
        if self.subject.kind == "Service" {
            related.created.contains(&self.subject.key)
        } else {
            related.is_from_file(self.subject)
        }
    }

    /// How likely it is that an object in the input was meant instead of the missing object.
    fn confidence(&self) -> Confidence {
        match self.absent {
            Absent::Pods { workload, .. } | Absent::Endpoints { workload } => workload,
            Absent::Service { name, .. } if has_placeholder(name) => Confidence::None,
            Absent::Service { namespace, closest: Some(closest), .. }
                if closest.0 == namespace
                    && self
                        .snapshot
                        .related
                        .are_in_same_folder(self.subject, &ObjectId::service(closest)) =>
            {
                Confidence::Likely
            }
            // Another application may have a Service of the same name.
            Absent::Service { namespace, closest: Some(closest), .. }
                if closest.0 != namespace
                    && !self
                        .snapshot
                        .related
                        .are_in_same_folder(self.subject, &ObjectId::service(closest)) =>
            {
                Confidence::None
            }
            _ => Confidence::Possible,
        }
    }

    /// Returns a policy that is specific to a network plugin, such as a `CiliumNetworkPolicy`. Such policies are never evaluated.
    fn network_plugin_policy(&self) -> Option<&String> {
        let others = &self.snapshot.related.other_policies;
        others.get(self.namespace()).or(others.get("")).filter(|_| matches!(self.absent, Absent::PolicyRule))
    }

    /// Returns a custom resource from which an operator may create the missing object, judging by that object's name or labels.
    fn operator_resource(&self) -> Option<String> {
        let operators = &self.snapshot.related.operators;
        match self.absent {
            Absent::Pods { labels, .. } => operators.of_pods(self.namespace(), labels),
            Absent::Endpoints { .. } => operators.of_service(self.namespace(), &self.subject.key.1),
            Absent::Service { namespace, name, .. } => operators.of_service(namespace, name),
            Absent::Autoscaler | Absent::PolicyRule | Absent::Pool => None,
        }
    }

    /// Returns an unparsable manifest in the subject's folder, such as a template for `envsubst`.
    fn unparsed_file_in_folder(&self) -> Option<&String> {
        let related = &self.snapshot.related;
        related.unparsable_by_folder.get(related.directory_of(self.subject)?)
    }

    /// A resource that installs a chart or a repository into the namespace.
    fn installer(&self) -> Option<&str> {
        let related = &self.snapshot.related;
        let namespace = (!related.assumes_namespace(self.subject)).then_some(self.namespace());
        related.operators.installer(namespace).filter(|_| !matches!(self.absent, Absent::Pool))
    }

    /// Describes a gap in the input files that could explain why the object is missing, such as a file that was not read.
    fn gap_in_input(&self, confidence: Confidence) -> Option<String> {
        let related = &self.snapshot.related;
        if let Absent::Service { namespace, closest: Some(closest), .. } = self.absent
            && closest.0 != namespace
            && [self.subject, &ObjectId::service(closest)].iter().any(|id| related.assumes_namespace(id))
        {
            return Some(
                "a manifest has no namespace, so both objects may be applied to the same namespace"
                    .to_owned(),
            );
        }
        let missing_object = self.absent.name();
        if confidence == Confidence::None || self.namespace() == "kube-system" {
            Some(format!("{missing_object} may be defined outside this input"))
        } else {
            Some(format!(
                "{missing_object} may be in input that was not read, such as {}",
                related.unread.as_ref()?
            ))
        }
    }
}
