//! Recognises a write of Endpoints that only repeats a write of slices. The default views hide such a line.

use service_controller::controller::ControllerId;
use service_controller::report::format::event;

use super::model::{LogLine, Millis};
use super::report::event_and_change;

/// A successful write of a Service's slices or of its Endpoints object.
#[derive(Clone, Debug)]
pub struct LoggedWrite {
    /// When it was logged.
    pub at: Millis,
    controller: ControllerId,
    service: (String, String),
}

impl LoggedWrite {
    /// The two writes for one change are at most this far apart, in either order.
    pub const MAX_DISTANCE: Millis = 2000;

    /// Returns `None` for other lines. That includes a write of Endpoints that follows failed attempts or repairs another client's edit.
    #[must_use]
    pub fn of(line: &LogLine<'_>) -> Option<Self> {
        let controller = [ControllerId::Slices, ControllerId::Endpoints]
            .into_iter()
            .find(|controller| line.field("controller") == Some(controller.name()))?;
        let is_notable = controller == ControllerId::Endpoints
            && (line.field("delayed").is_some() || event_and_change(line).0 == event::ENDPOINTS);
        if is_notable || line.field("writes").is_none() || line.field("failed").is_some() {
            return None;
        }
        let service = (line.field("namespace")?.to_owned(), line.field("service")?.to_owned());
        Some(Self { at: line.at, controller, service })
    }

    /// Whether the Endpoints object was written.
    #[must_use]
    pub fn is_of_endpoints(&self) -> bool {
        self.controller == ControllerId::Endpoints
    }

    /// Whether this is a write of Endpoints, and `other` is the matching write of slices.
    #[must_use]
    pub fn repeats(&self, other: &Self) -> bool {
        self.is_of_endpoints()
            && !other.is_of_endpoints()
            && (self.at - other.at).abs() <= Self::MAX_DISTANCE
            && self.service == other.service
    }
}
