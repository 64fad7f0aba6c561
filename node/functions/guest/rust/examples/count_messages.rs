//! Counts the messages at a node, and publishes each interval's count to `counts/<node>`.
//!
//! ```sh
//! verge fn deploy count_messages.wasm --on 'car/#' --every 10s --publish 'counts/+'
//! ```

#![forbid(unsafe_code)]

use verge_guest::{Error, Qos, Trigger, kv};

const COUNT: &[u8] = b"count";

verge_guest::function!(call);

fn call() -> Result<(), Error> {
    // A static variable would be lost whenever the node drops the instance.
    let count =
        kv::get(COUNT).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes);
    match verge_guest::trigger() {
        Trigger::Message | Trigger::Event | Trigger::Rule => {
            kv::set(COUNT, &(count + 1).to_le_bytes(), 0)
        }
        Trigger::Timer if count == 0 => Ok(()),
        Trigger::Timer => {
            // If the publish is refused, the call fails and the node restores the count.
            kv::delete(COUNT);
            let topic = format!("counts/{}", verge_guest::node());
            verge_guest::publish(&topic, count.to_string().as_bytes(), Qos::AtLeastOnce)
        }
    }
}
