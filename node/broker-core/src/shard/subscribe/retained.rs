//! Sends all matching retained messages to a new subscription [MQTT-3.3.1-9], in chunks, so that a
//! small SUBSCRIBE cannot block the shard's other clients.
//!
//! ```text
//!  SUBSCRIBE ──▶ the first thousand ──▶ more? ──▶ a few hundred a turn ────▶ more? ─┐
//!                                                  ▲                                │
//!                       room again, or durable ────┴──── no room, or not durable ◀──┘
//! ```
//!
//! The shard reads matches page by page, resuming after the last topic of the previous page. A
//! message that changes meanwhile is delivered live. If its page is still to come it is sent again,
//! with its value at that time, so an old value never arrives last.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;
use verge_broker_types::ids::SessionNo;
use verge_model::{Now, Point};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{Stored, StreamTag, Subscription};
use verge_mqtt_proto::{QoS, TopicFilter};
use verge_storage::key::LANE_OWN;
use verge_warnings::record::Id;
use verge_warnings::replay::{Occasion, Search};

use super::nearby;
use crate::debts::{delete_delivery, put_delivery};
use crate::mail::HubMail;
use crate::retained::{Page, RetainedValue};
use crate::router::narrow::Narrow;
use crate::router::parts::FilterParts;
use crate::shard::api::{Delivery, Output};
use crate::shard::turn::Effect;
use crate::shard::{Shard, Timer};
use crate::subscribers::Withheld;

/// Retained messages sent at once for a SUBSCRIBE, whatever its filters. A client that was owed so many
/// is not read from for a moment.
pub(super) const REPLAYED_AT_ONCE_MAX: usize = 1_000;

/// As many, while some are sent in turn already, or messages go through the node.
const REPLAYED_BESIDE_OTHERS: usize = 64;

/// To look at so many levels of topics takes as long as to send a message.
const STEPS: usize = 8;

/// Most retained messages that a client has not acknowledged before it is sent more.
const AHEAD_MAX: usize = 1_024;

/// How soon it is seen whether a client has room again; twice as long each time that it has none.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

/// The longest of those.
const LOOK_AGAIN_MAX: Duration = Duration::from_secs(1);

/// Who is still to be sent retained messages.
#[derive(Debug, Default)]
pub(in crate::shard) struct Replays {
    sessions: FxHashMap<SessionNo, Asking>,
    /// Those that have room, the longest waiting first.
    pub(super) ready: VecDeque<SessionNo>,
}

impl Replays {
    /// Whether a session can be sent more retained messages.
    pub(in crate::shard) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Whether some are retained messages, and not only warnings and sites.
    pub(super) fn wants_retained(&self, no: SessionNo) -> bool {
        self.sessions.get(&no).is_some_and(|it| it.filters.values().any(|it| it.wants_retained))
    }

    /// Whether a session is still to be sent some.
    pub(in crate::shard) fn is_for(&self, no: SessionNo) -> bool {
        self.sessions.contains_key(&no)
    }
}

/// What a session's subscriptions still want.
#[derive(Debug, Default)]
struct Asking {
    filters: BTreeMap<(TopicFilter, StreamTag), Asked>,
    /// Whether somebody will look after it: it is ready, or a timer or a batch knows it.
    is_known: bool,
    wait: Duration,
}

#[derive(Debug)]
struct Asked {
    subscription: Subscription,
    /// Behind which path it goes on.
    after: Option<String>,
    wants_retained: bool,
    cause: Cause,
    /// Warnings and sites, which come first, from the end of the list.
    records: Vec<Id>,
}

/// Why retained messages are sent.
#[derive(Debug, Clone, Copy)]
enum Cause {
    Subscribed,
    /// The circle of a `$near` subscription has moved, from this centre if it had one.
    Moved(Option<Point>),
}

/// What is done at once.
struct Share {
    /// What may still be owed, or looked at for nothing.
    left: usize,
    /// What was owed to one session.
    owed: usize,
    /// What of it waits for a batch, and is in no queue yet.
    waits: usize,
}

impl Share {
    fn of(left: usize) -> Self {
        Self { left, owed: 0, waits: 0 }
    }
}

impl Shard {
    /// Owes a session the retained messages of new subscriptions: the first at once, the others in
    /// turn. Gives how many were owed at once.
    pub(super) fn replay(
        &mut self,
        no: SessionNo,
        tag: StreamTag,
        subscriptions: Vec<(TopicFilter, Subscription)>,
        now: Now,
    ) -> usize {
        if self.shared.leaves.is_leaf() {
            let filters = subscriptions.iter().map(|(filter, _)| filter.clone()).collect();
            self.turn.outputs.push_back(Output::Hub(HubMail::Subscribed { session: no, filters }));
        }
        let mut records =
            vec![
                Vec::new();
                if self.shared.extensions.v2x.is_on() { subscriptions.len() } else { 0 }
            ];
        if !records.is_empty() {
            let mut search = Search::new(&*self.shared, no, Occasion::Subscribed, now);
            let mut by_qos = Vec::from_iter(subscriptions.iter().zip(&mut records));
            by_qos.sort_by_key(|((_, it), _)| std::cmp::Reverse(it.qos));
            by_qos
                .into_iter()
                .for_each(|((filter, _), records)| *records = search.due(filter, true));
        }
        let mut records = records.into_iter();
        let asked = subscriptions.into_iter().map(|(filter, subscription)| {
            let records = records.next().unwrap_or_default();
            (
                (filter, tag),
                Asked {
                    subscription,
                    after: None,
                    wants_retained: true,
                    cause: Cause::Subscribed,
                    records,
                },
            )
        });
        self.begin_replays(no, asked, now)
    }

    /// Owes existing subscriptions warnings and sites, in the same way.
    pub(super) fn replay_records(
        &mut self,
        no: SessionNo,
        due: Vec<((TopicFilter, StreamTag), Subscription, Vec<Id>)>,
        now: Now,
    ) -> usize {
        let asked = due.into_iter().map(|(of, subscription, records)| {
            (
                of,
                Asked {
                    subscription,
                    after: None,
                    wants_retained: false,
                    cause: Cause::Subscribed,
                    records,
                },
            )
        });
        self.begin_replays(no, asked, now)
    }

    /// Owes `$near` subscriptions the retained messages that their circles did not have around `from`.
    pub(super) fn replay_entered(
        &mut self,
        no: SessionNo,
        due: Vec<((TopicFilter, StreamTag), Subscription)>,
        from: Option<Point>,
        now: Now,
    ) -> usize {
        let asked = due.into_iter().map(|(of, subscription)| {
            (
                of,
                Asked {
                    subscription,
                    after: None,
                    wants_retained: true,
                    cause: Cause::Moved(from),
                    records: Vec::new(),
                },
            )
        });
        self.begin_replays(no, asked, now)
    }

    fn begin_replays(
        &mut self,
        no: SessionNo,
        all: impl Iterator<Item = ((TopicFilter, StreamTag), Asked)>,
        now: Now,
    ) -> usize {
        let (replays, is_live) = (&self.replays, self.turn.is_live);
        let mut share = Share::of(match is_live {
            // It gets no more by asking again.
            true if replays.is_for(no) => 0,
            false if replays.sessions.is_empty() => REPLAYED_AT_ONCE_MAX,
            true | false => REPLAYED_BESIDE_OTHERS,
        });
        for (of, mut asked) in all {
            if let Some(earlier) =
                self.replays.sessions.get_mut(&no).and_then(|it| it.filters.remove(&of))
            {
                // Retained messages that are asked for again begin anew.
                if !asked.wants_retained {
                    (asked.after, asked.wants_retained) = (earlier.after, earlier.wants_retained);
                    asked.cause = earlier.cause;
                }
                asked.records = self.shared.warnings().joined(earlier.records, &asked.records);
            }
            self.replay_filter(no, of, asked, &mut share, now);
        }
        self.turn.replayed(share.owed);
        self.forget_unsubscribed(no);
        self.replay_later(no, now);
        share.owed
    }

    /// Sends to those that have room, once a turn.
    pub(in crate::shard) fn replay_in_turn(&mut self, messages_max: usize, now: Now) {
        let mut share = Share::of(messages_max);
        for _ in 0..self.replays.ready.len() {
            if share.left == 0 {
                return;
            }
            let Some(no) = self.replays.ready.pop_front() else { return };
            let Some(asking) = self.replays.sessions.get_mut(&no) else { continue };
            asking.is_known = false;
            (share.owed, share.waits) = (0, 0);
            self.replay_some(no, &mut share, now);
            if share.owed > 0
                && let Some(asking) = self.replays.sessions.get_mut(&no)
            {
                asking.wait = Duration::ZERO;
            }
            self.replay_later(no, now);
        }
    }

    /// A session may have room.
    pub(in crate::shard) fn replay_ready(&mut self, no: SessionNo) {
        if self.replays.sessions.contains_key(&no) {
            self.replays.ready.push_back(no);
        }
    }

    /// Who subscribes and unsubscribes while it takes no more is not remembered for all of it.
    fn forget_unsubscribed(&mut self, no: SessionNo) {
        let max = self.config.terms.subscriptions_max;
        let (asking, session) = (self.replays.sessions.get_mut(&no), self.sessions.get(&no));
        let (Some(asking), Some(session)) = (asking, session) else { return };
        if asking.filters.len() / 2 <= max {
            return;
        }
        asking.filters.retain(|(filter, tag), _| session.has_subscription(*tag, filter));
        // Left are those of streams that are over, whose filters others have too.
        while asking.filters.len() > max {
            asking.filters.pop_last();
            self.shared.counters.retained_replay_cut(1);
        }
    }

    /// Owes a session more, as far as it has room.
    fn replay_some(&mut self, no: SessionNo, share: &mut Share, now: Now) {
        while share.left > 0 {
            let asking = self.replays.sessions.get_mut(&no);
            let Some((of, asked)) = asking.and_then(|asking| asking.filters.pop_first()) else {
                return;
            };
            share.left -= 1;
            // Nobody is owed a message of QoS 0 who is away.
            let is_wanted = self.sessions.get(&no).is_some_and(|session| {
                let is_there = session.conn.is_some() || asked.subscription.qos != QoS::AtMostOnce;
                is_there && session.has_subscription(of.1, &of.0)
            });
            if is_wanted && !self.replay_filter(no, of, asked, share, now) {
                return;
            }
        }
    }

    /// Owes a session a page of what one filter wants, and remembers what is left. False if there is no
    /// room for more.
    fn replay_filter(
        &mut self,
        no: SessionNo,
        of: (TopicFilter, StreamTag),
        mut asked: Asked,
        share: &mut Share,
        now: Now,
    ) -> bool {
        let subscription = asked.subscription;
        let room = self.replay_room(no, subscription.qos).saturating_sub(share.waits);
        let limit = room.min(share.left);
        if limit == 0 {
            self.ask_later(no, of, asked);
            return false;
        }
        let records = asked.records.split_off(asked.records.len().saturating_sub(limit));
        let mut page = Page::default();
        if asked.wants_retained && records.len() < limit {
            page = self.retained_page((no, &of.0), &asked, limit - records.len(), now);
            (asked.wants_retained, asked.after) = (page.more.is_some(), page.more.take());
        }
        let Page { mut messages, steps, .. } = page;
        if !records.is_empty() {
            let is_durable = self.sessions.get(&no).is_some_and(|it| it.is_durable());
            let to = (no, is_durable && subscription.qos != QoS::AtMostOnce);
            let message = |id| self.shared.warnings().replay(id, &of.0, to, now);
            messages.splice(..0, records.into_iter().rev().filter_map(message));
        }
        let found = messages.len();
        if found > 0
            && let Some(session) = self.sessions.get(&no)
            && let Some(selection) = session.selection(&of.0)
        {
            for message in
                messages.extract_if(.., |message| !selection.wants_retained(message, &subscription))
            {
                let to = (&session.client, message.qos.min(subscription.qos));
                self.tally.withheld(Withheld::Filter, to, &message, &self.shared);
            }
        }
        let owed = messages.len();
        // To find little, or nothing, may have taken longer than to send much.
        share.left = share.left.saturating_sub(found.max(steps / STEPS));
        share.owed += owed;
        if owed > 0 {
            self.send_retained(no, of.1, &subscription, messages, now);
        }
        if self.turn.is_waiting() {
            share.waits += owed;
        }
        if asked.wants_retained || !asked.records.is_empty() {
            self.ask_later(no, of, asked);
        }
        true
    }

    fn ask_later(&mut self, no: SessionNo, of: (TopicFilter, StreamTag), asked: Asked) {
        self.replays.sessions.entry(no).or_default().filters.insert(of, asked);
    }

    /// Sees to it that a session is sent what is left.
    fn replay_later(&mut self, no: SessionNo, now: Now) {
        let asking = self.replays.sessions.get(&no).filter(|asking| !asking.is_known);
        let Some(asking) = asking else { return };
        let next = asking.filters.values().next();
        let room = next.map_or(0, |next| self.replay_room(no, next.subscription.qos));
        let Some(asking) = self.replays.sessions.get_mut(&no) else { return };
        let session = self.sessions.get(&no).filter(|session| !session.is_sealed());
        let is_away = session.is_none_or(|session| session.conn.is_none());
        if asking.filters.is_empty() || (is_away && room == 0) {
            // It ended, is another node's, or is away and its queue is full.
            if !asking.filters.is_empty() {
                self.shared.counters.retained_replay_cut(1);
            }
            self.replays.sessions.remove(&no);
            return;
        }
        asking.is_known = true;
        if self.turn.is_waiting() {
            // What was just owed counts when it is durable.
            self.turn.when_durable(Effect::Replay(no));
        } else if room > 0 {
            self.replays.ready.push_back(no);
        } else {
            asking.wait = (asking.wait * 2).clamp(LOOK_AGAIN, LOOK_AGAIN_MAX);
            self.timers.set(now.mono + asking.wait, Timer::Retained(no));
        }
    }

    /// How many retained messages a session may be owed now at this QoS.
    fn replay_room(&self, no: SessionNo, qos: QoS) -> usize {
        let Some(session) = self.sessions.get(&no).filter(|session| !session.is_sealed()) else {
            return 0;
        };
        let owed = session.outbound.len();
        let Some(conn) = session.conn.and_then(|id| self.conns.get(&id)) else {
            return self.config.queue_messages_max.saturating_sub(owed);
        };
        if conn.replay.is_waiting() || conn.out_len() >= self.config.output_bytes_high {
            return 0;
        }
        if qos == QoS::AtMostOnce {
            return usize::MAX;
        }
        let is_filling = session.outbound.bytes() * 2 >= self.config.queue_in_memory().bytes_max;
        let ahead = AHEAD_MAX.min(self.config.queue_messages_max.div_ceil(2));
        if is_filling { 0 } else { ahead.saturating_sub(owed) }
    }

    /// The next retained messages that a filter wants.
    fn retained_page(
        &self,
        (no, filter): (SessionNo, &TopicFilter),
        asked: &Asked,
        limit: usize,
        now: Now,
    ) -> Page {
        let parts = FilterParts::of(filter.as_str());
        let places = &self.shared.places;
        let wanted = |value: &RetainedValue| {
            if parts.narrow == Narrow::Anywhere {
                return true;
            }
            let Some(message) = value.message.as_deref() else { return false };
            let area = || places.area_of_message(message, value.extent.position);
            let had = |from| nearby::admits(parts.narrow, value, &area, || from, &self.shared);
            nearby::admits(parts.narrow, value, &area, || places.of_follower(no), &self.shared)
                && !matches!(asked.cause, Cause::Moved(from) if had(from))
        };
        let mut page = self.shared.retained.page(
            parts.filter,
            asked.after.as_deref(),
            now.wall,
            limit,
            wanted,
        );
        if matches!(parts.narrow, Narrow::Near(_)) {
            let v2x = &self.shared.extensions.v2x;
            page.messages.retain(|it| match asked.cause {
                Cause::Subscribed => !verge_warnings::sites::is_outdated(v2x, it, now.wall),
                // A site follows the circle as a record.
                Cause::Moved(_) => {
                    !v2x.reads(it.topic.as_str()) || v2x.draft_of(it, now.wall).is_none()
                }
            });
        }
        page
    }

    /// Owes a session retained messages.
    fn send_retained(
        &mut self,
        no: SessionNo,
        tag: StreamTag,
        subscription: &Subscription,
        mut messages: Vec<Arc<Message>>,
        now: Now,
    ) {
        if subscription.no_local {
            let own = self.sessions.get(&no).map(|session| session.client.author());
            messages.retain(|message| own.as_ref() != Some(&message.publisher));
        }
        self.authz.drop_of_denied_publishers(&mut messages);
        for message in messages {
            self.owe(no, tag, message, subscription, now);
        }
    }

    fn owe(
        &mut self,
        no: SessionNo,
        tag: StreamTag,
        message: Arc<Message>,
        by: &Subscription,
        now: Now,
    ) {
        let Some(session) = self.sessions.get(&no) else { return };
        let qos = message.qos.min(by.qos);
        let stored = session.is_durable() && qos != QoS::AtMostOnce;
        // A session that moves takes a message once, by its name; a retained one is due for each SUBSCRIBE.
        let message = match session.entry.is_some() && qos != QoS::AtMostOnce {
            true => Arc::new(Message {
                id: self.shared.next_will_id(),
                row: None,
                ..(*message).clone()
            }),
            false => message,
        };
        let delivery = Delivery {
            session: no,
            seq: self.shared.next_queue_seq(),
            qos,
            retain: true,
            subscription_ids: by.id_number().into_iter().collect(),
            tag,
            stored: if stored { Stored::Whole } else { Stored::Nowhere },
            share: None,
            message,
        };
        put_delivery(&delivery, LANE_OWN, now, &mut self.turn.batch);
        // It follows the SUBACK, whatever that waits for.
        if self.turn.is_waiting() {
            self.turn.when_durable(Effect::Replayed(delivery));
        } else {
            self.hand_out(std::iter::once((self.config.index, delivery)).collect(), now);
        }
    }

    /// Hands out a retained message that waited for its SUBACK.
    ///
    /// If another client has replaced or removed it meanwhile, it is dropped: the new value came after the
    /// subscription, so it is sent as a publication, and may have been sent already.
    pub(in crate::shard) fn send_replayed(&mut self, delivery: Delivery, now: Now) {
        let kept = self.shared.retained.get(delivery.message.topic.as_str());
        // A warning or a site is no retained message.
        let newer =
            kept.filter(|kept| delivery.message.retain && kept.stamp > delivery.message.stamp);
        // This client's own publications wait behind its SUBACK, and so keep their order.
        let is_own = |newer: &RetainedValue| {
            let session = self.sessions.get(&delivery.session)?;
            Some(match &newer.message {
                Some(message) => message.publisher == session.client.author(),
                None => {
                    newer.node == self.shared.node
                        && self.conns.get(&session.conn?)?.replay.has_removed
                }
            })
        };
        let is_overtaken = newer.is_some_and(|newer| is_own(&newer) != Some(true));
        if is_overtaken {
            return delete_delivery(&delivery, &mut self.turn.batch);
        }
        self.hand_out(std::iter::once((self.config.index, delivery)).collect(), now);
    }

    /// Panics if more is remembered than may be.
    pub(in crate::shard) fn check_replays(&self) {
        let max = self.config.terms.subscriptions_max;
        let all = self.replays.sessions.values();
        assert!(all.map(|asking| asking.filters.len()).all(|len| len / 2 <= max));
    }
}
