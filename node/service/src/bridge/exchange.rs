//! Keeps a bridge's connection, sends rows over it as [`Lanes`] directs, and reports what comes in.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use verge_client::SessionOptions;
use verge_client::net::Transport;
use verge_model::{Millis, UnixMillis};
use verge_mqtt_proto::{OwnedPublishProperties, PacketId, ReasonCode};
use verge_rules::Value;
use verge_rules::action::Publication;
use verge_rules::delivery::{Lanes, Outcome, Reading, pause_after};
use verge_runtime::clock::{instant, wall};

use super::link::Link;
use super::mapping::{MappingError, Outgoing};
use super::protocol::{Event, Fault, Protocol, WINDOW};
use super::repeats::{Repeats, name_command};
use super::{Bridge, RECONNECT_MAX, REJECTIONS, TIMEOUT};

/// Rows are taken while fewer than these, with fewer bytes, are not settled.
const OPEN_MAX: (usize, usize) = (1_024, 16 << 20);

/// Most rows that are sent beyond one that is not settled. A restart sends them again.
const AHEAD_MAX: u64 = 65_536;

/// How long the host of a silent broker has to accept a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Stands for every [repeat](Repeats) in flight, in place of a row.
const REPEAT: u64 = u64::MAX;

type Opening = Pin<Box<dyn Future<Output = Result<Box<dyn Transport>, String>> + Send>>;

/// What a bridge's task has to act on.
#[derive(Debug)]
pub enum Report {
    /// The broker has accepted the connection, or a row.
    Working,
    /// An attempt has failed, and will be repeated.
    Failing(String),
    /// The broker has a row.
    Delivered(u64),
    /// A row's message has expired before it could be sent.
    Expired(u64),
    /// A row is given up, and why.
    Dead(u64, String),
    /// A message has come. It is to be acknowledged in any case.
    Received(Receipt, Incoming),
    /// The broker has answered the SUBSCRIBE.
    Subscribed,
    /// The broker has dropped the removed filters.
    Unsubscribed,
    /// The earlier session with this ClientId is empty, and has no subscriptions.
    Retired(String),
}

/// A message from the other broker.
#[derive(Debug)]
pub enum Incoming {
    /// What to publish here, and its other properties.
    Message(Box<(Publication, OwnedPublishProperties)>),
    /// It cannot be published, and why.
    Skipped(String),
    /// Another node of this mesh has sent it.
    Own,
}

/// What an exchange connects as.
pub(super) struct Session {
    pub(super) options: SessionOptions,
    pub(super) filters: Vec<String>,
    /// The filters to unsubscribe from.
    pub(super) removed: Vec<String>,
    pub(super) duty: Duty,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Duty {
    /// It does not connect.
    Wait,
    /// It keeps its rows.
    Receive,
    Exchange,
    /// Another node receives for it, and is to know its messages.
    Send,
}

impl Session {
    pub(super) fn new(options: SessionOptions, duty: Duty) -> Self {
        Self { options, filters: Vec::new(), removed: Vec::new(), duty }
    }
}

/// What [`Exchange::acknowledge`] needs: the number of the connection, and the packet identifier.
#[derive(Debug, Clone, Copy)]
pub struct Receipt(u64, Option<PacketId>);

/// The rows of a bridge that are not settled, and its connection.
pub struct Exchange {
    bridge: Arc<Bridge>,
    session: Session,
    /// Messages of this connection that were reported and are not acknowledged.
    pub(super) unacknowledged: usize,
    lanes: Lanes,
    rows: BTreeMap<u64, Outgoing>,
    bytes: usize,
    last: u64,
    reading: Reading,
    /// While the subscription waits: when the connection was accepted.
    subscribes_after: Option<UnixMillis>,
    topics: RandomState,
    state: State,
    connections: u64,
    /// The addresses that were given up, and when the last attempt began.
    closed: usize,
    attempt_at: Millis,
    /// The broker has fallen silent with rows in flight. If it is only stalled, it will publish
    /// them, and must not do so after another has published later ones.
    is_in_doubt: bool,
    /// The name of a source that can name its commands, which takes MQTT 5.0.
    source: Option<String>,
    /// Only such a source with several nodes has them.
    repeats: Option<Repeats>,
    /// Connections in a row that the broker did not accept, or that ended early.
    failures: u32,
    /// Whether the next CONNECT has the bridge flag.
    is_flagged: bool,
    /// A refused subscription is an error for as long as the connection lasts.
    refusal: Option<String>,
    reports: Vec<Report>,
    start: Instant,
}

enum State {
    /// It connects at this time, if there is anything to do.
    Closed(Millis),
    Opening(Opening),
    Open(Box<Link>),
}

impl Exchange {
    /// The exchange of a node. It pipelines rows, and connects as its [`Sharing`](super::Sharing) says.
    #[must_use]
    pub fn of_node(bridge: Arc<Bridge>) -> Self {
        let session = Session::new(bridge.session.clone(), Duty::Wait);
        Self::new(bridge, session, true)
    }

    /// The exchange of a source. It has one message of each topic in flight, so that a refusal
    /// repeats no other.
    #[must_use]
    pub fn of_source(bridge: Arc<Bridge>, name: &str) -> Self {
        let options = bridge.options(name);
        let source = options.version.is_v5().then(|| name.to_owned());
        let repeats = (source.is_some() && !bridge.fallbacks.is_empty()).then(Repeats::default);
        Self { source, repeats, ..Self::new(bridge, Session::new(options, Duty::Exchange), false) }
    }

    fn new(bridge: Arc<Bridge>, session: Session, is_pipelined: bool) -> Self {
        Self {
            bridge,
            session,
            unacknowledged: 0,
            lanes: Lanes::over_one_connection(WINDOW.into(), is_pipelined),
            rows: BTreeMap::new(),
            bytes: 0,
            last: 0,
            reading: Reading::InOrder,
            subscribes_after: None,
            topics: RandomState::new(),
            state: State::Closed(Millis(0)),
            connections: 0,
            closed: 0,
            attempt_at: Millis(0),
            is_in_doubt: false,
            source: None,
            repeats: None,
            failures: 0,
            is_flagged: true,
            refusal: None,
            reports: Vec::new(),
            start: instant(),
        }
    }

    /// Whether it takes more rows.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.rows.len() < OPEN_MAX.0
            && self.bytes < OPEN_MAX.1
            && self.first().is_none_or(|first| self.last < first + AHEAD_MAX)
    }

    /// Which rows it wants next.
    pub fn reading(&mut self) -> Reading {
        self.reading = self.lanes.reading(self.has_room());
        self.reading
    }

    /// The first row that is not settled.
    #[must_use]
    pub fn first(&self) -> Option<u64> {
        self.lanes.first()
    }

    /// Whether the broker has accepted the present connection.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        matches!(&self.state, State::Open(link) if link.protocol.is_accepted())
    }

    /// Adds a row. Returns false if it is from [ahead](Reading::Ahead), and must come again in its turn.
    ///
    /// # Errors
    /// The templates give no valid message.
    pub fn push(
        &mut self,
        id: u64,
        row: &Value,
        made_at: UnixMillis,
    ) -> Result<bool, MappingError> {
        let mut outgoing = self.bridge.mapping.outward(row, made_at)?;
        if let Some(source) = &self.source {
            name_command(source, &mut outgoing.message, row);
        }
        let key = self.topics.hash_one(&outgoing.message.topic);
        if self.reading != Reading::Ahead {
            self.last = id;
        } else if !self.lanes.takes_ahead(key) {
            return Ok(false);
        }
        self.lanes.push(id, key);
        self.bytes += outgoing.message.payload.len();
        self.rows.insert(id, outgoing);
        Ok(true)
    }

    /// Acknowledges a message, unless its connection has ended. Call it in the order of arrival.
    pub fn acknowledge(&mut self, Receipt(connection, id): Receipt) {
        let State::Open(link) = &mut self.state else { return };
        if connection == self.connections {
            self.unacknowledged -= 1;
            if let Some(Err(fault)) = id.map(|id| link.protocol.acknowledge(id)) {
                self.close(fault.to_string());
            }
        }
    }

    /// Whether it waits to connect again.
    pub(super) fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed(_))
    }

    /// Ends the connection, if there is one, and goes on with another session.
    pub(super) fn switch_to(&mut self, session: Session) {
        self.session = session;
        if let State::Open(link) = std::mem::replace(&mut self.state, State::Closed(Millis(0))) {
            for row in link.protocol.in_flight() {
                self.settle(row, Outcome::Unavailable("the bridge has reconnected".to_owned()));
            }
        }
    }

    /// Ends the connection. The broker sends what was not acknowledged again.
    pub fn close(&mut self, cause: String) {
        let now = self.now();
        let (mut rows, mut is_idle) = (Vec::new(), false);
        if let State::Open(link) = &self.state {
            rows.extend(link.protocol.in_flight().filter(|row| *row != REPEAT));
            if let Some(repeats) = self.repeats.as_mut().filter(|_| link.protocol.is_accepted()) {
                repeats.note_heard(link.active_at);
            }
            is_idle = link.protocol.is_accepted() && !self.has_work();
            if now.since(link.opened_at) > RECONNECT_MAX && link.protocol.is_accepted() {
                self.failures = 0;
            }
        }
        let heard_at =
            if let State::Open(link) = &self.state { link.active_at } else { self.attempt_at };
        self.is_in_doubt = (self.is_in_doubt || !rows.is_empty()) && now.since(heard_at) >= TIMEOUT;
        // Under 3.1.1 a broker can refuse a message only by closing.
        let outcome = if rows.len() == 1 { Outcome::Failed } else { Outcome::Unavailable };
        for row in rows {
            self.settle(row, outcome(cause.clone()));
        }
        (self.failures, self.closed) = (
            self.failures.saturating_add(1),
            self.closed.wrapping_add(usize::from(!self.is_in_doubt)),
        );
        if let Some(repeats) = self.repeats.as_mut().filter(|_| !self.is_in_doubt) {
            repeats.change_node();
        }
        self.state = State::Closed(now + pause_after(self.failures).min(RECONNECT_MAX));
        self.reports.extend((!is_idle).then_some(Report::Failing(cause)));
    }

    /// Works until there is something to report. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Vec<Report> {
        while self.reports.is_empty() {
            if let Err(cause) = self.step().await {
                self.close(cause);
            }
        }
        std::mem::take(&mut self.reports)
    }

    fn has_work(&self) -> bool {
        match self.session.duty {
            Duty::Wait => false,
            Duty::Receive => true,
            Duty::Exchange | Duty::Send => {
                !(self.rows.is_empty() && self.session.filters.is_empty())
                    || self.repeats.as_ref().is_some_and(Repeats::is_any_due)
            }
        }
    }

    async fn step(&mut self) -> Result<(), String> {
        let (now, has_work) = (self.now(), self.has_work());
        match &mut self.state {
            State::Closed(_) if !has_work => std::future::pending().await,
            State::Closed(at) => {
                sleep(at.since(now)).await;
                let (bridge, closed) = (Arc::clone(&self.bridge), self.closed);
                let may_be_gone = self.is_in_doubt && !bridge.fallbacks.is_empty();
                self.attempt_at = self.now();
                self.state = State::Opening(Box::pin(async move {
                    if may_be_gone && !is_listening(bridge.address_after(closed)).await {
                        return Err("the broker is gone".to_owned());
                    }
                    bridge.open(closed).await
                }));
            }
            State::Opening(opening) => {
                let transport = opening.await?;
                let protocol = Protocol::new(&self.session.options, self.is_flagged);
                let link =
                    Link::new(protocol.map_err(|fault| fault.to_string())?, transport, self.now());
                (self.connections, self.refusal) = (self.connections + 1, None);
                (self.state, self.unacknowledged) = (State::Open(Box::new(link)), 0);
            }
            State::Open(_) => {
                let outcome = self.serve().await;
                if let (Err(cause), false) = (&outcome, self.is_connected()) {
                    self.note_not_accepted(cause);
                }
                return outcome;
            }
        }
        Ok(())
    }

    /// A broker that does not know the bridge flag refuses the version, or just closes. So does one that
    /// is stopping, so then the flag is left out only of every fourth attempt.
    fn note_not_accepted(&mut self, cause: &str) {
        let is_version =
            cause == Fault::Refused(ReasonCode::UnsupportedProtocolVersion).to_string();
        self.is_flagged = !(self.is_flagged && (is_version || self.failures % 4 == 2));
    }

    async fn serve(&mut self) -> Result<(), String> {
        self.subscribe_if_due().map_err(|it| it.to_string())?;
        let sends = self.session.duty != Duty::Receive;
        if sends {
            self.send_rows();
        }
        let (start, rows_due) = (self.start, self.lanes.poll_timeout().filter(|_| sends));
        let State::Open(link) = &mut self.state else { return Ok(()) };
        if self.reports.is_empty() {
            let rows_due = rows_due.filter(|_| link.has_room());
            link.turn(rows_due, move || Millis(0) + instant().duration_since(start)).await?;
        }
        while let State::Open(link) = &mut self.state
            && let Some(event) = link.protocol.poll().map_err(|it| it.to_string())?
        {
            self.handle(event).map_err(|it| it.to_string())?;
        }
        Ok(())
    }

    /// A SUBSCRIBE brings the broker's retained messages, which would undo the changes that still wait here.
    /// So it follows the rows from before the connection. A stored session delivers meanwhile.
    fn subscribe_if_due(&mut self) -> Result<(), Fault> {
        let first = self.rows.values().next().filter(|_| !self.lanes.is_held_up());
        if let State::Open(link) = &mut self.state
            && link.protocol.is_accepted()
            && self
                .subscribes_after
                .take_if(|at| first.is_none_or(|row| row.made_at > *at))
                .is_some()
        {
            link.protocol.subscribe(&self.session.filters, &self.session.removed)?;
        }
        Ok(())
    }

    fn send_rows(&mut self) {
        let (now, wall) = (self.now(), wall());
        while let State::Open(link) = &mut self.state
            && link.has_room()
            && let Some(message) = self.repeats.as_mut().and_then(|repeats| repeats.poll(now, wall))
        {
            if !link.awaits_answer() {
                link.active_at = now;
            }
            link.protocol.publish(REPEAT, &message);
        }
        while let State::Open(link) = &mut self.state
            && link.has_room()
            && let Some(id) = self.lanes.poll(now)
        {
            let Some(mut message) = self.rows.get(&id).and_then(|row| row.at(wall)) else {
                // It says nothing about the broker.
                self.lanes.handle(id, (Outcome::Rejected(String::new()), None), now);
                self.remove(id, Report::Expired(id));
                continue;
            };
            if !link.awaits_answer() {
                link.active_at = now;
            }
            if self.session.duty == Duty::Send {
                self.bridge.mark_as_own(&mut message);
            }
            if let Some(reason) = link.protocol.publish(id, &message) {
                self.answered(id, reason);
            }
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), Fault> {
        match event {
            Event::Accepted => {
                let may_retain =
                    !self.has_room() || self.rows.values().any(|row| row.message.retain);
                let waits = may_retain && self.session.duty == Duty::Exchange;
                self.subscribes_after = Some(if waits { wall() } else { UnixMillis(0) });
                self.subscribe_if_due()?;
                if !(self.is_flagged
                    || self.session.options.version.is_v5()
                    || self.session.filters.is_empty())
                {
                    let to = self.bridge.destination();
                    tracing::warn!(%to, "connected without the bridge flag: the broker may echo messages");
                }
                self.reports.push(Report::Working);
            }
            Event::Answered(REPEAT, _) => {}
            Event::Answered(id, reason) => self.answered(id, reason),
            Event::Received(id, message) => {
                self.unacknowledged += 1;
                let is_own = message.as_ref().is_ok_and(|(message, _)| self.bridge.is_own(message));
                let inward = |message| {
                    self.bridge.mapping.inward(message).map_err(|error| error.to_string())
                };
                let local = match is_own {
                    true => Incoming::Own,
                    false => message
                        .and_then(inward)
                        .map_or_else(Incoming::Skipped, |local| Incoming::Message(Box::new(local))),
                };
                let report = Report::Received(Receipt(self.connections, id), local);
                if let (State::Open(link), true) = (&mut self.state, self.bridge.is_shared()) {
                    link.fence.pass(report, &mut self.reports, &mut link.protocol)?;
                } else {
                    self.reports.push(report);
                }
            }
            Event::Alive => {
                if let State::Open(link) = &mut self.state {
                    link.fence.open(&mut self.reports);
                }
            }
            Event::Subscribed(refused) => {
                self.refusal = refused.first().and_then(|(at, reason)| {
                    Some(format!(
                        "subscribe: {:?}: {}",
                        self.session.filters.get(*at)?,
                        reason.name()
                    ))
                });
                self.reports.extend(self.refusal.clone().map(Report::Failing));
                self.reports.push(Report::Subscribed);
            }
            Event::Unsubscribed => {
                self.session.removed.clear();
                self.reports.push(Report::Unsubscribed);
            }
        }
        Ok(())
    }

    fn answered(&mut self, id: u64, reason: ReasonCode) {
        let cause = || reason.name().to_owned();
        if !reason.is_error() {
            self.reports.extend(self.refusal.is_none().then_some(Report::Working));
            self.settle(id, Outcome::Delivered);
        } else if REJECTIONS.contains(&reason) {
            self.settle(id, Outcome::Rejected(cause()));
        } else {
            self.reports.push(Report::Failing(cause()));
            self.settle(id, Outcome::Failed(cause()));
        }
    }

    fn settle(&mut self, id: u64, outcome: Outcome) {
        let (is_delivered, now) = (outcome == Outcome::Delivered, self.now());
        let dead = self.lanes.handle(id, (outcome, None), now);
        if is_delivered && !self.lanes.holds(id) {
            self.remove(id, Report::Delivered(id));
        }
        if let Some((dead, reason)) = dead {
            self.remove(dead, Report::Dead(dead, reason));
        }
    }

    fn remove(&mut self, id: u64, report: Report) {
        let (row, now) = (self.rows.remove(&id), self.now());
        self.bytes -= row.as_ref().map_or(0, |row| row.message.payload.len());
        if let (Some(repeats), Some(row), Report::Delivered(_)) = (&mut self.repeats, row, &report)
        {
            repeats.note_acknowledged(row, now);
        }
        self.reports.push(report);
    }

    fn now(&self) -> Millis {
        Millis(0) + instant().duration_since(self.start)
    }
}

/// The kernel accepts connections also for a process that is stalled.
async fn is_listening(address: &verge_client::Address) -> bool {
    let connect = tokio::net::TcpStream::connect((address.host.as_str(), address.port));
    timeout(PROBE_TIMEOUT, connect).await.is_ok_and(|it| it.is_ok())
}
