//! Takes a session's older log segments out of the shared subscriptions that its client has left.
//!
//! A sealed segment keeps its routes for a while, and so counts as an offline member. If it were the last
//! one, the group's messages would have nowhere to go but to the former member [MQTT-3.10.4-2]. Each Pull
//! therefore names those groups in a suffix, which earlier releases ignore.

use std::collections::BTreeSet;

use bytes::Bytes;
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::handover::HandoverFrame;
use verge_model::{Mutation, Now};
use verge_mqtt_proto::TopicFilter;
use verge_mqtt_proto::session::StreamTag;
use verge_mqtt_proto::topic::share::SHARE_PREFIX;

use super::intent::{encode_with, suffix_of};
use crate::shard::Shard;
use crate::shard::session::Session;

/// Encodes a Pull of `session`.
pub(super) fn encode_pull(session: &Session, pull: &HandoverFrame) -> Bytes {
    let unsubscribed = session.entry.iter().flat_map(|entry| entry.unsubscribed());
    let left: BTreeSet<&str> = unsubscribed
        .filter(|filter| filter.starts_with(SHARE_PREFIX))
        .filter(|group| !session.wanted().any(|wanted| wanted.as_str() == *group))
        .collect();
    if left.is_empty() || Mutation::GroupNotLeft.is_on() {
        return pull.encode();
    }
    encode_with(pull, &left)
}

/// A session has left a group: tells its older segments now instead of with the next Pull.
pub(in crate::shard) fn announce(shard: &mut Shard, no: SessionNo, now: Now) {
    let Some(session) = shard.sessions.get(&no) else { return };
    let (client, claim) = (session.client.clone(), session.claim);
    for segment in Vec::from_iter(session.moving.claims().copied()) {
        shard.import(&client, segment, claim, now, |import| import.handle_nudge(now.mono));
    }
}

/// Withdraws a sealed segment from the groups that a Pull names. `bytes` is the encoded `pull`.
pub(in crate::shard) fn withdraw(shard: &mut Shard, pull: &HandoverFrame, bytes: &[u8]) {
    let Some(left) = suffix_of::<BTreeSet<&str>>(pull, bytes) else { return };
    let Some(no) = shard.sealed_for(&pull.client, pull.fragment, pull.claim) else { return };
    let groups = shard.sessions.get(&no).into_iter().flat_map(Session::groups);
    let groups: Vec<TopicFilter> =
        groups.filter(|group| left.contains(group.as_str())).cloned().collect();
    for group in groups {
        shard.unroute(no, StreamTag::CONTROL, &group);
    }
}
