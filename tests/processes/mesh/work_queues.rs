//! Work queues, with real nodes.

use std::net::Ipv4Addr;
use std::ops::Range;

use serde_json::{Value, json};
use verge_mqtt_proto::{AckKind, QoS, ReasonCode};

use super::relay::{Relay, Way};
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::programs::output_of;
use crate::site::Site;
use crate::time::{millis, until};

const ISSUERS: &str = "settings.issuers=head";

#[test]
fn five_workers_are_scaled_to_none_and_then_to_one_at_another_node() {
    let site = Site::new();
    let [mut head, mut a, b] = mesh(&site);
    declare(&head, json!({"prefetch": 5}));
    let forms = ["$queue/work/jobs/#", "$queue/work", "$share/work/jobs/#"];
    let mut five: Vec<_> = (0..5).map(|it| worker(&a, &format!("w{it}"), forms[it % 3])).collect();
    shows(&b, "workers", 5);
    publish(&b, 0..200);
    let shares = work(&mut five, 200);
    assert!(shares.iter().all(|it| !it.is_empty()), "{shares:?}");
    assert_eq!(sorted(&shares), Vec::from_iter(0..200));
    shows(&head, "delivered", 200);

    publish(&b, 200..400);
    shows(&head, "inflight", 25);
    five.iter_mut().for_each(Client::vanish);
    publish(&a, 400..1_000);
    until("the regional node has the backlog", || {
        let queue = head.get("/api/v1/queues/work");
        queue["nodes"]["head"]["waiting"] == 800 && queue["inflight"] == 0
    });
    assert_eq!(head.get("/api/v1/ledger")["holders"]["by_messages"][0]["client"], "$queue/work");
    a.kill();
    head.kill();
    head.start();
    assert_eq!(sorted(&work(&mut [worker(&b, "last", forms[0])], 800)), Vec::from_iter(200..1_000));
    until("nothing is held", || head.get("/api/v1/ledger")["held"] == 0);
    [head, b].iter().for_each(Node::balances);
}

#[test]
fn each_side_of_a_cut_works_on_what_it_holds_and_leases_return() {
    let site = Site::new();
    let mut nodes = [("head", "regional"), ("rsu", "rsu")]
        .map(|(name, role)| site.mesh_node(name, role, &[]).with([ISSUERS]));
    let relay = Relay::new(
        nodes.iter().map(Node::mesh_addr).collect(),
        &[Ipv4Addr::LOCALHOST.into(); 2],
        1,
    );
    nodes[1].args(["--join", &relay.front(0).to_string()]);
    for (index, node) in nodes.iter_mut().enumerate() {
        node.args(["--set", &format!("mesh.advertise={}", relay.front(index))]);
        node.start();
    }
    let [head, unit] = &nodes;
    linked(&[head, unit]);
    declare(head, json!({"attempts_max": 1}));
    let far = worker(unit, "far", "$queue/work");
    publish(head, 0..5);
    until("the far worker was sent them", || unit.metric("verge_messages_sent_total", "") == 5);
    relay.around(1, Way::CUT);
    publish(unit, 5..10);
    assert_eq!(sorted(&work(&mut [far], 10)), Vec::from_iter(0..10));
    assert_eq!(sorted(&work(&mut [worker(head, "near", "$queue/work")], 5)), Vec::from_iter(0..5));
}

#[test]
fn dead_letters_are_listed_and_replayed_from_any_node() {
    let site = Site::new();
    let [head, a, b] = mesh(&site);
    head.ctl(["queues", "add", "work", "jobs/#", "--attempts-max", "3", "--retry-delay", "10ms"]);
    for (filter, number, attempts) in [("$queue/work", 1, 3), ("$share/work/jobs/#", 2, 1)] {
        let mut refusing = [worker(&b, "refusing", filter)];
        refusing[0].answer = ReasonCode::UnspecifiedError;
        publish(&a, number..number + 1);
        assert_eq!(work(&mut refusing, attempts), [vec![number; attempts]]);
        until("it is a dead letter", || head.metric("verge_work_queue_dead_letters", "") == number);
        refusing[0].unsubscribe(&[filter]);
        shows(&head, "workers", 0);
    }
    shows(&head, "dead_letters", 2);
    let letters = b.list("dead-letters/queues/work");
    assert_eq!(
        json!([letters[0]["payload"], letters[0]["reason"], letters[0]["attempts"]]),
        json!(["1", "refused", 3])
    );
    assert!(head.answer("/readyz").1.contains("work queue work has dead letters: 2"));
    b.ctl(["queues", "discard", "work", letters[0]["id"].as_str().unwrap()]);
    b.ctl(["queues", "replay", "work", "--all"]);
    assert_eq!(work(&mut [worker(&a, "good", "$queue/work")], 1), [[2]]);
    shows(&head, "dead_letters", 0);
    [head, a, b].iter().for_each(Node::balances);
}

#[test]
fn a_worker_that_hangs_is_disconnected_and_another_gets_its_messages() {
    let site = Site::new();
    let node = site.node("one").started();
    declare(&node, json!({"ack_timeout": "2s"}));
    let mut hung = worker(&node, "hung", "$queue/work");
    publish(&node, 0..3);
    shows(&node, "failed", 1);
    assert_eq!(sorted(&work(&mut [worker(&node, "next", "$queue/work")], 3)), [0, 1, 2]);
    until("it is disconnected", || {
        hung.work(millis(10));
        !hung.is_connected()
    });
}

#[test]
fn a_full_queue_refuses_and_a_backup_has_what_it_took() {
    let site = Site::new();
    let mut node = site.node("one").started();
    declare(&node, json!({"messages_max": 3}));
    assert_eq!(publish(&node, 0..5), [ReasonCode::QuotaExceeded; 2]);
    assert!(node.answer("/readyz").1.contains("work queue work is 100% full"));
    let [backup, data] = ["backup", "one.data"].map(|it| site.path(it).display().to_string());
    output_of(&mut site.verge(["backup", &backup, "--admin", &node.admin.to_string()]));
    node.kill();
    std::fs::remove_dir_all(&data).unwrap();
    output_of(&mut site.verge(["restore", &backup, "--data-dir", &data]));
    node.start();
    let mut old = Client::v4("qos0");
    old.connect(node.mqtt);
    old.subscribe("$queue/work", QoS::AtMostOnce);
    assert_eq!(work(&mut [old], 3), [[0, 1, 2]]);
    shows(&node, "delivered", 3);
}

#[test]
fn earlier_subscribers_join_a_new_queue_and_other_filters_keep_their_meaning() {
    let site = Site::new();
    let node = site.node("one").started();
    let mut early =
        [worker(&node, "a", "$queue/work/jobs/#"), worker(&node, "b", "$share/work/jobs/#")];
    declare(&node, json!({}));
    let mut plain = [worker(&node, "plain", "$queue/jobs/#")];
    shows(&node, "workers", 2);
    publish(&node, 0..10);
    assert_eq!(sorted(&work(&mut early, 10)), Vec::from_iter(0..10));
    assert_eq!(work(&mut plain, 10), [Vec::from_iter(0..10)]);
    node.ctl(["queues", "delete", "work"]);
    early[0].unsubscribe(&["$queue/work/jobs/#"]);
    publish(&node, 10..12);
    assert_eq!(work(&mut early, 2), [vec![], vec![10, 11]]);
    assert_eq!(node.list("subscriptions").len(), 2);
}

#[test]
fn a_group_on_a_topic_with_the_queue_s_name_keeps_it_and_an_automatic_subscription_joins() {
    let site = Site::new();
    let node =
        site.node("one").with(["auto_subscribe=[{filter='$queue/${clientid}', qos=1}]"]).started();
    let mut old = [worker(&node, "old", "$queue/work")];
    declare(&node, json!({}));
    publish(&node, 0..3);
    old[0].publish("work", "7", QoS::AtLeastOnce);
    assert_eq!(work(&mut old, 1), [[7]]);
    assert_eq!(work(&mut [worker(&node, "work", "other")], 3), [[0, 1, 2]]);
}

#[test]
fn security_a_worker_needs_permission_for_the_declared_filter() {
    let site = Site::new();
    let acl = site.path("acl");
    std::fs::write(&acl, "topic readwrite work/#\n").unwrap();
    let node = site.node("one").with([&*format!("authz.acl_file={}", acl.display())]).started();
    let mut early = worker(&node, "early", "$queue/work/jobs/#");
    declare(&node, json!({}));
    for filter in
        ["$queue/work", "$queue/work/jobs/#", "$share/work/jobs/#", "$share/$queue:work/jobs/#"]
    {
        assert_eq!(
            early.subscribe(filter, QoS::AtLeastOnce),
            ReasonCode::NotAuthorized,
            "{filter}"
        );
    }
    assert_eq!(node.get("/api/v1/queues/work")["workers"], 0);
}

#[test]
fn a_tenant_s_queue_collects_shadow_traffic_only_if_its_filter_names_that() {
    let site = Site::new();
    let mqtt = crate::ports::free();
    let toml = format!(
        "things.enabled = true\nlisteners = [{{url = 'tcp://{mqtt}', mountpoint = 'acme/'}}]"
    );
    let node = site.configured("one", mqtt, &toml).started();
    node.ctl(["queues", "add", "all", "acme/#"]);
    node.ctl(["queues", "add", "work", "acme/$aws/#"]);
    for _ in 0..10 {
        node.post("/things/acme%2Fcar/shadow", &json!({"state": {"reported": {"a": 1}}}));
    }
    publish(&node, 0..3);
    shows(&node, "waiting", 20);
    assert_eq!(node.get("/api/v1/queues/all")["waiting"], 3);
}

#[test]
fn security_a_worker_that_may_not_read_a_topic_costs_its_messages_nothing() {
    let site = Site::new();
    let acl = site.path("acl.toml");
    let rule =
        "[[rules]]\npermission = 'deny'\naction = 'subscribe'\nclientid = 'van'\ntopic = 'jobs/1'";
    std::fs::write(&acl, rule).unwrap();
    let acl = format!("authz.acl_file={}", acl.display());
    let node = site.node("one").with(["authz.no_match=allow", &acl]).started();
    declare(&node, json!({"attempts_max": 1, "retry_delay": "10ms"}));
    let _van = worker(&node, "van", "$queue/work");
    publish(&node, 0..20);
    shows(&node, "denied", 20);
    assert!(node.answer("/readyz").1.contains("its workers may not read: 20"));
    let mut office = [worker(&node, "office", "$queue/work")];
    assert_eq!(sorted(&work(&mut office, 20)), Vec::from_iter(0..20));
    until("all are done", || {
        office[0].work(millis(10));
        let queue = node.get("/api/v1/queues/work");
        ["delivered", "denied", "failed", "dead_letters"].map(|it| &queue[it]) == [20, 0, 0, 0]
    });
    node.balances();
}

#[test]
fn a_worker_sees_its_attempt_and_extends_its_time() {
    let site = Site::new();
    let node = site.node("one").started();
    declare(&node, json!({"ack_timeout": "3s", "retry_delay": "1s"}));
    let mut slow = worker(&node, "slow", "$queue/work");
    slow.answer = ReasonCode::UnspecifiedError;
    publish(&node, 0..1);
    slow.next();
    slow.withheld = Some(Vec::new());
    slow.next();
    for _ in 0..10 {
        slow.publish("$queue/work/extend", "", QoS::AtLeastOnce);
        slow.settle();
        crate::time::pause(millis(500));
    }
    let unacknowledged = slow.withheld.take().unwrap();
    slow.answer = ReasonCode::Success;
    slow.acknowledge(AckKind::Puback, unacknowledged[0]);
    shows(&node, "delivered", 1);
    assert_eq!(slow.attempts, [1, 2]);
}

#[test]
fn a_node_that_does_not_know_the_queue_feeds_it_and_a_drain_moves_it() {
    let site = Site::new();
    let head = site.mesh_node("head", "regional", &[]).with([ISSUERS]).started();
    // Without issuers it refuses every setting.
    let unaware = site.mesh_node("unaware", "rsu", &[&head]).started();
    linked(&[&head, &unaware]);
    assert_eq!(declare(&head, json!({}))["unanswered"][0]["node_id"], "unaware");
    routed(&unaware, "$share/work/jobs/#", &head);
    publish(&unaware, 0..20);
    shows(&head, "waiting", 20);
    let unit = site.mesh_node("unit", "rsu", &[&head]).with([ISSUERS]).started();
    head.post("/api/v1/drain?stay=true", &json!({}));
    until("the node is empty", || head.get("/api/v1/drain")["empty"] == true);
    drop(head);
    assert_eq!(sorted(&work(&mut [worker(&unit, "w", "$queue/work")], 20)), Vec::from_iter(0..20));
}

#[test]
fn a_worker_for_one_message_takes_one_and_costs_the_others_nothing() {
    let site = Site::new();
    let node = site.node("one").started();
    declare(&node, json!({"attempts_max": 3}));
    publish(&node, 0..6);
    let url = format!("tcp://{}", node.mqtt);
    for number in 0..6 {
        let said = output_of(&mut site.verge([
            "sub",
            "--url",
            &url,
            "-t",
            "$queue/work",
            "-q",
            "1",
            "-C",
            "1",
        ]));
        assert_eq!(said.trim(), number.to_string());
        shows(&node, "inflight", 0);
    }
}

#[test]
fn an_acknowledgement_for_an_earlier_connection_completes_nothing() {
    let site = Site::new();
    let node = site.node("one").started();
    declare(&node, json!({}));
    let mut client = Client::v5("late");
    client.withheld = Some(Vec::new());
    client.connect(node.mqtt);
    client.subscribe("$queue/work", QoS::AtLeastOnce);
    publish(&node, 0..1);
    client.next();
    client.vanish();
    client.connect(node.mqtt);
    client.next();
    let ids = client.withheld.take().unwrap();
    client.acknowledge(AckKind::Puback, ids[0]);
    client.unsubscribe(&["other"]);
    assert_eq!(node.get("/api/v1/queues/work")["inflight"], 1);
    client.acknowledge(AckKind::Puback, ids[1]);
    shows(&node, "delivered", 1);
}

#[test]
fn neither_an_api_call_nor_a_failed_output_completes_a_message() {
    let site = Site::new();
    let mut node = site.node("one");
    node.args([
        "--config",
        &site.configure("one", "[[auto_subscribe]]\nfilter = '$share/work/jobs/#'\nqos = 1\n"),
    ]);
    node.start();
    declare(&node, json!({}));
    for _ in 0..9 {
        node.post("/api/v1/publish", &json!({"topic": "jobs/1", "payload": "job", "qos": 1}));
    }
    shows(&node, "waiting", 9);

    let node = site.node("two").started();
    declare(&node, json!({}));
    publish(&node, 0..9);
    let mut sub = site.verge([
        "sub",
        "--url",
        &format!("tcp://{}", node.mqtt),
        "-t",
        "$queue/work",
        "-q",
        "1",
    ]);
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    assert!(!sub.stdout(full).status().unwrap().success());
    shows(&node, "waiting", 9);
}

#[test]
fn a_worker_gets_no_copies_after_its_queue_is_declared_with_another_filter() {
    let site = Site::new();
    let node = site.node("one").started();
    node.ctl(["queues", "add", "work", "+/#"]);
    let mut client = worker(&node, "worker", "$queue/work");
    node.ctl(["queues", "delete", "work"]);
    declare(&node, json!({}));
    client.subscribe("$queue/work", QoS::AtLeastOnce);
    until("the first group is left", || node.list("subscriptions").len() == 1);
    publish(&node, 0..1);
    shows(&node, "inflight", 1);
}

fn mesh(site: &Site) -> [Node; 3] {
    let head = site.mesh_node("head", "regional", &[]).with([ISSUERS]).started();
    let [a, b] = ["a", "b"]
        .map(|it| site.mesh_node(it, "rsu", &[&head]).with([ISSUERS, "node.shards=2"]).started());
    linked(&[&head, &a, &b]);
    [head, a, b]
}

fn declare(node: &Node, mut fields: Value) -> Value {
    (fields["name"], fields["topic_filter"]) = (json!("work"), json!("jobs/#"));
    node.post("/api/v1/queues", &fields)
}

fn shows(node: &Node, field: &str, count: u64) {
    until(&format!("{field} is {count}"), || node.get("/api/v1/queues/work")[field] == count);
}

/// It has a persistent session, and acknowledges only in [`work`].
fn worker(node: &Node, name: &str, filter: &str) -> Client {
    let mut client = Client::v5(name).with_clean_start();
    client.connect(node.mqtt);
    assert_eq!(client.subscribe(filter, QoS::AtLeastOnce), ReasonCode::granted(QoS::AtLeastOnce));
    client
}

/// Returns the refusals.
fn publish(node: &Node, numbers: Range<u64>) -> Vec<ReasonCode> {
    let mut client = Client::v5(&format!("publisher-{}", node.name)).with_clean_start();
    (client.refused, client.session_expiry_secs) = (Some(Vec::new()), 0);
    client.connect(node.mqtt);
    for number in numbers {
        client.publish("jobs/1", &number.to_string(), QoS::AtLeastOnce);
        if number % 20 == 0 {
            client.settle();
        }
    }
    client.settle();
    client.refused.unwrap_or_default()
}

/// What each worker gets until they have so many together.
fn work(workers: &mut [Client], count: usize) -> Vec<Vec<u64>> {
    let mut got = vec![Vec::new(); workers.len()];
    until("the work is done", || {
        for (worker, got) in workers.iter_mut().zip(&mut got) {
            worker.work(millis(10));
            let messages = std::iter::from_fn(|| worker.take());
            got.extend(messages.map(|it| it.text().parse::<u64>().expect("a number")));
        }
        got.concat().len() >= count
    });
    got
}

fn sorted(shares: &[Vec<u64>]) -> Vec<u64> {
    let mut all = shares.concat();
    all.sort_unstable();
    all
}
