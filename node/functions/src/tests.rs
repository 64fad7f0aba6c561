use std::sync::Arc;

use verge_rules::Effect;

use crate::runner::IDLE_MS;
use crate::suspensions::{SUSPENSION_MS, TRAPS_MAX};
use crate::*;

const NOW: u64 = 1_800_000_000_000;

/// Publishes the byte at address 100 to `out/a`.
const PUBLISH: &str = "(drop (call $publish (i32.const 0) (i32.const 5) (i32.const 100) (i32.const 1) (i32.const 1)))";

/// Adds one to a stored byte that lasts 5 s, at address 100.
const INCREMENT: &str = "(i32.store8 (i32.const 100) (i32.const 0))
    (drop (call $kv_get (i32.const 0) (i32.const 1) (i32.const 100) (i32.const 1)))
    (i32.store8 (i32.const 100) (i32.add (i32.load8_u (i32.const 100)) (i32.const 1)))
    (drop (call $kv_set (i32.const 0) (i32.const 1) (i32.const 100) (i32.const 1) (i32.const 5)))";

/// Traps if the payload is not empty.
const TRAP_ON_PAYLOAD: &str =
    "(if (call $get (i32.const 2) (i32.const 0) (i32.const 0)) (then unreachable))";

fn module(body: &str) -> String {
    format!(
        r#"(module
        (import "verge_v1" "get" (func $get (param i32 i32 i32) (result i32)))
        (import "verge_v1" "publish" (func $publish (param i32 i32 i32 i32 i32) (result i32)))
        (import "verge_v1" "kv_get" (func $kv_get (param i32 i32 i32 i32) (result i32)))
        (import "verge_v1" "kv_set" (func $kv_set (param i32 i32 i32 i32 i32) (result i32)))
        (import "verge_v1" "log" (func $log (param i32 i32)))
        (memory (export "memory") 2) (data (i32.const 0) "out/a\1b\nx")
        (func $main (export "verge_call") (result i32) (local $n i32) {body} (i32.const 0)))"#
    )
}

fn runner_of(wat: &str, spec: FunctionSpec) -> Runner {
    let function = Function::new("f", spec, Arc::default()).unwrap();
    Runner::new(Arc::new(function), wat::parse_str(wat).unwrap().into(), "node".into(), NOW)
}

fn runner(body: &str) -> Runner {
    runner_of(&module(body), FunctionSpec { publish: vec!["out/#".into()], ..<_>::default() })
}

fn message(payload: &'static str) -> Call {
    Call { trigger: Trigger::Message, payload: payload.into(), ..Call::default() }
}

fn published(report: &Report) -> Vec<u8> {
    let first = |effect: &Effect| if let Effect::Publish(it) = effect { it.payload[0] } else { 0 };
    report.effects.iter().map(first).collect()
}

#[test]
fn security_each_limit_ends_a_call_without_effects() {
    for (body, cause) in [
        ("(loop (br 0))".to_owned(), "fuel"),
        ("(loop (call $log (i32.const 0) (i32.const 60000)) (br 0))".to_owned(), "fuel"),
        ("(drop (call $main))".to_owned(), "outputs"),
        ("(drop (memory.grow (i32.const 200)))".to_owned(), "bytes of memory"),
        ("(call $log (i32.const -1) (i32.const 2))".to_owned(), "out of bounds"),
        ("unreachable".to_owned(), "unreachable"),
        ("(return (i32.const 7))".to_owned(), "returned 7"),
        (format!("(loop {PUBLISH} (br 0))"), "outputs"),
    ] {
        let report = runner(&format!("{PUBLISH} {body}")).call(message(""), NOW);
        assert!(report.error.as_ref().is_some_and(|it| it.contains(cause)), "{body}: {report:?}");
        assert!(report.effects.is_empty() && report.logs.len() <= 16, "{body}");
    }
    assert!(runner("(drop (call $main))").call(message(""), NOW).error.unwrap().contains("stack"));
}

#[test]
fn security_an_unfit_module_is_refused_with_the_reason() {
    let entry = r#"(func (export "verge_call") (result i32) (i32.const 0))"#;
    let memory = r#"(memory (export "memory") 1)"#;
    for (parts, cause) in [
        (memory.to_owned(), "verge_call"),
        (entry.to_owned(), "no memory"),
        (format!(r#"(memory (export "memory") 1000) {entry}"#), "bytes of memory"),
        (format!(r#"(import "wasi" "open" (func)) {memory} {entry}"#), "imports wasi.open"),
        (format!(r#"(import "verge_v1" "open" (func)) {memory} {entry}"#), "open"),
        (format!("{memory} {entry} (func $spin (loop (br 0))) (start $spin)"), "fuel"),
    ] {
        let error = runner_of(&format!("(module {parts})"), <_>::default()).instantiate(NOW);
        assert!(error.as_ref().is_err_and(|it| it.contains(cause)), "{parts}: {error:?}");
    }
}

#[test]
fn security_a_publish_needs_permission_and_a_log_line_has_no_control_characters() {
    let body = format!("{PUBLISH} (call $log (i32.const 0) (i32.const 8))");
    let report = runner_of(&module(&body), <_>::default()).call(message(""), NOW);
    assert_eq!((report.effects.len(), report.denials.len(), report.error), (0, 1, None));
    assert_eq!(report.logs, ["out/a  x"]);
}

#[test]
fn state_survives_a_new_version_but_not_a_failed_call_or_its_time() {
    let body = format!("{INCREMENT} {PUBLISH} {TRAP_ON_PAYLOAD}");
    let mut first = runner(&body);
    assert_eq!(published(&first.call(message(""), NOW)), [1]);
    assert!(first.call(message("trap"), NOW).error.is_some());
    let mut second = runner(&body);
    second.inherit(first);
    assert_eq!(published(&second.call(message(""), NOW)), [2]);
    assert_eq!(published(&second.call(message(""), NOW + 5_000)), [1]);
}

#[test]
fn security_state_and_queue_are_bounded() {
    let fill = "(loop (i32.store (i32.const 200) (local.tee $n (i32.add (local.get $n) (i32.const 1))))
        (br_if 0 (i32.eqz (call $kv_set (i32.const 200) (i32.const 4) (i32.const 0) (i32.const 60000) (i32.const 0)))))";
    let mut runner = runner(fill);
    assert_eq!(runner.call(message(""), NOW).error, None);
    let activity = runner.function().activity();
    assert_eq!(activity.status().state_bytes, 17 * 60_068);
    assert_eq!((0..2_000).filter(|_| activity.offer(message(""))).count(), 1_024);
    assert_eq!(activity.count(Count::Dropped), 976);
}

#[test]
fn traps_in_a_row_suspend_their_sender_for_a_while() {
    let mut runner = runner(TRAP_ON_PAYLOAD);
    let activity = Arc::clone(runner.function().activity());
    (0..TRAPS_MAX + 3).for_each(|_| assert!(activity.offer(message("trap"))));
    assert_eq!(std::iter::from_fn(|| runner.poll(NOW)).count(), 10);
    assert!(activity.status().is_suspended && activity.count(Count::Dropped) == 3);
    assert_eq!(runner.poll_timeout(), Some(NOW + SUSPENSION_MS));
    activity.offer(message(""));
    assert_eq!(runner.poll(NOW + SUSPENSION_MS).unwrap().error, None);
    assert!(!activity.status().is_suspended);
}

#[test]
fn a_timer_keeps_its_phase_and_an_idle_instance_is_dropped() {
    let period = 2 * IDLE_MS;
    let mut runner =
        runner_of(&module(""), FunctionSpec { every_ms: Some(period), ..<_>::default() });
    let is_instantiated = |runner: &Runner| runner.function().activity().status().is_instantiated;
    assert!(runner.poll(NOW + period - 1).is_none() && !is_instantiated(&runner));
    assert!(runner.poll(NOW + period + 7).is_some() && is_instantiated(&runner));
    assert!(runner.poll(runner.poll_timeout().unwrap()).is_none() && !is_instantiated(&runner));
    assert_eq!(runner.poll_timeout(), Some(NOW + 2 * period));
}

#[test]
fn no_sender_suspends_another_and_a_refusal_suspends_nobody() {
    let refuse = TRAP_ON_PAYLOAD.replace("unreachable", "(return (i32.const 1))");
    for (body, trigger, runs) in [
        (TRAP_ON_PAYLOAD, Trigger::Message, 11),
        (TRAP_ON_PAYLOAD, Trigger::Rule, 31),
        (&refuse, Trigger::Message, 31),
    ] {
        let mut runner = runner(body);
        let activity = Arc::clone(runner.function().activity());
        (0..30).for_each(|_| assert!(activity.offer(Call { trigger, ..message("bad") })));
        activity.offer(Call { client_id: "other".into(), trigger, ..message("") });
        let reports: Vec<_> = std::iter::from_fn(|| runner.poll(NOW)).collect();
        assert_eq!(reports.len(), runs);
        assert_eq!(reports.iter().filter(|it| it.error.is_none()).count(), 1);
        activity.offer(Call { client_id: "other".into(), trigger, ..message("") });
        assert_eq!(runner.poll(NOW).unwrap().error, None);
        assert!(!activity.status().is_suspended);
    }
}

#[test]
fn durable_state_is_restored_undone_and_expired() {
    let wat = module(&format!("{INCREMENT} {PUBLISH} {TRAP_ON_PAYLOAD}"))
        .replace(r#""kv_set""#, r#""kv_set_durable""#);
    let new = || runner_of(&wat, FunctionSpec { publish: vec!["#".into()], ..<_>::default() });
    let (mut first, mut second) = (new(), new());
    first.call(message(""), NOW);
    let changes = StateChanges::of_effect(&first.changes().unwrap().to_effect()).unwrap();
    assert!(first.call(message("trap"), NOW).error.is_some() && first.changes().is_none());
    let [(key, Some(row))] = &changes.rows[..] else { panic!("{changes:?}") };
    second.restore(&[(key.clone(), row.clone()), ("other".into(), row.clone())]);
    assert_eq!(published(&second.call(message(""), NOW)), [2]);
    second.undo(NOW);
    assert_eq!(published(&second.call(message(""), NOW)), [2]);
    assert_eq!(published(&second.call(message(""), NOW + 5_000)), [1]);
    assert!(second.changes().unwrap().rows.contains(&("other".into(), None)));
}

#[test]
fn an_initialiser_adds_entries_and_resets_none() {
    let initialiser = r#"(func (export "_start")
        (drop (call $kv_set (i32.const 0) (i32.const 1) (i32.const 4) (i32.const 1) (i32.const 0)))) (func $main"#;
    let wat = module(&format!("{INCREMENT} {PUBLISH} {TRAP_ON_PAYLOAD}"))
        .replace("(func $main", initialiser);
    let mut runner = runner_of(&wat, FunctionSpec { publish: vec!["#".into()], ..<_>::default() });
    let all = ["trap", "", "trap", ""].map(|it| published(&runner.call(message(it), NOW)));
    assert_eq!(all.concat(), b"bc");
}

#[test]
fn a_module_of_an_earlier_release_may_have_any_start() {
    for start in ["unreachable", "(result i32) (i32.const 0)"] {
        let wat = module("")
            .replace("(func $main", &format!(r#"(func (export "_start") {start}) (func $main"#));
        assert_eq!(runner_of(&wat, <_>::default()).call(message(""), NOW).error, None);
    }
}

#[test]
fn security_wasi_has_a_log_and_no_files() {
    let wat = r#"(module
        (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "fd_prestat_get" (func $find (param i32 i32) (result i32)))
        (memory (export "memory") 1) (data (i32.const 0) "\08\00\00\00\03\00\00\00a\nb")
        (func $to (param i32) (drop (call $write (local.get 0) (i32.const 0) (i32.const 1) (i32.const 99))))
        (func (export "verge_call") (result i32)
            (call $to (i32.const 1)) (call $to (i32.const 3)) (call $to (i32.const 2))
            (call $find (i32.const 3) (i32.const 99))))"#;
    let report = runner_of(wat, <_>::default()).call(message(""), NOW);
    assert_eq!(report.logs, ["a", "ba", "b"]);
    assert_eq!(report.error.unwrap(), "it returned 8");
}
