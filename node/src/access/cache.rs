//! A bounded cache of results, keyed by a keyed hash so that it holds no password.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ring::hmac;
use verge_runtime::clock::instant;

/// The hash of everything that a result depends on.
pub(super) type Key = [u8; 32];

/// When it is full, the oldest result goes.
pub(super) struct Cache<T> {
    secret: hmac::Key,
    entries_max: usize,
    entries: Mutex<Entries<T>>,
}

struct Entries<T> {
    by_key: HashMap<Key, (u64, Instant, T)>,
    by_number: BTreeMap<u64, Key>,
    next: u64,
}

impl<T: Clone> Cache<T> {
    pub(super) fn new(entries_max: usize) -> Self {
        let entries = Entries { by_key: HashMap::new(), by_number: BTreeMap::new(), next: 0 };
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<Key>());
        Self { secret, entries_max, entries: Mutex::new(entries) }
    }

    pub(super) fn key<'a>(&self, parts: impl IntoIterator<Item = &'a [u8]>) -> Key {
        let mut context = hmac::Context::with_key(&self.secret);
        for part in parts {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part);
        }
        context.sign().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// A result that is younger than `age_max`.
    pub(super) fn get(&self, key: &Key, age_max: Duration) -> Option<T> {
        let entries = self.entries.lock();
        let (_, at, value) = entries.by_key.get(key)?;
        (instant().duration_since(*at) < age_max).then(|| value.clone())
    }

    /// Sets or removes a result.
    pub(super) fn set(&self, key: Key, value: Option<T>) {
        let Entries { by_key, by_number, next } = &mut *self.entries.lock();
        if let Some((number, ..)) = by_key.remove(&key) {
            by_number.remove(&number);
        }
        let Some(value) = value else { return };
        *next += 1;
        by_key.insert(key, (*next, instant(), value));
        by_number.insert(*next, key);
        if by_key.len() > self.entries_max
            && let Some((_, oldest)) = by_number.pop_first()
        {
            by_key.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_result_makes_room() {
        let cache = Cache::new(2);
        let keys = [["ab", ""], ["a", "b"], ["", "ab"]].map(|it| cache.key(it.map(str::as_bytes)));
        for (key, value) in [(0, 'a'), (1, 'b'), (0, 'c'), (2, 'd')] {
            cache.set(keys[key], Some(value));
        }
        assert_eq!(keys.map(|key| cache.get(&key, Duration::MAX)), [Some('c'), None, Some('d')]);
        assert_eq!(cache.get(&keys[0], Duration::ZERO), None);
    }
}
