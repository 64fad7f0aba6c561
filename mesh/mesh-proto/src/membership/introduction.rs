//! Makes a member known to a node that has never met it.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use verge_model::{Millis, NodeKey};

use super::{Member, Membership};
use crate::NodeInfo;
use crate::effects::Effects;
use crate::limits::MEMBERS_MAX;
use crate::output::Output;

/// What a node has stored of a member.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Introduction {
    pub(crate) info: NodeInfo,
    addr: SocketAddr,
    turn: u32,
}

impl Membership {
    /// `None` for a member that has never greeted, or is about to be decommissioned.
    pub(crate) fn introduce(&self, node: NodeKey) -> Option<Introduction> {
        let member = self.members.get(&node).filter(|member| member.turn % 2 == 0)?;
        Some(Introduction { info: member.info.clone()?, addr: member.addr, turn: member.turn })
    }

    /// Adds what is unknown of a member. Returns false if it cannot be one.
    pub(crate) fn learn_of(&mut self, member: Introduction, now: Millis, fx: &mut Effects) -> bool {
        let Introduction { info, addr, turn } = member;
        let key = info.key();
        let has_room = self.members.len() < MEMBERS_MAX || self.members.contains_key(&key);
        if !has_room
            || self.check_name(&info.node_id).is_err()
            || self.departed().any(|it| it == key)
        {
            return false;
        }
        let new =
            || Member { turn: turn - turn % 2, ..Member::new(info.node_id.clone(), addr, None) };
        let member = self.members.entry(key).or_insert_with(new);
        if member.info.is_none() {
            member.info = Some(info.clone());
            member.persist(fx);
            member.told = member.up;
            fx.push(if member.up {
                Output::MemberUp(info)
            } else {
                Output::MemberDown(info.node_id)
            });
            self.want_links(key, now, fx);
        }
        true
    }
}
