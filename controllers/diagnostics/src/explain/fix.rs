//! Fixes for the causes that the usual fix of their code does not fit.
//!
//! A `Finding` is public and exhaustive, so it cannot gain a field for the choice. Its `reason` carries it instead: the
//! text is still the code, but it is borrowed from an entry of the table here, which its address identifies.

macro_rules! fixes {
    ($($name:ident for $code:ident: $text:literal,)*) => {
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum Fix { $($name,)* }

        /// `Code:text`, in the order of [`Fix`].
        static FIXES: &[&str] = &[$(concat!(stringify!($code), ":", $text),)*];
    };
}

fixes! {
    Recreate for Rejected: "Keep the field's current value, or delete and recreate the object to change it.",
    ScaleUp for NoPods: "Scale the workload up. The selector is correct.",
    InspectWorkload for NoPods: "See the workload's conditions and Events in `kubectl describe`. The selector is correct.",
    SameNamespace for NoPods: "Put the Service and its pods in the same namespace, or correct spec.selector.",
    CheckOnCluster for NoPods: "Run `check` on the cluster once the pods exist.",
    CheckPolicyOnCluster for NetworkPolicySelectsNothing: "Run `check` on the cluster once the pods exist.",
    AnnotateSlice for InvalidHealthCheck: "Move the annotation to the Service's hand-written EndpointSlices. For pods, use a readiness probe.",
    ConvertEndpoints for InvalidHealthCheck: "Write an EndpointSlice with the same addresses and the annotation, and then delete the Endpoints object.",
    HealthControllerPod for EndpointNotProbed: "Give the pods of endpoint-health-controller an address of the endpoints' IP family, and enough memory and open files.",
    Alternatives for DuplicateService: "None is needed if the files are for different environments. Otherwise keep one definition.",
    RoutePort for IngressPortMissing: "Set the Route's spec.port.targetPort to the name of a Service port.",
    SpreadReplicas for RemovesAllEndpoints: "Run replicas on at least two nodes, and add a PodDisruptionBudget.",
}

impl Fix {
    /// The `reason` of a finding with this fix.
    pub(super) fn reason(self) -> &'static str {
        FIXES[self as usize].split(':').next().unwrap_or_default()
    }

    /// The text of the fix that `reason` came from.
    pub(super) fn text_of(reason: &str) -> Option<&'static str> {
        let entry = FIXES.iter().find(|entry| entry.as_ptr() == reason.as_ptr())?;
        Some(entry.split_once(':')?.1)
    }
}
