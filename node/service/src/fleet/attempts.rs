//! Limits refused attempts to enrol or renew.
//!
//! They are counted by address and by known node name, so that one faulty unit does not lock out the
//! others behind its NAT.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use verge_model::NodeId;

const FAILURES_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_secs(60);
/// Sources that are counted at once. Failures of further ones are neither counted nor audited.
const SOURCES_MAX: usize = 1_024;

pub(super) type Source = (IpAddr, Option<NodeId>);

#[derive(Default)]
pub(super) struct Attempts(BTreeMap<Source, (Instant, u32)>);

/// An IPv6 host has a whole /64.
pub(super) fn source(ip: IpAddr, known_node: Option<NodeId>) -> Source {
    match ip {
        IpAddr::V4(_) => (ip, known_node),
        IpAddr::V6(ip) => (Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(), known_node),
    }
}

impl Attempts {
    pub(super) fn is_blocked(&mut self, source: &Source, now: Instant) -> bool {
        self.0.retain(|_, (since, _)| now < *since + WINDOW);
        self.0.get(source).is_some_and(|(_, failures)| *failures >= FAILURES_MAX)
    }

    /// Counts a failure. False if there is no room.
    pub(super) fn note(&mut self, source: Source, now: Instant) -> bool {
        let has_room = self.0.len() < SOURCES_MAX || self.0.contains_key(&source);
        if has_room {
            self.0.entry(source).or_insert((now, 0)).1 += 1;
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_ten_failures_block_one_name_in_one_network_for_a_minute() {
        let from = |ip: &str, node: &str| source(ip.parse().unwrap(), node.parse().ok());
        let (mut attempts, now) = (Attempts::default(), verge_runtime::clock::instant());
        for _ in 0..FAILURES_MAX {
            assert!(!attempts.is_blocked(&from("2001:db8::1", "a"), now));
            attempts.note(from("2001:db8::1", "a"), now);
        }
        assert!(attempts.is_blocked(&from("2001:db8::2", "a"), now));
        assert!(!attempts.is_blocked(&from("2001:db8::1", "b"), now));
        assert!(!attempts.is_blocked(&from("2001:db8::1", "a"), now + WINDOW));
    }
}
