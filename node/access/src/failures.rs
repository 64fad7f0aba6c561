//! Slows down clients that keep failing to log in.
//!
//! A CONNECT waits *before* it is checked, so a guesser cannot take a slow answer for a refusal.
//! Nothing is refused, and failures count only against the address that they came from, so a
//! stranger cannot lock anybody out. A client that shares the stranger's address waits too.

use std::hash::BuildHasher;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;
use verge_model::Millis;

/// Counters. A new key replaces the one that has its place.
const SLOTS: usize = 16_384;

/// A counter is forgotten this long after its last failure.
const MEMORY: Duration = Duration::from_secs(60);

/// Failures of one name from one address that cause no delay.
const FREE_PER_NAME: u32 = 3;

/// The same for all names together. Many vehicles may share the address of their network.
const FREE_PER_ADDRESS: u32 = 30;

/// Each further failure doubles the delay, which reaches its limit after this many.
const DOUBLINGS: u32 = 4;

/// Recent failures by address and name.
#[derive(Debug, Default)]
pub struct Failures {
    delay_max_millis: AtomicU64,
    /// Until when any counter is remembered.
    any_until: AtomicU64,
    /// Empty until the first failure.
    slots: Mutex<Vec<Slot>>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Slot {
    key: u64,
    count: u32,
    until: Millis,
}

impl Failures {
    /// Sets the longest delay. Zero turns delays off.
    pub fn set_delay_max(&self, delay: Duration) {
        let millis = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        self.delay_max_millis.store(millis, Ordering::Relaxed);
    }

    /// Counts a refused login.
    pub fn note(&self, peer: IpAddr, name: &str, now: Millis) {
        if self.delay_max().is_zero() {
            return;
        }
        let until = now + MEMORY;
        self.any_until.fetch_max(until.0, Ordering::Relaxed);
        let slots = &mut *self.slots.lock();
        slots.resize(SLOTS, Slot::default());
        for key in keys(peer, name) {
            let slot = &mut slots[place(key)];
            *slot = Slot { key, count: slot.count_of(key, now).saturating_add(1), until };
        }
    }

    /// Whether any login can be delayed now.
    #[must_use]
    pub fn is_any(&self, now: Millis) -> bool {
        now.0 < self.any_until.load(Ordering::Relaxed)
    }

    /// How long a login waits before it is checked. Other names' failures cause a quarter of the limit.
    #[must_use]
    pub fn delay(&self, peer: IpAddr, name: &str, now: Millis) -> Duration {
        if !self.is_any(now) {
            return Duration::ZERO;
        }
        let slots = self.slots.lock();
        let count = |key| slots.get(place(key)).map_or(0, |slot| slot.count_of(key, now));
        let delay = |count: u32, free: u32| match count.checked_sub(free + 1) {
            Some(beyond) => self.delay_max() / (1 << DOUBLINGS.saturating_sub(beyond)),
            None => Duration::ZERO,
        };
        let [of_name, of_address] = keys(peer, name).map(count);
        delay(of_name, FREE_PER_NAME).max(delay(of_address, FREE_PER_ADDRESS) / 4)
    }

    fn delay_max(&self) -> Duration {
        Duration::from_millis(self.delay_max_millis.load(Ordering::Relaxed))
    }
}

impl Slot {
    fn count_of(&self, key: u64, now: Millis) -> u32 {
        if self.key == key && now < self.until { self.count } else { 0 }
    }
}

/// The keys of a name at an address, and of the address. One host may own a whole IPv6 /64.
fn keys(peer: IpAddr, name: &str) -> [u64; 2] {
    let network = match peer.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    };
    [FxBuildHasher.hash_one((network, crate::ban::folded(name))), FxBuildHasher.hash_one(network)]
}

fn place(key: u64) -> usize {
    (key % SLOTS as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited() -> Failures {
        let failures = Failures::default();
        failures.set_delay_max(Duration::from_millis(1_600));
        failures
    }

    #[test]
    fn security_failures_slow_their_address_and_no_other() {
        let (failures, now) = (limited(), Millis(1));
        let [stranger, vehicle] = ["2001:db8::1", "192.0.2.2"].map(|it| it.parse().unwrap());
        let delays: Vec<_> = (0..9)
            .map(|_| {
                failures.note(stranger, "car", now);
                failures.delay("2001:db8::2".parse().unwrap(), "CAR", now).as_millis()
            })
            .collect();
        assert_eq!(delays, [0, 0, 0, 100, 200, 400, 800, 1_600, 1_600]);
        assert_eq!(failures.delay(vehicle, "car", now), Duration::ZERO);
        assert_eq!(failures.delay(stranger, "other", now), Duration::ZERO);
        assert_eq!(failures.delay(stranger, "car", now + MEMORY), Duration::ZERO);
    }

    #[test]
    fn security_guessing_under_many_names_is_slowed_too() {
        let (failures, peer) = (limited(), IpAddr::from([192, 0, 2, 1]));
        (0..100).for_each(|number| failures.note(peer, &format!("car-{number}"), Millis(1)));
        assert_eq!(failures.delay(peer, "next", Millis(2)).as_millis(), 400);
    }
}
