//! What clients saw: the only judge of what nodes did.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::ops::Range;

use verge_mqtt_proto::{Publish, QoS};

use crate::diary::Diary;
use crate::plan::SIGN;

/// Lines of the log that are kept to be shown of one seed among many.
const TAIL: usize = 400;

/// What is before the filter of the only group there is.
pub(crate) const GROUP: &str = "$share/g/";

/// A message, by its number: its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageNo(pub(crate) usize);

impl MessageNo {
    /// The payload that names it: no other's payload holds it.
    pub(crate) fn payload(self) -> String {
        format!("<{}>", self.0)
    }

    /// The message that a payload names.
    pub(crate) fn of_payload(payload: &[u8]) -> Self {
        let text = std::str::from_utf8(payload).expect("payloads are text");
        let number = text.strip_prefix('<').and_then(|text| text.strip_suffix('>'));
        Self(number.and_then(|text| text.parse().ok()).expect("payloads are numbers"))
    }
}

/// A message that a client was given to publish.
#[derive(Debug, Clone)]
pub(crate) struct Message {
    /// By whom.
    pub(crate) publisher: String,
    /// Where.
    pub(crate) topic: String,
    /// How.
    pub(crate) qos: QoS,
    /// Whether its payload is empty, so that it removes its topic's retained message.
    pub(crate) is_removal: bool,
    /// Whether it left its client at least once.
    pub(crate) sent: bool,
    /// Whether it left its client again.
    pub(crate) resent: bool,
    /// When it first left its client.
    pub(crate) sent_at: u64,
    /// When the client was first told that a node took it.
    pub(crate) acked_at: Option<u64>,
    /// By which node.
    pub(crate) acked_by: Option<usize>,
    /// The node that it was sent to first, if it was then sent to another.
    pub(crate) resent_from: Option<usize>,
    /// Whether it was sent again after CONNACK had said that the session is new.
    pub(crate) resent_to_new_session: bool,
}

/// A client, as far as judgement needs it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Receiver {
    /// Topic filters it asked for.
    pub(crate) wants: Vec<(String, QoS)>,
    /// Those that it asked for while there was trouble: from SUBSCRIBE to SUBACK.
    pub(crate) later: BTreeMap<String, Range<u64>>,
    /// The node that had its session when that was given up.
    pub(crate) given_up: Option<usize>,
    /// When another node accepted it after that.
    pub(crate) taken_up_at: Option<u64>,
    /// Since when a SUBACK, and the routes of all nodes, stand for it.
    pub(crate) since: Option<u64>,
    /// Messages in the order they were first delivered, and how often each was.
    pub(crate) deliveries: Vec<MessageNo>,
    /// When each of those was.
    pub(crate) delivered_at: Vec<u64>,
    /// How often each message was delivered. A retained one counts once: `readings` has its repetitions.
    pub(crate) counts: BTreeMap<MessageNo, u32>,
    /// All it got on retained topics, by topic, with repetitions. These are not among `deliveries`.
    pub(crate) readings: BTreeMap<String, Vec<Reading>>,
    /// When it began or ended a connection, or was accepted.
    pub(crate) moves: Vec<u64>,
    /// Whether it ever left its node of its own accord.
    pub(crate) roams: bool,
    /// How often CONNACK said that its session was gone.
    pub(crate) lost_sessions: u32,
    /// When it last did.
    pub(crate) lost_session_at: Option<u64>,
    /// The nodes that have accepted it.
    pub(crate) nodes: BTreeSet<usize>,
}

/// A message that a client got on a retained topic.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    /// The value; `None` for a removal.
    pub(crate) value: Option<MessageNo>,
    /// When it came.
    pub(crate) at: u64,
}

/// A client connected to another node while its last connection was open.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Takeover {
    /// The Will of the open connection.
    pub(crate) will: MessageNo,
    /// What the client published as soon as it had its CONNACK.
    pub(crate) next: MessageNo,
    /// The node of the open connection.
    pub(crate) from: usize,
    /// The node of the new one.
    pub(crate) to: usize,
    /// When it began to connect.
    pub(crate) at: u64,
}

/// A client whose node was killed.
#[derive(Debug, Clone)]
pub(crate) struct Death {
    /// The client.
    pub(crate) client: String,
    /// Its Will.
    pub(crate) will: MessageNo,
    /// Since when it was connected.
    pub(crate) since: u64,
    /// When its node was killed.
    pub(crate) at: u64,
}

/// The judge's notes.
#[derive(Debug, Default)]
pub(crate) struct Oracle {
    /// Every message there is.
    pub(crate) messages: Vec<Message>,
    /// Every client.
    pub(crate) receivers: BTreeMap<String, Receiver>,
    /// Those of them that are fickle: these are judged by their diaries.
    pub(crate) diaries: BTreeMap<String, Diary>,
    /// Clients whose nodes were killed.
    pub(crate) deaths: Vec<Death>,
    /// Takeovers of open connections.
    pub(crate) takeovers: Vec<Takeover>,
    /// Whether a client subscribed while a link of its node was cut.
    pub(crate) subscribed_behind_cut: bool,
    /// What is known to be wrong already.
    pub(crate) failures: Vec<String>,
    log: VecDeque<String>,
    /// Lines that are kept: all of them if only one seed is looked at.
    tail: Option<usize>,
    hash: u64,
    /// How many lines the log has.
    pub(crate) lines: u64,
}

impl Oracle {
    /// Notes a client.
    pub(crate) fn add(&mut self, name: &str, wants: &[(String, QoS)]) {
        let receiver = Receiver { wants: wants.to_vec(), ..Receiver::default() };
        self.receivers.insert(name.into(), receiver);
    }

    /// Notes something of a client, if it is a fickle one.
    pub(crate) fn in_diary(&mut self, client: &str, note: impl FnOnce(&mut Diary)) {
        if let Some(diary) = self.diaries.get_mut(client) {
            note(diary);
        }
    }

    /// Makes a message.
    pub(crate) fn make(&mut self, publisher: &str, topic: &str, qos: QoS) -> MessageNo {
        self.messages.push(Message {
            publisher: publisher.into(),
            topic: topic.into(),
            qos,
            is_removal: false,
            sent: false,
            resent: false,
            sent_at: 0,
            acked_at: None,
            acked_by: None,
            resent_from: None,
            resent_to_new_session: false,
        });
        MessageNo(self.messages.len() - 1)
    }

    /// Topic and QoS of a message.
    pub(crate) fn what(&self, message: MessageNo) -> (String, QoS) {
        let message = &self.messages[message.0];
        (message.topic.clone(), message.qos)
    }

    /// The message that its payload names; `None` for a removal.
    pub(crate) fn value(&self, message: MessageNo) -> Option<MessageNo> {
        (!self.messages[message.0].is_removal).then_some(message)
    }

    /// A client sent it.
    pub(crate) fn sent(&mut self, message: MessageNo, now: u64) {
        let message = &mut self.messages[message.0];
        if std::mem::replace(&mut message.sent, true) {
            message.resent = true;
        } else {
            message.sent_at = now;
        }
    }

    /// A client began or ended a connection.
    pub(crate) fn moves(&mut self, client: &str, now: u64) {
        if let Some(receiver) = self.receivers.get_mut(client) {
            receiver.moves.push(now);
        }
    }

    /// The node that has a client's session was given up.
    pub(crate) fn given_up(&mut self, client: &str, node: usize) {
        if let Some(receiver) = self.receivers.get_mut(client) {
            receiver.given_up = Some(node);
            receiver.taken_up_at = None;
        }
    }

    /// A node accepted a client.
    pub(crate) fn accepted(&mut self, client: &str, node: usize, now: u64) {
        self.moves(client, now);
        self.receivers.entry(client.into()).or_default().nodes.insert(node);
        if let Some(receiver) =
            self.receivers.get_mut(client).filter(|client| client.given_up.is_some())
        {
            receiver.taken_up_at.get_or_insert(now);
        }
    }

    /// A client leaves its node.
    pub(crate) fn roams(&mut self, client: &str) {
        if let Some(receiver) = self.receivers.get_mut(client) {
            receiver.roams = true;
        }
    }

    /// The node of a client that has a Will was killed.
    pub(crate) fn died(&mut self, client: &str, will: MessageNo, since: u64, at: u64) {
        self.deaths.push(Death { client: client.into(), will, since, at });
    }

    /// A client sent it to another node than at first.
    pub(crate) fn resent_elsewhere(&mut self, message: MessageNo, first: usize) {
        self.messages[message.0].resent_from = Some(first);
    }

    /// A client sent it again, to a session that did not know it.
    pub(crate) fn resent_to_new_session(&mut self, message: MessageNo) {
        self.messages[message.0].resent_to_new_session = true;
    }

    /// A client has its PUBACK or PUBREC.
    pub(crate) fn acknowledged(&mut self, message: MessageNo, node: usize, now: u64, good: bool) {
        self.note(now, format_args!("message {} acknowledged {good}", message.0));
        let message = &mut self.messages[message.0];
        if good && message.acked_at.is_none() {
            (message.acked_at, message.acked_by) = (Some(now), Some(node));
        }
    }

    /// A client has its SUBACK or UNSUBACK.
    pub(crate) fn subscribed(&mut self, client: &str, now: u64) {
        self.note(now, format_args!("{client} subscribed"));
        self.in_diary(client, |diary| diary.answered(now));
        for asked in self.receivers.get_mut(client).into_iter().flat_map(|it| it.later.values_mut())
        {
            asked.end = asked.end.min(now);
        }
    }

    /// A client subscribes to one more filter.
    pub(crate) fn wants_more(&mut self, client: &str, filter: &str, now: u64) {
        if let Some(receiver) = self.receivers.get_mut(client) {
            receiver.wants.push((filter.into(), QoS::ExactlyOnce));
            receiver.later.insert(filter.into(), now..u64::MAX);
        }
    }

    /// Every node knows where to send what the client wants.
    pub(crate) fn counts_from(&mut self, client: &str, now: u64) {
        if let Some(receiver) = self.receivers.get_mut(client) {
            receiver.since.get_or_insert(now);
        }
    }

    /// A client was told that its session is gone.
    pub(crate) fn session_lost(&mut self, client: &str, now: u64) {
        if let Some(receiver) = self.receivers.get_mut(client) {
            receiver.lost_sessions += 1;
            receiver.lost_session_at = Some(now);
        }
    }

    /// A client's application got a message.
    pub(crate) fn delivered(&mut self, client: &str, publish: &Publish<'_>, now: u64) {
        if publish.topic.starts_with(SIGN) {
            return self.read(client, publish, now);
        }
        let message = MessageNo::of_payload(publish.payload);
        let (topic, dup) = (publish.topic, publish.dup);
        let id = publish.packet_id.map_or(0, |id| id.get());
        self.note(now, format_args!("{client} got {} id={id} dup={dup}", message.0));
        let known = self.messages.get(message.0).filter(|known| known.topic == topic && known.sent);
        if known.is_none() {
            self.fail("nothing invented", format!("{client} got {} on {topic}", message.0));
            return;
        }
        if let Some(diary) = self.diaries.get_mut(client) {
            return diary.got(message);
        }
        let Some(receiver) = self.receivers.get_mut(client) else { return };
        let bare = |filter: &str| filter.strip_prefix(GROUP).unwrap_or(filter).to_owned();
        let wanted = |(filter, _): &(String, QoS)| verge_mqtt_proto::matches(&bare(filter), topic);
        if !receiver.wants.iter().any(wanted) {
            let text = format!("{client} got {} on {topic}, unasked", message.0);
            return self.fail("nothing invented", text);
        }
        let count = receiver.counts.entry(message).or_default();
        *count += 1;
        if *count == 1 {
            receiver.deliveries.push(message);
            receiver.delivered_at.push(now);
        }
    }

    /// A client's application got a retained value, or its removal.
    fn read(&mut self, client: &str, publish: &Publish<'_>, now: u64) {
        let Publish { topic, payload, qos, dup, retain, .. } = *publish;
        let value = (!payload.is_empty()).then(|| MessageNo::of_payload(payload));
        self.note(
            now,
            format_args!("{client} got {value:?} on {topic} {qos:?} dup={dup} retain={retain}"),
        );
        let is_sent = |(number, it): (usize, &Message)| {
            it.sent && it.topic == topic && self.value(MessageNo(number)) == value
        };
        // Removals all look alike, so one counts for each that was sent before it.
        let sent: Vec<_> = self.messages.iter().enumerate().filter(|it| is_sent(*it)).collect();
        let is_known = !sent.is_empty();
        let Some(receiver) = self.receivers.get_mut(client) else { return };
        receiver.counts.extend(sent.into_iter().map(|(number, _)| (MessageNo(number), 1)));
        receiver.readings.entry(topic.into()).or_default().push(Reading { value, at: now });
        let is_wanted =
            receiver.wants.iter().any(|(filter, _)| verge_mqtt_proto::matches(filter, topic));
        if !is_known || !is_wanted {
            let text =
                format!("{client} got {value:?} on {topic}: sent {is_known}, wanted {is_wanted}");
            self.fail("nothing invented", text);
        }
    }

    /// Something is wrong.
    pub(crate) fn fail(&mut self, invariant: &str, what: String) {
        self.failures.push(format!("{invariant}: {what}"));
    }

    /// A line of the log.
    pub(crate) fn note(&mut self, now: u64, what: std::fmt::Arguments<'_>) {
        let tail = *self.tail.get_or_insert_with(|| {
            if std::env::var_os("VERGE_SIM_SEED").is_some() { usize::MAX } else { TAIL }
        });
        let mut line = if self.log.len() >= tail {
            self.log.pop_front().unwrap_or_default()
        } else {
            String::new()
        };
        line.clear();
        let _ = write!(line, "{:>9}.{:03} {what}", now / 1000, now % 1000);
        for byte in line.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        self.lines += 1;
        self.log.push_back(line);
    }

    /// Keeps every line from now on.
    pub(crate) fn keep_log(&mut self) {
        self.tail = Some(usize::MAX);
    }

    /// The lines about the clients that the failures name, for a run that is too long to repeat.
    pub(crate) fn log_of_failures(&self) -> String {
        let words = self.failures.iter().flat_map(|failure| failure.split(' '));
        let names = Vec::from_iter(words.filter(|word| self.receivers.contains_key(*word)));
        let is_named = |word: &str| names.contains(&word);
        let lines = self.log.iter().filter(|line| line.split([' ', '/', '"']).any(is_named));
        Vec::from_iter(lines.map(String::as_str)).join("\n")
    }

    /// A hash of the whole log.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// The end of the log.
    pub(crate) fn tail(&self) -> String {
        let lines: Vec<&str> = self.log.iter().map(String::as_str).collect();
        lines.join("\n")
    }
}
