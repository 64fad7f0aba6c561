//! Tests that a full queue drops the lowest priority first, and never an in-flight message.

use std::sync::Arc;

use super::super::tests::entry;
use super::*;
use crate::QoS;
use crate::session::{Step, Stored};

const LIMITS: OutboundLimits = OutboundLimits { messages_max: 6, bytes_max: 10 * 65 };

fn of(class: Class, lane: u8, seq: u64) -> Entry {
    let mut entry = entry(lane, seq, QoS::AtLeastOnce);
    Arc::make_mut(&mut entry.message).class = class;
    entry
}

fn filled() -> Outbound {
    let mut outbound = Outbound::new(0, LIMITS);
    outbound.connected(1);
    for (class, lane, seq) in [
        (Class::Bulk, 1, 1),
        (Class::Safety, 1, 2),
        (Class::Telemetry, 1, 3),
        (Class::Bulk, 1, 4),
        (Class::Bulk, 0, 9),
        (Class::Control, 1, 5),
    ] {
        outbound.enqueue(of(class, lane, seq)).unwrap();
    }
    outbound
}

fn taken(outbound: &mut Outbound, class: Class) -> Vec<(u8, u64)> {
    let mut taken = Vec::new();
    while let Oldest::Entry(entry) = outbound.take_oldest(class, 1) {
        outbound.check_invariants();
        taken.push((entry.order.lane, entry.order.seq));
    }
    taken
}

#[test]
fn the_oldest_of_the_least_important_goes_first() {
    let mut outbound = filled();
    assert!(outbound.is_full());
    assert_eq!(taken(&mut outbound, Class::Bulk), [(0, 9), (1, 1), (1, 4)]);
    assert!(!outbound.is_full());
    assert_eq!(taken(&mut outbound, Class::Control), [(1, 3), (1, 5)]);
    assert_eq!(taken(&mut outbound, Class::Safety), [(1, 2)]);
    assert!(outbound.is_empty());
}

#[test]
fn what_is_in_flight_makes_no_room() {
    let mut outbound = filled();
    outbound.connected(10);
    let mut ids = Vec::new();
    for _ in 0..6 {
        let Some(Step::Publish(id)) = outbound.next_step() else { panic!("all may be sent") };
        ids.push(id);
    }
    assert!(!outbound.may_displace(outbound.limits, Class::Safety, 1));
    assert!(matches!(outbound.take_oldest(Class::Safety, 1), Oldest::None));
    outbound.handle_puback(ids[0]).unwrap();
    assert!(outbound.may_displace(outbound.limits, Class::Bulk, 65), "there is room without");
}

#[test]
fn nothing_goes_for_what_finds_no_room_after_all() {
    let outbound = filled();
    for (class, bytes, may) in [
        (Class::Bulk, 65, true),
        // Six of ten are there; bulk leaves three, telemetry two.
        (Class::Bulk, 7 * 65, true),
        (Class::Bulk, 7 * 65 + 1, false),
        (Class::Telemetry, 8 * 65, true),
        (Class::Telemetry, 8 * 65 + 1, false),
        (Class::Safety, 10 * 65, true),
        (Class::Safety, 10 * 65 + 1, false),
    ] {
        assert_eq!(outbound.may_displace(outbound.limits, class, bytes), may, "{class} {bytes}");
    }
}

#[test]
fn who_must_be_read_is_named() {
    let mut outbound = Outbound::new(0, LIMITS);
    for seq in 1..=4 {
        let entry = Entry { stored: Stored::Whole, ..of(Class::Bulk, 1, seq) };
        outbound.enqueue(entry).unwrap();
    }
    let wanted = Wanted { lane: 1, class: Class::Bulk, seqs: vec![1, 2] };
    assert_eq!(outbound.first_of_lanes(2), std::slice::from_ref(&wanted));
    let Oldest::Away(named) = outbound.take_oldest(Class::Bulk, 2) else { panic!("it is away") };
    assert_eq!(named, wanted);
    for seq in named.seqs {
        outbound.take_back(Entry { stored: Stored::Whole, ..of(Class::Bulk, 1, seq) });
    }
    assert_eq!(outbound.firsts().map(|entry| entry.order.seq).collect::<Vec<_>>(), [1]);
    assert_eq!(outbound.take_dead(|entry| entry.order.seq == 2).len(), 1);
    assert_eq!(taken(&mut outbound, Class::Bulk), [(1, 1)]);
    assert_eq!((outbound.len(), outbound.bytes()), (2, 2 * 65));
}

#[test]
fn a_queue_has_room_again_a_little_below_its_bounds() {
    for (is, max, below) in [
        ((8, 0), (8, 100), false),
        ((7, 0), (8, 100), true),
        ((1, 0), (1, 100), false),
        ((0, 0), (1, 1), true),
        ((938, 0), (1_000, 100), false),
        ((937, 0), (1_000, 100), true),
        ((1, 94), (1_000, 100), false),
        ((1, 93), (1_000, 100), true),
    ] {
        assert_eq!(is_below(is, max), below, "{is:?} of {max:?}");
    }
}

#[test]
fn what_was_accepted_before_is_taken_beyond_the_bounds() {
    let mut outbound = filled();
    assert!(outbound.enqueue(of(Class::Safety, 1, 7)).is_err());
    outbound.enqueue_beyond(of(Class::Safety, 1, 7));
    assert_eq!((outbound.len(), outbound.is_full()), (7, true));
    outbound.check_invariants();
}
