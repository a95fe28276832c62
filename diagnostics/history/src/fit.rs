//! Fits the list of outages into a number of rows, without hiding the Services that are still down.

use crate::timeline::{Class, OutageList, OutageRow};

/// The number of rows beyond which a list is grouped.
pub const MAX_ROWS: usize = 20;

/// What did not fit into a list.
#[derive(Clone, Copy, Debug, Default)]
pub struct Omitted {
    /// The number of rows.
    pub rows: usize,
    /// The number of Services in those rows that are still down or deleted.
    pub open_services: usize,
}

impl OutageList {
    /// If there are more than `max_rows` rows, gives one row to the Services that lost their pods together.
    pub fn group(&mut self, max_rows: usize) {
        if self.rows.len() > max_rows {
            self.rows.dedup_by(merge_lost_pods);
        }
    }

    /// Keeps `max_rows` rows. If there are more, they are grouped, and open rows get up to half of the places before the others are filled
    /// in order.
    pub fn fit(&mut self, max_rows: usize) -> Omitted {
        self.group(max_rows);
        if self.rows.len() <= max_rows {
            return Omitted::default();
        }
        let mut positions: Vec<usize> = (0..self.rows.len()).collect();
        let open = positions.extract_if(.., |position| self.rows[*position].is_open).take(max_rows / 2);
        let open: Vec<usize> = open.collect();
        let kept: Vec<usize> = open.into_iter().chain(positions).take(max_rows).collect();
        let mut omitted = Omitted::default();
        for (position, row) in std::mem::take(&mut self.rows).into_iter().enumerate() {
            if kept.contains(&position) {
                self.rows.push(row);
            } else {
                omitted.rows += 1;
                omitted.open_services += row.open_services.len();
            }
        }
        omitted
    }
}

/// Moves the Services of `older` to `newer` if both rows describe the same outages, and returns whether they do.
fn merge_lost_pods(older: &mut OutageRow, newer: &mut OutageRow) -> bool {
    let is_same = newer.class == Class::LostPods && newer.describes(older);
    if is_same {
        newer.services.append(&mut older.services);
        newer.open_services.append(&mut older.open_services);
    }
    is_same
}
