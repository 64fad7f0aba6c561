//! The access state of one connection: its names, its login, and cached decisions.

use std::collections::VecDeque;
use std::sync::Arc;

use rustc_hash::FxHashMap;
use verge_access::policy::{Answer, Answers, Question};
use verge_access::{Action, Login, Request, Template};
use verge_model::Millis;
use verge_mqtt_proto::ReasonCode;

use crate::realms::Seat;
use crate::shard::api::Delivery;
use crate::shard::connection::Conn;
use crate::shard::session::connect::PendingConnect;

/// Most topics whose decisions a connection caches. A full cache is emptied.
const VERDICTS_MAX: usize = 256;

/// Longest topic whose decision is cached.
const CACHED_TOPIC_BYTES_MAX: usize = 256;

/// Memory for the back-end answers of a connection. A full cache is emptied.
const ANSWERS_BYTES_MAX: usize = 128 * 1024;

/// About what one answer takes, without its topic.
const ANSWER_BYTES: usize = 96;

/// Memory for QoS 0 messages that wait for an answer. Further ones are dropped.
const WAITING_BYTES_MAX: usize = 256 * 1024;

/// What the listener established about a connection before it reached its shard.
#[derive(Debug, Clone, Default)]
pub struct Admission {
    /// The result of the authentication chain: the principal, or the reason to refuse the client.
    /// `None` leaves authentication to the shard.
    pub principal: Option<Result<Arc<str>, ReasonCode>>,
    /// The client's certificate, roles and rules.
    pub login: Login,
    /// The prefix of the client's topics.
    pub mountpoint: Option<Arc<Template>>,
}

/// The access state of a connection. One without names, a login or checked requests has none.
#[derive(Debug, Default)]
pub(in crate::shard) struct Guard {
    /// The common name of a verified certificate, until CONNECT.
    pub(super) certificate: Option<Arc<str>>,
    /// The unverified User Name, if something that is configured needs it.
    pub(in crate::shard) claimed_user: Option<Box<str>>,
    /// Kept until the client is admitted.
    pub(super) admission: Option<Box<Admission>>,
    pub(super) login: Option<Arc<Login>>,
    pub(super) mountpoint: Option<Box<str>>,
    /// Its place within the quota of its realm.
    pub(super) seat: Option<Seat>,
    /// There while usage is metered.
    pub(in crate::shard) traffic: Option<Box<super::metering::Traffic>>,
    /// Its delivery rate, if it has one.
    pub(in crate::shard) pacing: Option<Box<crate::shard::delivery::pacing::Pacing>>,
    /// At a unit, its part in the lease for its client.
    pub(super) lease: Option<Box<crate::leases::holdings::Hold>>,
    /// What other nodes say of its last SUBSCRIBE.
    pub(super) consent: Option<Box<super::consent::Consent>>,
    /// The stamp of its password, if the shard authenticated it against `auth.users_file`.
    pub(super) password: Option<verge_access::mark::Stamp>,
    /// The client is not read until a back end answers.
    pub(in crate::shard) is_paused: bool,
    /// The same, until its realm may publish again.
    pub(in crate::shard) is_throttled: bool,
    /// When its realm's rates have made up for the last message with which it overdrew them.
    pub(super) turn_ends_at: verge_model::Millis,
    /// Whether the fetch of its thing's documents has ended; `None` until a message has waited for that.
    pub(in crate::shard) has_documents: Option<bool>,
    pub(super) verdicts: Option<Box<Verdicts>>,
    pub(super) remote: Option<Box<Remote>>,
}

impl Guard {
    pub(in crate::shard) fn with_certificate(common_name: Arc<str>) -> Box<Self> {
        Box::new(Self { certificate: Some(common_name), ..Self::default() })
    }

    /// Discards expired answers. While a packet waits for one, it tries again at `later`.
    pub(super) fn expire_answers(&mut self, later: Millis) {
        let Some(remote) = &mut self.remote else { return };
        remote.expires = remote.has_packet.then_some(later);
        remote.is_overdue = remote.has_packet;
        if !remote.has_packet {
            self.discard_answers();
        }
    }

    /// Prepares the check of a packet. A new one discards what the previous one had to keep.
    pub(super) fn begin_packet(&mut self) {
        let Some(remote) = &mut self.remote else { return };
        let is_new = !std::mem::take(&mut remote.has_packet);
        if is_new && (remote.is_overdue || remote.answers_bytes > ANSWERS_BYTES_MAX) {
            self.discard_answers();
        }
    }

    /// Stops reading the client until a back end answers.
    pub(super) fn pause(&mut self) {
        self.is_paused = true;
        self.remote.get_or_insert_default().has_packet = true;
    }

    fn discard_answers(&mut self) {
        self.verdicts = None;
        if let Some(remote) = &mut self.remote {
            (remote.answers, remote.answers_bytes, remote.is_overdue) = (Answers::new(), 0, false);
        }
    }
}

impl Conn {
    /// Whether its packets are a translation of a terminal's frames.
    #[inline(never)]
    pub(in crate::shard) fn is_terminal(&self) -> bool {
        let login = self.guard.as_ref().and_then(|guard| guard.login.as_ref());
        login.is_some_and(|login| login.context().terminal.is_some())
    }
}

/// Cached decisions about publishing and receiving, by topic.
#[derive(Debug, Default)]
pub(super) struct Verdicts {
    /// The policy that they are valid for.
    generation: u32,
    /// The first topic of each direction, which for most clients is the only one.
    first: [Option<(Box<str>, Bits)>; 2],
    others: FxHashMap<Box<str>, Bits>,
}

/// One bit for each combination of direction, QoS and RETAIN flag.
#[derive(Debug, Clone, Copy, Default)]
struct Bits {
    known: u16,
    allowed: u16,
}

impl Verdicts {
    /// Whether the request is allowed, if that is cached.
    #[inline(always)]
    pub(super) fn get(&self, generation: u32, request: &Request<'_>) -> Option<bool> {
        let (direction, bit) = place(request).filter(|_| self.generation == generation)?;
        let bits = match &self.first[direction] {
            Some((topic, bits)) if **topic == *request.topic => bits,
            Some(_) | None => self.other(request.topic)?,
        };
        (bits.known & bit != 0).then_some(bits.allowed & bit != 0)
    }

    #[inline(never)]
    fn other(&self, topic: &str) -> Option<&Bits> {
        self.others.get(topic)
    }

    pub(super) fn insert(&mut self, generation: u32, request: &Request<'_>, allowed: bool) {
        let is_short = request.topic.len() <= CACHED_TOPIC_BYTES_MAX;
        let Some((direction, bit)) = place(request).filter(|_| is_short) else { return };
        if self.generation != generation || self.others.len() >= VERDICTS_MAX {
            *self = Self { generation, ..Self::default() };
        }
        let first = &mut self.first[direction];
        let (topic, bits) = first.get_or_insert_with(|| (request.topic.into(), Bits::default()));
        let bits = match **topic == *request.topic {
            true => bits,
            false => self.others.entry(request.topic.into()).or_default(),
        };
        bits.known |= bit;
        bits.allowed |= if allowed { bit } else { 0 };
    }
}

/// The direction and bit of a request. Subscriptions are not cached.
#[inline]
fn place(request: &Request<'_>) -> Option<(usize, u16)> {
    match request.action {
        Action::Publish => Some((0, 1 << (request.qos + 3 * u8::from(request.retain)))),
        Action::Receive => Some((1, 1 << (request.qos + 6))),
        Action::Subscribe | Action::Share => None,
    }
}

/// A connection's exchange with back ends.
#[derive(Debug, Default)]
pub(super) struct Remote {
    pub(super) answers: Answers,
    answers_bytes: usize,
    /// When the answers are discarded.
    pub(super) expires: Option<Millis>,
    /// A packet was paused for an answer and has not been read again.
    has_packet: bool,
    /// The answers expired while a packet waited.
    is_overdue: bool,
    /// Unanswered questions: one for each packet or queue that waits.
    pub(super) asked: Vec<Question>,
    /// The CONNECT that waits for the decision about its Will.
    pub(super) connect: Option<Box<PendingConnect>>,
    /// QoS 0 messages, in order, of which the first waits for a decision.
    waiting: VecDeque<Delivery>,
    waiting_bytes: usize,
}

impl Remote {
    /// Caches an answer. While a packet waits, earlier answers stay, because it may need them all.
    pub(super) fn insert(&mut self, question: Question, answer: Answer, until: Millis) {
        self.asked.retain(|asked| *asked != question);
        if self.answers_bytes > ANSWERS_BYTES_MAX && !self.has_packet {
            (self.answers, self.answers_bytes) = (Answers::new(), 0);
        }
        self.answers_bytes += ANSWER_BYTES + question.request.as_ref().map_or(0, |it| it.1.len());
        self.answers.insert(question, answer);
        self.expires = Some(self.expires.map_or(until, |earlier| earlier.min(until)));
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Keeps a QoS 0 message until an answer comes. False if there is no room.
    pub(super) fn wait(&mut self, delivery: &Delivery) -> bool {
        let has_room = self.waiting_bytes < WAITING_BYTES_MAX;
        if has_room {
            self.waiting_bytes += size_of::<Delivery>() + delivery.message.queue_bytes();
            self.waiting.push_back(delivery.clone());
        }
        has_room
    }

    pub(super) fn take_waiting(&mut self) -> VecDeque<Delivery> {
        self.waiting_bytes = 0;
        std::mem::take(&mut self.waiting)
    }
}
