//! Acts on the [`Authorizer`](super::authorize::Authorizer)'s decisions: admits clients, refuses
//! packets, resumes connections that waited for a back end, and ends those that lost access.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use verge_access::mark::PASSWORD_WITHDRAWN;
use verge_access::policy::{Answer, Question};
use verge_access::{Action, Request};
use verge_broker_types::ids::SessionNo;
use verge_broker_types::report::logged;
use verge_model::principal::realm_of_mountpoint;
use verge_model::{Millis, Now, UnixMillis};
use verge_mqtt_proto::session::Will;
use verge_mqtt_proto::{InboundPublish, QoS, ReasonCode, Subscribe, TopicFilter, TopicName};

use super::applicant::Connected;
use super::authorize::Check;
use super::guard::{Admission, Guard};
use crate::admission::{Origin, Publication, Refusal, admit};
use crate::extension::delayed::DELAYED_PREFIX;
use crate::router::parts::FilterParts;
use crate::shard::Shard;
use crate::shard::api::{ConnId, Delivery, Output};
use crate::shard::connection::Conn;
use crate::shard::connection::streams::api::Via;
use crate::shard::session::connect::PendingConnect;

/// Connections that one turn reviews after a change of the policy.
const REVIEWS_MAX: usize = 256;

/// Most filters of one SUBSCRIBE that back ends are asked about. Further ones are refused.
const FILTERS_ASKED_MAX: usize = 256;

/// Shortest life of a back end's answer: the request that waits for it must be able to use it.
const ANSWER_TTL_MIN: Duration = Duration::from_secs(1);

const EXPIRED: &str = "the token or certificate has expired";

/// Why a client may not stay: its reason codes for CONNACK and DISCONNECT, and the cause.
type Objection = (ReasonCode, ReasonCode, &'static str);

impl Shard {
    /// Applies what the listener established about a connection. Call it before any of its bytes.
    pub fn handle_admission(&mut self, conn: ConnId, admission: Admission) {
        if let Some(conn) = self.conns.get_mut(&conn) {
            conn.guard.get_or_insert_default().admission = Some(Box::new(admission));
        }
    }

    /// Admits an authenticated client, unless it is banned or has no valid mountpoint.
    pub(super) fn admit_client(&mut self, pending: PendingConnect, now: Now) {
        let Some(conn) = self.conns.get_mut(&pending.conn) else { return };
        let mut template = None;
        if let Some(guard) = &mut conn.guard
            && let Some(admission) = guard.admission.take()
        {
            if admission.login.rules.is_some() || admission.mountpoint.is_some() {
                self.authz.activate(admission.mountpoint.is_some());
            }
            (template, guard.login) = (admission.mountpoint, Some(Arc::new(admission.login)));
        }
        let mountpoint = template.map(|it| it.mountpoint(&self.authz.client(conn)?));
        if let (Some(Some(prefix)), Some(guard)) = (&mountpoint, &mut conn.guard) {
            guard.mountpoint = Some(prefix.as_str().into());
            if let Some(login) = guard.login.as_mut().and_then(Arc::get_mut) {
                login.change_context(|context| {
                    context.realm.get_or_insert_with(|| realm_of_mountpoint(prefix).into());
                });
            }
        }
        if let Some(login) = conn.guard.as_mut().and_then(|guard| guard.login.as_mut()) {
            self.authz.common_logins.share(login);
        }
        let refusal = |reason, cause| Some((reason, reason, cause));
        let objection = match mountpoint {
            Some(None) => refusal(
                ReasonCode::NotAuthorized,
                "a value for the mountpoint is missing or has /, + or #",
            ),
            Some(Some(_)) | None => self.objection(pending.conn, now),
        };
        let flaps = || {
            let (flapping, client) = (self.authz.policy().flapping.as_ref()?, &pending.client);
            (!flapping.admits(&client.principal, &client.client_id, now.wall.0)).then_some((
                ReasonCode::Banned,
                ReasonCode::Banned,
                "it connects too often",
            ))
        };
        if let Some((reason, _, cause)) = objection.or_else(flaps) {
            return refuse_client(self, &pending, reason, cause, now);
        }
        self.admit_will(pending, now);
    }

    /// Discards a Will that its client may not publish, as Mosquitto and EMQX do.
    fn admit_will(&mut self, mut pending: PendingConnect, now: Now) {
        let id = pending.conn;
        if let Some(will) = pending.will.as_deref_mut() {
            let (delay, named) = split_delay(will.topic.as_str());
            let mut declared = Publication {
                properties: None,
                origin: Origin::DeclaredWill,
                named,
                mounted: None,
                author: None,
                payload: &will.payload,
                qos: will.qos,
                retain: will.retain,
            };
            let mut client =
                Connected { shard: self, via: Via::control(id), has_limits: true, now };
            match admit(&mut declared, &mut client) {
                Ok(_) => {
                    match declared.mounted.map(|topic| TopicName::parse(&format!("{delay}{topic}")))
                    {
                        Some(Ok(topic)) => will.topic = topic,
                        Some(Err(_)) => pending.will = None,
                        None => {}
                    }
                }
                Err(Refusal::TooLarge) => {
                    let cause = "the Will's payload is too large";
                    return refuse_client(self, &pending, ReasonCode::PacketTooLarge, cause, now);
                }
                Err(Refusal::Unavailable) => {
                    return self.refuse_connect(id, ReasonCode::ServerUnavailable, now);
                }
                Err(Refusal::Undecided) => {
                    let Some(conn) = self.conns.get_mut(&id) else { return };
                    let remote = conn.guard.get_or_insert_default().remote.get_or_insert_default();
                    remote.connect = Some(Box::new(pending));
                    return;
                }
                Err(Refusal::Denied) => {
                    self.authz.count_denial(Action::Publish);
                    pending.will = None;
                }
                Err(
                    Refusal::Unmountable
                    | Refusal::Banned
                    | Refusal::Quota
                    | Refusal::Rate
                    | Refusal::Reserved
                    | Refusal::ThingTopic
                    | Refusal::NotGranted
                    | Refusal::Unsigned(_)
                    | Refusal::Invalid { .. }
                    | Refusal::Warning(_),
                ) => pending.will = None,
            }
            let things = &self.shared.things;
            let thing = pending.will.as_ref().and_then(|it| things.requested_by(it.topic.as_str()));
            if thing.is_some_and(|it| !things.unattended.has_room(&it)) {
                return self.refuse_connect(id, ReasonCode::ServerBusy, now);
            }
        }
        self.place_in_realm(pending, now);
    }

    /// Pauses the client if the decision about its PUBLISH needs a back end's answer.
    pub(in crate::shard) fn publish_awaits(
        &mut self,
        id: ConnId,
        publish: &InboundPublish<'_>,
    ) -> bool {
        self.with_guard(id, Guard::begin_packet);
        let topic = self.rewritten_topic(id, publish.topic.to_name());
        let check = self.may_publish(id, split_delay(topic.as_str()).1, publish);
        check == Check::Pending && self.with_guard(id, Guard::pause)
    }

    /// Checks a PUBLISH to `topic`, which is rewritten, and has no `$delayed/` or mountpoint.
    #[inline]
    pub(in crate::shard) fn may_publish(
        &mut self,
        id: ConnId,
        topic: &str,
        publish: &InboundPublish<'_>,
    ) -> Check {
        let request = publication(topic, publish.qos, publish.retain);
        self.conns.get_mut(&id).map_or(Check::Deny, |conn| self.authz.check(conn, &request))
    }

    /// Checks a SUBSCRIBE before any of its filters takes effect. `Some` ends its handling, and
    /// says whether the packet is consumed.
    pub(in crate::shard) fn screen_subscribe(
        &mut self,
        id: ConnId,
        subscribe: &Subscribe<'_>,
        now: Now,
    ) -> Option<bool> {
        let disconnects =
            self.authz.policy().disconnects && self.conns.get(&id).is_none_or(|it| !it.is_radio());
        if !self.authz.has_remote() && !disconnects {
            return None;
        }
        self.with_guard(id, Guard::begin_packet);
        for request in subscribe.filters.iter().take(FILTERS_ASKED_MAX) {
            let Some((filter, _)) = self.asked(id, request.filter) else { continue };
            let filter = crate::shard::workers::membership::to_subscribe(self, id, filter);
            match self.may_subscribe(id, &filter, request.options.qos) {
                Check::Pending => return Some(!self.with_guard(id, Guard::pause)),
                Check::Deny if disconnects => {
                    self.authz.count_denial(Action::Subscribe);
                    self.raise_authorised(id, Action::Subscribe, filter.as_str(), false);
                    let cause = "a subscription was denied";
                    self.disconnect_saying(id, ReasonCode::NotAuthorized, cause, now);
                    return Some(true);
                }
                // It would stay without commands, and subscribes only when it logs in.
                Check::Unavailable if self.conns.get(&id).is_some_and(|it| it.is_terminal()) => {
                    let cause = "an authorisation back end has failed";
                    self.disconnect_saying(id, ReasonCode::UnspecifiedError, cause, now);
                    return Some(true);
                }
                Check::Allow | Check::Deny | Check::Unavailable => {}
            }
        }
        None
    }

    /// Whether a filter that was screened is granted. It is refused if its answer is not known.
    pub(in crate::shard) fn grants_subscription(
        &mut self,
        id: ConnId,
        filter: &TopicFilter,
        qos: QoS,
    ) -> bool {
        let conn = self.conns.get(&id);
        let asked = conn.and_then(|conn| Some((conn, Subscription::of(conn, filter, qos)?)));
        let is_known = !self.authz.has_remote()
            || asked.is_some_and(|(conn, asked)| !self.authz.would_ask(conn, &asked.request()));
        let is_granted = is_known
            && self.may_subscribe(id, filter, qos) == Check::Allow
            && !(self.shared.is_confined()
                && super::leases::refuses_subscription(self, id, filter));
        if !is_granted {
            self.authz.count_denial(Action::Subscribe);
        }
        self.raise_authorised(id, Action::Subscribe, filter.as_str(), is_granted);
        is_granted
    }

    /// Checks a subscription to a filter that is rewritten and mounted.
    pub(in crate::shard) fn may_subscribe(
        &mut self,
        id: ConnId,
        filter: &TopicFilter,
        qos: QoS,
    ) -> Check {
        let Some(conn) = self.conns.get_mut(&id) else { return Check::Deny };
        Subscription::of(conn, filter, qos)
            .map_or(Check::Deny, |it| self.authz.check(conn, &it.request()))
    }

    /// Whether a QoS 0 message is withheld: denied, or kept until a back end answers.
    pub(in crate::shard) fn withholds(&mut self, delivery: &Delivery, now: Now) -> bool {
        let conn = self.sessions.get(&delivery.session).and_then(|session| session.conn);
        let conn = conn.and_then(|id| self.conns.get_mut(&id));
        let Some(conn) = conn.filter(|conn| conn.session().is_some()) else { return false };
        if self.authz.check_order(conn, (&delivery.message, false), now) == Check::Deny {
            return true;
        }
        let remote = conn.guard.as_ref().and_then(|guard| guard.remote.as_ref());
        let check = match remote.is_some_and(|remote| remote.has_waiting()) {
            true => Check::Pending,
            false => self.authz.may_receive(conn, delivery.message.topic.as_str(), QoS::AtMostOnce),
        };
        let remote = conn.guard.as_mut().and_then(|guard| guard.remote.as_mut());
        let waits = check == Check::Pending && remote.is_some_and(|remote| remote.wait(delivery));
        if check != Check::Allow && !waits {
            self.authz.count_denial(Action::Receive);
            if let Some(group) = &delivery.share {
                self.give_permitted(delivery.session, group, &delivery.message, now);
            }
        }
        check != Check::Allow
    }

    /// Caches a back end's answer, and resumes whatever waited for it.
    pub(in crate::shard) fn authorized(
        &mut self,
        id: ConnId,
        (question, answer): (Question, Answer),
        ttl: Duration,
        now: Now,
    ) {
        let guard = self.conns.get_mut(&id).and_then(|conn| conn.guard.as_mut());
        let Some(guard) = guard else { return };
        let was_paused = std::mem::take(&mut guard.is_paused);
        let remote = guard.remote.get_or_insert_default();
        remote.insert(question, answer, now.mono + ttl.max(ANSWER_TTL_MIN));
        let waiting = remote.take_waiting();
        if let Some(pending) = remote.connect.take() {
            return self.admit_will(*pending, now);
        }
        if was_paused {
            self.turn.outputs.push_back(Output::Feed(id));
            self.feed_streams(id);
        }
        waiting.iter().for_each(|delivery| self.send_now(delivery, now));
        self.resume_deliveries(id, now);
        self.review(id, now);
        self.arm_connection(id, now);
    }

    /// Ends a connection whose login has expired, and discards expired answers. True if it ended.
    pub(in crate::shard) fn access_timeout(&mut self, id: ConnId, now: Now) -> bool {
        let guard = self.conns.get_mut(&id).and_then(|conn| conn.guard.as_mut());
        let Some(guard) = guard else { return false };
        if guard.remote.as_ref().and_then(|it| it.expires).is_some_and(|due| due <= now.mono) {
            guard.expire_answers(now.mono + ANSWER_TTL_MIN);
            self.resume_deliveries(id, now);
        }
        let has_expired = self.conns.get(&id).is_some_and(|conn| conn.has_expired(now));
        if has_expired {
            self.review(id, now);
        }
        has_expired
    }

    /// Reviews the next connections after a change of the policy.
    pub(in crate::shard) fn review_in_turn(&mut self, now: Now) {
        let all = || self.conns.values().map(|conn| conn.id).collect();
        for id in self.authz.next_review(REVIEWS_MAX, all) {
            self.review(id, now);
        }
    }

    /// Ends a connection that may not stay, or takes from its session what is now denied.
    pub(in crate::shard) fn review(&mut self, id: ConnId, now: Now) {
        // One that is not served yet is reviewed when it gets its CONNACK.
        let Some(no) = self.session_of(id) else { return };
        if let Some((_, reason, cause)) = self.objection(id, now) {
            // Expiry ends a connection as a network failure would, so the Will is due.
            if cause != EXPIRED {
                self.discard_will(no);
            }
            let client_id = self.sessions.get(&no).map(|it| logged(&it.client.client_id));
            tracing::info!(client_id, cause, "client disconnected");
            return self.disconnect_saying(id, reason, cause, now);
        }
        let (Some(conn), Some(session)) = (self.conns.get(&id), self.sessions.get(&no)) else {
            return;
        };
        if !self.authz.is_active() {
            return;
        }
        let denies = |request: Option<Request<'_>>| {
            request.is_none_or(|request| self.authz.denies(conn, &request))
        };
        let loses_will = session.will.as_deref().is_some_and(|will| denies(will_of(conn, will)));
        let is_denied = |filter: &&TopicFilter| {
            let qos = session.subscriptions.get(filter.as_str()).map(|it| it.qos);
            let asked = qos.and_then(|qos| Subscription::of(conn, filter, qos));
            denies(asked.as_ref().map(Subscription::request))
        };
        let groups: Vec<TopicFilter> = session.groups().filter(is_denied).cloned().collect();
        if loses_will {
            self.discard_will(no);
        }
        self.leave_groups(no, &groups, now);
        if self.shared.things.is_on() {
            crate::shard::things::review(self, id);
        }
    }

    fn objection(&self, id: ConnId, now: Now) -> Option<Objection> {
        use ReasonCode::{AdministrativeAction, Banned, NotAuthorized};
        let conn = self.conns.get(&id)?;
        let client = self.authz.client(conn)?;
        if self.authz.policy().directory.ban_of(&client, now.wall.0).is_some() {
            return Some((Banned, AdministrativeAction, "the client is banned"));
        }
        let guard = conn.guard.as_ref()?;
        let users = self.config.terms.authn.as_ref().zip(client.username);
        let is_changed = guard
            .password
            .zip(users)
            .is_some_and(|(stamp, (users, name))| users.stamp_of(name) != Some(stamp));
        let withdrawn = self.authz.policy().withdrawal(client.username, client.login);
        let expired = conn.has_expired(now).then_some(EXPIRED);
        let cause = withdrawn.or(is_changed.then_some(PASSWORD_WITHDRAWN)).or(expired)?;
        Some((NotAuthorized, NotAuthorized, cause))
    }

    fn discard_will(&mut self, no: SessionNo) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if session.will.take().is_some() {
            self.turn.put_session(session);
            self.tell_will(no);
        }
    }

    fn resume_deliveries(&mut self, id: ConnId, now: Now) {
        if let Some(no) = self.session_of(id) {
            self.pump(no, now);
        }
    }

    /// Changes a connection's guard. False if it has none.
    fn with_guard(&mut self, id: ConnId, change: fn(&mut Guard)) -> bool {
        self.conns.get_mut(&id).and_then(|conn| conn.guard.as_deref_mut()).map(change).is_some()
    }
}

impl Conn {
    /// Whether it has a login or cached answers, which can expire.
    #[inline]
    pub(in crate::shard) fn may_expire(&self) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.login.is_some() || guard.remote.is_some())
    }

    /// The earliest deadline of its keep alive, its AUTH exchange and its access.
    #[inline(never)]
    pub(in crate::shard) fn next_deadline(&self, now: Now) -> Option<Millis> {
        let exchange = self.auth.as_deref().and_then(|state| state.deadline);
        [self.machine.poll_timeout(), exchange, self.access_deadline(now)]
            .into_iter()
            .flatten()
            .min()
    }

    /// When its login or its cached answers expire.
    fn access_deadline(&self, now: Now) -> Option<Millis> {
        let guard = self.guard.as_deref()?;
        let login = guard.login.as_ref().and_then(|login| login.expires_at);
        let login = login.map(|at| now.mono + UnixMillis(at).since(now.wall));
        login.into_iter().chain(guard.remote.as_ref().and_then(|remote| remote.expires)).min()
    }

    /// The largest payload that its listener accepts, if that has a limit.
    pub(super) fn payload_bytes_max(&self) -> Option<usize> {
        let max = self.guard.as_ref()?.login.as_ref()?.context().payload_bytes_max;
        (max > 0).then_some(max as usize)
    }

    fn has_expired(&self, now: Now) -> bool {
        let login = self.guard.as_ref().and_then(|guard| guard.login.as_ref());
        login.and_then(|login| login.expires_at).is_some_and(|at| at <= now.wall.0)
    }
}

pub(super) fn publication(topic: &str, qos: QoS, retain: bool) -> Request<'_> {
    Request { action: Action::Publish, topic, qos: qos.bits(), retain }
}

/// A subscription as rules see it: without mountpoint and scope, and with its group.
struct Subscription<'a> {
    action: Action,
    topic: Cow<'a, str>,
    qos: QoS,
}

impl<'a> Subscription<'a> {
    fn of(conn: &Conn, filter: &'a TopicFilter, qos: QoS) -> Option<Self> {
        let parts = FilterParts::of(filter.as_str());
        let head = &parts.text[..parts.text.len() - parts.filter.len() - parts.prefix.len()];
        let filter = conn.unmounted(parts.filter)?;
        // Both ways into a work queue need the same permission.
        let topic = match head.strip_prefix(verge_queues::GROUP_PREFIX) {
            _ if head.is_empty() => {
                return Some(Self { action: Action::Subscribe, topic: filter.into(), qos });
            }
            Some(name) => format!("$share/{name}{filter}"),
            None => format!("{head}{filter}"),
        };
        Some(Self { action: Action::Share, topic: topic.into(), qos })
    }

    fn request(&self) -> Request<'_> {
        Request { action: self.action, topic: &self.topic, qos: self.qos.bits(), retain: false }
    }
}

fn will_of<'a>(conn: &Conn, will: &'a Will) -> Option<Request<'a>> {
    Some(publication(conn.unmounted(split_delay(will.topic.as_str()).1)?, will.qos, will.retain))
}

/// Splits a topic into `$delayed/SECONDS/`, which may be empty, and the rest.
fn split_delay(topic: &str) -> (&str, &str) {
    let rest = topic.strip_prefix(DELAYED_PREFIX).and_then(|rest| rest.split_once('/'));
    topic.split_at(topic.len() - rest.map_or(topic, |(_, rest)| rest).len())
}

fn refuse_client(
    shard: &mut Shard,
    pending: &PendingConnect,
    reason: ReasonCode,
    cause: &str,
    now: Now,
) {
    tracing::info!(client_id = logged(&pending.client.client_id), cause, "client refused");
    shard.shared.counters.connect_refused(reason.name());
    shard.disconnect_saying(pending.conn, reason, cause, now);
}
