//! Jobs: offers, results, timeouts and notifications.

use super::*;

#[test]
fn a_job_is_offered_once_and_again_after_its_id_is_reused() {
    let mut mesh = Mesh::new(1, 2);
    mesh.connect(1, "car");
    mesh.issue("z/1", Some(Spec::default()));
    mesh.issue("a/2", Some(Spec::default()));
    assert_eq!([mesh.take(1, "notify").len(), mesh.take(1, "notify-next").len()], [2, 1]);
    mesh.nodes[1].things.set_client("car", 1, None);
    mesh.connect(2, "car");
    assert_eq!(mesh.ask(2, "car/jobs/start-next", "")["execution"]["jobId"], "z");
    assert_eq!(mesh.published, []);
    let done = |version| json!({"status": "SUCCEEDED", "expectedVersion": version});
    assert_eq!(mesh.ask(2, "car/jobs/z/update", done("1"))["executionState"]["versionNumber"], 2);
    mesh.ask(2, "car/jobs/z/update", done("2"));
    assert_eq!(mesh.ask(0, "car/jobs/z/get", "")["code"], "TerminalStateReached");
    ["z/1", "a/2"].into_iter().for_each(|it| mesh.issue(it, None));
    assert_eq!(mesh.nodes[0].things.overview().documents, 0);
    mesh.issue("z/3", Some(Spec::default()));
    let next = Value::from_iter(
        mesh.take(2, "notify-next").iter().map(|it| it["execution"]["jobId"].clone()),
    );
    assert_eq!(next, json!(["a", null, "z"]));
}

#[test]
fn a_new_percentage_undoes_no_cancellation_or_deletion() {
    let mut mesh = Mesh::new(0, 1);
    mesh.set("a/1/cancel", Some(Amendment::Cancel));
    ["a/1", "b/2"].into_iter().for_each(|it| mesh.issue(it, Some(Spec::default())));
    mesh.issue("b/2", None);
    ["a/1/percent", "b/2/percent"]
        .into_iter()
        .for_each(|it| mesh.set(it, Some(Amendment::Percent(100, 0))));
    assert!(mesh.nodes[0].things.overview().jobs.iter().map(|it| it.status()).eq(["CANCELED"]));
}

#[test]
fn a_result_counts_where_the_start_behind_a_cut_was_not_known() {
    for amendment in [Amendment::Cancel, Amendment::Percent(0, 100)] {
        let mut mesh = Mesh::new(1, 1);
        mesh.connect(1, "car");
        mesh.split(&[1]);
        mesh.issue("j/1", Some(Spec::default()));
        mesh.ask(1, "car/jobs/start-next", "");
        mesh.set(&format!("j/1/{}", amendment.name()), Some(amendment));
        mesh.connect(0, "car");
        mesh.ask(0, "car/jobs/j/update", json!({"status": "SUCCEEDED"}));
        mesh.split(&[]);
        assert_eq!((mesh.count(Status::Succeeded), mesh.take(0, "succeeded").len()), (1, 1));
    }
}

#[test]
fn a_timer_that_was_extended_behind_a_cut_runs_on() {
    let mut mesh = Mesh::new(1, 1);
    mesh.issue("j/1", Some(Spec::default()));
    mesh.connect(1, "car");
    mesh.ask(1, "car/jobs/start-next", json!({"stepTimeoutInMinutes": 1}));
    mesh.split(&[1]);
    mesh.ask(1, "car/jobs/j/update", json!({"status": "IN_PROGRESS", "stepTimeoutInMinutes": 60}));
    mesh.wait(62_000);
    mesh.split(&[]);
    mesh.wait(180_000);
    assert_eq!(mesh.count(Status::InProgress), 1);
}

#[test]
fn a_late_notification_of_a_cancelled_job_is_replaced() {
    let mut mesh = Mesh::new(1, 1);
    mesh.connect(1, "car");
    mesh.issue("j/1", Some(Spec::default()));
    let (sent, at) = (
        ["jobs/notify", "jobs/notify-next"].map(|it| (it, mesh.take(1, it).remove(0))),
        mesh.time().wall,
    );
    mesh.wait(3_000);
    assert!(sent.iter().all(|it| mesh.renewal(it.0, &it.1, at).is_none()));
    mesh.set("j/1/cancel", Some(Amendment::Cancel));
    assert!(sent.iter().all(|it| mesh.renewal(it.0, &it.1, at).is_some()));
}

#[test]
fn a_unit_holds_a_failing_job_while_its_replica_stores_nothing() {
    let mut mesh = Mesh::new(1, 1);
    mesh.issue("j/1", Some(Spec { stop_percent: Some(50), ..Spec::default() }));
    ["a", "b", "c"].into_iter().for_each(|it| mesh.connect(1, it));
    mesh.nodes[0].fails = true;
    for topic in ["a/jobs/j/update", "b/jobs/j/update"] {
        mesh.ask(1, topic, json!({"status": "FAILED"}));
    }
    mesh.wait(1_000);
    assert_eq!(mesh.ask(1, "c/jobs/start-next", "")["code"], "RequestThrottled");
}

#[test]
fn an_offline_thing_is_told_once_of_a_deleted_job() {
    for regionals in 0..3 {
        let mut mesh = Mesh::new(regionals, 3 - regionals);
        ["offline", "online"].into_iter().for_each(|it| mesh.connect(2, it));
        mesh.issue("j/1", Some(Spec::default()));
        mesh.nodes[2].things.set_client("offline", 1, None);
        mesh.wait(100);
        mesh.published.clear();
        mesh.issue("j/1", None);
        let told = |thing: &str| {
            let topic = format!("$aws/things/{thing}/jobs/notify-next");
            let all = mesh.published.iter().filter(|it| it.1 == topic);
            Vec::from_iter(all.map(|it| it.2.get("execution").is_some()))
        };
        assert_eq!(told("offline"), [false]);
        assert!(regionals == 0 || told("online") == [false]);
    }
}

#[test]
fn a_late_notification_without_jobs_is_replaced_if_one_is_pending() {
    let mut mesh = Mesh::new(1, 1);
    let at = mesh.time().wall;
    mesh.connect(1, "car");
    mesh.wait(3_000);
    assert!(mesh.renewal("jobs/notify-next", &json!({}), at).is_none());
    mesh.issue("j/1", Some(Spec::default()));
    assert!(mesh.renewal("jobs/notify-next", &json!({}), at).is_some());
}

#[test]
fn an_offline_thing_is_told_of_a_deleted_job_that_it_got_behind_a_cut() {
    for first in [0, 1] {
        let mut mesh = Mesh::new(1, 1);
        mesh.connect(1, "car");
        mesh.split(&[1]);
        mesh.issue("j/1", Some(Spec::default()));
        mesh.nodes[1].things.set_client("car", 1, None);
        mesh.wait(100);
        mesh.published.clear();
        mesh.nodes[first].things.apply_setting("j/1", None);
        mesh.wait(100);
        mesh.split(&[]);
        mesh.issue("j/1", None);
        let told = [0, 1].map(|it| mesh.take(it, "notify-next")).concat();
        assert!(told.len() == 1 && told[0].get("execution").is_none(), "{first}: {told:?}");
    }
}
