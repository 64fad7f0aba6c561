//! Records which clients have a session that is only in the store. The CONNECT of any other client
//! skips the store lookup, which would be its largest cost.
//!
//! The filter keeps a 32-bit hash per client, about eight bytes a session with the table's free
//! slots. A collision costs one needless lookup.

use std::hash::BuildHasher as _;

use rustc_hash::FxBuildHasher;
use verge_model::ClientKey;

use crate::spread::Spread;

/// Clients; one is there as often as it was put in.
#[derive(Debug, Default)]
pub(in crate::shard) struct Known(Spread<u32>);

impl Known {
    /// Whether a client may be among them.
    pub(super) fn may_have(&self, client: &ClientKey) -> bool {
        if self.0.len() == 0 {
            return false;
        }
        let bits = bits(client);
        self.0.get(spread(bits), |known| *known == bits).is_some()
    }

    /// One more.
    pub(super) fn insert(&mut self, client: &ClientKey) {
        self.0.insert(bits(client), |known| spread(*known));
    }

    /// One less.
    pub(super) fn remove(&mut self, client: &ClientKey) {
        let bits = bits(client);
        self.0.remove(spread(bits), |known| *known == bits);
    }

    /// How many there are.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

fn bits(client: &ClientKey) -> u32 {
    (FxBuildHasher.hash_one(client) >> 16) as u32
}

/// A hash that all bits have a part in.
fn spread(bits: u32) -> u64 {
    u64::from(bits).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_known_until_they_were_removed_as_often_as_put_in() {
        let client = |number: u32| ClientKey::anonymous(&format!("vehicle-{number}"));
        let mut known = Known::default();
        assert!(!known.may_have(&client(1)));
        (0..20_000).for_each(|number| known.insert(&client(number)));
        known.insert(&client(7));
        assert!((0..20_000).all(|number| known.may_have(&client(number))));
        let wrong = (20_000..120_000).filter(|number| known.may_have(&client(*number))).count();
        assert!(wrong <= 5, "{wrong} of 100,000 are asked for in vain");
        (0..20_000).for_each(|number| known.remove(&client(number)));
        assert!(known.may_have(&client(7)) && known.len() == 1);
        known.remove(&client(7));
        assert!(!known.may_have(&client(7)));
    }
}
