//! Changes the Keep Alive of open connections, by EMQX's `$SETOPTS/` topics.
//!
//! A shard takes the PUBLISH (`shard/publish/set_options.rs`). For the bulk form the hub finds the nodes of the
//! clients (`hub/keep_alive.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use verge_broker_types::report::Metric;
use verge_model::NodeKey;
use verge_model::hash::{avalanche, fnv1a};

use crate::shared::NodeShared;

pub(crate) const OPTIONS_PREFIX: &str = "$SETOPTS/";
pub(crate) const OWN_TOPIC: &str = "$SETOPTS/mqtt/keepalive";
pub(crate) const BULK_TOPIC: &str = "$SETOPTS/mqtt/keepalive-bulk";

/// Most entries of the bulk form, and most bytes of its payload.
pub(crate) const BULK_ENTRIES_MAX: usize = 1_000;
const BULK_BYTES_MAX: usize = 256 << 10;

/// Why a payload changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("the Keep Alive is no number of seconds between 0 and 65535")]
    Seconds,
    #[error("it is no JSON list of objects with clientid and keepalive")]
    List,
    #[error("it has more than {BULK_ENTRIES_MAX} entries or {BULK_BYTES_MAX} bytes")]
    TooLong,
}

/// The Keep Alives that a superuser asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bulk {
    /// It reaches only the clients that share both with its sender.
    pub(crate) realm: Option<Box<str>>,
    pub(crate) mountpoint: Option<Box<str>>,
    /// By ClientId.
    pub(crate) wishes: BTreeMap<Box<str>, Wish>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Wish {
    /// Its place among those of its PUBLISH.
    pub(crate) index: u16,
    pub(crate) secs: u16,
}

/// The way back to the node that has taken a bulk form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturnPath {
    /// Its number there.
    pub(crate) ticket: u64,
    /// The nodes that it has passed before this one.
    pub(crate) nodes: Vec<NodeKey>,
}

/// What a shard tells the hub.
#[derive(Debug)]
pub enum KeepAliveMail {
    /// A client has published the bulk form.
    Asked(Bulk),
    /// The indexes of the wishes for which it has a connection.
    Changed(ReturnPath, Vec<u16>),
    /// A client with this [`hash_of`] its ClientId has connected to a unit.
    Connected(u32),
    /// That connection has ended.
    Closed(u32),
}

/// What a node's threads share of this.
#[derive(Debug, Default)]
pub(crate) struct KeepAlives {
    /// 0 while the topics are ordinary ones.
    secs_max: AtomicU16,
    has_warned: AtomicBool,
    pub(crate) changed: AtomicU64,
    pub(crate) skipped: AtomicU64,
}

/// The same on every node.
pub(crate) fn hash_of(client_id: &str) -> u32 {
    avalanche(fnv1a(client_id.bytes())) as u32
}

pub(crate) fn parse_seconds(payload: &[u8]) -> Result<u16, Malformed> {
    let text = str::from_utf8(payload.trim_ascii()).ok();
    text.and_then(|text| text.parse().ok()).ok_or(Malformed::Seconds)
}

/// Of two entries for one ClientId the later counts.
pub(crate) fn parse_bulk(payload: &[u8]) -> Result<BTreeMap<Box<str>, Wish>, Malformed> {
    #[derive(Deserialize)]
    struct Entry {
        clientid: Box<str>,
        keepalive: Seconds,
    }
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Seconds {
        Number(u16),
        Text(Box<str>),
    }
    if payload.len() > BULK_BYTES_MAX {
        return Err(Malformed::TooLong);
    }
    let entries: Vec<Entry> = serde_json::from_slice(payload).map_err(|_| Malformed::List)?;
    if entries.len() > BULK_ENTRIES_MAX {
        return Err(Malformed::TooLong);
    }
    let wish = |(index, Entry { clientid, keepalive })| {
        let secs = match keepalive {
            Seconds::Number(secs) => secs,
            Seconds::Text(text) => parse_seconds(text.as_bytes())?,
        };
        Ok((clientid, Wish { index, secs }))
    };
    (0..).zip(entries).map(wish).collect()
}

impl Bulk {
    /// The same for some of its clients.
    pub(crate) fn narrowed(&self, keeps: impl Fn(&str) -> bool) -> Arc<Self> {
        let wishes = self.wishes.iter().filter(|(id, _)| keeps(id));
        Arc::new(Self {
            realm: self.realm.clone(),
            mountpoint: self.mountpoint.clone(),
            wishes: wishes.map(|(id, wish)| (id.clone(), *wish)).collect(),
        })
    }
}

impl KeepAlives {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.secs_max.load(Ordering::Relaxed) > 0
    }

    /// What a client gets that asks for so many seconds. 0 would end the check, so it gets the most.
    pub(crate) fn granted(&self, secs: u16) -> u16 {
        let secs_max = self.secs_max.load(Ordering::Relaxed);
        if secs == 0 { secs_max } else { secs.min(secs_max) }
    }

    /// A client has published to an option's topic while they are off.
    #[cold]
    pub(crate) fn note_ignored(&self) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "a client has published to $SETOPTS/, which is refused until session.keep_alive_set_max is set"
            );
        }
    }
}

impl NodeShared {
    /// Lets clients change their Keep Alive, up to so many seconds.
    pub fn allow_keep_alive_changes(&self, secs_max: u16) {
        self.keep_alives.secs_max.store(secs_max, Ordering::Relaxed);
    }

    /// Whether they can.
    pub fn changes_keep_alives(&self) -> bool {
        self.keep_alives.is_on()
    }

    /// How often they have.
    pub fn keep_alive_metrics(&self) -> [Metric; 2] {
        let KeepAlives { changed, skipped, .. } = &self.keep_alives;
        [("changed", changed), ("skipped", skipped)].map(|(result, count)| Metric {
            name: "keep_alive_changes_total",
            help: "Connections whose Keep Alive was changed here, and entries of bulk forms published here that found none",
            labels: vec![("result", result)],
            value: count.load(Ordering::Relaxed),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_a_whole_number_and_the_ceiling_also_stands_for_none() {
        assert_eq!(
            [&b"3600"[..], b" 0\r\n", b"65535"].map(parse_seconds),
            [Ok(3_600), Ok(0), Ok(65_535)]
        );
        for payload in [&b""[..], b"65536", b"-1", b"1.5", b"1h", b"\xff"] {
            assert_eq!(parse_seconds(payload), Err(Malformed::Seconds));
        }
        let all = KeepAlives { secs_max: 600.into(), ..KeepAlives::default() };
        assert_eq!([0, 1, 600, 601].map(|secs| all.granted(secs)), [600, 1, 600, 600]);
    }

    #[test]
    fn a_bulk_form_is_taken_whole_or_not_at_all() {
        let list = |entries: &[&str]| parse_bulk(format!("[{}]", entries.join(",")).as_bytes());
        let (first, second) =
            (r#"{"clientid":"a","keepalive":5}"#, r#"{"clientid":"a","keepalive":"7"}"#);
        assert_eq!(list(&[first, second]), Ok([("a".into(), Wish { index: 1, secs: 7 })].into()));
        assert_eq!(list(&[first, r#"{"clientid":"b","keepalive":65536}"#]), Err(Malformed::List));
        assert_eq!(list(&[first, r#"{"keepalive":1}"#]), Err(Malformed::List));
        assert!(list(&[first; BULK_ENTRIES_MAX]).is_ok());
        assert_eq!(list(&[first; BULK_ENTRIES_MAX + 1]), Err(Malformed::TooLong));
    }
}
