//! Probes a linked member before accepting a report that it is down.
//!
//! A roadside unit with a failing backhaul declares the nodes it cannot hear down, and spreads that
//! when its links return. SWIM cannot refute such a report, so one bad link would make the whole
//! mesh briefly drop healthy nodes. Lifeguard (Dadgar, Phillips and Currey, 2018) makes the
//! reporter wait longer; here the receiver checks the report itself.
//!
//! ```text
//! "x is down" ──▶ linked, and no probe has failed yet? ──no──▶ accepted
//!                          │ yes
//!                          ▼
//!                      probe x ──reply──▶ discarded; x takes a new identity,
//!                          │              which the reporter learns
//!                          └──HEARSAY_PATIENCE──▶ accepted
//! ```
//!
//! This does not delay the detection of a dead node, which was probed when it became suspect.

use std::collections::BTreeMap;

use bytes::Bytes;
use foca::Identity as _;
use verge_model::{Millis, NodeKey};

use super::Membership;
use super::identity::Identity;
use super::swim::Packet;
use crate::effects::Effects;
use crate::limits::HEARSAY_PATIENCE;
use crate::output::{Lane, LinkKind};
use crate::wire::Frame;

/// Members that were asked whether they live, and have said nothing since.
#[derive(Debug, Default)]
pub(super) struct Inquiries(BTreeMap<NodeKey, Inquiry>);

#[derive(Debug)]
struct Inquiry {
    /// When it has been asked in vain.
    ends: Millis,
    /// Who is down then.
    accused: Option<Identity>,
}

impl Inquiries {
    /// The member has spoken, or is no more.
    pub(super) fn end(&mut self, member: NodeKey) {
        self.0.remove(&member);
    }

    /// Tells a member what is said of it, to which it answers.
    pub(super) fn ask(&mut self, member: NodeKey, update: Bytes, now: Millis, fx: &mut Effects) {
        if fx.send(member, Lane::Control, &Frame::Suspected(update)) {
            self.0.entry(member).or_insert(Inquiry { ends: now + HEARSAY_PATIENCE, accused: None });
        }
    }

    /// Who was accused, and has not answered in time.
    pub(super) fn poll_dead(&mut self, now: Millis) -> Option<Identity> {
        let mut over = self.0.values_mut().filter(|inquiry| inquiry.ends <= now);
        over.find_map(|inquiry| inquiry.accused.take())
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        let accused = self.0.values().filter(|inquiry| inquiry.accused.is_some());
        accused.map(|inquiry| inquiry.ends).min()
    }
}

impl Membership {
    /// A packet of SWIM's has come.
    pub(crate) fn handle_datagram(&mut self, bytes: &[u8], now: Millis, fx: &mut Effects) {
        if self.roster.is_leaf {
            return;
        }
        let believed = Packet::decode(bytes).and_then(|packet| {
            let from = packet.sender();
            self.inquiries.end(from);
            packet.without_deaths(|accused, update| {
                accused.node_id.key() != from && self.doubts(accused, update, now, fx)
            })
        });
        self.swim.handle_data(believed.as_deref().unwrap_or(bytes), now);
        self.pump(now, fx);
    }

    /// Whether a death is not believed yet; then the member is asked.
    fn doubts(&mut self, accused: &Identity, update: Bytes, now: Millis, fx: &mut Effects) -> bool {
        let key = accused.node_id.key();
        let known = self.members.get(&key).filter(|member| member.up);
        let is_news = known.and_then(|member| member.identity.as_ref()).is_some_and(|known| {
            known.node_id == accused.node_id && !known.win_addr_conflict(accused)
        });
        let inquiry = self.inquiries.0.get(&key);
        let is_in_vain = inquiry.is_some_and(|inquiry| inquiry.ends <= now);
        if !is_news || is_in_vain || !fx.established(key, LinkKind::Fast) {
            return false;
        }
        if inquiry.is_none_or(|inquiry| inquiry.accused.as_ref() != Some(accused)) {
            self.inquiries.ask(key, update, now, fx);
        }
        let inquiry = self.inquiries.0.get_mut(&key);
        inquiry.map(|inquiry| inquiry.accused = Some(accused.clone())).is_some()
    }
}
