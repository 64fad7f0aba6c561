use super::*;

fn claim(epoch: u64, node: u64) -> Claim {
    Claim { epoch, node: NodeKey(node) }
}

#[test]
fn the_mark_of_a_session_without_realm_outlasts_any_number_of_moves() {
    let mut entry = RegistryEntry::new(claim(1, 1), false);
    entry.mark_without_realm();
    entry.begun_unasked();
    assert!(entry.is_unasked());
    for epoch in 2..200 {
        entry.mark_drained(claim(epoch - 1, 1));
        entry.claim(claim(epoch, 1), false);
    }
    let read = RegistryEntry::decode(&entry.encode().unwrap()).unwrap();
    assert!(read.is_without_realm());
    assert_eq!(read.logs().last(), Some(claim(199, 1)));
}

fn subscription(filter: &str, qos: u8) -> SubscriptionEntry {
    SubscriptionEntry {
        filter: filter.into(),
        qos,
        no_local: false,
        retain_as_published: false,
        retain_handling: 0,
        id: None,
    }
}

fn filters(entry: &RegistryEntry) -> Vec<(String, u8)> {
    entry.subscriptions().into_values().map(|held| (held.filter, held.qos)).collect()
}

fn merged(a: &RegistryEntry, b: &RegistryEntry) -> RegistryEntry {
    let mut out = a.clone();
    out.merge(b.clone()).unwrap();
    out
}

#[test]
fn logs_that_a_home_thinks_open_do_not_make_it_refuse_later_owners() {
    let mut known = RegistryEntry::new(claim(1, 1), false);
    for epoch in 2..200 {
        known.merge(RegistryEntry::new(claim(epoch, 1), false)).unwrap();
        let read = RegistryEntry::decode(&known.encode().unwrap()).unwrap();
        assert_eq!(read.open_fragments().last(), Some(claim(epoch, 1)));
    }
}

#[test]
fn replicas_that_merge_in_any_order_have_equal_bytes() {
    let mut a = RegistryEntry::new(claim(1, 1), false);
    a.subscribe(claim(1, 1), subscription("cam/#", 0));
    a.subscribe(claim(1, 1), subscription("denm/#", 1));
    let mut b = a.clone();
    a.unsubscribe("cam/#");
    b.claim(claim(2, 2), false);
    b.subscribe(claim(2, 2), subscription("denm/#", 2));
    let mut c = b.clone();
    c.mark_drained(claim(1, 1));

    let abc = merged(&merged(&a, &b), &c);
    let cba = merged(&merged(&c, &b), &a);
    assert_eq!(abc.encode(), cba.encode());
    assert_eq!(abc.owner_claim(), claim(2, 2));
    assert_eq!(filters(&abc), [("denm/#".to_owned(), 2)]);
    assert_eq!(abc.open_fragments().collect::<Vec<_>>(), [claim(2, 2)]);
    assert_eq!(RegistryEntry::decode(&abc.encode().unwrap()), Ok(abc));
}

#[test]
fn an_addition_wins_over_a_removal_that_had_not_seen_it() {
    let mut a = RegistryEntry::new(claim(1, 1), false);
    a.subscribe(claim(1, 1), subscription("x", 0));
    let mut b = a.clone();
    a.unsubscribe("x");
    b.claim(claim(2, 2), false);
    b.unsubscribe("x");
    b.subscribe(claim(2, 2), subscription("x", 0));
    assert_eq!(filters(&merged(&a, &b)), [("x".to_owned(), 0)]);
}

#[test]
fn a_clean_start_forgets_subscriptions_it_never_saw() {
    let mut split = RegistryEntry::new(claim(1, 1), false);
    let mut clean = split.clone();
    split.subscribe(claim(1, 1), subscription("unseen", 1));
    clean.end();
    clean.claim(claim(2, 2), true);
    clean.subscribe(claim(2, 2), subscription("mine", 1));
    let both = merged(&split, &clean);
    assert_eq!(filters(&both), [("mine".to_owned(), 1)]);
    assert!(both.owner.val.clean);
    assert_eq!(both.encode(), merged(&clean, &split).encode());
}

/// A session that has moved so often, with a filter of its own at each node. The last three logs are open.
fn travelled(moves: u64) -> RegistryEntry {
    let mut entry = RegistryEntry::new(claim(1, 1), false);
    (1..=moves).for_each(|epoch| travel(&mut entry, epoch));
    entry
}

fn travel(entry: &mut RegistryEntry, epoch: u64) {
    entry.claim(claim(epoch, 1), false);
    entry.unsubscribe(&format!("tile/{}", epoch - 1));
    entry.subscribe(claim(epoch, 1), subscription(&format!("tile/{epoch}"), 1));
    entry.end_under(claim(epoch.saturating_sub(3), 1));
}

#[test]
fn what_was_subscribed_to_behind_a_cut_stands_beside_a_later_generation() {
    let mut replaced = RegistryEntry::new(claim(1, 1), false);
    replaced.end();
    replaced.claim(claim(2, 1), true);
    replaced.subscribe(claim(2, 1), subscription("tile/100", 1));
    for known in [replaced, travelled(100)] {
        let mut unasked = RegistryEntry::new(claim(1, 2), false);
        unasked.begun_unasked();
        unasked.subscribe(claim(1, 2), subscription("cmd", 2));
        let both = merged(&known, &unasked);
        assert_eq!(filters(&both), [("cmd".to_owned(), 2), ("tile/100".to_owned(), 1)]);
        assert_eq!(both.encode(), merged(&unasked, &known).encode());
        unasked.unsubscribe("cmd");
        assert_eq!(filters(&merged(&both, &unasked)), filters(&known));
    }
}

#[test]
fn what_was_given_up_does_not_come_back_from_an_older_log_or_a_home_that_was_away() {
    let last = travelled(70);
    assert!(last.generation > Claim::default());
    let mut older = travelled(1);
    for epoch in 2..70 {
        let before = older.clone();
        travel(&mut older, epoch);
        assert_eq!(filters(&merged(&before, &older)), filters(&older), "{epoch}");
        assert_eq!(filters(&merged(&last, &older)), filters(&last), "{epoch}");
    }
}

#[test]
fn an_owner_that_knew_of_no_other_takes_no_subscriptions_away() {
    let mut known = RegistryEntry::new(claim(1, 1), false);
    known.subscribe(claim(1, 1), subscription("cmd/obu", 2));
    known.claim(claim(2, 3), false);
    // A node that nobody answered, with a greater key than the first owner's.
    let unaware = RegistryEntry::new(claim(1, 2), false);
    let both = merged(&known, &unaware);
    assert_eq!(filters(&both), [("cmd/obu".to_owned(), 2)]);
    assert_eq!(both.owner_claim(), claim(2, 3));
    assert_eq!(both.encode(), merged(&unaware, &known).encode());
}

#[test]
fn a_session_that_moves_for_ever_stays_small() {
    let mut entry = RegistryEntry::new(claim(1, 1), false);
    for epoch in 2..2_000 {
        let own = claim(epoch, epoch % 7);
        entry.claim(own, false);
        for lane in 0..4 {
            entry.unsubscribe(&format!("lane/{lane}"));
            entry.subscribe(own, subscription(&format!("lane/{lane}"), 1));
        }
        let earlier: Vec<_> = entry.open_fragments().filter(|open| *open < own).collect();
        for fragment in earlier {
            entry.mark_drained(fragment);
        }
    }
    assert_eq!(filters(&entry).len(), 4);
    assert!(entry.encode().unwrap().len() < 1_200, "{}", entry.encode().unwrap().len());
}

#[test]
fn what_no_replica_can_have_is_refused_and_changes_nothing() {
    let mut entry = RegistryEntry::new(claim(1, 1), false);
    entry.subscribe(claim(1, 1), subscription("a", 0));
    let before = entry.clone();
    let other_owner = RegistryEntry::new(claim(1, 1), true);
    assert!(matches!(entry.merge(other_owner), Err(EntryError::Contradiction(_))));
    let mut other_dot = RegistryEntry::new(claim(1, 1), false);
    other_dot.subscribe(claim(1, 1), subscription("b", 0));
    assert!(matches!(entry.merge(other_dot), Err(EntryError::Contradiction(_))));
    assert_eq!(entry, before);

    let bytes = entry.encode().unwrap();
    for len in 0..bytes.len() {
        assert!(RegistryEntry::decode(&bytes[..len]).is_err());
    }
    for at in 0..bytes.len() {
        let mut changed = bytes.to_vec();
        changed[at] ^= 0x55;
        if let Ok(read) = RegistryEntry::decode(&changed) {
            assert_eq!(read.encode().unwrap(), changed);
        }
    }
}

#[test]
fn security_epochs_that_could_not_grow_any_more_are_refused() {
    let absurd = RegistryEntry::new(claim(u64::MAX, 1), false);
    let bytes = absurd.encode().unwrap();
    assert!(matches!(RegistryEntry::decode(&bytes), Err(EntryError::Malformed(_))));
}

#[test]
fn bounds_are_errors() {
    let mut entry = RegistryEntry::new(claim(1, 1), false);
    for number in 0..=ENTRY_SUBSCRIPTIONS_MAX {
        entry.add(claim(1, 1), subscription(&number.to_string(), 0), UnixMillis(0));
    }
    assert_eq!(entry.encode(), Err(EntryError::Subscriptions(ENTRY_SUBSCRIPTIONS_MAX + 1)));
    let mut entry = RegistryEntry::new(claim(1, 1), false);
    entry.subscribe(claim(1, 1), subscription(&"f".repeat(ENTRY_BYTES_MAX), 0));
    assert!(matches!(entry.encode(), Err(EntryError::Bytes(_))));
}
