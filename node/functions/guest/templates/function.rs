//! Counts messages, also across restarts, and publishes each new total to `counts/total`.

use verge_guest::{Error, Qos, kv};

verge_guest::function!(call);

fn call() -> Result<(), Error> {
    let stored = kv::get(b"total").and_then(|bytes| bytes.try_into().ok());
    let total = stored.map_or(0, u64::from_le_bytes) + 1;
    kv::set_durable(b"total", &total.to_le_bytes(), 0)?;
    verge_guest::log("counted a message");
    verge_guest::publish("counts/total", total.to_string().as_bytes(), Qos::AtLeastOnce)
}
