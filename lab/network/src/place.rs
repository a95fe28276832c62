//! Where in the lab's network a container's programs run. Owns no program, and starts none.

use std::sync::Arc;

use crate::{namespace::Namespace, sandbox::Sandbox, upload::Uploads};

/// Where a command runs.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    /// The pod's namespace.
    pub namespace: Namespace,
    /// The pod's host name.
    pub host: String,
    /// What it has as `/etc/resolv.conf`; none for the machine's.
    pub resolver: Option<String>,
    /// The image of the container.
    pub image: String,
    /// The container's environment variables.
    pub environment: Vec<(String, String)>,
    /// The container's files and processes.
    pub sandbox: Arc<Sandbox>,
    /// The files that were sent to the pod.
    pub uploads: Uploads,
}
