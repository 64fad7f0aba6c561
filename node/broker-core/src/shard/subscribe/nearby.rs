//! Moves `$near` subscriptions with their clients, and sends
//! [warnings and sites](crate::warnings) to clients that subscribe, resume or enter an area.

use std::cmp::Reverse;

use verge_broker_types::filter::NEAR_PREFIX;
use verge_broker_types::ids::SessionNo;
use verge_model::{Circle, ClientKey, Millis, Now, Point};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{StreamTag, Subscription};
use verge_mqtt_proto::{RetainHandling, TopicFilter};
use verge_warnings::replay::{Occasion, Search};

use super::needs;
use crate::retained::RetainedValue;
use crate::router::narrow::{Narrow, Whence};
use crate::shard::Shard;
use crate::shard::api::ConnId;
use crate::shard::turn::timers::{Timer, Timers};
use crate::shared::NodeShared;

/// Whether a scope admits a retained value of some area, for a subscriber at a position.
pub(super) fn admits(
    narrow: Narrow,
    value: &RetainedValue,
    area: &dyn Fn() -> Option<Circle>,
    subscriber: impl Fn() -> Option<Point>,
    shared: &NodeShared,
) -> bool {
    if let Narrow::Near(metres) = narrow {
        return area().zip(subscriber()).is_some_and(|(area, at)| area.widened(metres).holds(at));
    }
    let in_region = || shared.places.in_region(value.node);
    narrow.admits(&Whence::of_area(&in_region, area, &shared.places), value.node == shared.node)
}

/// A session will not get a message. A warning or its end is sent again when there is room.
#[inline(never)]
pub(in crate::shard) fn note_dropped(
    (no, message): (SessionNo, &Message),
    shared: &NodeShared,
    timers: &mut Timers,
    now: Now,
) {
    if shared.extensions.v2x.note_dropped(no, message, now) {
        correct_soon(no, timers, now);
    }
}

/// Another node has served a session, and may never tell which warnings it sent.
pub(in crate::shard) fn note_gap(
    no: SessionNo,
    shared: &NodeShared,
    timers: &mut Timers,
    now: Now,
) {
    if shared.extensions.v2x.is_on() {
        shared.warnings().holders.lock().note_gap(no, now);
        correct_soon(no, timers, now);
    }
}

/// All calls within a second share one timer.
fn correct_soon(no: SessionNo, timers: &mut Timers, now: Now) {
    timers.set(Millis((now.mono.0 + 1).next_multiple_of(1_000)), Timer::Warnings(no));
}

impl Shard {
    /// A connected session has a `$near` subscription.
    pub(super) fn begin_following(&mut self, no: SessionNo) {
        let Some(id) = self.sessions.get(&no).and_then(|session| session.conn) else { return };
        self.positions.followed.insert(id, no);
        if let Some(at) = self.positions.of(id) {
            self.shared.places.follow(no, id, at);
            self.positions.searched.entry(id).or_insert(at);
        }
    }

    /// A client has connected, perhaps with the subscriptions of an earlier connection.
    pub(in crate::shard) fn resume_nearby(&mut self, id: ConnId, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        if self.positions.of(id).is_some() || session.wanted().any(needs::is_encircled) {
            self.needs.note_change(id);
        }
        if session.subscriptions.len() == 0 && session.streams.is_none() {
            return;
        }
        if session.wanted().any(|filter| filter.as_str().starts_with(NEAR_PREFIX)) {
            self.begin_following(no);
            self.positions.searched.remove(&id);
            super::entering::look(self, id, no, now);
        }
        if self.shared.extensions.v2x.is_on() {
            self.positions.resumed.insert(id);
            self.warn(id, no, Occasion::Resumed, now);
        }
    }

    /// Takes what a session was sent at its earlier node from the frame of a header.
    pub(in crate::shard) fn import_marks(&mut self, client: &ClientKey, frame: &[u8], now: Now) {
        let Some(no) = self.open_of(client).filter(|_| self.shared.extensions.v2x.is_on()) else {
            return;
        };
        if self.shared.warnings().holders.lock().import(no, frame, now) {
            self.correct_warnings(no, now);
        }
    }

    /// A session's marks have changed.
    pub(in crate::shard) fn correct_warnings(&mut self, no: SessionNo, now: Now) {
        let conn = self.sessions.get(&no).and_then(|it| it.conn);
        if let Some(id) = conn.filter(|id| self.session_of(*id).is_some()) {
            self.warn(id, no, Occasion::Corrected, now);
        }
    }

    /// A client has reported its position.
    #[inline(never)]
    pub(in crate::shard) fn moved(&mut self, id: ConnId, now: Now) {
        self.steering.moved(id);
        let Some(at) = self.positions.of(id) else { return };
        needs::moved(self, id, at);
        let Some(&no) = self.positions.followed.get(&id) else { return };
        let from = self.shared.places.of_follower(no);
        let has_moved = self.shared.places.follow(no, id, at);
        if has_moved && self.shared.extensions.v2x.is_on() {
            let has_resumed = self.positions.resumed.contains(&id);
            self.warn(id, no, Occasion::Moved { from, has_resumed }, now);
        }
        super::entering::look(self, id, no, now);
    }

    /// Sends a session's subscriptions what they are due, each record once.
    fn warn(&mut self, id: ConnId, no: SessionNo, occasion: Occasion, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        let prefix = if matches!(occasion, Occasion::Moved { .. }) { NEAR_PREFIX } else { "" };
        let streams = session.streams.iter().flat_map(|it| &it.live);
        let on_streams = streams.flat_map(|(tag, all)| all.iter().map(|it| (*tag, it)));
        let all = session.subscriptions.iter().map(|it| (StreamTag::CONTROL, it)).chain(on_streams);
        let wants = |(_, (filter, _)): &(StreamTag, (&TopicFilter, &Subscription))| {
            filter.as_str().starts_with(prefix) && filter.share().is_none()
        };
        let mut all = Vec::from_iter(all.filter(wants));
        all.sort_by_key(|(_, (_, options))| Reverse(options.qos));
        let mut search = Search::new(&*self.shared, no, occasion, now);
        let due = all.into_iter().filter_map(|(tag, (filter, options))| {
            let records = search.due(filter, options.retain_handling != RetainHandling::DoNotSend);
            (!records.is_empty()).then(|| ((filter.clone(), tag), *options, records))
        });
        let due = Vec::from_iter(due);
        if !due.is_empty() {
            let count = self.replay_records(no, due, now);
            self.replayed(id, count, now);
        }
    }
}
