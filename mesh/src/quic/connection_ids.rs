//! Connection ids of four bytes, where quinn's have eight. Every packet carries one.
//!
//! As in quinn's, three bytes are random and the rest is their keyed hash, so that few packets of strangers are
//! answered with a stateless reset.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use quinn_proto::{ConnectionId, ConnectionIdGenerator, InvalidCid};

#[derive(Default)]
pub(crate) struct ShortIds(RandomState);

impl ShortIds {
    fn id_of(&self, nonce @ [a, b, c]: [u8; 3]) -> [u8; 4] {
        [a, b, c, self.0.hash_one(nonce) as u8]
    }
}

impl ConnectionIdGenerator for ShortIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&self.id_of(rand::random()))
    }

    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        id.first_chunk().filter(|nonce| **id == self.id_of(**nonce)).map(drop).ok_or(InvalidCid)
    }

    fn cid_len(&self) -> usize {
        4
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_the_ids_with_one_nonce_only_its_own_is_valid() {
        let mut ids = ShortIds::default();
        let own = ids.generate_cid();
        let all = (0..=u8::MAX).map(|last| ConnectionId::new(&[&own[..3], &[last]].concat()));
        assert_eq!(Vec::from_iter(all.filter(|id| ids.validate(id).is_ok())), [own]);
        assert!(own.len() == ids.cid_len() && ids.validate(&ConnectionId::new(&[])).is_err());
    }
}
