//! Decides when this unit tells its peers of another [coverage](crate::places::coverage).
//!
//! It grows at once and shrinks late, because peers offer their warnings again for each new circle.

use std::time::Duration;

use verge_model::{Millis, Point};

use crate::places::coverage::{COVERED_CIRCLES_MAX, Covered};

/// The least time between two announcements.
const COVERAGE_PAUSE: Duration = Duration::from_millis(500);

/// How often circles that nobody needs are withdrawn.
const COVERAGE_SHRINKS_EVERY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct OwnCoverage {
    pub(super) announced: Vec<Covered>,
    not_before: Millis,
    /// Whether a client may need a new circle.
    is_stale: bool,
    shrinks_at: Option<Millis>,
}

impl OwnCoverage {
    pub(super) fn handle_need(&mut self) {
        self.is_stale = true;
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        if self.is_stale { Some(self.not_before) } else { self.shrinks_at }
    }

    /// Returns whether the announcement has changed. The unit stands at `own`.
    pub(super) fn review(&mut self, needed: &[Covered], own: Point, now: Millis) -> bool {
        let shrinks = self.shrinks_at.take_if(|at| *at <= now).is_some();
        let kept = if shrinks { Vec::new() } else { self.announced.clone() };
        let next = extended(kept, needed)
            .or_else(|| extended(Vec::new(), needed))
            .unwrap_or_else(|| Covered::merged(needed, own));
        if !next.is_empty() {
            self.shrinks_at.get_or_insert(now + COVERAGE_SHRINKS_EVERY);
        }
        (self.is_stale, self.not_before) = (false, now + COVERAGE_PAUSE);
        std::mem::replace(&mut self.announced, next) != self.announced
    }
}

/// `circles` with those of `needed` that they lack, unless that is too many.
fn extended(mut circles: Vec<Covered>, needed: &[Covered]) -> Option<Vec<Covered>> {
    for need in needed {
        if !circles.iter().any(|it| it.includes(*need)) {
            circles.retain(|it| !need.includes(*it));
            circles.push(*need);
        }
        if circles.len() > COVERED_CIRCLES_MAX {
            return None;
        }
    }
    circles.sort_unstable();
    Some(circles)
}

#[cfg(test)]
mod tests {
    use verge_model::LatLon;

    use super::*;
    use crate::places::coverage::cell_of;

    fn road(km: u8) -> Point {
        LatLon { lat: 48.0 + f64::from(km) / 100.0, lon: 11.0 }.into()
    }

    fn cells(range: std::ops::Range<u8>) -> Vec<Covered> {
        range.map(|km| Covered::Clients(cell_of(road(km)))).collect()
    }

    #[test]
    fn it_grows_with_a_driving_client_and_shrinks_a_minute_later() {
        let mut own = OwnCoverage::default();
        assert_eq!(own.poll_timeout(), None);
        assert!(own.review(&cells(5..6), road(0), Millis(0)));
        own.handle_need();
        assert_eq!(own.poll_timeout(), Some(Millis(500)));
        assert!(own.review(&cells(6..7), road(0), Millis(500)));
        assert!(!own.review(&cells(5..6), road(0), Millis(1_000)));
        assert_eq!((&own.announced, own.poll_timeout()), (&cells(5..7), Some(Millis(60_000))));
        assert!(own.review(&[], road(0), Millis(60_000)));
        assert_eq!((own.announced.len(), own.poll_timeout()), (0, None));
    }

    #[test]
    fn too_many_circles_become_one_that_includes_them() {
        let mut own = OwnCoverage::default();
        own.review(&cells(0..32), road(0), Millis(0));
        own.review(&cells(32..40), road(0), Millis(500));
        assert_eq!(own.announced, cells(32..40));
        own.review(&cells(0..99), road(0), Millis(1_000));
        assert_eq!(own.announced.len(), 1);
        assert!(cells(0..99).into_iter().all(|it| own.announced[0].includes(it)));
    }
}
