//! Adds up the mesh's traffic for each calendar month, across restarts.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_mesh::{Links, Traffic};
use verge_runtime::clock::{rfc3339, wall};

use super::Fleet;

const FILE: &str = "backhaul.json";

/// A crash loses the count of this time at most, and so much of a month's end counts for the next.
const STORE_PERIOD: Duration = Duration::from_secs(900);

/// A clock that shows an earlier month has not been set.
const FIRST_MONTH: &str = "2020-01";

#[derive(Default)]
pub(super) struct Backhaul {
    links: Option<Links>,
    /// The traffic of this process that has been counted.
    pub(super) counted: Traffic,
    month: Month,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Month {
    /// Such as `2027-01`, in UTC.
    month: String,
    bytes: u64,
}

impl Month {
    fn add(&mut self, bytes: u64, date: &str) {
        let month = date.get(..FIRST_MONTH.len()).filter(|month| *month >= FIRST_MONTH);
        if let Some(month) = month.filter(|month| *month != self.month) {
            let before = if self.month.is_empty() { self.bytes } else { 0 };
            *self = Self { month: month.to_owned(), bytes: before };
        }
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

impl Backhaul {
    /// This month's bytes in both directions. `None` without a mesh.
    pub(super) fn count(&mut self) -> Option<u64> {
        let total = |traffic: Traffic| traffic.sent_bytes + traffic.received_bytes;
        let before = std::mem::replace(&mut self.counted, self.links.as_ref()?.traffic());
        self.month.add(total(self.counted) - total(before), &rfc3339(wall()));
        Some(self.month.bytes)
    }
}

/// Goes on from the stored count.
pub(super) fn open(fleet: &Fleet, links: Option<Links>) {
    let month = fleet.managed.dir.load(FILE).unwrap_or_else(|error| {
        tracing::warn!(%error, "this month's backhaul is counted anew");
        Month::default()
    });
    *fleet.backhaul.lock() = Backhaul { links, counted: Traffic::default(), month };
}

pub(super) async fn run(fleet: &Fleet) {
    loop {
        tokio::time::sleep(STORE_PERIOD).await;
        store(fleet);
    }
}

/// Stores the count, and lets the socket go.
pub(super) fn close(fleet: &Fleet) {
    store(fleet);
    fleet.backhaul.lock().links = None;
}

fn store(fleet: &Fleet) {
    let mut backhaul = fleet.backhaul.lock();
    let Some(month) = backhaul.count().map(|_| backhaul.month.clone()) else { return };
    drop(backhaul);
    if let Err(error) = fleet.managed.dir.update(FILE, &mut Month::default(), |it| *it = month) {
        tracing::warn!(%error, "this month's backhaul was not stored");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_month_begins_at_zero_and_an_unset_clock_begins_none() {
        let mut month = Month::default();
        let sums =
            ["1970-01-01", "2027-01-03", "1970-01-01", "2027-01-31", "2027-02-01"].map(|date| {
                month.add(1, date);
                month.bytes
            });
        assert_eq!(sums, [1, 2, 3, 4, 1]);
    }
}
