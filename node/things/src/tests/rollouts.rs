//! Stops, resumptions and retries, and what a thing is told again.

use super::*;

fn status(mesh: &Mesh, node: usize) -> &'static str {
    mesh.nodes[node].things.overview().jobs[0].status()
}

fn finish(mesh: &mut Mesh, node: usize, thing: &str, status: &str) -> Value {
    mesh.ask(node, &format!("{thing}/jobs/j/update"), json!({ "status": status }))
}

fn is_offered(mesh: &mut Mesh, node: usize, thing: &str) -> bool {
    mesh.ask(node, &format!("{thing}/jobs/$next/get"), "").get("execution").is_some()
}

/// The job ids in the `notify-next` messages of a thing since the last call.
fn told(mesh: &mut Mesh, node: usize, thing: &str) -> Value {
    let all = mesh.take(node, &format!("{thing}/jobs/notify-next"));
    all.iter().map(|it| it["execution"]["jobId"].clone()).collect()
}

fn resume(mesh: &mut Mesh) {
    let resumption = mesh.nodes[0].things.overview().jobs[0].resumption();
    mesh.set("j/1/resume", Some(resumption));
}

/// A regional node, and a unit with the things `a` to `d`, of which the first two have failed.
fn stopped() -> Mesh {
    let mut mesh = Mesh::new(1, 1);
    mesh.issue("j/1", Some(Spec { stop_percent: Some(50), ..Spec::default() }));
    ["a", "b", "c", "d"].into_iter().for_each(|it| mesh.connect(1, it));
    mesh.wait(2_000);
    mesh.published.clear();
    ["a", "b"].into_iter().for_each(|it| drop(finish(&mut mesh, 1, it, "FAILED")));
    mesh.wait(100);
    mesh
}

#[test]
fn a_stop_is_a_pause_and_the_next_round_has_its_own_rate() {
    let mut mesh = stopped();
    assert_eq!((status(&mesh, 1), mesh.count(Status::Queued)), ("STOPPED", 2));
    assert_eq!(finish(&mut mesh, 1, "c", "IN_PROGRESS")["code"], "RequestThrottled");
    assert!(!is_offered(&mut mesh, 1, "c"));
    resume(&mut mesh);
    assert_eq!(told(&mut mesh, 1, "c"), json!([null, "j"]));
    finish(&mut mesh, 1, "c", "FAILED");
    assert_eq!(status(&mesh, 0), "IN_PROGRESS");
    finish(&mut mesh, 1, "d", "FAILED");
    assert_eq!([0, 1].map(|it| status(&mesh, it)), ["STOPPED"; 2]);
}

#[test]
fn a_regional_node_that_has_missed_the_failures_does_not_undo_a_resumption() {
    let mut mesh = Mesh::new(2, 1);
    mesh.issue("j/1", Some(Spec { stop_percent: Some(50), ..Spec::default() }));
    ["a", "b", "c", "d"].into_iter().for_each(|it| mesh.connect(2, it));
    mesh.split(&[1]);
    ["a", "b"].into_iter().for_each(|it| drop(finish(&mut mesh, 2, it, "FAILED")));
    resume(&mut mesh);
    mesh.split(&[]);
    mesh.wait(100_000);
    assert_eq!([0, 1, 2].map(|it| status(&mesh, it)), ["IN_PROGRESS"; 3]);
    mesh.split(&[0]);
    ["c", "d"].into_iter().for_each(|it| drop(finish(&mut mesh, 2, it, "FAILED")));
    assert_eq!(status(&mesh, 1), "STOPPED");
}

#[test]
fn a_regional_node_that_has_lost_a_stop_gets_it_back_from_a_unit() {
    let mut mesh = stopped();
    // The counts alone would not stop it again.
    ["a", "b"].into_iter().for_each(|it| drop(mesh.operate(0, it, Operation::Retry("j".into()))));
    mesh.restart(0, false);
    mesh.split(&[]);
    assert_eq!((status(&mesh, 0), mesh.count(Status::Failed)), ("STOPPED", 0));
}

#[test]
fn no_execution_times_out_while_its_unit_is_cut_off() {
    for regionals in 1..=3 {
        let (mut mesh, unit) = (Mesh::new(regionals, 2), regionals);
        mesh.issue("j/1", Some(Spec { timeout_minutes: Some(1), ..Spec::default() }));
        for (node, thing) in [(unit, "a"), (unit, "silent"), (unit + 1, "near")] {
            mesh.connect(node, thing);
            mesh.ask(node, &format!("{thing}/jobs/start-next"), "");
        }
        mesh.split(&[unit]);
        finish(&mut mesh, unit, "a", "SUCCEEDED");
        mesh.wait(200_000);
        assert_eq!(mesh.count(Status::TimedOut), 1);
        mesh.split(&[]);
        mesh.wait(125_000);
        assert_eq!([Status::TimedOut, Status::Succeeded].map(|it| mesh.count(it)), [2, 1]);
    }
}

#[test]
fn a_stop_for_timeouts_ends_when_late_results_overturn_them() {
    let mut mesh = Mesh::new(2, 2);
    let spec = Spec { stop_percent: Some(50), timeout_minutes: Some(1), ..Spec::default() };
    mesh.issue("j/1", Some(spec));
    for thing in ["a", "b"] {
        mesh.connect(2, thing);
        mesh.ask(2, &format!("{thing}/jobs/start-next"), "");
        mesh.leave(2, thing);
        mesh.connect(3, thing);
    }
    mesh.nodes[3].delay = 70_000;
    ["a", "b"].into_iter().for_each(|it| drop(finish(&mut mesh, 3, it, "SUCCEEDED")));
    mesh.wait(62_000);
    assert_eq!([0, 1, 2].map(|it| status(&mesh, it)), ["STOPPED"; 3]);
    mesh.wait(10_000);
    assert_eq!([0, 1, 2, 3].map(|it| status(&mesh, it)), ["IN_PROGRESS"; 4]);
}

#[test]
fn one_execution_is_cancelled_and_a_failed_one_is_retried() {
    let mut mesh = Mesh::new(1, 1);
    mesh.issue("j/1", Some(Spec::default()));
    let cancel = |is_forced| Operation::Cancel { job: "j".into(), is_forced };
    mesh.operate(0, "spared", cancel(false));
    ["spared", "car"].into_iter().for_each(|it| mesh.connect(1, it));
    assert!(!is_offered(&mut mesh, 1, "spared"));
    mesh.ask(1, "car/jobs/start-next", "");
    for refused in [cancel(false), Operation::Retry("j".into())] {
        assert_eq!(mesh.operate(0, "car", refused)["code"], "InvalidStateTransition");
    }
    finish(&mut mesh, 1, "car", "FAILED");
    mesh.operate(0, "car", Operation::Retry("j".into()));
    assert_eq!(told(&mut mesh, 1, "car"), json!(["j", null, "j"]));
    let started = mesh.ask(1, "car/jobs/start-next", "")["execution"].take();
    assert_eq!([&started["executionNumber"], &started["versionNumber"]], [2, 2]);
    mesh.ask(
        1,
        "car/jobs/j/update",
        json!({"status": "SUCCEEDED", "expectedVersion": 2, "executionNumber": 2}),
    );
    let counts = [Status::Canceled, Status::Failed, Status::Succeeded].map(|it| mesh.count(it));
    assert_eq!(counts, [1, 0, 1]);
}

#[test]
fn a_cut_off_unit_with_an_old_copy_takes_the_result_of_a_later_attempt() {
    let mut mesh = Mesh::new(1, 1);
    mesh.issue("j/1", Some(Spec::default()));
    mesh.connect(1, "car");
    mesh.leave(1, "car");
    finish(&mut mesh, 0, "car", "FAILED");
    mesh.operate(0, "car", Operation::Retry("j".into()));
    mesh.ask(0, "car/jobs/start-next", "");
    mesh.split(&[1]);
    mesh.wait(2_000);
    assert_eq!(finish(&mut mesh, 1, "car", "IN_PROGRESS")["code"], "InternalError");
    assert_eq!(finish(&mut mesh, 1, "car", "FAILED").get("code"), None);
    mesh.split(&[]);
    assert_eq!([Status::InProgress, Status::Failed].map(|it| mesh.count(it)), [0, 1]);
}

#[test]
fn a_thing_is_told_again_after_it_connects_unless_it_asks_and_after_a_cut() {
    let mut mesh = Mesh::new(1, 2);
    mesh.issue("j/1", Some(Spec::default()));
    mesh.connect(0, "car");
    mesh.leave(0, "car");
    for (asks, notifications) in [(false, json!(["j"])), (true, json!([]))] {
        mesh.connect(1, "car");
        asks.then(|| is_offered(&mut mesh, 1, "car"));
        mesh.wait(3_000);
        assert_eq!(told(&mut mesh, 1, "car"), notifications);
        mesh.leave(1, "car");
    }
    mesh.split(&[2]);
    mesh.connect(2, "car");
    assert_eq!(mesh.ask(2, "car/jobs/start-next", "")["code"], "InternalError");
    mesh.split(&[]);
    mesh.wait(3_000);
    assert_eq!(told(&mut mesh, 2, "car"), json!(["j"]));
}

#[test]
fn a_queued_execution_is_withheld_while_its_thing_lacks_the_role() {
    let mut mesh = Mesh::new(1, 0);
    mesh.issue("j/1", Some(Spec::default()));
    mesh.connect(0, "car");
    mesh.nodes[0].things.set_client("car", 1, Some(Vec::new()));
    assert_eq!(mesh.ask(0, "car/jobs/start-next", "").get("execution"), None);
    mesh.connect(0, "car");
    assert_eq!(told(&mut mesh, 0, "car"), json!(["j", null, "j"]));
}

#[test]
fn no_node_without_its_client_tells_a_thing_of_a_job_for_a_role() {
    let mut mesh = Mesh::new(1, 1);
    ["j/1", "k/2"].into_iter().for_each(|it| mesh.issue(it, Some(Spec::default())));
    mesh.connect(1, "car");
    mesh.nodes[1].things.set_client("car", 1, Some(Vec::new()));
    mesh.wait(100);
    mesh.published.clear();
    mesh.operate(0, "car", Operation::Cancel { job: "j".into(), is_forced: false });
    mesh.leave(1, "car");
    let delayed = mesh.request("car/jobs/start-next", "");
    mesh.nodes[1].things.request(delayed, Millis(mesh.now));
    mesh.wait(500);
    let notices =
        Vec::from_iter(mesh.published.iter().filter(|(_, topic, _)| topic.contains("notify")));
    assert!(notices.iter().all(|(.., body)| !body.to_string().contains("jobId")), "{notices:?}");
    assert_eq!(mesh.nodes[0].things.overview().jobs[1].count(Status::Queued), 1);
}

#[test]
fn a_stop_ends_when_starts_that_were_held_up_lower_the_rate_and_is_otherwise_firm() {
    for (wait, after) in [(0, "IN_PROGRESS"), (31_000, "STOPPED")] {
        let mut mesh = Mesh::new(1, 1);
        mesh.issue("j/1", Some(Spec { stop_percent: Some(60), ..Spec::default() }));
        [(0, "a"), (0, "b"), (1, "c"), (1, "d")]
            .into_iter()
            .for_each(|(at, it)| mesh.connect(at, it));
        ["a", "b"].into_iter().for_each(|it| drop(finish(&mut mesh, 0, it, "FAILED")));
        mesh.wait(wait + 100);
        assert_eq!(status(&mesh, 1), "STOPPED");
        ["c", "d"].into_iter().for_each(|it| drop(finish(&mut mesh, 1, it, "SUCCEEDED")));
        assert_eq!(status(&mesh, 0), after);
    }
}

#[test]
fn a_restart_of_the_regional_node_times_out_nothing_behind_a_cut() {
    let mut mesh = Mesh::new(1, 1);
    mesh.issue("j/1", Some(Spec { timeout_minutes: Some(1), ..Spec::default() }));
    mesh.connect(1, "car");
    mesh.ask(1, "car/jobs/start-next", "");
    mesh.restart(0, true);
    mesh.wait(200_000);
    assert_eq!(mesh.count(Status::InProgress), 1);
}

#[test]
fn a_cut_off_unit_keeps_a_result_for_the_attempt_that_it_has_not_heard_of() {
    let mut mesh = Mesh::new(1, 1);
    mesh.issue("j/1", Some(Spec::default()));
    mesh.connect(1, "car");
    finish(&mut mesh, 1, "car", "FAILED");
    mesh.leave(1, "car");
    mesh.split(&[1]);
    mesh.operate(0, "car", Operation::Retry("j".into()));
    mesh.ask(0, "car/jobs/start-next", "");
    let mut result = mesh.request("car/jobs/j/update", json!({"status": "SUCCEEDED"}));
    result.store(1, &mut Batch::new());
    assert_eq!(mesh.answer_to(1, result).get("code"), None);
    mesh.split(&[]);
    mesh.wait(5_000);
    assert_eq!((mesh.count(Status::Succeeded), mesh.nodes[1].things.overview().unsent), (1, 0));
}

/// A result at QoS 1, which a cut-off unit keeps.
fn finish_at_cut_unit(mesh: &mut Mesh, status: &str) {
    let mut result = mesh.request("car/jobs/j/update", json!({ "status": status }));
    result.store(1, &mut Batch::new());
    assert_eq!(mesh.answer_to(1, result).get("code"), None);
}

#[test]
fn a_kept_result_ends_neither_a_later_retry_nor_a_later_job_with_its_id() {
    for (is_retried, is_started, is_known) in (0..8).map(|it| (it & 1 > 0, it & 2 > 0, it & 4 > 0))
    {
        let mut mesh = Mesh::new(1, 1);
        mesh.issue("j/1", Some(Spec::default()));
        let first = usize::from(is_known);
        mesh.connect(first, "car");
        mesh.ask(first, "car/jobs/start-next", "");
        mesh.split(&[1]);
        mesh.connect(1, "car");
        finish_at_cut_unit(&mut mesh, "FAILED");
        mesh.leave(1, "car");
        mesh.wait(1_000);
        finish(&mut mesh, 0, "car", "FAILED");
        if is_retried {
            mesh.operate(0, "car", Operation::Retry("j".into()));
        } else {
            mesh.issue("j/1", None);
            mesh.issue("j/2", Some(Spec { created_at: mesh.time().wall.0, ..Spec::default() }));
        }
        mesh.connect(0, "car");
        is_started.then(|| mesh.ask(0, "car/jobs/start-next", ""));
        mesh.split(&[]);
        mesh.wait(5_000);
        let pending = if is_started { Status::InProgress } else { Status::Queued };
        assert_eq!(mesh.count(pending), 1, "{is_retried} {is_started} {is_known}");
        assert_eq!(mesh.nodes[1].things.overview().unsent, 0);
    }
}

#[test]
fn the_failure_of_a_cancelled_attempt_does_not_end_the_next() {
    let mut mesh = Mesh::new(1, 1);
    mesh.issue("j/1", Some(Spec::default()));
    mesh.connect(1, "car");
    mesh.ask(1, "car/jobs/start-next", "");
    mesh.split(&[1]);
    mesh.operate(0, "car", Operation::Cancel { job: "j".into(), is_forced: true });
    mesh.operate(0, "car", Operation::Retry("j".into()));
    mesh.wait(2_000);
    finish_at_cut_unit(&mut mesh, "FAILED");
    mesh.connect(0, "car");
    mesh.ask(0, "car/jobs/start-next", "");
    mesh.split(&[]);
    mesh.wait(5_000);
    assert_eq!(mesh.count(Status::InProgress), 1);
}

#[test]
fn executions_that_are_retried_one_by_one_count_when_they_fail_again() {
    let mut mesh = stopped();
    resume(&mut mesh);
    for (thing, after) in [("a", "IN_PROGRESS"), ("b", "STOPPED")] {
        mesh.operate(0, thing, Operation::Retry("j".into()));
        finish(&mut mesh, 1, thing, "FAILED");
        assert_eq!(status(&mesh, 0), after);
    }
}

#[test]
fn a_forced_cancellation_ends_what_has_started_behind_a_cut_and_the_thing_is_told() {
    for (is_forced, after) in [(false, Status::InProgress), (true, Status::Canceled)] {
        let mut mesh = Mesh::new(1, 1);
        mesh.issue("j/1", Some(Spec::default()));
        mesh.connect(1, "car");
        mesh.split(&[1]);
        mesh.ask(1, "car/jobs/start-next", "");
        mesh.leave(1, "car");
        mesh.operate(0, "car", Operation::Cancel { job: "j".into(), is_forced });
        mesh.split(&[]);
        assert_eq!(mesh.count(after), 1);
        mesh.published.clear();
        mesh.connect(1, "car");
        mesh.wait(2_000);
        assert_eq!(told(&mut mesh, 1, "car"), json!([(!is_forced).then_some("j")]));
    }
}

#[test]
fn a_kept_result_waits_for_the_setting_of_the_job_that_has_replaced_the_known_one() {
    let mut mesh = Mesh::new(1, 1);
    mesh.issue("j/1", Some(Spec::default()));
    mesh.connect(1, "car");
    mesh.leave(1, "car");
    mesh.split(&[1]);
    let spec = Spec { role: Some("bus".into()), percent: 100, stop_after: 1, ..Spec::default() };
    let replace = |node: &mut Node| {
        node.things.apply_setting("j/1", None);
        node.things.apply_setting("j/2", Some(json!(spec).to_string().as_bytes()));
    };
    replace(&mut mesh.nodes[0]);
    mesh.connect(0, "car");
    mesh.ask(0, "car/jobs/start-next", "");
    finish_at_cut_unit(&mut mesh, "SUCCEEDED");
    mesh.split(&[]);
    mesh.wait(5_000);
    replace(&mut mesh.nodes[1]);
    mesh.wait(5_000);
    assert_eq!(mesh.count(Status::Succeeded), 1);
}

#[test]
fn a_restart_changes_nothing_for_a_kept_result() {
    for is_retried in [false, true] {
        let mut mesh = Mesh::new(1, 1);
        mesh.issue("j/1", Some(Spec::default()));
        mesh.connect(0, "car");
        mesh.ask(0, "car/jobs/start-next", "");
        mesh.split(&[1]);
        let version = (!is_retried).then_some(2);
        let body = json!({"status": "FAILED", "expectedVersion": version});
        let (mut result, mut batch) = (mesh.request("car/jobs/j/update", body), Batch::new());
        result.store(1, &mut batch);
        mesh.nodes[1].store.commit(&[batch], true).unwrap();
        assert_eq!(mesh.answer_to(1, result).get("code"), None);
        mesh.wait(1_000);
        if is_retried {
            finish(&mut mesh, 0, "car", "FAILED");
            mesh.operate(0, "car", Operation::Retry("j".into()));
            mesh.ask(0, "car/jobs/start-next", "");
            mesh.wait(2_000);
        }
        mesh.restart(1, true);
        mesh.split(&[]);
        mesh.wait(5_000);
        assert_eq!(mesh.count(if is_retried { Status::InProgress } else { Status::Failed }), 1);
        assert_eq!(mesh.nodes[1].things.overview().unsent, 0);
    }
}

#[test]
fn a_regional_node_that_has_missed_a_retry_follows_the_next_stop_for_as_long_as_that_lasts() {
    let mut mesh = Mesh::new(2, 0);
    mesh.issue("j/1", Some(Spec { stop_percent: Some(60), ..Spec::default() }));
    ["a", "b", "c", "d"].into_iter().for_each(|it| mesh.connect(0, it));
    mesh.split(&[1]);
    ["a", "b"].into_iter().for_each(|it| drop(finish(&mut mesh, 0, it, "FAILED")));
    resume(&mut mesh);
    for thing in ["a", "b"] {
        mesh.operate(0, thing, Operation::Retry("j".into()));
    }
    mesh.restart(1, false);
    mesh.split(&[]);
    mesh.wait(3_000);
    ["a", "b"].into_iter().for_each(|it| drop(finish(&mut mesh, 0, it, "FAILED")));
    assert_eq!([0, 1].map(|it| status(&mesh, it)), ["STOPPED"; 2]);
    assert_eq!(
        mesh.operate(0, "c", Operation::Retry("j".into()))["code"],
        "InvalidStateTransition"
    );
    ["c", "d"].into_iter().for_each(|it| drop(finish(&mut mesh, 0, it, "SUCCEEDED")));
    assert_eq!([0, 1].map(|it| status(&mesh, it)), ["IN_PROGRESS"; 2]);
}
