//! One event of a watch, in the form that kube's watcher reads.

/// An event for the watcher.
pub(super) struct Line {
    /// Ends with a newline.
    pub(super) json: String,
    /// The version, if the event is a bookmark. The watcher does not yield those.
    pub(super) bookmark: Option<String>,
}

impl Line {
    /// Both arguments are JSON. The watcher needs the type first.
    pub(super) fn new(event_type: &str, object: &str, bookmark: Option<String>) -> Self {
        Self { json: format!("{{\"type\":{event_type},\"object\":{object}}}\n"), bookmark }
    }
}
