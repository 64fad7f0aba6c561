//! Queries from the admin API, and the shard's replies.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use verge_model::{Claim, ClientId, ClientKey, MessageId, NodeKey, Now, Point, UnixMillis};
use verge_mqtt_proto::ProtocolVersion;
use verge_mqtt_proto::session::Held;
use verge_mqtt_proto::topic::filter::TopicFilter;

use crate::shard::admin_filter::{ClientFilter, by_name};
use crate::shard::api::ConnId;
use crate::shard::handover::drain::DrainView;
use crate::shard::handover::history::HandoverView;
use crate::shard::queue::give_way::{self, BacklogView};
use crate::shard::session::Ownership;
use crate::shard::{Conn, Shard};

/// What an administrator may ask a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Query {
    /// All connections.
    Clients,
    /// All sessions.
    Sessions,
    /// All subscriptions.
    Subscriptions,
    /// What is owed now, for the ledger.
    Held,
    /// The sessions that are owed the most, at most so many by messages and as many by bytes.
    Holders(usize),
    /// All messages that are published later.
    Delayed,
    /// Handovers that run, and the last ones that ended.
    Handovers,
    /// How many of each there are.
    Counts,
    /// How far the shard is emptied.
    Drain,
    /// The first connections by name that pass a filter, and how many pass.
    ClientsOf(Box<ClientFilter>, usize),
    /// The sessions in memory that pass a filter.
    SessionsOf(Box<ClientFilter>),
    SubscriptionsOf(Box<ClientFilter>),
    /// Up to so many connections whose clients have reported a position, and how many have.
    Positioned(usize),
    /// The queues that can give way.
    Backlogs,
}

/// A shard's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// To [`Query::Clients`].
    Clients(Vec<ClientView>),
    /// To [`Query::Sessions`].
    Sessions(Vec<SessionView>),
    /// To [`Query::Subscriptions`].
    Subscriptions(Vec<SubscriptionView>),
    /// To [`Query::Held`]: what is queued or in flight in all sessions.
    Held(Held),
    /// To [`Query::Holders`], in no order; one that has most of both is there once.
    Holders(Vec<HolderView>),
    /// To [`Query::Delayed`].
    Delayed(Vec<DelayedView>),
    /// To [`Query::Handovers`]: those that run, then those that ended; the last ones first.
    Handovers(Vec<HandoverView>),
    /// To [`Query::Counts`].
    Counts(ShardCounts),
    /// To [`Query::Drain`].
    Drain(DrainView),
    /// To [`Query::ClientsOf`] and [`Query::Positioned`]: some connections, and the number of all.
    SomeClients(Vec<ClientView>, usize),
    /// To [`Query::Backlogs`].
    Backlogs(BacklogView),
}

/// A connection, for the administrator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientView {
    /// Whose it is.
    pub client: ClientKey,
    /// The peer's address.
    pub peer: SocketAddr,
    /// The listener it came through.
    pub listener: Arc<str>,
    /// 3, 4 or 5.
    pub protocol_version: u8,
    /// Keep alive in seconds; 0 is off.
    pub keep_alive_secs: u16,
    /// Whether the session started clean.
    pub clean_start: bool,
    /// When it connected.
    pub connected_at: UnixMillis,
    /// Where it last said it is.
    pub position: Option<Point>,
}

/// A session, for the administrator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionView {
    /// Whose it is.
    pub client: ClientKey,
    /// The claim under which this node has it.
    pub claim: Claim,
    /// Whether a connection serves it.
    pub connected: bool,
    /// Whether it was handed over and only its log is still here.
    pub sealed: bool,
    /// Session Expiry Interval in seconds; `None` never expires.
    pub session_expiry_secs: Option<u32>,
    /// Number of subscriptions.
    pub subscriptions: u64,
    /// Messages queued or in flight.
    pub queued: u64,
    /// Messages in flight.
    pub inflight: u64,
    /// Fragments of earlier owners still being pulled.
    pub open_fragments: u64,
}

/// What a session is owed, for the administrator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HolderView {
    /// Whose it is.
    pub client: ClientKey,
    /// Whether a connection serves it.
    pub connected: bool,
    /// The node that has taken it over and pulls what is held here.
    pub moves_to: Option<NodeKey>,
    /// What is held.
    pub held: Held,
}

/// A subscription, for the administrator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriptionView {
    /// Whose it is.
    pub client: ClientKey,
    /// The filter, with any `$share/…` or `$local/` prefix.
    pub filter: TopicFilter,
    /// Granted QoS.
    pub qos: u8,
}

/// How many there are at a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShardCounts {
    /// Clients that have their CONNACK.
    pub connected: u64,
    /// Sessions that are this node's.
    pub sessions: u64,
    /// Those of them that are not in memory, as far as they are counted since the start.
    pub parked: u64,
    /// Messages queued or in flight in all sessions.
    pub held: u64,
}

/// A message that is published later, for the administrator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelayedView {
    pub id: MessageId,
    /// Where it is published.
    pub topic: String,
    /// Whose it is.
    pub publisher: ClientId,
    /// Its QoS.
    pub qos: u8,
    /// Its RETAIN flag.
    pub retain: bool,
    /// Length of its payload.
    pub payload_bytes: usize,
    /// When it was accepted.
    pub accepted_at: UnixMillis,
    /// When it is published.
    pub due_at: UnixMillis,
}

impl Shard {
    /// Answers a question, in the order of clients.
    pub(in crate::shard) fn answer(&mut self, query: &Query, now: Now) -> Answer {
        let all = ClientFilter::default();
        match query {
            Query::Clients => Answer::Clients(self.clients(&all, usize::MAX).0),
            Query::ClientsOf(filter, limit) => {
                let (first, total) = self.clients(filter, *limit);
                Answer::SomeClients(first, total)
            }
            Query::Positioned(limit) => {
                let conns = self.positions.connections();
                let total = conns.len();
                let views =
                    conns.take(*limit).filter_map(|id| self.client_view(self.conns.get(&id)?));
                Answer::SomeClients(views.collect(), total)
            }
            Query::Sessions => Answer::Sessions(self.session_views(&all)),
            Query::SessionsOf(filter) => Answer::Sessions(self.session_views(filter)),
            Query::Subscriptions => Answer::Subscriptions(self.subscription_views(&all)),
            Query::SubscriptionsOf(filter) => {
                Answer::Subscriptions(self.subscription_views(filter))
            }
            Query::Delayed => Answer::Delayed(self.delayed.views()),
            Query::Counts => Answer::Counts(ShardCounts {
                connected: self.conns.values().filter(|conn| conn.session().is_some()).count()
                    as u64,
                sessions: self.open.len() as u64 + self.parking.parked(),
                parked: self.parking.parked(),
                held: self.held().total(),
            }),
            Query::Handovers => Answer::Handovers(self.handover_views(now)),
            Query::Backlogs => Answer::Backlogs(give_way::view(self, now)),
            Query::Held => Answer::Held(self.held()),
            Query::Drain => Answer::Drain(self.drain_view()),
            Query::Holders(top) => Answer::Holders(self.holders(*top)),
        }
    }

    /// Counted from the sessions, independent of the books.
    fn held(&self) -> Held {
        let mut held = self.parking.slots().held();
        if self.config.index.0 == 0 {
            held += *self.shared.work.held.lock();
        }
        self.sessions.values().for_each(|session| held += session.outbound.held());
        held
    }

    /// The sessions with the most messages, and those with the most bytes.
    fn holders(&self, top: usize) -> Vec<HolderView> {
        let mut owed: Vec<_> =
            self.sessions.values().filter(|session| !session.outbound.is_empty()).collect();
        let mut places = BTreeSet::new();
        let orders: [fn(&crate::shard::Session) -> usize; 2] =
            [|session| session.outbound.len(), |session| session.outbound.bytes()];
        for order in orders {
            if owed.len() > top {
                owed.select_nth_unstable_by_key(top, |session| Reverse(order(session)));
            }
            places.extend(owed.iter().take(top).map(|session| session.no));
        }
        let view = |session: &crate::shard::Session| HolderView {
            client: session.client.clone(),
            connected: session.conn.is_some(),
            moves_to: match &session.ownership {
                Ownership::Open => None,
                Ownership::Sealed(sealed) => Some(sealed.to.node),
            },
            held: session.outbound.held(),
        };
        let here = places.iter().filter_map(|no| self.sessions.get(no)).map(view);
        here.chain(self.holders_away(top)).collect()
    }

    /// The client of a connection, once it has said CONNECT, and its version.
    #[must_use]
    pub fn client_of(&self, conn: ConnId) -> Option<(&ClientKey, ProtocolVersion)> {
        let conn = self.conns.get(&conn)?;
        Some((conn.client.as_ref()?, conn.version()))
    }

    fn clients(&self, filter: &ClientFilter, limit: usize) -> (Vec<ClientView>, usize) {
        let served = self.conns.values().filter(|conn| !conn.is_waiting());
        let at_address = served.filter(|conn| filter.ip.is_none_or(|ip| ip == conn.peer.ip()));
        let named = at_address.filter_map(|conn| Some((conn.client.as_ref()?, conn)));
        let mut found: Vec<_> = named.filter(|(client, _)| filter.matches(client)).collect();
        let total = found.len();
        if total > limit {
            found.select_nth_unstable_by(limit, |a, b| by_name(a.0, b.0));
            found.truncate(limit);
        }
        found.sort_by_key(|(client, _)| *client);
        (found.into_iter().filter_map(|(_, conn)| self.client_view(conn)).collect(), total)
    }

    fn client_view(&self, conn: &Conn) -> Option<ClientView> {
        Some(ClientView {
            client: conn.client.clone()?,
            peer: conn.peer,
            listener: conn.listener.name.clone(),
            protocol_version: conn.version().level(),
            keep_alive_secs: conn.keep_alive_secs,
            clean_start: conn.clean_start,
            connected_at: conn.connected_at,
            position: self.positions.of(conn.id),
        })
    }

    fn session_views(&self, filter: &ClientFilter) -> Vec<SessionView> {
        let view = |session: &crate::shard::Session| SessionView {
            client: session.client.clone(),
            claim: session.claim,
            connected: session.conn.is_some(),
            sealed: session.is_sealed(),
            session_expiry_secs: session.expiry_secs,
            subscriptions: session.subscription_count() as u64,
            queued: session.outbound.len() as u64,
            inflight: session.outbound.inflight_len() as u64,
            open_fragments: session.moving.claims().len() as u64,
        };
        let wanted = self.sessions.values().filter(|session| filter.matches(&session.client));
        let mut views: Vec<_> = wanted.map(view).collect();
        views.sort_by(|a, b| (&a.client, a.claim).cmp(&(&b.client, b.claim)));
        views
    }

    fn subscription_views(&self, filter: &ClientFilter) -> Vec<SubscriptionView> {
        let open =
            self.sessions.values().filter(|it| !it.is_sealed() && filter.matches(&it.client));
        let views = open.flat_map(|session| {
            let live = session.streams.iter().flat_map(|streams| streams.live.values().flatten());
            let all = session.subscriptions.iter().chain(live);
            all.map(|(filter, subscription)| SubscriptionView {
                client: session.client.clone(),
                filter: filter.clone(),
                qos: subscription.qos.bits(),
            })
        });
        let mut views: Vec<_> = views.collect();
        views.sort_by(|a, b| (&a.client, &a.filter).cmp(&(&b.client, &b.filter)));
        views
    }
}
