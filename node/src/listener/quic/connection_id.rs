//! Connection ids, which address a packet to its connection on any network path.
//!
//! ```text
//! | socket, 1 byte | node, 2 bytes, obscured | random, 5 bytes |
//! ```
//!
//! The first byte is reserved for hosts that serve one port with several sockets; this node has one
//! socket, so the byte is random. The node bytes let a neighbour or a mesh-aware load balancer
//! route a stray packet to the right node. The random bytes obscure them, so that the ids of one
//! connection have no visible part in common. Anyone who knows this scheme can recover the node
//! bytes, which reveal no more than the node's address.

use quinn::{ConnectionId, ConnectionIdGenerator};
use rand::RngExt;

/// Length of our connection ids in bytes.
pub(crate) const LENGTH: usize = 8;

/// Makes the ids of one node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeIds {
    node: u16,
}

impl NodeIds {
    /// For the node with this key, of which the lowest 16 bits are used.
    #[must_use]
    pub(crate) fn new(key: u64) -> Self {
        Self { node: (key & 0xffff) as u16 }
    }

    /// The id made of these random bytes.
    fn id(self, random: [u8; LENGTH]) -> [u8; LENGTH] {
        let mut id = random;
        let obscured = self.node ^ mask(&random);
        id[1..3].copy_from_slice(&obscured.to_be_bytes());
        id
    }
}

/// 16 bits of the random bytes, by FNV-1a.
fn mask(id: &[u8; LENGTH]) -> u16 {
    let hash = id[3..]
        .iter()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
    ((hash >> 16) ^ (hash & 0xffff)) as u16
}

impl ConnectionIdGenerator for NodeIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&self.id(rand::rng().random()))
    }

    fn cid_len(&self) -> usize {
        LENGTH
    }

    fn cid_lifetime(&self) -> Option<std::time::Duration> {
        // Ids do not age: a client that sleeps for an hour must find its connection again.
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The node that gave an id, by the lowest 16 bits of its key.
    fn node_of(id: &[u8; LENGTH]) -> u16 {
        u16::from_be_bytes([id[1], id[2]]) ^ mask(id)
    }

    #[test]
    fn an_id_tells_its_node_and_two_ids_look_unlike() {
        let ids = NodeIds::new(0xdead_beef_1234_5678);
        let one = ids.id([1, 2, 3, 4, 5, 6, 7, 8]);
        let other = ids.id([1, 2, 3, 4, 5, 6, 7, 9]);
        assert_eq!((node_of(&one), node_of(&other)), (0x5678, 0x5678));
        assert_ne!(one[1..3], other[1..3]);
        assert_ne!(node_of(&NodeIds::new(1).id([1, 2, 3, 4, 5, 6, 7, 8])), 0x5678);
    }
}
