//! A client that starts clean, lets its sessions end and changes its subscriptions.

use bytes::BytesMut;
use verge_mqtt_proto::packet::unsubscribe::UnsubscribeFilters;
use verge_mqtt_proto::{Packet, QoS, Unsubscribe, UserProperties};

use super::{Client, SUBSCRIBE_ID, id_of};
use crate::oracle::Oracle;

/// What a connection asks of its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Terms {
    /// Clean Start.
    pub(crate) clean: bool,
    /// The Session Expiry Interval of its CONNECT.
    pub(crate) expiry_secs: u32,
    /// Whether its DISCONNECT makes that 0.
    pub(crate) quits: bool,
}

impl Terms {
    /// A session that is resumed, and kept for good.
    pub(crate) const LASTING: Self = Self { clean: false, expiry_secs: u32::MAX, quits: false };
}

impl Client {
    /// Gives a filter up if it has it, and subscribes to it if not; unless it waits for its node.
    pub(crate) fn toggle(&mut self, filter: String, now: u64, oracle: &mut Oracle) -> BytesMut {
        let mut out = BytesMut::new();
        let Some(diary) = oracle.diaries.get_mut(&self.name).filter(|_| self.up && self.subscribed)
        else {
            return out;
        };
        self.subscribed = false;
        if let Some(at) = self.wants.iter().position(|(wanted, _)| *wanted == filter) {
            diary.unsubscribes(&filter);
            self.unwanted = Some(self.wants.remove(at).0);
        } else {
            diary.subscribes(&filter, now);
            self.wants.push((filter, QoS::ExactlyOnce));
        }
        self.subscribe(&mut out);
        out
    }

    pub(super) fn unsubscribe(&self, filter: &str, out: &mut BytesMut) {
        let filters = [filter];
        let unsubscribe = Unsubscribe {
            packet_id: id_of(SUBSCRIBE_ID),
            user_properties: UserProperties::NONE,
            filters: UnsubscribeFilters::from_slice(&filters),
        };
        out.extend_from_slice(&self.encode(&Packet::Unsubscribe(unsubscribe)));
    }

    /// CONNACK came. A new session wants every other filter of the last, so that what is left of that one shows.
    pub(super) fn note_session(&mut self, present: bool, now: u64, oracle: &mut Oracle) {
        let Some(diary) = oracle.diaries.get_mut(&self.name) else { return };
        if present && diary.may_have_ended() {
            // A node that cannot ask may have an older state of it.
            self.received.clear();
            self.subscribed = self.wants.is_empty() && self.unwanted.is_none();
            self.unwanted = self.unwanted.take().filter(|_| self.wants.is_empty());
            diary.subscribes_again();
        }
        diary.accepted(present, now);
        self.next_terms = Terms::LASTING;
        if !present {
            self.unwanted = None;
            self.wants = self.wants.drain(..).step_by(2).collect();
            self.wants.iter().for_each(|(filter, _)| diary.subscribes(filter, now));
        }
        oracle.note(now, format_args!("{} present {present}, wants {:?}", self.name, self.wants));
    }
}
