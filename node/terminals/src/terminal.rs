//! One connection of a terminal, from its login to its end.

#[cfg(test)]
#[cfg(feature = "codecs")]
mod tests;

use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use verge_model::feature::MissingFeature;
use verge_model::{Millis, Now};
use verge_mqtt_proto::{
    Connack, DecodeLimits, Packet, PacketId, ProtocolVersion, ReasonCode, decode,
};

use crate::buffer::Buffer;
use crate::client::Client;
use crate::codec::{Answer, Codec, CommandError, Framing, Greeting, Protocol, Registered, Report};
use crate::commands::{Commands, Due, Published};
use crate::counts::{CommandResult, Counts, FrameResult};
use crate::end::End;
use crate::reports::{Outcome, Reports, Sequel, Settled};
use crate::terms::Terms;

/// So many frames in a row with a wrong checksum end a connection.
const CORRUPT_MAX: u8 = 10;

/// So do more bytes than these between two sound frames that belong to no frame.
const NOISE_BYTES_MAX: usize = 8 * 1024;

/// No further frame is taken while so many bytes wait for the broker or the terminal.
const OUTPUT_BYTES_HIGH: usize = 32 * 1024;

/// How long the connection to the broker outlives that of a terminal whose reports are not settled.
const SETTLING_MAX: Duration = Duration::from_secs(30);

/// After so long, the outcome of a command that a quota has refused is published again.
const OUTCOME_RETRY: Duration = Duration::from_secs(5);

/// The broker has applied its limits to what it sends.
const LIMITS: DecodeLimits =
    DecodeLimits { packet_bytes_max: usize::MAX, topic_levels_max: usize::MAX };

/// A terminal asks for the code with which it will log in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// Who it claims to be.
    pub identity: String,
    /// The request for the registry, in JSON.
    pub request: Vec<u8>,
}

#[derive(Debug)]
enum Phase {
    Greeting,
    Registering(Box<Registration>),
    /// The frame of the login stays in the input until the broker has accepted its CONNECT and SUBSCRIBE.
    Connecting,
    /// Commands wait until the login is answered.
    LoggingIn,
    Serving,
    Ended(End),
}

/// The PINGREQs that a broker's Server Keep Alive asks for.
#[derive(Debug, Clone, Copy)]
struct Pings {
    period_secs: NonZeroU16,
    due: Millis,
}

impl Pings {
    fn after(period_secs: NonZeroU16, now: Now) -> Self {
        Self { period_secs, due: now.mono + Duration::from_secs(period_secs.get().into()) }
    }
}

/// Translates between a terminal and a broker.
#[derive(Debug)]
pub struct Terminal {
    codec: Box<dyn Codec>,
    terms: Arc<Terms>,
    counts: Arc<Counts>,
    phase: Phase,
    from_terminal: Buffer,
    to_terminal: Buffer,
    from_broker: Buffer,
    client: Client,
    reports: Reports,
    commands: Commands,
    /// An outcome that a quota has refused, and when it is tried again.
    deferred: Option<(Millis, Box<Outcome>)>,
    /// When the connection ends unless a sound frame comes.
    ends_at: Millis,
    /// Whether the terminal has closed its side.
    has_closed: bool,
    pings: Option<Pings>,
    /// Since the last sound frame.
    corrupt_frames: u8,
    noise_bytes: usize,
}

impl Terminal {
    /// A connection that has sent nothing yet.
    ///
    /// # Errors
    /// This build has no codecs.
    pub fn new(terms: Arc<Terms>, counts: Arc<Counts>, now: Now) -> Result<Self, MissingFeature> {
        Ok(Self {
            codec: terms.protocol.codec()?,
            ends_at: now.mono + terms.idle_max,
            terms,
            counts,
            phase: Phase::Greeting,
            from_terminal: Buffer::default(),
            to_terminal: Buffer::default(),
            from_broker: Buffer::default(),
            client: Client::new(),
            reports: Reports::default(),
            commands: Commands::default(),
            deferred: None,
            has_closed: false,
            pings: None,
            corrupt_frames: 0,
            noise_bytes: 0,
        })
    }

    /// Whether more should be read from the terminal.
    #[must_use]
    pub fn wants_bytes(&self) -> bool {
        !self.has_closed && self.takes_frames()
    }

    fn takes_frames(&self) -> bool {
        matches!(self.phase, Phase::Greeting | Phase::LoggingIn | Phase::Serving)
            && self.reports.has_room()
            && self.client.output.len().max(self.to_terminal.len()) < OUTPUT_BYTES_HIGH
    }

    /// Bytes have come from the terminal.
    pub fn handle_terminal(&mut self, bytes: &[u8], now: Now) {
        self.from_terminal.push(bytes);
        self.take_frames(now);
    }

    /// Nothing more will come from the terminal. It does not send an answer to a command again, nor a report that it
    /// expects no answer for, so the broker's connection lasts until those are stored.
    pub fn handle_closed(&mut self, now: Now) {
        (self.has_closed, self.ends_at) = (true, now.mono + SETTLING_MAX);
    }

    /// Bytes have come from the terminal after the broker's connection has ended. Their frames are only counted.
    pub fn handle_unwanted(&mut self, bytes: &[u8]) {
        self.from_terminal.push(bytes);
        let is_logged_in = self.reports.is_window_open();
        while !self.from_terminal.is_empty() {
            let used = match self.codec.frame(&self.from_terminal) {
                Framing::Incomplete => break,
                Framing::Impossible => self.from_terminal.len(),
                Framing::Noise(bytes) | Framing::Corrupt(bytes) => bytes,
                Framing::Sound(bytes) => {
                    if is_logged_in {
                        self.counts.frame(FrameResult::Abandoned);
                    }
                    bytes
                }
            };
            self.from_terminal.consume(used);
        }
    }

    /// Whether it sends a report again unless that is answered.
    #[must_use]
    pub fn repeats_reports(&self) -> bool {
        self.terms.protocol != Protocol::Gbt32960 { answers_reports: false }
    }

    /// Whether the broker has yet to store a report.
    #[must_use]
    pub fn has_open_reports(&self) -> bool {
        !self.reports.is_empty()
    }

    /// Bytes have come from the broker.
    pub fn handle_broker(&mut self, bytes: &[u8], now: Now) {
        let mut begun = std::mem::take(&mut self.from_broker);
        let mut rest = bytes;
        if !begun.is_empty() {
            begun.push(bytes);
            rest = &begun;
        }
        while self.end().is_none() {
            match decode(rest, ProtocolVersion::V5, &LIMITS) {
                Ok(Some((packet, used))) => {
                    self.take_packet(packet, now);
                    rest = &rest[used..];
                }
                Ok(None) => {
                    if rest.len() == begun.len() {
                        self.from_broker = begun;
                    } else {
                        self.from_broker.push(rest);
                    }
                    break;
                }
                Err(_) => self.phase = Phase::Ended(End::Broker),
            }
        }
        self.take_frames(now);
    }

    /// What is to be written to the terminal.
    #[must_use]
    pub fn for_terminal(&self) -> &[u8] {
        &self.to_terminal
    }

    /// So many of those bytes were written.
    pub fn handle_written(&mut self, count: usize, now: Now) {
        self.to_terminal.consume(count);
        self.advance(now);
        self.take_frames(now);
    }

    /// What the broker is to read.
    #[must_use]
    pub fn for_broker(&self) -> &[u8] {
        &self.client.output
    }

    /// It has read so many of those bytes.
    pub fn handle_read(&mut self, count: usize, now: Now) {
        self.client.output.consume(count);
        self.take_frames(now);
    }

    /// Bytes from the terminal that are kept.
    #[must_use]
    pub fn unread_bytes(&self) -> usize {
        self.from_terminal.len()
    }

    /// Set when the connection is to be closed, after both outputs.
    #[must_use]
    pub fn end(&self) -> Option<End> {
        let is_over = self.has_closed && self.reports.is_empty();
        if let Phase::Ended(end) = self.phase { Some(end) } else { is_over.then_some(End::Closed) }
    }

    /// What waits for [`Self::handle_registered`].
    #[must_use]
    pub fn registration(&self) -> Option<&Registration> {
        if let Phase::Registering(registration) = &self.phase { Some(registration) } else { None }
    }

    /// The registry has answered.
    pub fn handle_registered(&mut self, answer: &Registered, now: Now) {
        if self.registration().is_some() {
            self.to_terminal.push(&self.codec.answer_registration(answer));
            self.phase = Phase::Greeting;
            self.take_frames(now);
        }
    }

    /// When [`Self::handle_timeout`] has work.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        let pings = self.pings.map(|pings| pings.due);
        let deferred = self.deferred.as_ref().map(|(due, _)| *due);
        let others = [self.commands.poll_timeout(), self.reports.poll_timeout(), pings, deferred];
        self.end().is_none().then(|| others.into_iter().flatten().fold(self.ends_at, Millis::min))
    }

    /// Repeats or gives up a command, tries a report again, and ends a silent connection.
    pub fn handle_timeout(&mut self, now: Now) {
        if self.poll_timeout().is_none_or(|due| now.mono < due) {
            return;
        }
        if self.ends_at <= now.mono {
            self.phase = Phase::Ended(if self.has_closed { End::Closed } else { End::Idle });
            return;
        }
        if let Some(pings) = self.pings.as_mut().filter(|pings| pings.due <= now.mono) {
            *pings = Pings::after(pings.period_secs, now);
            self.client.ping();
        }
        if let Some((_, outcome)) = self.deferred.take_if(|(due, _)| *due <= now.mono) {
            self.publish(outcome.reports, None, Some(outcome.command));
        }
        if !self.reports.has_room() {
            self.commands.postpone(now.mono);
        }
        match self.commands.handle_timeout(now.mono).filter(|_| !self.has_closed) {
            Some(Due::Repeat(frame)) => self.to_terminal.push(frame),
            Some(Due::GiveUp(command)) => {
                self.counts.command(CommandResult::Timeout);
                self.publish_error(&json!({"error": "timeout"}), command.packet_id);
            }
            Some(Due::Answered(command)) => {
                self.counts.command(CommandResult::Completed);
                self.publish(Vec::new(), None, command.packet_id);
            }
            None => {}
        }
        self.advance(now);
        self.take_frames(now);
    }

    fn take_frames(&mut self, now: Now) {
        if self.from_terminal.is_empty() {
            return;
        }
        let mut input = std::mem::take(&mut self.from_terminal);
        while !input.is_empty() && self.takes_frames() {
            let used = match self.codec.frame(&input) {
                Framing::Incomplete => break,
                Framing::Impossible => {
                    self.phase = Phase::Ended(End::Framing);
                    break;
                }
                Framing::Noise(bytes) => {
                    self.noise_bytes += bytes;
                    bytes
                }
                Framing::Corrupt(bytes) => {
                    self.counts.frame(FrameResult::Corrupt);
                    self.corrupt_frames += 1;
                    bytes
                }
                Framing::Sound(bytes) => {
                    (self.corrupt_frames, self.noise_bytes) = (0, 0);
                    self.ends_at = now.mono + self.terms.idle_max;
                    if matches!(self.phase, Phase::Greeting) {
                        self.greet(&input[..bytes], now);
                    } else {
                        self.read(&input[..bytes], now);
                    }
                    if matches!(self.phase, Phase::Connecting) { 0 } else { bytes }
                }
            };
            input.consume(used);
            if self.corrupt_frames >= CORRUPT_MAX || self.noise_bytes > NOISE_BYTES_MAX {
                self.phase = Phase::Ended(End::Framing);
            }
        }
        if !(input.is_empty() || self.reports.has_room()) {
            self.commands.postpone(now.mono);
        }
        self.from_terminal = input;
    }

    fn greet(&mut self, frame: &[u8], now: Now) {
        match self.codec.greet(frame, now) {
            Greeting::Login(login) => {
                self.client.connect(&login, self.terms.session_expiry_secs);
                self.phase = Phase::Connecting;
            }
            Greeting::Registration(asked) => self.phase = Phase::Registering(Box::new(asked)),
            Greeting::Answered(answer) => self.to_terminal.push(&answer),
            Greeting::Refused(answer) => {
                self.to_terminal.push(&answer);
                self.phase = Phase::Ended(End::NoLogin);
            }
        }
    }

    fn read(&mut self, frame: &[u8], now: Now) {
        let reading = self.codec.read(frame, now);
        self.counts.frame(reading.result);
        if reading.registers {
            self.phase = Phase::Ended(End::Registers);
            return;
        }
        let finished =
            reading.answers_command.then(|| self.commands.handle_answer(now.mono)).flatten();
        if finished.is_some() {
            self.counts.command(CommandResult::Completed);
        }
        self.publish(
            reading.reports,
            reading.answer,
            finished.and_then(|command| command.packet_id),
        );
        self.advance(now);
    }

    fn take_packet(&mut self, packet: Packet<'_>, now: Now) {
        if let Packet::Ack(ack) = &packet {
            self.reports.handle_puback(ack.packet_id, ack.reason, now.mono);
            self.advance(now);
        } else if let Packet::Publish(publish) = &packet {
            if !self.commands.push(publish.payload, publish.packet_id) {
                self.counts.command(CommandResult::Dropped);
            }
            self.advance(now);
        } else if let Packet::Connack(connack) = &packet {
            self.take_connack(connack, now);
        } else if matches!((&packet, &self.phase), (Packet::Suback(_), Phase::Connecting)) {
            // Without the permission to subscribe, it can still report.
            self.phase = Phase::LoggingIn;
        } else if matches!(packet, Packet::Disconnect(_)) {
            self.phase = Phase::Ended(End::Broker);
        }
    }

    fn take_connack(&mut self, connack: &Connack<'_>, now: Now) {
        use ReasonCode::{BadUserNameOrPassword, Banned, ClientIdentifierNotValid, NotAuthorized};
        if connack.reason.is_error() {
            // A terminal that is told of a failure may discard its code, so a busy node only closes.
            let lasting = [NotAuthorized, BadUserNameOrPassword, Banned, ClientIdentifierNotValid];
            if lasting.contains(&connack.reason) {
                self.to_terminal.push(&self.codec.refuse_login(&self.from_terminal, now));
            }
            self.phase = Phase::Ended(End::Broker);
            return;
        }
        let granted = &connack.properties;
        self.reports.open_window(granted.receive_maximum.unwrap_or(u16::MAX));
        self.client.packet_bytes_max =
            granted.maximum_packet_size.map_or(usize::MAX, |bytes| bytes as usize);
        self.pings =
            granted.server_keep_alive.and_then(NonZeroU16::new).map(|secs| Pings::after(secs, now));
        self.client.subscribe(&self.codec.command_topic());
    }

    /// Publishes, answers and commands, as far as each is due.
    fn advance(&mut self, now: Now) {
        self.reports.send(&mut self.client, &self.terms, now.mono);
        let mut has_settled = false;
        while let Some(Settled { sequel, is_stored, is_deferred }) = self.reports.poll_settled() {
            has_settled = true;
            if !is_stored {
                self.counts.frame(FrameResult::Refused);
            }
            if let Some(answer) = sequel.answer {
                let bytes = if is_stored { answer.stored } else { answer.refused };
                self.to_terminal.push(&bytes);
            }
            match sequel.outcome {
                Some(outcome) if is_deferred => {
                    self.deferred = Some((now.mono + OUTCOME_RETRY, outcome))
                }
                // An outcome that is not permitted never will be, and must not make the command run again.
                outcome => self
                    .client
                    .acknowledge(outcome.map(|outcome| outcome.command), ReasonCode::Success),
            }
            if matches!(self.phase, Phase::LoggingIn) {
                self.phase = if is_stored { Phase::Serving } else { Phase::Ended(End::NoLogin) };
            }
        }
        // A terminal that waits for an answer would take a command for it.
        if has_settled || self.reports.is_empty() {
            self.send_commands(now);
        }
    }

    fn send_commands(&mut self, now: Now) {
        while matches!(self.phase, Phase::Serving)
            && !self.has_closed
            && self.to_terminal.len() < OUTPUT_BYTES_HIGH
            && let Some(Published { payload, packet_id }) = self.commands.next()
        {
            let payload = payload.ok_or(CommandError::Length);
            match payload.and_then(|payload| self.codec.command(&payload, now)) {
                Ok(command) if command.awaits_answer => {
                    self.to_terminal.push(&command.frame);
                    self.commands.begin(command, packet_id, now.mono);
                }
                Ok(command) => {
                    self.to_terminal.push(&command.frame);
                    self.counts.command(CommandResult::Completed);
                    self.client.acknowledge(packet_id, ReasonCode::Success);
                }
                Err(cause) => {
                    self.counts.command(CommandResult::Malformed);
                    // Those at QoS 0 have no bound but this.
                    if packet_id.is_some() || self.reports.has_room() {
                        self.publish_error(
                            &json!({"error": "malformed", "cause": cause.to_string()}),
                            packet_id,
                        );
                        self.reports.send(&mut self.client, &self.terms, now.mono);
                    }
                }
            }
        }
    }

    fn publish_error(&mut self, error: &serde_json::Value, command: Option<PacketId>) {
        let (topic, payload) = (self.codec.response_topic(), error.to_string().into_bytes());
        self.publish(vec![Report { topic, payload, position: None }], None, command);
    }

    /// With a `command`, the reports are its outcome.
    fn publish(&mut self, reports: Vec<Report>, answer: Option<Answer>, command: Option<PacketId>) {
        let outcome =
            command.map(|command| Box::new(Outcome { command, reports: reports.clone() }));
        self.reports.push(reports, Sequel { answer, outcome });
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.handle_unwanted(&[]);
        (0..self.reports.open_frames()).for_each(|_| self.counts.frame(FrameResult::Abandoned));
    }
}
