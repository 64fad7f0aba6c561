//! Shadows, and what all requests share: errors, fetches, storage and fairness.

use super::*;

#[test]
fn bad_requests_get_aws_s_codes_with_their_token_and_change_nothing() {
    let mut mesh = Mesh::new(0, 1);
    let nested = |depth| {
        format!(r#""state": {{"desired": {}1{}}}"#, r#"{"a":"#.repeat(depth), "}".repeat(depth))
    };
    let large = |bytes| format!(r#""state": {{"desired": {{"a": "{}"}}}}"#, "x".repeat(bytes));
    for (topic, fields, code) in [
        ("shadow/update", r#""a": 1"#, json!(400)),
        ("shadow/update", r#""state": {"delta": {}}"#, json!(400)),
        ("shadow/update", r#""state": {"desired": {"a": [null]}}"#, json!(400)),
        ("shadow/update", r#""state": {}, "version": "1""#, json!(400)),
        ("shadow/update", r#""state": {}, "version": 7"#, json!(409)),
        ("shadow/update", &nested(9), json!(400)),
        ("shadow/update", &nested(4_000), json!(400)),
        ("shadow/update", &large(8_192), json!(413)),
        ("shadow/update", &large(1 << 20), json!(413)),
        ("shadow/name/a b/update", r#""state": {}"#, json!(400)),
        ("shadow/delete", r#""a": 1"#, json!(404)),
        ("jobs/j/update", r#""status": "DONE""#, json!("InvalidRequest")),
        ("jobs/j/update", r#""status": "QUEUED""#, json!("InvalidStateTransition")),
        ("jobs/j/update", r#""status": "FAILED""#, json!("ResourceNotFound")),
        ("jobs/next", r#""a": 1"#, json!("InvalidTopic")),
    ] {
        let answer =
            mesh.ask(0, &format!("car/{topic}"), format!(r#"{{{fields}, "clientToken": "t"}}"#));
        assert_eq!((&answer["code"], &answer["clientToken"]), (&code, &json!("t")), "{fields:.60}");
    }
    assert_eq!(mesh.ask(0, "car/shadow/update", format!("{{{}}}", nested(8)))["version"], 1);
    assert_eq!(mesh.ask(0, "car/shadow/delete", "")["version"], 1);
    assert_eq!(mesh.report(0, json!({}))["version"], 2);
}

#[test]
fn a_shadow_follows_its_vehicle_behind_a_cut_and_merges_afterwards() {
    for regionals in 0..3 {
        let mut mesh = Mesh::new(regionals, 4 - regionals);
        mesh.report(2, json!({"a": 1}));
        mesh.split(&[2, 3]);
        mesh.report(2, json!({"b": 2}));
        mesh.connect(3, "car");
        assert_eq!(mesh.reported(3), json!({"a": 1, "b": 2}));
        mesh.ask(0, "car/shadow/update", json!({"state": {"desired": {"b": 2.0, "c": 3}}}));
        mesh.split(&[]);
        assert_eq!(mesh.take(3, "delta").pop().unwrap()["state"], json!({"c": 3}));
        for node in 0..4 {
            let answer = mesh.ask(node, "car/shadow/get", "");
            assert_eq!(
                (&answer["version"], &answer["state"]["delta"]),
                (&json!(3), &json!({"c": 3}))
            );
        }
    }
}

#[test]
fn silence_and_an_empty_disk_never_mean_that_there_is_no_shadow() {
    let mut mesh = Mesh::new(2, 1);
    assert_eq!(mesh.reported(2), 404);
    mesh.report(0, json!({"a": 1}));
    (0..2).for_each(|it| mesh.nodes[it].is_paused = true);
    assert_eq!(mesh.reported(2), 500);
    (0..2).for_each(|it| mesh.nodes[it].is_paused = false);
    mesh.restart(0, false);
    assert_eq!(mesh.reported(0), 500);
    mesh.split(&[1]);
    mesh.connect(2, "van");
    assert_eq!(mesh.ask(2, "van/shadow/get", "")["code"], 500);
    mesh.split(&[]);
    assert_eq!(mesh.ask(2, "van/shadow/get", "")["code"], 404);
    mesh.split(&[0]);
    assert_eq!(mesh.reported(0), json!({"a": 1}));
}

#[test]
fn an_acknowledged_request_survives_a_crash_without_undoing_later_ones() {
    let mut mesh = Mesh::new(1, 1);
    let mut batch = Batch::new();
    mesh.request("car/shadow/update", json!({"state": {"reported": {"a": 1, "b": 1}}}))
        .store(1, &mut batch);
    mesh.nodes[1].store.commit(&[batch], true).unwrap();
    mesh.wait(100);
    mesh.report(0, json!({"b": 2}));
    (0..2).for_each(|_| mesh.restart(1, true));
    assert_eq!((mesh.take(1, "accepted").len(), mesh.reported(1)), (1, json!(500)));
    mesh.split(&[]);
    assert_eq!(mesh.reported(0), json!({"a": 1, "b": 2}));
}

#[test]
fn a_failing_disk_rejects_changes_and_loses_none_of_a_peer() {
    let mut mesh = Mesh::new(1, 2);
    mesh.connect(1, "car");
    (mesh.nodes[0].fails, mesh.nodes[2].fails) = (true, true);
    assert_eq!(mesh.report(0, json!({"a": 1}))["code"], 500);
    mesh.report(1, json!({"b": 1}));
    assert_eq!(mesh.reported(2), 500);
    mesh.nodes[0].fails = false;
    mesh.wait(2_000);
    mesh.split(&[0]);
    assert_eq!(mesh.reported(0), json!({"b": 1}));
}

#[test]
fn a_unit_evicts_only_what_a_replica_has() {
    let mut mesh = Mesh::new(1, 1);
    let cars = Vec::from_iter((0..600).map(|it| format!("car-{it}")));
    cars.iter().for_each(|it| mesh.connect(1, it));
    mesh.split(&[1]);
    for car in &cars {
        mesh.ask(
            1,
            &format!("{car}/shadow/update"),
            json!({"state": {"reported": {"a": "x".repeat(2_000)}}}),
        );
        mesh.nodes[1].things.set_client(car, 1, None);
    }
    assert_eq!(mesh.nodes[1].things.overview().unsent, 600);
    mesh.split(&[]);
    mesh.wait(5_000);
    assert_eq!([0, 1].map(|it| mesh.nodes[it].things.overview().shadows), [600, 4]);
}

#[test]
fn a_late_delta_with_a_value_that_has_lost_is_replaced() {
    let mut mesh = Mesh::new(1, 1);
    mesh.report(1, json!({"door": "locked", "0": 1}));
    mesh.split(&[1]);
    mesh.report(1, json!({"0": 2}));
    let removed = Value::from_iter((0..1_000).map(|it| (it.to_string(), Value::Null)));
    mesh.ask(
        0,
        "car/shadow/update",
        json!({"state": {"desired": {"door": "open", "fan": 1}, "reported": removed}}),
    );
    let at = mesh.time().wall;
    let delta = mesh.take(0, "delta").remove(0);
    let renewal = |it: &Mesh| it.renewal("shadow/update/delta", &delta, at);
    mesh.wait(3_000);
    assert!(renewal(&mesh).is_none());
    mesh.ask(1, "car/shadow/update", json!({"state": {"desired": {"door": "locked"}}}));
    mesh.split(&[]);
    let request = renewal(&mesh).unwrap();
    mesh.nodes[1].things.request(request, Millis(mesh.now));
    mesh.wait(100);
    assert_eq!(mesh.take(1, "delta")[0]["state"], json!({"fan": 1}));
    assert_eq!(mesh.reported(0), json!({"door": "locked"}));
}

#[test]
fn a_thing_can_use_new_shadow_names_for_ever_and_no_cache_brings_an_old_one_back() {
    let mut mesh = Mesh::new(3, 2);
    let (state, old, kept) =
        (json!({"state": {"reported": {"a": 1}}}), "car/shadow/name/old", "car/shadow/name/kept");
    mesh.ask(4, &format!("{old}/update"), &state);
    mesh.ask(4, &format!("{kept}/update"), &state);
    mesh.connect(3, "car");
    mesh.ask(3, &format!("{old}/delete"), "");
    assert_eq!(mesh.use_names(3, 0..300), 300);
    for (node, member) in mesh.nodes[..4].iter().enumerate() {
        let documents = member.things.overview().documents;
        assert!((101..120).contains(&documents), "{node}: {documents}");
    }
    for node in [4, 0, 1, 2] {
        assert_eq!(mesh.ask(node, &format!("{old}/get"), "")["code"], 404);
        assert_eq!(mesh.ask(node, &format!("{kept}/get"), "")["version"], 1);
    }
    assert_eq!(mesh.ask(4, "car/shadow/name/299/update", &state)["version"], 2);
}

#[test]
fn a_deletion_is_not_forgotten_before_the_regional_nodes_have_it() {
    for node in [0, 2] {
        let mut mesh = Mesh::new(2, 1);
        mesh.connect(node, "car");
        mesh.ask(node, "car/shadow/name/old/update", json!({"state": {}}));
        mesh.split(&[node]);
        mesh.ask(node, "car/shadow/name/old/delete", "");
        assert_eq!(mesh.use_names(node, 0..200), 199);
        mesh.split(&[]);
        mesh.wait(1_000);
        assert_eq!(mesh.ask(1, "car/shadow/name/old/get", "")["code"], 404);
        assert_eq!(mesh.use_names(node, 200..201), 1);
    }
}

#[test]
fn a_vehicle_with_costly_requests_delays_another_by_one_step() {
    let mut mesh = Mesh::new(0, 1);
    let fields = Value::from_iter((0..700).map(|it| (it.to_string(), 1)));
    mesh.report(0, fields);
    mesh.published.clear();
    let requests = std::iter::repeat_n("car/shadow/get", 128).chain(["van/shadow/get"]);
    for request in Vec::from_iter(requests.map(|it| mesh.request(it, ""))) {
        mesh.nodes[0].things.request(request, Millis(mesh.now));
    }
    mesh.wait(10);
    assert_eq!(mesh.take(0, "van/shadow/get/rejected").len(), 1);
    let bytes: usize = mesh.take(0, "accepted").iter().map(|it| it.to_string().len()).sum();
    assert!((1..600_000).contains(&bytes), "{bytes}");
}

#[test]
fn a_change_from_another_region_is_repeated_as_a_delta_while_a_subscription_spreads() {
    let mut mesh = Mesh { far: Some(0), ..Mesh::default() }.with(2, 1);
    mesh.connect(2, "car");
    for (node, wait, deltas) in [(1, 0, 0), (0, 0, 1), (0, 5_000, 0)] {
        mesh.wait(wait);
        mesh.ask(node, "car/shadow/update", json!({"state": {"desired": {"a": mesh.now}}}));
        assert_eq!(mesh.take(2, "delta").len(), deltas, "node {node} after {wait} ms");
    }
}

#[test]
fn security_a_change_beyond_a_grant_is_taken_only_once_it_is_granted() {
    let mut mesh = Mesh::new(1, 1);
    mesh.ungranted = Some("car");
    mesh.connect(1, "car");
    mesh.report(1, json!({"a": 1}));
    mesh.ask(1, "van/shadow/update", json!({"state": {}}));
    assert_eq!(mesh.reported(0), 404);
    assert_eq!(mesh.ask(0, "van/shadow/get", "")["version"], 1);
    mesh.ungranted = None;
    mesh.split(&[1]);
    mesh.split(&[]);
    assert_eq!(mesh.reported(0), json!({"a": 1}));
}

#[test]
fn a_first_regional_node_is_not_complete_because_a_link_has_ended() {
    let mut mesh = Mesh::default();
    mesh.nodes.push(mesh.start(0, None));
    let (unit, members) =
        (NodeKey(9), Members { is_regional: true, has_joined: true, ..<_>::default() });
    mesh.nodes[0].things.handle_link_up(unit, (false, true), Millis(0));
    mesh.nodes[0].things.set_members(members);
    let now = mesh.time();
    mesh.nodes[0].things.step(now, false);
    mesh.nodes[0].things.handle_link_down(unit);
    while mesh.nodes[0].things.poll_output().is_some() {}
    mesh.nodes[0].things.handle_commit(true, now.mono);
    mesh.wait(100);
    assert!(!mesh.nodes[0].things.overview().is_complete);
    mesh.nodes[0].things.set_members(members);
    mesh.wait(100);
    assert!(mesh.nodes[0].things.overview().is_complete);
}
