//! Removes the findings of a Service that are only effects of another finding.

use crate::explain::code::Code;
use crate::explain::finding::Finding;

/// Each entry has the code of a cause, and the codes of the findings that follow from that cause.
const EFFECTS: [(Code, &[Code]); 4] = [
    // The misspelled field is usually `selector`, `targetPort` or `protocol`, and the Service then gets the default value of that field.
    (Code::UnknownField, &[Code::NoEndpoints, Code::ProtocolMismatch, Code::TargetPortNotDeclared]),
    (Code::WrongWorkload, &[Code::TargetPortNotDeclared, Code::NotListening]),
    (Code::TargetPortNotDeclared, &[Code::NotListening]),
    (Code::NoPods, &[Code::LocalPolicyDrops]),
];

/// Removes each finding that follows from another finding, unless the effect is more severe than its cause.
pub(super) fn drop_effects(findings: &mut Vec<Finding>) {
    for (cause, effects) in EFFECTS {
        let causes = findings.iter().filter(|finding| finding.reason == cause.name());
        let Some(severity) = causes.map(|finding| finding.severity).min() else { continue };
        findings.retain(|finding| {
            finding.severity < severity || effects.iter().all(|effect| effect.name() != finding.reason)
        });
    }
}
