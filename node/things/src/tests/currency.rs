//! Which copies are used, what a vehicle reads at its next unit, and `version` as a lock.

use super::*;

/// A vehicle has reported at the unit, which is the second node, and has left it.
fn visited() -> Mesh {
    let mut mesh = Mesh::new(1, 1);
    mesh.connect(1, "car");
    mesh.report(1, json!({"a": 1}));
    mesh.leave(1, "car");
    mesh
}

#[test]
fn a_cached_copy_is_used_only_while_it_can_be_current() {
    for (change, wait, read) in [
        (None, 200_000, json!({"a": 1})),
        (None, 301_000, json!(500)),
        (Some("delete"), 0, json!(500)),
    ] {
        let mut mesh = visited();
        change.map(|verb| mesh.ask(0, &format!("car/shadow/{verb}"), ""));
        mesh.wait(wait);
        mesh.nodes[0].is_paused = true;
        mesh.connect(1, "car");
        assert_eq!(mesh.reported(1), read, "{change:?} {wait}");
    }
}

#[test]
fn a_unit_that_starts_behind_a_cut_uses_the_copies_of_its_last_minutes() {
    for (off_for, read) in [(10_000, json!({"a": 1})), (3_600_000, json!(500))] {
        let mut mesh = visited();
        mesh.connect(1, "car");
        mesh.split(&[1]);
        mesh.wait(400_000);
        (mesh.now, mesh.nodes[1].is_paused) = (mesh.now + off_for, true);
        mesh.restart(1, true);
        assert_eq!(mesh.reported(1), read);
    }
}

#[test]
fn no_cache_says_that_a_shadow_does_not_exist_and_its_delta_follows() {
    let mut mesh = visited();
    mesh.connect(1, "car");
    mesh.wait(2_000);
    let get = |mesh: &mut Mesh| mesh.ask(1, "car/shadow/name/limits/get", "")["code"].take();
    assert_eq!(get(&mut mesh), 404);
    mesh.wait(2_000);
    mesh.nodes[0].is_paused = true;
    assert_eq!(get(&mut mesh), 500);
    mesh.nodes[0].is_paused = false;
    mesh.split(&[1]);
    mesh.ask(0, "car/shadow/name/limits/update", json!({"state": {"desired": {"speed": 80}}}));
    assert_eq!(get(&mut mesh), 500);
    mesh.split(&[]);
    assert_eq!(mesh.take(1, "delta").pop().unwrap()["state"], json!({"speed": 80}));
}

#[test]
fn a_vehicle_reads_at_its_next_node_what_a_slow_one_has_accepted() {
    for regionals in 0..=4 {
        let last = regionals.max(2) + 1;
        for next in 0..last {
            let mut mesh = Mesh::new(regionals, last + 1 - regionals);
            mesh.connect(last, "car");
            mesh.nodes[last].delay = 700;
            mesh.report(last, json!({"door": "open"}));
            mesh.nodes[last].things.set_client("car", 1, None);
            mesh.nodes[next].things.set_client("car", 1, Some(Vec::new()));
            assert_eq!(mesh.reported(next), json!({"door": "open"}), "{regionals} {next}");
        }
    }
}

#[test]
fn of_the_requests_with_one_version_at_any_nodes_one_is_accepted() {
    for regionals in 0..=3 {
        let mut mesh = Mesh::new(regionals, 5 - regionals);
        mesh.nodes.iter_mut().for_each(|it| it.delay = 30);
        for version in 0..5 {
            mesh.published.clear();
            for node in (0..5).cycle().skip(version).take(version + 1) {
                let update = json!({"state": {"desired": {"by": node}}, "version": version});
                let request = mesh.request("car/shadow/update", update);
                mesh.nodes[node].things.request(request, Millis(mesh.now));
            }
            mesh.wait(1_000);
            let count = |end: &str| {
                mesh.published.iter().filter(|(_, topic, _)| topic.ends_with(end)).count()
            };
            assert_eq!([count("accepted"), count("rejected")], [1, version], "{regionals}");
        }
    }
}

#[test]
fn a_version_that_another_node_has_just_given_counts() {
    let mut mesh = Mesh::new(2, 0);
    mesh.nodes[0].delay = 500;
    mesh.report(0, json!({"a": 1}));
    let update = |version| json!({"state": {}, "version": version});
    assert_eq!(mesh.ask(1, "car/shadow/update", update(1))["version"], 2);
    mesh.report(0, json!({"a": 2}));
    assert_eq!(mesh.ask(1, "car/shadow/update", update(2))["code"], 409);
}

#[test]
fn a_copy_that_is_outdated_stays_so_through_a_restart() {
    let mut mesh = visited();
    mesh.ask(0, "car/shadow/delete", "");
    mesh.restart(1, true);
    assert_eq!(mesh.reported(1), 500);
}

#[test]
fn a_report_that_waits_at_a_slow_unit_replaces_no_later_one() {
    let mut mesh = Mesh::new(1, 2);
    mesh.nodes[1].delay = 700;
    mesh.nodes[1].things.set_client("car", 1, Some(Vec::new()));
    let report = json!({"state": {"reported": {"door": "open", "km": 7}}});
    let request = mesh.request("car/shadow/update", report);
    mesh.nodes[1].things.request(request, Millis(mesh.now));
    mesh.leave(1, "car");
    mesh.report(2, json!({"door": "locked"}));
    mesh.wait(3_000);
    assert_eq!(mesh.reported(0), json!({"door": "locked", "km": 7}));
}

#[test]
fn a_back_end_s_later_write_at_another_regional_node_wins_over_a_clock_that_is_ahead() {
    let mut mesh = Mesh::new(2, 0);
    mesh.nodes[0].delay = 400;
    for (node, doors, lead) in [(0, "unlocked", 60_000), (1, "locked", 0)] {
        let body = json!({"state": {"reported": {"doors": doors}}}).to_string();
        let (update, at) =
            (Operation::Update(String::new()), UnixMillis(mesh.time().wall.0 + lead));
        mesh.answer_to(node, Request::new("car".into(), update, body.into(), at));
    }
    mesh.wait(1_000);
    assert_eq!(mesh.reported(0), json!({"doors": "locked"}));
}
