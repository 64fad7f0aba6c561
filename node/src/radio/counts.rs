//! What a radio has passed on and dropped, and what keeps it from working.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use verge_broker_core::shared::NodeShared;
use verge_service::admin::metrics::family;

/// What became of a datagram from a radio.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Received {
    Published,
    OtherSender,
    TooLarge,
    UnknownFraming,
    OverRate,
    /// The node does not take it: it is behind, stops, or refuses the radio.
    Unavailable,
}

const RECEIVED: [&str; 6] =
    ["published", "other_sender", "too_large", "unknown_framing", "over_rate", "unavailable"];

/// What became of a message for a radio. The shard counts those that are too old.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    Done,
    TooLarge,
    OverRate,
    FromRadio,
    Failed,
}

const SENT: [&str; 5] = ["sent", "too_large", "over_rate", "from_radio", "failed"];

/// What can be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trouble {
    Connection,
    Subscription,
    /// Datagrams come, and none is published.
    Reception,
    Transmission,
}

#[derive(Debug, Default)]
pub(crate) struct Counts {
    name: String,
    received: [AtomicU64; RECEIVED.len()],
    sent: [AtomicU64; SENT.len()],
    troubles: Mutex<BTreeMap<Trouble, String>>,
}

impl Counts {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    pub(super) fn note_received(&self, result: Received) {
        self.received[result as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn note_sent(&self, result: Sent) {
        self.sent[result as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Sets or clears a trouble, and logs its beginning.
    pub(super) fn set(&self, trouble: Trouble, cause: Option<String>) {
        let mut troubles = self.troubles.lock();
        let Some(cause) = cause else { return drop(troubles.remove(&trouble)) };
        if !troubles.contains_key(&trouble) {
            tracing::warn!(radio = self.name, "{cause}");
        }
        troubles.insert(trouble, cause);
    }

    /// The lines of the alarm `radio`.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.troubles.lock().values().map(|it| format!("radio: {}: {it}", self.name)).collect()
    }

    pub(crate) fn metrics(all: &[Self], shared: &NodeShared) -> String {
        fn samples<'a>(
            radio: &'a Counts,
            names: &'a [&'a str],
            counts: &'a [AtomicU64],
        ) -> impl Iterator<Item = (Vec<(&'a str, &'a str)>, u64)> {
            names.iter().zip(counts).map(|(result, count)| {
                (vec![("radio", &*radio.name), ("result", *result)], count.load(Ordering::Relaxed))
            })
        }
        let received = all.iter().flat_map(|it| samples(it, &RECEIVED, &it.received));
        let too_old = all.iter().zip(shared.extensions.v2x.radios()).map(|(it, in_broker)| {
            (vec![("radio", &*it.name), ("result", "too_old")], in_broker.too_old())
        });
        let sent = all.iter().flat_map(|it| samples(it, &SENT, &it.sent)).chain(too_old);
        family("radio_received_total", "Datagrams from radios, by result", received)
            + &family("radio_sent_total", "Messages for radios, by result", sent)
    }
}
