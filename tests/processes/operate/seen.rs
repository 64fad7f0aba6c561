//! `verge ctl nodes`, `sessions` and `handovers`, and the metrics of the same.

use serde_json::Value;
use verge_mqtt_proto::QoS;

use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::until;

fn member(node: &Node, name: &str) -> Value {
    let members = node.list("members");
    members.into_iter().find(|member| member["node_id"] == name).expect("a member")
}

fn metrics(node: &Node) -> String {
    node.answer("/metrics").1
}

#[test]
fn operators_see_links_custody_sessions_and_handovers() {
    let site = Site::new();
    let region = site.mesh_node("region", "regional", &[]).with(["handover.linger=1s"]).started();
    let a = site.mesh_node("a", "rsu", &[&region]).with(["handover.linger=1s"]).started();
    let mut b = site.mesh_node("b", "rsu", &[&region]).with(["handover.linger=1s"]).started();
    linked(&[&region, &a, &b]);

    links_are_shown(&a);
    custody_is_shown_until_the_node_is_back(&a, &mut b);
    linked(&[&region, &a, &b]);
    sessions_are_found_from_everywhere(&region, &a, &b);
}

fn links_are_shown(a: &Node) {
    let to_b = member(a, "b");
    assert_eq!(to_b["state"], "alive");
    assert!(to_b["since"].as_str().is_some_and(|since| since.ends_with('Z')), "{to_b}");
    let links = to_b["links"].as_array().expect("links");
    assert_eq!(links.iter().map(|link| &link["kind"]).collect::<Vec<_>>(), ["fast", "bulk"]);
    for link in links {
        assert!(link["rtt_ms"].as_f64().is_some_and(|rtt| rtt > 0.0), "{link}");
        assert!(link["sent_packets"].as_u64().is_some_and(|sent| sent > 0), "{link}");
        assert_eq!(link["lanes"].as_array().map(Vec::len), Some(2), "{link}");
    }
    until("nothing of the routes and the registry is owed", || {
        member(a, "b")["lag"]["route_operations"] == 0
    });
    let text = metrics(a);
    for sample in [
        "verge_mesh_member_up{peer=\"b\"} 1\n",
        "verge_mesh_member_state{peer=\"b\",state=\"alive\"} 1\n",
        "verge_link_up{peer=\"b\",link=\"bulk\"} 1\n",
        "verge_link_rtt_seconds{peer=\"b\",link=\"fast\"} 0.",
        "verge_link_lane_sent_bytes_total{peer=\"b\",lane=\"control\"} ",
        "verge_mesh_route_lag_operations{peer=\"region\"} 0\n",
    ] {
        assert!(text.contains(sample), "{sample}\n{text}");
    }
    let table = a.ctl(["nodes"]);
    assert!(table.lines().any(|line| line.starts_with("b ") && line.contains("ms")), "{table}");
    assert!(table.lines().any(|line| line.contains("alive, this node")), "{table}");
}

fn custody_is_shown_until_the_node_is_back(a: &Node, b: &mut Node) {
    let mut sub = Client::v5("sub");
    sub.connect(b.mqtt);
    sub.subscribe("kept/#", QoS::AtLeastOnce);
    routed(a, "kept/#", b);
    b.kill();
    let mut publisher = Client::v5("pub");
    publisher.connect(a.mqtt);
    for number in 1..=20 {
        publisher.publish("kept/x", &number.to_string(), QoS::AtLeastOnce);
    }
    publisher.settle();
    until("what is kept for b is shown", || {
        let kept = member(a, "b")["custody"][0].clone();
        kept["messages"] == 20
            && kept["bytes"].as_u64().is_some_and(|bytes| bytes > 20 * 10)
            && kept["oldest_ms"].is_u64()
    });
    until("b is seen to be down", || {
        let b = member(a, "b");
        (b["state"] == "suspect" || b["state"] == "down") && b["links"] == serde_json::json!([])
    });
    let text = metrics(a);
    assert!(text.contains("verge_custody_messages{peer=\"b\",class="), "{text}");
    assert!(text.contains("verge_link_up{peer=\"b\",link=\"fast\"} 0\n"), "{text}");
    assert!(a.ctl(["nodes"]).contains(":20/"), "{}", a.ctl(["nodes"]));
    b.start();
    until("b has custody", || member(a, "b")["custody"] == serde_json::json!([]));
    assert!(!metrics(a).contains("verge_custody_messages{"), "nothing is kept any more");
}

fn sessions_are_found_from_everywhere(region: &Node, a: &Node, b: &Node) {
    let mut vehicle = Client::v5("vehicle");
    vehicle.connect(a.mqtt);
    vehicle.subscribe("commands/#", QoS::AtLeastOnce);
    for node in [region, a, b] {
        until("the session is known", || node.status("/api/v1/sessions/vehicle") == Some(200));
        // An answer is incomplete if a home misses the lookup's deadline.
        let mut found = Value::Null;
        until("every home answers and the owner is known", || {
            found = node.get("/api/v1/sessions/vehicle");
            found["complete"] == true && found["owner"]["node"] == "a"
        });
        assert_eq!(found["homes"].as_array().map(Vec::len), Some(3), "{found}");
        assert_eq!(found["owner"]["admin"], a.admin.to_string());
    }
    until("its subscription is known", || {
        b.get("/api/v1/sessions/vehicle")["subscriptions"] == serde_json::json!(["commands/#"])
    });
    assert_eq!(b.status("/api/v1/sessions/nobody"), Some(404));
    assert!(b.ctl(["sessions", "vehicle"]).contains("owner          a\n"));

    vehicle.disconnect();
    vehicle.connect(b.mqtt);
    until("the handover is listed where the session is now", || {
        let listed = b.list("handovers");
        let mut of = listed.iter().filter(|entry| entry["client"] == "vehicle");
        of.any(|entry| {
            (&entry["side"], &entry["from"], &entry["to"])
                == (&"taking".into(), &"a".into(), &"b".into())
                && entry["served_after_ms"].is_u64()
        })
    });
    let table = b.ctl(["handovers"]);
    assert!(table.lines().any(|line| line.starts_with("vehicle ")), "{table}");
    until("it has ended on both sides", || {
        let ended = |node: &Node, how: &str| {
            let listed = node.list("handovers");
            listed.iter().any(|entry| entry["client"] == "vehicle" && entry["state"] == how)
        };
        ended(a, "given") && ended(b, "imported")
    });
    assert_eq!(b.metric("verge_handover_served_seconds_count", ""), 1);
    assert_eq!(b.metric("verge_handover_imported_seconds_count", ""), 1);
    let document = b.get("/openapi.json");
    assert!(document["paths"]["/api/v1/sessions/{client}"]["get"].is_object());
}
