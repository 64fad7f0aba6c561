//! The values and defaults of single configuration keys.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The default of `handover.doubt_max`: longer than a reboot, or a gap in a cellular backhaul.
pub const DOUBT_MAX: Duration = Duration::from_secs(300);

/// How far from a roadside unit its vehicles can be, in metres, unless that is configured.
pub const NODE_RANGE_M: u32 = 2_000;

/// What becomes of the Will of a connection that another node takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TakeoverWill {
    /// It is not published: the client is alive and has only moved.
    #[default]
    Suppress,
    /// It is published, as after a takeover within one node [MQTT-3.1.2-8]. The client's publications
    /// at its new node wait for it.
    Publish,
}

/// What becomes of a CONNECT when the session's owner does not answer in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unreachable {
    /// It is served with the subscriptions that the registry replicas know.
    #[default]
    Wait,
    /// It is told that no session is present, and has no subscriptions.
    NewSession,
    /// It is refused with "Server unavailable" (0x88).
    Refuse,
}

/// How well this node's sessions are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Copying {
    /// Here.
    #[default]
    Alone,
    /// At another node as well, as soon as it goes.
    Available,
    /// The same, and nothing is acknowledged before it is there.
    Strict,
}

/// `[[realms]]`: what each realm of a name may use at one node. 0 is unlimited.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RealmQuota {
    /// A realm. With a trailing `*`, each realm that begins so.
    pub name: String,
    pub connections_max: usize,
    /// Sessions, with or without a connection.
    pub sessions_max: usize,
    /// Bytes in the queues of those sessions.
    pub queued_bytes_max: usize,
    /// Retained messages that its clients published.
    pub retained_max: usize,
    /// Messages a second that all its clients publish.
    pub publish_rate_max: u32,
    /// Bytes a second of their topics and payloads.
    pub publish_bytes_rate_max: u64,
}

impl RealmQuota {
    /// The first quota that names a realm. A mountpoint may be written with its `/`.
    pub fn of<'a>(quotas: &'a [Self], realm: &str) -> Option<&'a Self> {
        quotas.iter().find(|quota| match quota.name.strip_suffix('*') {
            Some(start) => realm.starts_with(start),
            None => verge_model::principal::realm_of_mountpoint(&quota.name) == realm,
        })
    }
}
