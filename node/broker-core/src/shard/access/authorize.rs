//! Decides the requests of a shard's connections under the node's [`Policy`].
//!
//! Publications and subscriptions are checked when they arrive. A delivery is checked just before
//! it is written, so the check covers retained and queued messages, resends, and sessions from
//! other nodes. Decisions are cached per connection until the policy changes.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use verge_access::context::NameSource;
use verge_access::mark::Mark;
use verge_access::policy::Question;
use verge_access::{Action, Client, Decision, Login, Permission, Policy, Request};
use verge_broker_types::ids::ShardIndex;
use verge_broker_types::report::logged;
use verge_model::principal::RULE_PRINCIPAL;
use verge_model::{NodeKey, Now, Principal};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::Entry;

use super::guard::Guard;
use crate::shard::access::provenance::Provenance;
use crate::shard::api::ConnId;
use crate::shard::connection::Conn;
use crate::shard::things;
use crate::shared::NodeShared;
use crate::things::access::User;

/// What denies a publication that other nodes would not accept from this one.
pub const BEYOND_GRANT: &str =
    "the node's grant: publish at a regional node, or grant the unit --publish";

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum Check {
    Allow,
    Deny,
    /// A back end was asked. The check is repeated when it answers.
    Pending,
    /// A back end failed.
    Unavailable,
}

/// A question that the driver puts to a back end. It answers with
/// [`Mail::Authorized`](crate::mail::Mail::Authorized), also after a failure.
#[derive(Debug, Clone)]
pub struct Inquiry {
    /// The connection that waits.
    pub conn: ConnId,
    /// What to ask whom.
    pub question: Question,
    /// The client's mountpoint, if it has one.
    pub mountpoint: Option<Box<str>>,
    client_id: Arc<str>,
    username: Option<Box<str>>,
    peer: SocketAddr,
    listener: Arc<str>,
    login: Option<Arc<Login>>,
}

impl Inquiry {
    /// The client that the question is about.
    #[must_use]
    pub fn client(&self) -> Client<'_> {
        Client {
            client_id: &self.client_id,
            username: self.username.as_deref(),
            peer: self.peer,
            listener: &self.listener,
            login: self.login.as_deref().unwrap_or(Login::none()),
        }
    }
}

/// The policy of a shard, and the work that it causes.
#[derive(Debug, Default)]
pub(in crate::shard) struct Authorizer {
    policy: Arc<Policy>,
    /// Counts changes of the policy.
    generation: u32,
    /// False while no connection can be restricted. The hot path tests only this.
    is_active: bool,
    has_remote: bool,
    has_mountpoints: bool,
    inquiries: VecDeque<Inquiry>,
    /// Connections that have not been reviewed since the policy changed.
    unreviewed: Vec<ConnId>,
    /// The policy changed after the current review began.
    reviews_again: bool,
    /// Messages of groups that the session which is being served may not read.
    denied: Vec<Entry>,
    /// Set while other nodes take only some topics from this one.
    confined: Option<Arc<NodeShared>>,
    /// Set at a node with shadows and jobs.
    things: Option<(Arc<NodeShared>, ShardIndex)>,
    pub(super) common_logins: super::common_logins::CommonLogins,
}

impl Authorizer {
    /// Shadows and jobs restrict clients under any policy.
    pub(in crate::shard) fn new(shared: &Arc<NodeShared>, shard: ShardIndex) -> Self {
        let (things, is_active) =
            (shared.things.is_on().then(|| (Arc::clone(shared), shard)), shared.things.is_on());
        Self { things, is_active, generation: is_active.into(), ..Self::default() }
    }

    #[inline]
    pub(in crate::shard) fn is_active(&self) -> bool {
        self.is_active
    }

    /// Whether the driver has set a policy, so that access can be withdrawn.
    pub(in crate::shard) fn has_policy(&self) -> bool {
        self.generation != 0
    }

    /// Whether a check can be [`Check::Pending`].
    #[inline]
    pub(in crate::shard) fn has_remote(&self) -> bool {
        self.has_remote
    }

    pub(in crate::shard) fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Replaces the policy, and schedules a review of all connections.
    pub(in crate::shard) fn set_policy(&mut self, policy: Arc<Policy>, shared: &Arc<NodeShared>) {
        let is_confined = shared.grants.is_enforced() && !shared.grants.has_all_topics(shared.node);
        self.confined = is_confined.then(|| Arc::clone(shared));
        self.is_active |= !policy.is_open() || is_confined;
        self.has_remote = policy.has_remote();
        self.generation = self.generation.wrapping_add(1).max(1);
        self.reviews_again = true;
        self.policy = policy;
    }

    /// Starts checking, because a connection has rules or a mountpoint of its own.
    pub(super) fn activate(&mut self, has_mountpoint: bool) {
        self.is_active = true;
        self.has_mountpoints |= has_mountpoint;
    }

    /// Whether any connection has had a mountpoint.
    #[inline]
    pub(in crate::shard) fn has_mountpoints(&self) -> bool {
        self.has_mountpoints
    }

    #[inline]
    pub(in crate::shard) fn is_reviewing(&self) -> bool {
        self.reviews_again || !self.unreviewed.is_empty()
    }

    /// The next connections to review, at most `max`. `all` lists the open connections.
    pub(super) fn next_review(
        &mut self,
        max: usize,
        all: impl FnOnce() -> Vec<ConnId>,
    ) -> Vec<ConnId> {
        if self.unreviewed.is_empty() && std::mem::take(&mut self.reviews_again) {
            self.unreviewed = all();
        }
        match self.unreviewed.len().checked_sub(max) {
            Some(rest @ 1..) => self.unreviewed.split_off(rest),
            Some(0) | None => std::mem::take(&mut self.unreviewed),
        }
    }

    pub(in crate::shard) fn poll_inquiry(&mut self) -> Option<Inquiry> {
        self.inquiries.pop_front()
    }

    /// Keeps a denied message of a group until [`Self::take_denied`], within the same call of the shard.
    pub(in crate::shard) fn keep_denied(&mut self, entry: Entry) {
        self.denied.push(entry);
    }

    pub(in crate::shard) fn take_denied(&mut self) -> Vec<Entry> {
        std::mem::take(&mut self.denied)
    }

    /// What a later ban or withdrawal can name of a connection; nothing where there can be none.
    #[cold]
    pub(in crate::shard) fn origin(&self, conn: Option<&Conn>, node: NodeKey) -> Provenance {
        let conn = conn.filter(|_| self.has_policy());
        let Some(client) = conn.and_then(|conn| self.client(conn)) else {
            return Provenance::default();
        };
        let password = conn.and_then(|conn| conn.guard.as_ref()?.password).map(Mark::File);
        Provenance::of(&client, node, client.login.marks().chain(password).collect())
    }

    /// Whether the author of a Will or a delayed message is banned by now, or has lost its credential. That is counted.
    pub(in crate::shard) fn bans(
        &self,
        author: &str,
        origin: &Provenance,
        topic: &str,
        shared: &NodeShared,
        now: Now,
    ) -> bool {
        // The topic stands for the realm of a session from before realms.
        let topic = if shared.realms.has_older_sessions() { topic } else { "" };
        let is_banned = self.has_policy()
            && (self.policy.directory.bans_author(author, topic, now.wall.0)
                || origin.is_banned(Principal::of_author(author).0, &self.policy, now)
                || origin.is_withdrawn(&self.policy, shared.node));
        if is_banned {
            self.count_denial(Action::Publish);
            let client_id = logged(Principal::of_author(author).0);
            tracing::info!(
                client_id,
                "a message was not published: its client is banned, or its credential withdrawn"
            );
        }
        is_banned
    }

    /// With `authz.check_retain_source`, drops retained messages whose publishers have lost their topics.
    pub(in crate::shard) fn drop_of_denied_publishers(&self, messages: &mut Vec<Arc<Message>>) {
        if !self.is_active || !self.policy.checks_retain_source() {
            return;
        }
        messages.retain(|message| {
            let name = Principal::of_author(&message.publisher).1.name;
            let (topic, qos) = (message.topic.as_str(), message.qos.bits());
            // The node and its rules need no permission.
            message.publisher.is_empty()
                || name == Some(RULE_PRINCIPAL)
                || self.policy.keeps_retained(&message.publisher, topic, qos)
        });
    }

    /// Whether the User Name of a client without a verified name counts.
    pub(super) fn trusts_claimed_name(&self, login: &Login) -> bool {
        self.policy.trusts_claimed_names || login.context().name == NameSource::Claimed
    }

    /// Checks the delivery of a message, whose topic includes the client's mountpoint.
    #[inline]
    pub(in crate::shard) fn may_receive(
        &mut self,
        conn: &mut Conn,
        topic: &str,
        qos: QoS,
    ) -> Check {
        if self.is_active { self.check_delivery(conn, topic, qos) } else { Check::Allow }
    }

    #[inline]
    fn check_delivery(&mut self, conn: &mut Conn, topic: &str, qos: QoS) -> Check {
        let Some(topic) = conn.unmounted(topic) else { return Check::Deny };
        let request = Request { action: Action::Receive, topic, qos: qos.bits(), retain: false };
        self.check(conn, &request)
    }

    /// Checks a request, and asks a back end if that is needed.
    #[inline(always)]
    pub(in crate::shard) fn check(&mut self, conn: &mut Conn, request: &Request<'_>) -> Check {
        let verdicts = conn.guard.as_ref().and_then(|guard| guard.verdicts.as_ref());
        match verdicts.and_then(|verdicts| verdicts.get(self.generation, request)) {
            Some(true) => Check::Allow,
            Some(false) => Check::Deny,
            None => self.evaluate(conn, request),
        }
    }

    /// Whether a request is denied by what is known without asking a back end.
    pub(super) fn denies(&self, conn: &Conn, request: &Request<'_>) -> bool {
        matches!(self.decide(conn, request), Some(Decision::Decided(Permission::Deny, _)))
    }

    /// Whether the decision about a request needs an answer that is not known.
    pub(super) fn would_ask(&self, conn: &Conn, request: &Request<'_>) -> bool {
        matches!(self.decide(conn, request), Some(Decision::Ask(_)))
    }

    /// Counts a request that was refused, or a message that was withheld.
    pub(in crate::shard) fn count_denial(&self, action: Action) {
        self.policy.denials.add(action);
    }

    /// The facts about a connection's client, once it has sent CONNECT.
    pub(in crate::shard) fn client<'a>(&self, conn: &'a Conn) -> Option<Client<'a>> {
        let (key, guard) = (conn.client.as_ref()?, conn.guard.as_deref());
        let login = guard.and_then(|guard| guard.login.as_deref()).unwrap_or(Login::none());
        let claimed = guard.and_then(|guard| guard.claimed_user.as_deref());
        let claimed = claimed.filter(|_| self.trusts_claimed_name(login));
        Some(Client {
            client_id: &key.client_id,
            username: key.name().or(claimed),
            peer: conn.peer,
            listener: &conn.listener.name,
            login,
        })
    }

    /// Denies a message that would tell a thing's own client to do what is no longer wanted.
    #[inline]
    pub(in crate::shard) fn check_order(
        &self,
        conn: &mut Conn,
        (message, may_wait): (&Message, bool),
        now: Now,
    ) -> Check {
        let checked = self.things.as_ref().and_then(|(shared, shard)| {
            things::check_order((self, shared, *shard), conn, (message, may_wait), now)
        });
        checked.unwrap_or(Check::Allow)
    }

    /// `None` without shadows and jobs.
    pub(in crate::shard) fn user_of_things<'a>(&'a self, conn: &'a Conn) -> Option<User<'a>> {
        Some(User {
            settings: self.things.as_ref()?.0.things.settings()?,
            client: self.client(conn)?,
            mountpoint: conn.mountpoint().unwrap_or(""),
            is_of_api: conn.is_of_api(),
            policy: &self.policy,
        })
    }

    fn decide(&self, conn: &Conn, request: &Request<'_>) -> Option<Decision<'_>> {
        if let Some(cause) = self.user_of_things(conn).and_then(|it| it.objection(request)) {
            let origin = verge_access::policy::Origin { source: cause.into(), rule: None };
            return Some(Decision::Decided(Permission::Deny, origin));
        }
        if let Some(shared) = self.confined.as_ref().filter(|_| request.action == Action::Publish)
            && !match request.topic.starts_with(crate::keep_alive::OPTIONS_PREFIX) {
                // An option has no mountpoint, and only the bulk form leaves the node.
                true => {
                    request.topic != crate::keep_alive::BULK_TOPIC
                        || shared.is_granted_topic(None, request.topic)
                }
                false => shared.is_granted_topic(
                    Some(&conn.client.as_ref()?.author()),
                    &[conn.mountpoint().unwrap_or(""), request.topic].concat(),
                ),
            }
        {
            let origin = verge_access::policy::Origin { source: BEYOND_GRANT.into(), rule: None };
            return Some(Decision::Decided(Permission::Deny, origin));
        }
        let answers = conn.guard.as_ref().and_then(|guard| Some(&guard.remote.as_ref()?.answers));
        Some(self.policy.decide(&self.client(conn)?, request, answers))
    }

    #[inline(never)]
    fn evaluate(&mut self, conn: &mut Conn, request: &Request<'_>) -> Check {
        match self.decide(conn, request) {
            None => Check::Deny,
            Some(Decision::Unavailable(_)) => Check::Unavailable,
            Some(Decision::Ask(question)) => {
                self.ask(conn, question);
                Check::Pending
            }
            Some(Decision::Decided(permission, origin)) => {
                let allowed = permission == Permission::Allow;
                if !allowed && let Some(client) = self.client(conn) {
                    tracing::info!(
                        client_id = logged(client.client_id),
                        user = client.username.map(logged),
                        action = request.action.as_str(),
                        topic = logged(request.topic),
                        by = logged(&origin.to_string()),
                        "request denied"
                    );
                }
                if matches!(request.action, Action::Publish | Action::Receive) {
                    let verdicts =
                        conn.guard.get_or_insert_default().verdicts.get_or_insert_default();
                    verdicts.insert(self.generation, request, allowed);
                }
                if allowed { Check::Allow } else { Check::Deny }
            }
        }
    }

    fn ask(&mut self, conn: &mut Conn, question: Question) {
        let asked = &mut conn.guard.get_or_insert_default().remote.get_or_insert_default().asked;
        if asked.contains(&question) {
            return;
        }
        asked.push(question.clone());
        let (Some(client), Some(guard)) = (self.client(conn), &conn.guard) else { return };
        self.inquiries.push_back(Inquiry {
            conn: conn.id,
            question,
            mountpoint: guard.mountpoint.clone(),
            client_id: client.client_id.into(),
            username: client.username.map(Box::from),
            peer: client.peer,
            listener: Arc::clone(&conn.listener.name),
            login: guard.login.clone(),
        });
    }
}

impl Conn {
    /// The prefix of this client's topics.
    #[inline]
    pub(in crate::shard) fn mountpoint(&self) -> Option<&str> {
        self.guard.as_deref().and_then(|guard: &Guard| guard.mountpoint.as_deref())
    }

    /// The realm of its client.
    pub(in crate::shard) fn realm(&self) -> Option<&str> {
        self.guard.as_ref()?.login.as_ref()?.context().realm.as_deref()
    }

    /// A topic or filter as the client knows it; `None` if it is outside its mountpoint.
    #[inline]
    pub(in crate::shard) fn unmounted<'a>(&self, topic: &'a str) -> Option<&'a str> {
        let Some(prefix) = self.mountpoint() else { return Some(topic) };
        topic.strip_prefix(prefix).filter(|rest| !rest.is_empty())
    }
}
