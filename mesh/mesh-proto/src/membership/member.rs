//! One member of the mesh, and its row on disk.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::NodeId;
use verge_storage::record::MemberRecord;

use super::identity::Identity;
use super::neighbours::Vicinity;
use super::state::Standing;
use crate::config::NodeInfo;
use crate::effects::Effects;
use crate::leaves::choice::Stance;
use crate::wire::Service;

#[derive(Debug)]
pub(super) struct Member {
    pub(super) node_id: NodeId,
    pub(super) addr: SocketAddr,
    pub(super) info: Option<NodeInfo>,
    /// The last identity SWIM knew it by.
    pub(super) identity: Option<Identity>,
    pub(super) up: bool,
    /// `MemberUp` was said, and `MemberDown` not since.
    pub(super) told: bool,
    /// What is shown of it.
    pub(super) standing: Standing,
    /// How it serves, as it said last in this life of it.
    pub(super) service: Option<Service>,
    /// How often it was forgotten, and came back: an even number; an odd one while it is down and to
    /// be forgotten as soon as its links have ended.
    pub(super) turn: u32,
    pub(super) is_leaf: bool,
    /// The version of that.
    pub(super) version: u64,
    pub(super) stance: Stance,
    pub(super) vicinity: Vicinity,
    /// It is listed in rosters, has said that it leaves, and has not greeted since.
    pub(super) has_left: bool,
}

/// What is on disk of a member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredMember {
    pub(super) addr: SocketAddr,
    pub(super) info: Option<NodeInfo>,
}

impl Member {
    pub(super) fn new(node_id: NodeId, addr: SocketAddr, info: Option<NodeInfo>) -> Self {
        let standing = Standing::default();
        Self {
            node_id,
            addr,
            info,
            identity: None,
            up: false,
            told: false,
            standing,
            service: None,
            turn: 0,
            is_leaf: false,
            version: 0,
            stance: Stance::Unknown,
            vicinity: Vicinity::default(),
            has_left: false,
        }
    }

    pub(super) fn persist(&self, fx: &mut Effects) {
        let stored = StoredMember { addr: self.addr, info: self.info.clone() };
        const PLAIN: &str = "a member is plain data";
        let mut body = postcard::to_stdvec(&stored).expect(PLAIN);
        let turn = self.turn - self.turn % 2;
        // Behind what earlier versions read.
        body = postcard::to_extend(&turn, body).expect(PLAIN);
        body = postcard::to_extend(&(self.is_leaf, self.vicinity), body).expect(PLAIN);
        body = postcard::to_extend(&(self.version, self.stance), body).expect(PLAIN);
        let record = MemberRecord { node_id: self.node_id.clone(), body: Bytes::from(body) };
        fx.batch.put_member(&record);
    }
}
