//! A session is sent each command once.

use std::time::Duration;

use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, post, v5, want};

/// Publishes the commands with these offsets, and returns the lines of what the car is sent.
fn publish(bed: &mut Bed, car: Client, offsets: impl IntoIterator<Item = u32>) -> Vec<String> {
    let source = bed.connect(&v5("source"));
    for offset in offsets {
        let id: &str = format!("s/t/0/{offset}/1").leak();
        let properties = vec![("kept", "1"), ("verge-command-id", id)].leak();
        bed.send(source, source.publish(post("cmd", "go").q1(1).saying(properties)));
    }
    bed.got(car)
}

#[test]
fn a_copy_is_dropped_while_it_is_remembered_and_long_after_a_newer_one() {
    let mut bed = Bed::new(1);
    let car = bed.connect(&v5("car").persistent());
    bed.send(car, car.subscribe(1, want("cmd", 0)));
    bed.got(car);
    let got = publish(&mut bed, car, [2, 3, 2, 3]);
    assert!(got.len() == 2 && !got[0].contains("verge-command-id"), "{got:?}");
    // It may be the only copy, from a node that has just returned.
    assert_eq!(publish(&mut bed, car, [1]).len(), 1);

    let mut bed = bed.crash();
    let car = bed.connect(&v5("car").persistent());
    bed.got(car);
    assert_eq!(publish(&mut bed, car, [3, 4]).len(), 1);
    bed.wait(Duration::from_secs(11));
    assert_eq!(publish(&mut bed, car, [0, 5]).len(), 1);
}
