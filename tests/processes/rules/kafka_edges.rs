//! What the Kafka sink and source do with a topic's configuration, and with a topic that changes.

use serde_json::json;

use super::kafka::{create_topic, python, with_topic};
use super::{configured, connected, rule, send, subscriber};
use crate::node::{linked, routed};
use crate::site::Site;
use crate::time::{SOON, millis, now, pause, until};

#[test]
fn a_compacted_topic_gets_framed_values_and_tombstones_and_no_record_that_it_would_refuse() {
    let (site, server) = (Site::new(), &with_topic());
    create_topic(
        server,
        "'c', 1, 1, config={'cleanup.policy': 'compact', 'max.message.bytes': '2000'}",
    );
    let sql = "SELECT payload.key AS k, payload.value AS v FROM 'up'";
    let toml = rule("r", sql, "{ type = 'sink', name = 'out' }");
    let node = configured(&site, site.mesh_node("origin", "rsu", &[]), &toml).started();
    let mut car = connected(&node, "car");
    for row in [
        json!({"key": "a", "value": "1"}),
        json!({"value": "no key"}),
        json!({"key": "b", "value": "x".repeat(3_000)}),
        json!({"key": "lacks its value"}),
        json!({"key": "a", "value": null}),
    ] {
        send(&mut car, "up", &row);
    }
    let toml = format!(
        "[[sinks]]\nname = 'out'\ntype = 'kafka'\nbrokers = ['{}']\ntopic = 'c'\nkey = '${{k}}'\n\
         value = '${{v}}'\nheaders = {{ h = '${{missing}}' }}\nschema_id = 258",
        server.addr
    );
    let cloud = configured(&site, site.cloud("cloud", &[&node]), &toml).started();
    until("all are settled", || cloud.metric("verge_sink_rows_total", "out") == 2);
    cloud.post("/api/v1/dead-letters/replay", &json!({"destination": "sink:out"}));
    assert_eq!(cloud.list("dead-letters").len(), 3);
    let read = r#"
consumer = k.Consumer({**server, "group.id": "test", "isolation.level": "read_uncommitted", "enable.partition.eof": True})
consumer.assign([k.TopicPartition("c", 0, k.OFFSET_BEGINNING)])
while not (record := consumer.poll(20)).error():
    print(record.key(), record.value(), record.headers() or None)
"#;
    assert_eq!(python(server, read), "b'a' b'\\x00\\x00\\x00\\x01\\x021' None\nb'a' None None\n");
}

#[test]
fn a_source_follows_added_partitions_a_topic_made_again_and_a_node_that_is_gone() {
    let (site, server) = (Site::new(), &with_topic());
    let produce = |partition: u32, values: &str| {
        let each = format!("p.produce('t', value, 'car', partition={partition})");
        python(
            server,
            &format!(
                "p = k.Producer(server)\nfor value in '{values}': {each}\nassert p.flush(20) == 0"
            ),
        );
    };
    let administer = |call: &str| {
        let code = format!(
            "admin = k.admin.AdminClient(server)\nfor it in admin.{call}.values(): it.result()"
        );
        python(server, &code)
    };
    let node = site.mesh_node("region", "regional", &[]).started();
    let mut car = subscriber(&node, "car", "cmd/car");
    let toml = format!(
        "[[bridges]]\nname = 'mesh'\nurl = 'tcp://{}'\nfallback_urls = ['tcp://{}']\ntopic = 'cmd/${{key}}'\n\
         [[sources]]\nname = 'commands'\nbrokers = ['{}']\ntopics = ['t']\nbridge = 'mesh'\n",
        crate::ports::free(),
        node.mqtt,
        server.addr
    );
    let _cloud = configured(&site, site.cloud("cloud", &[&node]), &toml).started();
    let mut receives = |values: &str| {
        let mut got = String::new();
        while got != values {
            // Delivery is at least once.
            got.extend(car.next().text().chars().filter(|it| values.contains(*it)));
            assert!(values.starts_with(&got), "{got} instead of {values}");
        }
    };
    produce(0, "abc");
    receives("abc");
    administer("create_partitions([k.admin.NewPartitions('t', 2)])");
    produce(1, "d");
    receives("d");
    administer("delete_topics(['t'])");
    create_topic(server, "'t', 1, 1");
    produce(0, "efghi");
    receives("efghi");
}

#[test]
fn a_source_whose_offsets_are_gone_publishes_no_old_command() {
    let (site, server) = (Site::new(), &with_topic());
    let produce = |value: &str| {
        python(
            server,
            &format!(
                "p = k.Producer(server)\np.produce('t', '{value}', 'car')\nassert p.flush(20) == 0"
            ),
        );
    };
    let node = site.mesh_node("region", "regional", &[]).started();
    let mut car = subscriber(&node, "car", "cmd/car");
    let toml = format!(
        "[[bridges]]\nname = 'mesh'\nurl = 'tcp://{}'\ntopic = 'cmd/${{key}}'\n\
         [[sources]]\nname = 'commands'\nbrokers = ['{}']\ntopics = ['t']\nbridge = 'mesh'\n",
        node.mqtt, server.addr
    );
    let mut cloud = configured(&site, site.cloud("cloud", &[&node]), &toml).started();
    produce("old");
    assert_eq!(car.next().text(), "old");
    until("it is settled", || cloud.metric("verge_source_results_total", "published") == 1);
    assert!(cloud.terminate().success());
    let forget = "admin = k.admin.AdminClient(server)\nadmin.delete_consumer_groups(['verge-commands'])['verge-commands'].result()";
    python(server, forget);
    produce("new");
    cloud.start();
    assert_eq!(car.next().text(), "new");
}

#[test]
fn a_failed_node_of_a_source_delivers_no_command_after_a_newer_one_and_none_is_lost() {
    let (site, server) = (Site::new(), &with_topic());
    let produce = |values: &str| {
        let each = format!("for value in '{values}': p.produce('t', value, 'car')");
        python(server, &format!("p = k.Producer(server)\n{each}\nassert p.flush(20) == 0"))
    };
    let mut first = site.mesh_node("first", "regional", &[]).started();
    let mut second = site.mesh_node("second", "regional", &[&first]).started();
    let third = site.mesh_node("third", "regional", &[&first]).started();
    linked(&[&first, &second, &third]);
    let toml = format!(
        "[[bridges]]\nname = 'mesh'\nurl = 'tcp://{}'\nfallback_urls = ['tcp://{}']\ntopic = 'cmd/${{key}}'\n\
         [[sources]]\nname = 'commands'\nbrokers = ['{}']\ntopics = ['t']\nbridge = 'mesh'\n",
        first.mqtt, third.mqtt, server.addr
    );
    let mut car = subscriber(&second, "car", "cmd/car");
    routed(&first, "cmd/car", &second);
    routed(&third, "cmd/car", &second);
    let cloud = configured(&site, site.cloud("cloud", &[&third]), &toml).started();
    let published = || cloud.metric("verge_source_results_total", "published");
    produce("1");
    assert_eq!(car.next().text(), "1");
    car.disconnect();

    // Only the first node has these when it ends.
    pause(millis(500));
    second.kill();
    produce("23");
    until("they are acknowledged", || published() == 3);
    first.kill();
    produce("4");
    until("the next node has the newest", || published() == 4);
    second.start();
    assert!(car.connect_patiently(second.mqtt));
    let mut got = String::new();
    while !got.ends_with('4') {
        got.push_str(car.next().text());
    }
    assert_eq!(got, "234");

    // The session remembers them at its next node.
    car.disconnect();
    assert!(car.connect_patiently(third.mqtt));
    first.start();
    send(&mut connected(&first, "desk"), "cmd/car", &json!(5));
    assert_eq!(car.next().text(), "5");
    car.work(millis(1_000));
    assert!(car.take().is_none());
}

#[test]
#[ignore = "slow: make soak"]
fn a_source_stays_with_a_stalled_node_that_may_still_publish_its_command() {
    let (site, server) = (Site::new(), &with_topic());
    let produce = |value: &str| {
        let each = format!("p.produce('t', '{value}', 'car')");
        python(server, &format!("p = k.Producer(server)\n{each}\nassert p.flush(20) == 0"))
    };
    let first = site.mesh_node("first", "regional", &[]).started();
    let second = site.mesh_node("second", "regional", &[&first]).started();
    linked(&[&first, &second]);
    let toml = format!(
        "[[bridges]]\nname = 'mesh'\nurl = 'tcp://{}'\nfallback_urls = ['tcp://{}']\ntopic = 'cmd/${{key}}'\n\
         [[sources]]\nname = 'commands'\nbrokers = ['{}']\ntopics = ['t']\nbridge = 'mesh'\n",
        first.mqtt, second.mqtt, server.addr
    );
    let mut car = subscriber(&second, "car", "cmd/car");
    let cloud = configured(&site, site.cloud("cloud", &[&second]), &toml).started();
    produce("1");
    assert_eq!(car.next().text(), "1");
    car.work(millis(500));

    first.signal("STOP");
    ["2", "3"].into_iter().for_each(|it| drop(produce(it)));
    // Long enough for the acknowledgement and the next connection to time out.
    let end = now() + millis(35_000);
    while now() < end {
        car.work(millis(500));
    }
    assert_eq!(cloud.metric("verge_source_up", "commands"), 0);
    first.signal("CONT");
    let mut got = Vec::new();
    let end = now() + millis(15_000);
    while now() < end || !got.iter().any(|it| it == "3") {
        assert!(now() < end + SOON, "{got:?}");
        car.work(millis(100));
        got.extend(std::iter::from_fn(|| car.take()).map(|it| it.text().to_owned()));
    }
    got.dedup();
    assert_eq!(got, ["2", "3"]);
}

#[test]
fn a_sink_notices_under_its_producer_that_its_topics_were_made_again() {
    let (site, subject) = (Site::new(), super::kafka::sink_of(with_topic(), &[]));
    let toml = rule("r", "SELECT payload.n AS n FROM 'up'", "{ type = 'sink', name = 'out' }");
    let node = configured(&site, site.mesh_node("origin", "rsu", &[]), &toml).started();
    let toml = format!("[[sinks]]\nname = 'out'\n{}", subject.config);
    let cloud = configured(&site, site.cloud("cloud", &[&node]), &toml).started();
    let mut car = connected(&node, "car");
    (1..=5).for_each(|n| send(&mut car, "up", &json!({ "n": n })));
    until("they are written", || cloud.metric("verge_sink_rows_total", "out") == 5);
    cloud.signal("STOP");
    let delete = "admin = k.admin.AdminClient(server)\n\
        for it in admin.delete_topics(['t', 'verge_progress_out']).values(): it.result()";
    python(&subject.server, delete);
    create_topic(&subject.server, "'t', 1, 1");
    create_topic(
        &subject.server,
        "'verge_progress_out', 1, 1, config={'cleanup.policy': 'compact'}",
    );
    cloud.signal("CONT");
    send(&mut car, "up", &json!({"n": 6}));
    subject.has_all_up_to(6);
    assert_eq!(cloud.metric("verge_sink_lost_rows_total", "out"), 5);
}
