//! One event of a watch, in the form that kube's watcher reads.

/// An event for the watcher.
pub(super) struct Line {
    /// Ends with a newline.
    pub(super) json: String,
    /// The version, if the event is a bookmark. The watcher does not yield bookmarks.
    pub(super) bookmark: Option<String>,
}

impl Line {
    /// `event_type` and `object` are JSON text. The watcher needs `type` to be the first field.
    pub(super) fn new(event_type: &str, object: &str, bookmark: Option<String>) -> Self {
        Self { json: format!("{{\"type\":{event_type},\"object\":{object}}}\n"), bookmark }
    }
}
