//! What was in memory while the store took nothing is stored afterwards.

use std::time::Duration;

use verge_storage::StoreError;

use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{post, v5, want};

#[test]
fn sessions_are_written_again_after_a_failure_and_leave_memory_then() {
    let mut bed = Bed::new(1);
    let sub = bed.connect(&v5("sub").persistent());
    bed.got(sub);
    bed.store.fail_next(StoreError::Full { detail: "for a moment".into() });
    bed.send(sub, sub.subscribe(1, want("t", 1)));
    bed.expect(sub, &["disconnect Implementation specific error", "closed"]);
    bed.wait(Duration::from_millis(1_500));
    let mut bed = bed.crash();
    let publisher = bed.connect(&v5("pub"));
    bed.send(publisher, publisher.publish(post("t", "m").q1(1)));
    let sub = bed.connect(&v5("sub").persistent());
    bed.expect(sub, &["connack present=1", "publish t q1 id=16385 \"m\""]);

    bed.store.fail_next(StoreError::Full { detail: "again".into() });
    bed.send(publisher, publisher.publish(post("t", "refused").q1(2)));
    bed.lose(sub);
    bed.lose(publisher);
    bed.wait(Duration::from_secs(10));
    assert_eq!(bed.shards[0].sessions.len(), 0, "the disk says all of it");
}
