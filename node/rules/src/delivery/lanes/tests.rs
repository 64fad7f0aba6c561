use super::*;

/// What was delivered and what became a dead letter, in order, and the number of attempts.
fn run(keys: &[u64], mut answer: impl FnMut(u64, u64) -> Outcome) -> (Vec<u64>, Vec<u64>, usize) {
    let (mut lanes, mut now) = (Lanes::new(4), Millis(0));
    (0..).zip(keys).for_each(|(id, key)| lanes.push(id, *key));
    let (mut delivered, mut dead, mut attempts) = (Vec::new(), Vec::new(), 0);
    while lanes.first().is_some() && now.0 < 3_600_000 {
        let sent: Vec<u64> = std::iter::from_fn(|| lanes.poll(now)).collect();
        assert!(sent.len() <= 4);
        now = if sent.is_empty() {
            lanes.poll_timeout().unwrap()
        } else {
            now + Duration::from_millis(10)
        };
        for id in sent {
            let outcome = answer(id, now.0);
            delivered.extend((outcome == Outcome::Delivered).then_some(id));
            dead.extend(lanes.handle(id, (outcome, None), now).map(|(id, _)| id));
            attempts += 1;
        }
    }
    (delivered, dead, attempts)
}

fn failing_if(fails: bool) -> Outcome {
    if fails { Outcome::Failed("500".to_owned()) } else { Outcome::Delivered }
}

#[test]
fn a_key_whose_rows_all_fail_holds_up_no_other() {
    let keys: Vec<u64> = (0..200).map(|id| id % 2).collect();
    let (delivered, dead, attempts) = run(&keys, |id, _| failing_if(id % 2 == 0));
    assert!(delivered.into_iter().eq((1..200).step_by(2)));
    assert!(dead.into_iter().eq((0..200).step_by(2)));
    assert!(attempts < 210, "{attempts}");
}

#[test]
fn an_outage_costs_no_rows_of_a_key_whose_last_was_a_dead_letter() {
    let keys: Vec<u64> = (0..50).map(|id| u64::from(id == 1)).collect();
    let (_, dead, _) = run(&keys, |id, now| failing_if(id == 0 || id > 1 && now < 60_000));
    assert_eq!(dead, [0]);
}

#[test]
fn many_bad_keys_do_not_hide_a_good_one() {
    let mut delivered_at = 0;
    let (_, dead, _) = run(&Vec::from_iter(0..100), |id, now| {
        delivered_at = if id == 99 { now } else { delivered_at };
        failing_if(id < 99)
    });
    assert!((1..1_000).contains(&delivered_at) && !dead.contains(&99), "{delivered_at}");
}

#[test]
fn a_full_driver_reads_ahead_for_other_keys_while_all_rows_fail() {
    let mut lanes = Lanes::new(4);
    lanes.push(1, 7);
    for now in (1..=4).map(|it| Millis(it * 10_000)) {
        assert_eq!((lanes.reading(false), lanes.poll(now)), (Reading::Paused, Some(1)));
        lanes.handle(1, (failing_if(true), None), now);
    }
    assert_eq!(lanes.reading(false), Reading::Ahead);
    assert_eq!([7, 8, 8].map(|key| lanes.takes_ahead(key)), [false, true, false]);
    let now = Millis(40_000);
    lanes.push(9, 8);
    assert_eq!(lanes.poll(now), Some(9));
    lanes.handle(9, (Outcome::Delivered, None), now);
    assert_eq!((lanes.reading(false), lanes.poll(now)), (Reading::Paused, Some(1)));
    assert!(lanes.handle(1, (failing_if(true), None), now).is_some());
}

#[test]
fn a_row_that_overtakes_in_a_pipeline_is_sent_again_behind_the_failed_one() {
    let (mut lanes, later) = (Lanes::over_one_connection(8, true), Millis(1_000));
    (0..3).for_each(|id| lanes.push(id, 7));
    assert!(std::iter::from_fn(|| lanes.poll(Millis(0))).eq(0..3));
    (0..3).for_each(|id| drop(lanes.handle(id, (failing_if(id == 1), None), Millis(0))));
    lanes.push(3, 8);
    assert_eq!([lanes.poll(later), lanes.poll(later)], [Some(1), None], "it goes alone");
    lanes.handle(1, (Outcome::Delivered, None), later);
    assert!(std::iter::from_fn(|| lanes.poll(later)).eq(2..4));
}

#[test]
fn a_bad_row_of_the_only_key_is_passed() {
    let (delivered, dead, _) = run(&[7; 5], |id, _| failing_if(id == 1));
    assert_eq!((delivered, dead), (vec![0, 2, 3, 4], vec![1]));
    let (delivered, dead, _) = run(&[7; 5], |id, _| failing_if(id < 4));
    assert_eq!((delivered, dead), (vec![4], vec![0, 1, 2, 3]));
}

#[test]
fn an_outage_makes_no_dead_letter_keeps_order_and_costs_few_requests() {
    for key_count in [1, 2, 50] {
        for outage in
            [Outcome::Failed("500".to_owned()), Outcome::Unavailable("refused".to_owned())]
        {
            let keys: Vec<u64> = (0..300).map(|id| id % key_count).collect();
            let answer = |_, now| {
                if (100..600_000).contains(&now) { outage.clone() } else { Outcome::Delivered }
            };
            let (delivered, dead, attempts) = run(&keys, answer);
            assert_eq!((delivered.len(), dead), (300, vec![]), "{key_count} keys, {outage:?}");
            for key in 0..key_count {
                assert!(delivered.iter().filter(|id| *id % key_count == key).is_sorted());
            }
            assert!(attempts < 500, "{attempts}");
        }
    }
}

#[test]
fn a_service_that_fails_at_random_makes_no_dead_letter() {
    let mut state = 1_u64;
    let keys: Vec<u64> = (0..1_000).map(|id| id % 40).collect();
    let (delivered, dead, _) = run(&keys, |_, _| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        failing_if(state >> 62 == 0)
    });
    assert_eq!((delivered.len(), dead), (1_000, vec![]));
}

#[test]
fn a_pause_that_the_destination_asks_for_is_kept() {
    let mut lanes = Lanes::new(4);
    lanes.push(1, 1);
    assert_eq!(lanes.poll(Millis(0)), Some(1));
    let busy = (Outcome::Unavailable("429".to_owned()), Some(Duration::from_secs(6)));
    assert_eq!(lanes.handle(1, busy, Millis(0)), None);
    lanes.push(2, 2);
    assert_eq!((lanes.poll(Millis(5_999)), lanes.poll_timeout()), (None, Some(Millis(6_000))));
}

#[test]
fn a_slow_answer_from_before_an_outage_makes_no_dead_letter() {
    let mut lanes = Lanes::new(4);
    (0..2).for_each(|id| lanes.push(id, id));
    assert!(std::iter::from_fn(|| lanes.poll(Millis(0))).eq(0..2));
    lanes.handle(1, (failing_if(true), None), Millis(10));
    lanes.handle(0, (Outcome::Delivered, None), Millis(20));
    for _ in 0..2 * ATTEMPTS_MAX {
        let now = lanes.poll_timeout().unwrap();
        assert_eq!(lanes.poll(now), Some(1));
        assert_eq!(lanes.handle(1, (failing_if(true), None), now), None);
    }
}
