//! Ends subscriptions that were made where their text was read differently.
//!
//! An earlier release takes `$every/` literally, and a node without `session.subscription_filters` takes `?` so. A
//! session brings such a subscription along, and its client still names it by the same text. It is not converted,
//! because its permission was given for the literal filter.

use verge_model::Now;
use verge_mqtt_proto::ReasonCode;
use verge_mqtt_proto::session::StreamTag;

use super::selecting::{self, Slot};
use crate::selection::Request;
use crate::shard::Shard;
use crate::shard::api::ConnId;

/// Ends the subscription whose filter is the whole text. False if there is none.
#[cold]
pub(super) fn end_literal(
    shard: &mut Shard,
    id: ConnId,
    tag: StreamTag,
    text: &str,
    now: Now,
) -> bool {
    let (Some(no), Ok(filter)) = (shard.session_of(id), shard.resolved(id, text)) else {
        return false;
    };
    shard.sessions.get(&no).is_some_and(|session| session.has_subscription(tag, &filter))
        && shard.unsubscribe_one(no, tag, &filter, now) == ReasonCode::Success
}

/// Ends the subscription with an expression that the text names, if there is one.
#[cold]
pub(super) fn end_selecting(
    shard: &mut Shard,
    id: ConnId,
    tag: StreamTag,
    text: &str,
    now: Now,
) -> Option<ReasonCode> {
    let asked = Request::of(text, true).ok().filter(|_| text.contains('?'))?;
    let (no, filter) = (shard.session_of(id)?, shard.resolved(id, asked.filter).ok()?);
    shard.sessions.get(&no)?.selection(&filter)?;
    Some(selecting::unsubscribe(shard, Slot { no, tag, filter: &filter }, asked.every_millis, now))
}
