//! An import, as transcripts.

use verge_model::{Class, Hlc, MessageId, NodeKey, UnixMillis};
use verge_storage::record::MessageRecord;

use super::super::frame::EntryState;
use super::*;

fn begun() -> Import {
    let mut import = Import::new(ImportConfig::default(), Millis(0));
    import.begin(Millis(0));
    import
}

#[test]
fn nobody_is_asked_before_the_claim_is_stored() {
    let mut import = Import::new(ImportConfig::default(), Millis(0));
    assert_eq!(import.handle_timeout(Millis(500)), []);
    import.begin(Millis(600));
    import.begin(Millis(700));
    assert_eq!(import.poll_timeout(), Some(Millis(600)));
    assert_eq!(import.handle_timeout(Millis(700)), [Action::Send(Body::Takeover)]);
}

#[test]
fn an_answered_import_goes_from_takeover_to_drained() {
    let mut import = begun();
    assert_eq!(import.handle_timeout(Millis(0)), [Action::Send(Body::Takeover)]);
    assert_eq!(import.handle_sealed(header(2)), [Action::Header(header(2))]);
    assert_eq!(import.header_durable(Millis(5)), [pull(0)]);
    let actions = import.handle_entries(cursor(0), entries(1..=2), true, false, Millis(6));
    assert_eq!(actions, [Action::Entries(entries(1..=2))]);
    assert_eq!(import.entries_durable(Millis(7)), [Action::CaughtUp, pull(2)]);
    assert_eq!(import.handle_entries(cursor(2), vec![], false, false, Millis(8)), []);
    assert_eq!(import.routed(HEAD, true), [routed()]);
    assert_eq!(import.handle_nudge(Millis(9)), [pull(2)]);
    import.handle_entries(cursor(2), entries(3..=3), false, true, Millis(10));
    assert_eq!(import.entries_durable(Millis(11)), [pull(3)], "the giver is told first");
    let actions = import.handle_entries(cursor(3), vec![], false, true, Millis(12));
    let drained = Action::Send(Body::Drained);
    assert_eq!(actions, [drained, Action::Finished { held: true }]);
    assert_eq!(import.poll_timeout(), None);
}

#[test]
fn an_unanswered_takeover_is_repeated_at_growing_intervals_for_ever() {
    let mut import = begun();
    let mut sent_at = Vec::new();
    for _ in 0..9 {
        let now = import.poll_timeout().unwrap();
        assert_eq!(import.handle_timeout(now), [Action::Send(Body::Takeover)]);
        sent_at.push(now.0);
    }
    assert_eq!(sent_at, [0, 200, 600, 1_400, 3_000, 6_200, 12_600, 22_600, 32_600]);
    assert_eq!(import.handle_peer_up(Millis(33_000)), [Action::Send(Body::Takeover)]);
}

#[test]
fn a_quiet_log_is_asked_for_less_and_less_until_something_comes() {
    let mut import = begun();
    import.handle_timeout(Millis(0));
    import.handle_sealed(header(0));
    assert_eq!(import.routed(HEAD, true), [], "more may have to be routed");
    import.header_durable(Millis(0));
    import.routed(HEAD, true);
    let mut asked_at = Vec::new();
    for _ in 0..6 {
        let now = Millis(asked_at.last().copied().unwrap_or_default());
        let said = import.handle_entries(cursor(0), vec![], false, false, now);
        assert_eq!(said, [routed()]);
        let due = import.poll_timeout().unwrap();
        assert_eq!(import.handle_timeout(due), [pull(0)]);
        asked_at.push(due.0);
    }
    assert_eq!(asked_at, [5_000, 15_000, 35_000, 75_000, 115_000, 155_000]);
    import.handle_entries(cursor(0), entries(1..=1), false, false, Millis(155_000));
    import.entries_durable(Millis(155_000));
    import.handle_entries(cursor(1), vec![], false, false, Millis(155_000));
    assert_eq!(import.poll_timeout(), Some(Millis(160_000)));
}

#[test]
fn late_and_doubled_answers_change_nothing() {
    let mut import = begun();
    import.handle_timeout(Millis(0));
    import.handle_sealed(header(1));
    assert_eq!(import.handle_sealed(header(1)), []);
    import.header_durable(Millis(1));
    import.handle_entries(cursor(0), entries(1..=1), false, false, Millis(2));
    assert_eq!(import.handle_entries(cursor(0), entries(1..=1), false, false, Millis(2)), []);
    import.entries_durable(Millis(3));
    assert_eq!(import.handle_entries(cursor(0), entries(1..=1), false, false, Millis(4)), []);
    assert_eq!(import.cursor(), cursor(1));
}

#[test]
fn who_cannot_say_what_is_next_is_asked_a_little_later() {
    let mut import = begun();
    import.handle_timeout(Millis(0));
    import.handle_sealed(header(1));
    import.header_durable(Millis(1));
    assert_eq!(import.handle_entries(cursor(0), Vec::new(), true, false, Millis(2)), []);
    let again = import.poll_timeout().unwrap();
    assert!(again > Millis(2));
    assert_eq!(import.handle_timeout(again), [pull(0)]);
}

#[test]
fn what_could_not_be_stored_is_asked_for_again() {
    let mut import = begun();
    import.handle_timeout(Millis(0));
    import.handle_sealed(header(1));
    import.not_stored(Millis(1));
    let again = import.poll_timeout().unwrap();
    assert_eq!(import.handle_timeout(again), [Action::Send(Body::Takeover)]);
    import.handle_sealed(header(1));
    import.header_durable(again);
    import.handle_entries(cursor(0), entries(1..=1), false, false, again);
    import.not_stored(again);
    let again = import.poll_timeout().unwrap();
    assert_eq!(import.handle_timeout(again), [pull(0)]);
}

#[test]
fn a_fragment_the_giver_does_not_know_is_over() {
    let mut import = begun();
    import.handle_timeout(Millis(0));
    let actions = import.handle_refused(Refusal::Unknown, Millis(1));
    assert_eq!(actions, [Action::CaughtUp, Action::Finished { held: false }]);
}

#[test]
fn a_fragment_the_giver_lost_is_asked_for_until_it_is_given_up() {
    let mut import = begun();
    import.handle_timeout(Millis(0));
    assert_eq!(import.handle_refused(Refusal::Lost, Millis(1)), [Action::Lost]);
    let again = import.poll_timeout().unwrap();
    assert!(!import.handle_timeout(again).is_empty());
}

#[test]
fn an_empty_log_is_caught_up_with_its_header() {
    let mut import = begun();
    import.handle_timeout(Millis(0));
    import.handle_sealed(header(0));
    assert_eq!(import.header_durable(Millis(1)), [Action::CaughtUp, pull(0)]);
}

const HEAD: RouteHead = RouteHead { incarnation: 1, seq: 4 };

fn cursor(seq: u64) -> Cursor {
    Cursor { lane: u8::from(seq > 0), seq }
}

fn routed() -> Action {
    Action::Send(Body::Routed { head: HEAD, patient: true })
}

fn pull(seq: u64) -> Action {
    Action::Send(Body::Pull { after: cursor(seq) })
}

pub(in crate::handover) fn header(end: u64) -> Box<SealedHeader> {
    Box::new(SealedHeader {
        fragment: Claim { epoch: 1, node: NodeKey(1) },
        end: cursor(end),
        entries: end,
        received: vec![],
        settled: vec![],
        will: None,
        session_expiry_secs: None,
        subscriptions: bytes::Bytes::new(),
        open_fragments: vec![],
    })
}

fn entries(seqs: std::ops::RangeInclusive<u64>) -> Vec<TransferEntry> {
    let entry = |seq| TransferEntry {
        cursor: cursor(seq),
        id: MessageId { node: NodeKey(1), incarnation: 1, seq },
        message: record(seq),
        qos: 1,
        retain: false,
        subscription_ids: vec![],
        enqueued_at: UnixMillis(0),
        state: EntryState::Queued,
        ahead: false,
        share: None,
    };
    seqs.map(entry).collect()
}

fn record(seq: u64) -> MessageRecord {
    MessageRecord {
        id: MessageId { node: NodeKey(1), incarnation: 1, seq },
        publisher: "p".into(),
        stamp: Hlc(seq),
        expires_at: None,
        topic: "t".into(),
        qos: 1,
        retain: false,
        class: Class::Telemetry,
        properties: bytes::Bytes::new(),
        payload: bytes::Bytes::new(),
    }
}
