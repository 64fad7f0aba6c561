//! SUBSCRIBE and UNSUBSCRIBE (MQTT 5.0, 3.8 to 3.11).
//!
//! Owns the `Shard` fields `replays`, `filters`, `needs` and `unvisited`.
//! Called by `dispatch` with packets, jobs and
//! commits, by `session` for automatic subscriptions, and by `Shard::handle_writable` to resume
//! retained messages. `connection`, `session`, `offline` and `handover` call it to add or remove
//! router entries.
//!
//! | file | responsibility |
//! |---|---|
//! | `auto` | subscriptions that every client gets on connecting |
//! | `chunked` | applies a packet with many filters in chunks |
//! | `nearby` | moves `$near` subscriptions, and sends stored warnings |
//! | `entering` | sends the retained messages that a moving circle reaches |
//! | `needs` | what clients need beyond the unit's range |
//! | `dormant` | `$local` subscriptions whose client has not connected here |
//! | `replay_pace` | holds retained messages and their client to each other's pace |
//! | `selecting` | subscriptions that want only some of their filter's messages |
//! | `other_reading` | subscriptions that were made where `?` or `$every/` meant something else |
//! | `routes` | keeps the router and other nodes in step |
//! | `retained` | sends retained messages to new subscriptions |

mod auto;
pub(super) mod chunked;
pub(super) mod dormant;
mod entering;
pub(super) mod nearby;
pub(super) mod needs;
mod other_reading;
pub(super) mod replay_pace;
pub(super) mod retained;
mod routes;
pub(super) mod selecting;

use std::borrow::Cow;
use std::num::NonZeroU32;

use bytes::BytesMut;
use verge_broker_types::filter::{EXCLUSIVE_PREFIX, NEAR_PREFIX};
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::Unsubscribed;
use verge_model::{Mutation, Now};
use verge_mqtt_proto::packet::ack::ResponseProperties;
use verge_mqtt_proto::packet::suback::ReasonCodes;
use verge_mqtt_proto::session::{StreamTag, Subscription};
use verge_mqtt_proto::{
    Encode, PacketId, ReasonCode, RetainHandling, Suback, Subscribe, SubscriptionRequest,
    TopicFilter, Unsuback, Unsubscribe,
};

use self::selecting::Slot;
use crate::extension::counts::Counted;
use crate::router::parts::FilterParts;
use crate::selection::Request;
use crate::shard::Shard;
use crate::shard::access::consent::{self, Subject};
use crate::shard::api::ConnId;
use crate::shard::connection::reason_strings;
use crate::shard::connection::streams::api::Via;
use crate::shard::connection::streams::unsubscribed;
use crate::shard::registry::update::Change;
use crate::shard::session::Session;
use crate::shard::turn::Effect;
use crate::shard::workers::membership;

/// A filter with more bytes is long.
const LONG_BYTES: usize = 512;

/// A filter with more levels is long: topics seen on roads have up to ten.
const LONG_LEVELS: usize = 16;

/// Most bytes of a session's long filters together.
const LONG_BYTES_MAX: usize = 1024 * 1024;

/// Most levels of a session's long filters together, unless it is a single one.
const LONG_LEVELS_MAX: usize = 16_384;

/// The answer to a SUBSCRIBE or UNSUBSCRIBE, as far as its filters were taken.
#[derive(Debug)]
pub(in crate::shard) struct Answer {
    via: Via,
    packet_id: PacketId,
    subscription_id: Option<u32>,
    /// Whether it is a SUBACK.
    subscribes: bool,
    codes: Vec<ReasonCode>,
    /// Why the first filter was refused that was.
    words: Option<String>,
    /// Subscriptions for which retained messages are to be sent.
    retained: Vec<(TopicFilter, Subscription)>,
}

impl Answer {
    fn to(via: Via, packet_id: PacketId) -> Self {
        let (codes, retained) = (Vec::new(), Vec::new());
        Self {
            via,
            packet_id,
            subscription_id: None,
            subscribes: false,
            codes,
            words: None,
            retained,
        }
    }
}

impl Shard {
    /// False if the packet must wait.
    pub(in crate::shard) fn handle_subscribe(
        &mut self,
        via: Via,
        subscribe: &Subscribe<'_>,
        now: Now,
    ) -> bool {
        if self.authz.is_active()
            && let Some(is_consumed) = self.screen_subscribe(via.conn, subscribe, now)
        {
            return is_consumed;
        }
        if consent::awaits(self, via.conn, subscribe, now) {
            return false;
        }
        let Subscribe { packet_id, subscription_id, filters, .. } = *subscribe;
        let answer = Answer { subscription_id, subscribes: true, ..Answer::to(via, packet_id) };
        self.handle_filters(answer, || filters.iter(), now)
    }

    /// False if the packet must wait.
    pub(in crate::shard) fn handle_unsubscribe(
        &mut self,
        via: Via,
        unsubscribe: &Unsubscribe<'_>,
        now: Now,
    ) -> bool {
        if let Some(conn) = self.conns.get_mut(&via.conn) {
            conn.has_long_filters = false;
        }
        let request = |filter| SubscriptionRequest { filter, options: Default::default() };
        let answer = Answer::to(via, unsubscribe.packet_id);
        self.handle_filters(answer, || unsubscribe.filters.iter().map(request), now)
    }

    /// Subscribes or unsubscribes some filters of a packet.
    fn take_filters<'a>(
        &mut self,
        answer: &mut Answer,
        requests: impl Iterator<Item = SubscriptionRequest<'a>>,
        now: Now,
    ) {
        let (via, before) = (answer.via, answer.codes.len());
        let Some(no) = self.session_of(via.conn) else { return };
        let Some(tag) = self.tag_of(via, no) else { return };
        for request in requests {
            let code = if answer.subscribes {
                let (code, wants) =
                    self.subscribe_one(via, tag, &request, answer.subscription_id, now);
                answer.retained.extend(wants);
                code
            } else {
                self.unsubscribe_asked(via, no, tag, request.filter, now)
            };
            if code.is_error() {
                self.shared.counters.subscription_refused(code.name());
                answer.words.get_or_insert_with(|| reason_strings::of_filter(request.filter, code));
            }
            answer.codes.push(code);
        }
        self.turn.subscribed(answer.codes.len() - before);
        if let Some(conn) = self.conns.get_mut(&via.conn) {
            conn.replay.is_long = true;
            conn.replay.has_removed &= !answer.subscribes;
        }
    }

    /// One filter of an UNSUBSCRIBE.
    fn unsubscribe_asked(
        &mut self,
        via: Via,
        no: SessionNo,
        tag: StreamTag,
        text: &str,
        now: Now,
    ) -> ReasonCode {
        let has_expressions = self.shared.subscribers.has_expressions();
        let asked = Request::of(text, has_expressions);
        let is_split = asked.is_ok_and(|asked| asked.filter.len() < text.len()) || asked.is_err();
        if is_split && other_reading::end_literal(self, via.conn, tag, text, now) {
            return ReasonCode::Success;
        }
        let resolved = asked.map(|asked| (self.resolved(via.conn, asked.filter), asked));
        let code = match resolved {
            Ok((Ok(mut filter), Request { every_millis, .. })) => {
                if filter.as_str().starts_with('$') {
                    filter = membership::to_unsubscribe(self, (via.conn, no), filter);
                }
                selecting::unsubscribe(self, Slot { no, tag, filter: &filter }, every_millis, now)
            }
            Ok((Err(_), _)) | Err(_) => ReasonCode::TopicFilterInvalid,
        };
        match code == ReasonCode::Success || has_expressions {
            true => code,
            false => other_reading::end_selecting(self, via.conn, tag, text, now).unwrap_or(code),
        }
    }

    /// All filters of a packet were taken.
    fn answer_filters(&mut self, answer: Answer, now: Now) {
        let Answer { via, packet_id, .. } = answer;
        let Some(no) = self.session_of(via.conn) else { return };
        let Some(tag) = self.tag_of(via, no) else { return };
        let Some(conn) = self.conns.get(&via.conn) else { return };
        let (version, reason_string) = (conn.version(), conn.words(answer.words.as_deref()));
        let reasons = ReasonCodes::from_slice(&answer.codes);
        let properties = ResponseProperties { reason_string, ..ResponseProperties::default() };
        if !answer.subscribes {
            self.reply_when_stored(via, no, version, &Unsuback { packet_id, reasons, properties });
            return self.put_subscriptions(no, now);
        }
        self.reply_when_stored(via, no, version, &Suback { packet_id, reasons, properties });
        self.put_subscriptions(no, now);
        let count = self.replay(no, tag, answer.retained, now);
        self.replayed(via.conn, count, now);
    }

    /// One filter of a SUBSCRIBE; with the subscription if retained messages are to be sent.
    fn subscribe_one(
        &mut self,
        via: Via,
        tag: StreamTag,
        request: &SubscriptionRequest<'_>,
        subscription_id: Option<u32>,
        now: Now,
    ) -> (ReasonCode, Option<(TopicFilter, Subscription)>) {
        let Some((filter, selector)) = self.asked(via.conn, request.filter) else {
            return (ReasonCode::TopicFilterInvalid, None);
        };
        let filter = membership::to_subscribe(self, via.conn, filter);
        if membership::may_name_unknown_queue(self, via.conn, &filter) {
            return (ReasonCode::ImplementationSpecificError, None);
        }
        let terms = &self.config.terms;
        if let Some(code) = terms.refuses_subscription(&filter, subscription_id.is_some()) {
            return (code, None);
        }
        let v2x = &self.shared.extensions.v2x;
        // Before MQTT 5.0 only a V2X message can give a position.
        let is_v5 = || self.conns.get(&via.conn).is_some_and(|conn| conn.version().is_v5());
        if filter.as_str().starts_with(NEAR_PREFIX) && v2x.decoded_topics().is_empty() && !is_v5() {
            return (ReasonCode::ImplementationSpecificError, None);
        }
        if v2x.is_on() && v2x.reserves(FilterParts::of(filter.as_str()).filter) {
            return (ReasonCode::NotAuthorized, None);
        }
        if (self.authz.is_active() || self.shared.is_confined())
            && !self.grants_subscription(via.conn, &filter, request.options.qos)
        {
            return (ReasonCode::NotAuthorized, None);
        }
        let Some(no) = self.session_of(via.conn) else {
            return (ReasonCode::UnspecifiedError, None);
        };
        if self.has_subscriptions_max(no, tag, &filter)
            || self.is_one_too_long(via.conn, no, &filter)
            || self.is_one_too_many(no, tag, &filter)
        {
            return (ReasonCode::QuotaExceeded, None);
        }
        let options = request.options;
        let conn = self.conns.get(&via.conn);
        let is_bridge = conn.is_some_and(|conn| conn.machine.client_is_bridge());
        let subscription = Subscription {
            qos: options.qos.min(selector.qos_max(self.config.qos_max)),
            // On a shared subscription it would be a Protocol Error [MQTT-3.8.3-4].
            no_local: options.no_local || (is_bridge && filter.share().is_none()),
            retain_as_published: options.retain_as_published || is_bridge,
            retain_handling: options.retain_handling,
            id: subscription_id.and_then(NonZeroU32::new),
        };
        if !selector.is_plain() {
            other_reading::end_literal(self, via.conn, tag, request.filter, now);
        }
        let existed = match selecting::subscribe(
            self,
            Slot { no, tag, filter: &filter },
            selector,
            subscription,
            now,
        ) {
            Ok(existed) => existed,
            Err(code) => return (code, None),
        };
        // "If a Non-shared subscription …" (3.3.1.3): a shared one never gets retained messages.
        let wants = (!filter.as_str().starts_with('$') || filter.share().is_none())
            && match options.retain_handling {
                RetainHandling::Send => true,
                RetainHandling::SendIfNew => !existed,
                RetainHandling::DoNotSend => false,
            };
        (ReasonCode::granted(subscription.qos), wants.then_some((filter, subscription)))
    }

    /// Adds a subscription to a session; whether it had one to this filter.
    pub(in crate::shard) fn add_subscription(
        &mut self,
        no: SessionNo,
        tag: StreamTag,
        filter: &TopicFilter,
        subscription: Subscription,
        now: Now,
    ) -> Result<bool, ReasonCode> {
        if let Some(sole) = filter.as_str().strip_prefix(EXCLUSIVE_PREFIX) {
            let conn = self.sessions.get(&no).and_then(|session| session.conn);
            if conn.is_some_and(|id| consent::is_denied(self, id, Subject::Exclusive, filter))
                || !routes::claim(self, no, sole)
            {
                self.shared.extensions.counts.add(Counted::ExclusiveRefused);
                return Err(ReasonCode::QuotaExceeded);
            }
        }
        if self.importing.contains(&no)
            && let Some(session) = self.sessions.get(&no)
            && !session.has_subscription(tag, filter)
            && !Mutation::AllLeftToOlderLogs.is_on()
        {
            let brought = || session.wanted().cloned().collect();
            self.shared.arrivals.wants_more(no, brought, &mut self.turn.batch);
        }
        let existed = self.set_subscription(no, tag, filter, subscription, now);
        self.event_subscription(no, filter, Some(subscription.qos), now);
        Ok(existed)
    }

    /// The same, without checks and events.
    fn set_subscription(
        &mut self,
        no: SessionNo,
        tag: StreamTag,
        filter: &TopicFilter,
        subscription: Subscription,
        now: Now,
    ) -> bool {
        let existed = if tag.is_control() {
            self.subscribe_on_control(no, filter, subscription)
        } else {
            self.subscribe_on_stream(no, tag, filter, subscription)
        };
        if self.config.mesh {
            self.record_change(no, filter, Change::Subscribed, now);
        }
        existed
    }

    /// Whether a session has as many subscriptions as it may, and this would be one more.
    fn has_subscriptions_max(&self, no: SessionNo, tag: StreamTag, filter: &TopicFilter) -> bool {
        let Some(session) = self.sessions.get(&no) else { return false };
        session.subscription_count() >= self.config.terms.subscriptions_max
            && !session.has_subscription(tag, filter)
    }

    /// Whether there is no memory for a new subscription.
    fn is_one_too_many(&self, no: SessionNo, tag: StreamTag, filter: &TopicFilter) -> bool {
        let is_known = |session: &Session| session.has_subscription(tag, filter);
        self.shared.memory.is_full() && !self.sessions.get(&no).is_some_and(is_known)
    }

    /// Whether a filter is long, and the session's long ones would have more bytes or levels together than
    /// a client gets: they cost memory, and each publication that meets them time.
    #[inline(always)]
    fn is_one_too_long(&mut self, id: ConnId, no: SessionNo, filter: &TopicFilter) -> bool {
        let levels = |text: &str| 1 + text.bytes().filter(|byte| *byte == b'/').count();
        let is_long = |text: &str| {
            text.len() > LONG_BYTES || text.len() >= LONG_LEVELS && levels(text) > LONG_LEVELS
        };
        if !is_long(filter.as_str()) {
            return false;
        }
        let (Some(session), Some(conn)) = (self.sessions.get(&no), self.conns.get_mut(&id)) else {
            return false;
        };
        if conn.has_long_filters {
            return !session.wanted().any(|known| known == filter);
        }
        let others = session.wanted().filter(|known| *known != filter).map(TopicFilter::as_str);
        let long = others.filter(|text| is_long(text)).chain([filter.as_str()]);
        let sizes = long.map(|text| (text.len(), levels(text)));
        let (bytes, all) = sizes.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        conn.has_long_filters =
            bytes > LONG_BYTES_MAX || all > LONG_LEVELS_MAX.max(levels(filter.as_str()));
        conn.has_long_filters
    }

    /// Adds a subscription to the control stream; true if it was there.
    fn subscribe_on_control(
        &mut self,
        no: SessionNo,
        filter: &TopicFilter,
        subscription: Subscription,
    ) -> bool {
        let Some(session) = self.sessions.get_mut(&no) else { return false };
        let existed = session.subscriptions.insert(filter.clone(), subscription).is_some();
        if let Some(streams) = &mut session.streams {
            streams.detached.remove(filter);
        }
        self.store_subscription(no, filter);
        self.route(no, StreamTag::CONTROL, filter, subscription);
        existed
    }

    /// Ends shared subscriptions that the session's client may no longer have.
    pub(in crate::shard) fn leave_groups(
        &mut self,
        no: SessionNo,
        groups: &[TopicFilter],
        now: Now,
    ) {
        for group in groups {
            self.unsubscribe_one(no, StreamTag::CONTROL, group, now);
        }
        if !groups.is_empty() {
            self.put_subscriptions(no, now);
        }
    }

    pub(in crate::shard) fn unsubscribe_one(
        &mut self,
        no: SessionNo,
        tag: StreamTag,
        filter: &TopicFilter,
        now: Now,
    ) -> ReasonCode {
        let Some(session) = self.sessions.get_mut(&no) else {
            return ReasonCode::UnspecifiedError;
        };
        let on_control = tag.is_control() && session.subscriptions.remove(filter).is_some();
        if self.config.mesh {
            let found = if on_control { Unsubscribed::Known } else { Unsubscribed::Unknown };
            self.record_change(no, filter, Change::Unsubscribed(found), now);
        }
        if !on_control {
            let existed = self.unsubscribe_on_streams(no, tag, filter, now);
            if existed {
                self.event_subscription(no, filter, None, now);
            }
            return unsubscribed(existed);
        }
        if let Some(streams) = self.sessions.get_mut(&no).and_then(|it| it.streams.as_mut()) {
            streams.detached.remove(filter);
        }
        self.store_subscription(no, filter);
        self.unroute(no, StreamTag::CONTROL, filter);
        self.route_sibling(no, filter);
        self.event_subscription(no, filter, None, now);
        self.member_left(no, StreamTag::CONTROL, filter, now);
        ReasonCode::Success
    }

    /// A session may have the same filter with and without `$exclusive/`, which is one to the router.
    fn route_sibling(&mut self, no: SessionNo, gone: &TopicFilter) {
        let is_exclusive = gone.as_str().starts_with(EXCLUSIVE_PREFIX);
        let Some(session) = self.sessions.get(&no) else { return };
        if !is_exclusive && !self.shared.extensions.exclusive.is_any() {
            return;
        }
        let other = match gone.as_str().strip_prefix(EXCLUSIVE_PREFIX) {
            Some(sole) => Cow::Borrowed(sole),
            None => Cow::Owned(format!("{EXCLUSIVE_PREFIX}{gone}")),
        };
        let sibling = session.subscriptions.get_key_value(&*other);
        if let Some((filter, subscription)) = sibling.map(|(f, s)| (f.clone(), *s)) {
            self.route(no, StreamTag::CONTROL, &filter, subscription);
        }
    }

    /// Sends a SUBACK or UNSUBACK when what it says is stored.
    fn reply_when_stored<P: Encode>(
        &mut self,
        via: Via,
        no: SessionNo,
        version: verge_mqtt_proto::ProtocolVersion,
        packet: &P,
    ) {
        let Some(conn) = self.conns.get_mut(&via.conn) else { return };
        let durable = self.sessions.get(&no).is_some_and(|session| session.is_durable());
        let waits = durable || self.turn.is_waiting();
        if !waits && via.stream.is_control() {
            self.spare.lend(&mut conn.out);
            conn.write(packet);
            return self.turn.mark_dirty(conn);
        }
        let mut out = BytesMut::new();
        let limit = conn.machine.client_packet_bytes_max();
        if packet.encode_within(version, limit, &mut out).is_err() {
            return;
        }
        let packet = out.freeze();
        if waits {
            self.turn.promise(conn.listener.promise);
            self.turn.when_durable(Effect::Packet { via, packet });
        } else {
            self.write_raw(via, &packet);
        }
    }
}
