//! Sends a `$near` subscriber the retained messages that its circle has reached.

use verge_broker_types::ids::SessionNo;
use verge_model::{Circle, Now};
use verge_mqtt_proto::RetainHandling;
use verge_mqtt_proto::session::StreamTag;

use crate::router::narrow::Narrow;
use crate::router::parts::FilterParts;
use crate::shard::Shard;
use crate::shard::api::ConnId;

/// A search reads all that a filter matches, so the next waits until the client has moved so far.
const SEARCH_STEP_M: u32 = 20;

/// Searches if the client has a position, and that is its first or far enough from the last search.
pub(super) fn look(shard: &mut Shard, id: ConnId, no: SessionNo, now: Now) {
    let (Some(at), before) = (shard.positions.of(id), shard.positions.searched.get(&id).copied())
    else {
        return;
    };
    if before.is_some_and(|it| Circle::around(it, SEARCH_STEP_M).holds(at))
        || shard.replays.wants_retained(no)
    {
        return;
    }
    shard.positions.searched.insert(id, at);
    let Some(session) = shard.sessions.get(&no) else { return };
    let streams = session.streams.iter().flat_map(|it| &it.live);
    let on_streams = streams.flat_map(|(tag, all)| all.iter().map(|it| (*tag, it)));
    let all = session.subscriptions.iter().map(|it| (StreamTag::CONTROL, it)).chain(on_streams);
    let due = all.filter(|(_, (filter, options))| {
        options.retain_handling != RetainHandling::DoNotSend
            && filter.share().is_none()
            && matches!(FilterParts::of(filter.as_str()).narrow, Narrow::Near(_))
    });
    let due = Vec::from_iter(due.map(|(tag, (filter, options))| ((filter.clone(), tag), *options)));
    let count = shard.replay_entered(no, due, before, now);
    shard.replayed(id, count, now);
}
