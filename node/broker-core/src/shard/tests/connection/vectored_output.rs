//! Large payloads, which outputs share.

use verge_mqtt_proto::ReasonCode;

use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{post, v5, want};

/// Bytes of a payload that is shared.
const MAP_BYTES: usize = 8_000;

fn map() -> &'static str {
    "m".repeat(MAP_BYTES).leak()
}

#[test]
fn a_large_payload_is_in_memory_once_on_whatever_streams_it_waits() {
    let (mut bed, map) = (Bed::new(1), map());
    let [car, bus, lamp] = ["car", "bus", "lamp"].map(|id| bed.connect(&v5(id)));
    let data = bed.open_data(bus, 4);
    bed.send(car, car.subscribe(1, want("map", 0)));
    bed.send_on(data, bus.subscribe(1, want("map", 0)));
    bed.reading = false;
    bed.send(lamp, lamp.publish(post("map", map)));
    let head = 9;
    assert_eq!(bed.shards[0].output_memory(&[car.conn, bus.conn]), [head + MAP_BYTES / 2; 2]);
    assert_eq!(bed.shards[0].output_memory(&[bus.conn]), [head + MAP_BYTES], "alone it has all");

    bed.read_all();
    bed.stall(data, false);
    let publish = format!("publish map {map:?}");
    bed.expect(car, &["connack present=0", "suback 1 [0]", &publish]);
    bed.expect_on(data, &["suback 1 [0]", &publish]);
    assert_eq!(bed.shards[0].output_memory(&[car.conn, bus.conn]), [0, 0]);
}

#[test]
fn a_shared_payload_comes_before_the_end_of_its_stream_or_connection() {
    let (mut bed, map) = (Bed::new(1), map());
    let [car, lamp] = ["car", "lamp"].map(|id| bed.connect(&v5(id)));
    let data = bed.open_data(car, 4);
    bed.send(car, car.subscribe(1, want("map", 0)));
    bed.send_on(data, car.subscribe(1, want("map", 0)));
    bed.reading = false;
    bed.send(lamp, lamp.publish(post("map", map)));
    let publish = format!("publish map {map:?}");
    bed.finish(data);
    bed.expect_on(data, &["suback 1 [0]", &publish, "fin"]);
    bed.send(car, car.disconnect(ReasonCode::Success));
    bed.expect(car, &["connack present=0", "suback 1 [0]", &publish, "closed"]);
}
