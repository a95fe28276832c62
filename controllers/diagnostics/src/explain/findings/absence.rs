//! The rule of evidence, which sets the severity of a finding that is based on a missing object.
//!
//! Files are an incomplete view of a cluster. Two objects that contradict each other are a fault in any input. A missing object is a fault
//! only on a cluster, in a complete dump, or in an input where nothing else could supply it. Otherwise the finding becomes a note that
//! explains why it was not checked. Rules pass such findings through [`weigh`].

use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::kind::Kind;
use crate::explain::pools::has_placeholder;
use crate::explain::related::{Key, ObjectId};
use crate::explain::report::Severity;
use crate::explain::snapshot::Snapshot;

/// The missing object that a finding is based on.
#[derive(Clone, Copy)]
pub(crate) enum Absent<'a> {
    /// Pods with these labels, in the subject's namespace.
    Pods { labels: &'a [(&'a str, &'a str)], workload: Fit },
    /// An autoscaler for a workload manifest that has no replicas.
    Autoscaler,
    /// The endpoints of a Service without a selector.
    Endpoints { workload: Fit },
    /// A Service. `closest` is the existing Service that was probably meant.
    Service { namespace: &'a str, name: &'a str, closest: Option<&'a Key> },
    /// A NetworkPolicy rule, in the subject's namespace, that allows some traffic.
    PolicyRule,
    /// A load balancer pool or an advertisement.
    Pool,
    /// A node port range that includes a port outside the assumed range.
    PortRange,
}

impl Absent<'_> {
    fn name(self) -> &'static str {
        match self {
            Self::Pods { .. } => "the pods",
            Self::Autoscaler => "an autoscaler",
            Self::Endpoints { .. } => "the endpoints",
            Self::Service { .. } => "the Service",
            Self::PolicyRule => "a policy that allows it",
            Self::Pool => "other pools and advertisements",
            Self::PortRange => "a wider node port range",
        }
    }

    /// Whether the missing object is often managed separately, which leaves no trace in the files.
    fn is_often_separate(self) -> bool {
        match self {
            Self::Service { .. } | Self::PolicyRule | Self::Pool | Self::PortRange => true,
            // Unless the Service seems to be meant for a workload, it probably omits the selector on purpose, so that a script can supply
            // its endpoints.
            Self::Endpoints { workload } => workload < Fit::Likely,
            Self::Pods { .. } | Self::Autoscaler => false,
        }
    }
}

/// How well the best workload in the input fits a Service that has no backends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fit {
    /// No workload could be the intended backend.
    None,
    /// A workload could be the intended backend.
    Possible,
    /// A workload is defined alongside the Service and could serve its port.
    Likely,
    /// A workload has the Service's name, or labels that nearly match its selector. The two objects contradict each other.
    Certain,
}

/// Gives a finding about `subject` the severity that the input supports.
pub(crate) fn weigh(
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
        if let Some(policy) = self.other_policy() {
            return Some(format!("other kinds of policy, such as {policy}, may allow it"));
        }
        // The range is a flag of the API server, which no chart, operator or unread file sets.
        if matches!(self.absent, Absent::PortRange) || (self.is_complete() && !self.is_manifest()) {
            return None;
        }
        let fit = self.fit();
        if fit == Fit::Certain {
            return None;
        }
        if let Some(resource) = self.operator() {
            return Some(format!("an operator may create {} from {resource}", self.absent.name()));
        }
        if let Some(file) = self.unparsed_file_in_folder() {
            return Some(format!("{} may be in {file}, which was not read", self.absent.name()));
        }
        if fit == Fit::Likely {
            return None;
        }
        if let Some(installer) = self.installer() {
            return Some(format!("{installer} installs objects that are not in the input"));
        }
        if self.is_complete() { None } else { self.uncovered_part(fit) }
    }

    fn namespace(&self) -> &str {
        match self.absent {
            Absent::Service { namespace, .. } => namespace,
            _ => &self.subject.key.0,
        }
    }

    /// Whether the input would have the absent object if the cluster had it.
    fn is_complete(&self) -> bool {
        let snapshot = self.snapshot;
        match self.absent {
            // A few exported pods among manifests are not a dump of the manifests' namespaces.
            Absent::Pods { .. } => snapshot.knows(Kind::Pod) && (snapshot.of_server || !self.is_manifest()),
            Absent::Endpoints { .. } | Absent::Autoscaler => snapshot.of_server || !self.is_manifest(),
            Absent::Service { .. } | Absent::PolicyRule | Absent::Pool | Absent::PortRange => {
                snapshot.of_server
            }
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

    fn fit(&self) -> Fit {
        match self.absent {
            Absent::Pods { workload, .. } | Absent::Endpoints { workload } => workload,
            Absent::Service { name, .. } if has_placeholder(name) => Fit::None,
            Absent::Service { namespace, closest: Some(closest), .. }
                if closest.0 == namespace
                    && self.snapshot.related.are_alongside(self.subject, &ObjectId::service(closest)) =>
            {
                Fit::Likely
            }
            // Another application may have a Service of the same name.
            Absent::Service { namespace, closest: Some(closest), .. }
                if closest.0 != namespace
                    && !self.snapshot.related.are_alongside(self.subject, &ObjectId::service(closest)) =>
            {
                Fit::None
            }
            _ => Fit::Possible,
        }
    }

    /// A network plugin's own kind of policy. Such policies are not evaluated, even on a cluster.
    fn other_policy(&self) -> Option<&String> {
        let others = &self.snapshot.related.other_policies;
        others.get(self.namespace()).or(others.get("")).filter(|_| matches!(self.absent, Absent::PolicyRule))
    }

    /// A custom resource that the absent object is named or labeled after.
    fn operator(&self) -> Option<String> {
        let operators = &self.snapshot.related.operators;
        match self.absent {
            Absent::Pods { labels, .. } => operators.of_pods(self.namespace(), labels),
            Absent::Endpoints { .. } => operators.of_service(self.namespace(), &self.subject.key.1),
            Absent::Service { namespace, name, .. } => operators.of_service(namespace, name),
            Absent::Autoscaler | Absent::PolicyRule | Absent::Pool | Absent::PortRange => None,
        }
    }

    /// A manifest in the subject's folder that could not be parsed, such as a template for `envsubst`.
    fn unparsed_file_in_folder(&self) -> Option<&String> {
        let related = &self.snapshot.related;
        related.damaged.get(related.directory_of(self.subject)?)
    }

    /// A resource that installs a chart or a repository into the namespace.
    fn installer(&self) -> Option<&str> {
        let related = &self.snapshot.related;
        let namespace = Some(self.namespace()).filter(|_| !related.assumes_namespace(self.subject));
        related.operators.installer(namespace).filter(|_| !matches!(self.absent, Absent::Pool))
    }

    /// Describes a part of the cluster that these files evidently do not cover.
    fn uncovered_part(&self, fit: Fit) -> Option<String> {
        let related = &self.snapshot.related;
        if let Absent::Service { namespace, closest: Some(closest), .. } = self.absent
            && closest.0 != namespace
            && [self.subject, &ObjectId::service(closest)].iter().any(|id| related.assumes_namespace(id))
        {
            return Some("a manifest has no namespace, so the two may be applied to the same one".to_owned());
        }
        let what = self.absent.name();
        if fit == Fit::None || self.namespace() == "kube-system" {
            Some(format!("{what} may be defined outside this input"))
        } else {
            Some(format!("{what} may be in input that was not read, such as {}", related.unread.as_ref()?))
        }
    }
}
