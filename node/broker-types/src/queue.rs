//! `[queue]`: the policy for a full session queue, and how long a message may stay queued.
//!
//! The policy depends on both the session and the newest message: a rule for the message's topic
//! takes precedence over a session rule, and a session rule over `queue.policy`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use verge_model::UnixMillis;
use verge_mqtt_proto::session::Entry;

/// What is done when a session's queue is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum QueuePolicy {
    /// What comes is dropped.
    #[default]
    DropNewest,
    /// The oldest of the least important class is dropped, if what comes is no less important.
    DropOldest,
    /// Whoever publishes is refused with 0x97, Quota exceeded, and nobody gets the message.
    Reject,
}

impl QueuePolicy {
    /// Every policy with its name.
    pub const ALL: [(Self, &'static str); 3] = [
        (Self::DropNewest, "drop-newest"),
        (Self::DropOldest, "drop-oldest"),
        (Self::Reject, "reject"),
    ];
}

impl fmt::Display for QueuePolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = Self::ALL.into_iter().find(|(policy, _)| policy == self);
        f.write_str(named.map_or("", |(_, name)| name))
    }
}

impl FromStr for QueuePolicy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let named = Self::ALL.into_iter().find(|(_, name)| *name == text);
        named.map(|(policy, _)| policy).ok_or_else(|| {
            let names = Self::ALL.map(|(_, name)| name).join(", ");
            format!("'{text}' is not a policy; write one of {names}")
        })
    }
}

/// What holds for the queues of all sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueueSettings {
    /// What is done at the bound, where no rule says otherwise.
    pub policy: QueuePolicy,
    /// How long a message may wait, from when the mesh accepted it; `None` is for ever.
    pub age_max: Option<Duration>,
}

impl QueueSettings {
    /// Whether an entry has waited too long. What is delivered as retained is the state of its topic,
    /// and does not age.
    #[must_use]
    #[inline]
    pub fn is_too_old(&self, entry: &Entry, wall: UnixMillis) -> bool {
        self.age_max.is_some_and(|max| !entry.retain && entry.message.stamp.wall() + max <= wall)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_read_back_as_written() {
        for (policy, name) in QueuePolicy::ALL {
            assert_eq!((policy.to_string().as_str(), name.parse()), (name, Ok(policy)));
        }
        let error = "drop".parse::<QueuePolicy>().unwrap_err();
        assert_eq!(error, "'drop' is not a policy; write one of drop-newest, drop-oldest, reject");
    }
}
