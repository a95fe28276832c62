//! Fits the list of outages into a number of rows, without hiding the Services that are still down.

use crate::causes::join_causes;
use crate::timeline::{Class, OutageList, OutageRow};

/// What did not fit into a list.
#[derive(Clone, Copy, Debug, Default)]
pub struct Omitted {
    /// The number of rows.
    pub rows: usize,
    /// The number of Services in those rows that are still down or deleted.
    pub open_services: usize,
}

impl OutageList {
    /// Keeps the first `max_rows` rows. If there are more, the open rows of [`Class::LostPods`] merge into one, which is never cut.
    pub fn fit(&mut self, max_rows: usize) -> Omitted {
        if self.rows.len() <= max_rows {
            return Omitted::default();
        }
        let lost = self.rows.extract_if(.., |row| row.class == Class::LostPods && row.is_open).collect();
        if let Some(merged) = merge(lost) {
            let position = self.rows.partition_point(|row| row.class < Class::LostPods);
            self.rows.insert(position.min(max_rows.saturating_sub(1)), merged);
        }
        let omitted = self.rows.split_off(max_rows.min(self.rows.len()));
        Omitted {
            rows: omitted.len(),
            open_services: omitted.iter().map(|row| row.open_services.len()).sum(),
        }
    }
}

/// Merges rows that are sorted from the newest to the oldest. The result has the times of the oldest, and names the newest first.
fn merge(mut rows: Vec<OutageRow>) -> Option<OutageRow> {
    let cause = join_causes(rows.iter().map(|row| row.cause.as_str()));
    let services = rows.iter().flat_map(|row| row.services.clone()).collect();
    let open_services = rows.iter().flat_map(|row| row.open_services.clone()).collect();
    Some(OutageRow { services, open_services, cause, ..rows.pop()? })
}
