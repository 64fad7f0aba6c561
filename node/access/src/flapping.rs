//! Bans clients that connect too often. These bans are local to a node and are not stored.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::ban::{Ban, BanKind};

/// Most clients that are tracked. Further ones are not counted until entries expire.
const CLIENTS_MAX: usize = 100_000;

/// Longest ClientId that is tracked.
const CLIENT_ID_BYTES_MAX: usize = 256;

/// Counts connections per session.
#[derive(Debug)]
pub struct Flapping {
    connects_max: u32,
    window_ms: u64,
    ban_ms: u64,
    /// Shards take the lock for one look-up per CONNECT.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By principal and ClientId, so that one user cannot get another's client banned.
    clients: HashMap<(String, String), Count>,
    next_purge: u64,
}

#[derive(Debug)]
struct Count {
    connects: u32,
    /// The end of the window, or of the ban.
    until: u64,
}

impl Flapping {
    /// Bans a client for `ban` once it connects more than `connects_max` times within `window`.
    #[must_use]
    pub fn new(connects_max: u32, window: Duration, ban: Duration) -> Self {
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        Self {
            connects_max,
            window_ms: millis(window),
            ban_ms: millis(ban),
            state: Mutex::default(),
        }
    }

    /// Counts a connection at `now`, in milliseconds since 1970. False if the client is banned.
    pub fn admits(&self, principal: &str, client_id: &str, now: u64) -> bool {
        let mut state = self.state.lock();
        if state.next_purge <= now {
            state.clients.retain(|_, count| now < count.until);
            state.next_purge = now.saturating_add(self.window_ms);
        }
        let key = (principal.to_owned(), client_id.to_owned());
        let has_room = state.clients.len() < CLIENTS_MAX && client_id.len() <= CLIENT_ID_BYTES_MAX;
        if !has_room && !state.clients.contains_key(&key) {
            return true;
        }
        let count = state.clients.entry(key).or_insert(Count { connects: 0, until: 0 });
        if count.until <= now {
            *count = Count { connects: 0, until: now.saturating_add(self.window_ms) };
        }
        if count.connects == self.connects_max {
            count.until = now.saturating_add(self.ban_ms);
        }
        count.connects = count.connects.saturating_add(1);
        count.connects <= self.connects_max
    }

    /// The bans that hold at `now`.
    #[must_use]
    pub fn bans(&self, now: u64) -> Vec<Ban> {
        let state = self.state.lock();
        let banned = state.clients.iter();
        let banned = banned.filter(|(_, it)| it.connects > self.connects_max && now < it.until);
        let ban = |((_, client_id), count): (&(String, String), &Count)| Ban {
            kind: BanKind::Clientid,
            who: client_id.clone(),
            by: "flapping detector".to_owned(),
            reason: format!("more than {} connections", self.connects_max),
            at: count.until.saturating_sub(self.ban_ms),
            until: Some(count.until),
        };
        banned.map(ban).collect()
    }

    /// Lifts the bans of a ClientId. False if there was none.
    pub fn lift(&self, client_id: &str) -> bool {
        let clients = &mut self.state.lock().clients;
        let before = clients.len();
        clients.retain(|(_, id), count| id != client_id || count.connects <= self.connects_max);
        clients.len() < before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ban_starts_beyond_the_limit_and_ends_on_time() {
        let flapping = Flapping::new(2, Duration::from_millis(10), Duration::from_millis(100));
        let admits = |now| flapping.admits("u", "c", now);
        assert_eq!([1, 2, 11, 12, 13, 112].map(admits), [true, true, true, true, false, false]);
        assert!(flapping.admits("other", "c", 112));
        assert_eq!(flapping.bans(112).len(), 1);
        assert!(admits(113));
    }
}
