//! Sends a session each [command](COMMAND_ID) of a Kafka source once.
//!
//! A source that restarts or changes its node publishes its last commands again, and a stalled process or node
//! publishes its own copies much later. Any of these would follow newer commands. The session drops a copy only
//! if another is sent or owed to it, so nothing is lost.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_broker_types::ids::SessionNo;
use verge_broker_types::message::{COMMAND_ID, COMMAND_REPEAT, COMMAND_REPEATS_MAX, property};
use verge_model::hash::fnv1a;
use verge_model::{Now, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::Entry;
use verge_mqtt_proto::{InboundPublish, Publish, PublishParts, UserProperties};
use verge_storage::key::KeyBuf;
use verge_storage::meta::SENT_COMMANDS;
use verge_storage::{Batch, Family, Op};

use crate::shard::connection::Conn;
use crate::shard::session::Session;
use crate::shared::NodeShared;

/// So many commands are remembered whatever their age, stored and handed over.
const KEPT: usize = 16;

/// Older ones stay in memory for this long: beyond a source's repeats, with its time to connect.
const RECENT_AGE: Duration = Duration::from_secs(120);
const RECENT_MAX: usize = 4 * COMMAND_REPEATS_MAX;

/// By so much a node's clock may be ahead of that of the session's node.
const CLOCK_MARGIN: Duration = Duration::from_secs(10);

/// The commands that a session was sent, oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::shard) struct SentCommands {
    sent: VecDeque<Sent>,
    /// When the newest of the forgotten ones was sent.
    forgotten_at: UnixMillis,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Sent {
    command: Command,
    at: UnixMillis,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Command {
    /// Includes topic and payload, because a rule or a client may copy the property to other messages.
    digest: u64,
    /// Tells the copies apart. One that was not acknowledged may have to be sent again.
    copy: u16,
    /// Names its topic and its Kafka partition, within which offsets give the order.
    lane: u64,
    offset: u64,
    /// The record's. A topic that was created again has lower offsets, but later records.
    timestamp: u64,
}

impl Command {
    fn of(message: &Message) -> Option<Self> {
        let id = property(message, COMMAND_ID)?;
        let parts =
            [id.as_bytes(), &[0], message.topic.as_str().as_bytes(), &[0], &message.payload];
        // SOURCE/TOPIC/PARTITION/OFFSET/TIMESTAMP
        let (place, timestamp) = id.rsplit_once('/')?;
        let (partition, offset) = place.rsplit_once('/')?;
        Some(Self {
            lane: fnv1a(partition.bytes().chain(message.topic.as_str().bytes())),
            timestamp: timestamp.parse().ok()?,
            offset: offset.parse().ok()?,
            digest: fnv1a(parts.into_iter().flatten().copied()),
            copy: fnv1a(message.id.to_bytes()) as u16,
        })
    }
}

impl SentCommands {
    fn find(&self, digest: u64) -> Option<Command> {
        self.sent.iter().rev().map(|sent| sent.command).find(|command| command.digest == digest)
    }

    /// When the first of those that follow a command was sent.
    fn newer_sent_at(&self, than: Command) -> Option<UnixMillis> {
        let is_newer = |Sent { command, .. }: &&Sent| {
            command.lane == than.lane
                && command.offset > than.offset
                && command.timestamp >= than.timestamp
        };
        self.sent.iter().find(is_newer).map(|sent| sent.at)
    }

    fn push(&mut self, command: Command, at: UnixMillis) {
        self.sent.push_back(Sent { command, at });
        while self.sent.len() > KEPT
            && let is_full = self.sent.len() > RECENT_MAX
            && let Some(oldest) =
                self.sent.pop_front_if(|oldest| is_full || at.since(oldest.at) > RECENT_AGE)
        {
            self.forgotten_at = oldest.at;
        }
    }

    /// What is stored and handed over.
    pub(in crate::shard) fn newest(&self) -> Self {
        let first = self.sent.len().saturating_sub(KEPT);
        let forgotten_at = first.checked_sub(1).map_or(self.forgotten_at, |at| self.sent[at].at);
        Self { sent: self.sent.range(first..).copied().collect(), forgotten_at }
    }

    /// Puts those of an earlier owner before these.
    fn merge(&mut self, earlier: Self) {
        self.forgotten_at = self.forgotten_at.max(earlier.forgotten_at);
        for sent in earlier.sent.into_iter().rev().take(KEPT) {
            if self.find(sent.command.digest).is_none() {
                self.sent.push_front(sent);
            }
        }
    }
}

fn key_of(no: SessionNo) -> KeyBuf {
    KeyBuf::from_slice(&[SENT_COMMANDS.prefix, &no.0.to_be_bytes()].concat())
}

/// Whether a PUBLISH is a command, which no fast path may take.
#[inline]
pub(in crate::shard) fn is_command(publish: &InboundPublish<'_>) -> bool {
    let properties = publish.properties.as_deref();
    properties.is_some_and(|sent| sent.user_properties.iter().any(|(name, _)| name == COMMAND_ID))
}

#[inline(always)]
pub(super) fn may_be_command(message: &Message) -> bool {
    !message.properties.is_empty() && property(message, COMMAND_ID).is_some()
}

/// The packet of a message, without the properties that only nodes need of a command.
#[inline(always)]
pub(super) fn packet_of<'a>(parts: &'a PublishParts<'a>) -> Publish<'a> {
    let (mut publish, mut pairs) = (parts.to_publish(), &parts.properties.user_properties[..]);
    while let [others @ .., (name, _)] = pairs
        && [COMMAND_ID, COMMAND_REPEAT].contains(&&**name)
    {
        (pairs, publish.properties.user_properties) = (others, UserProperties::from_owned(others));
    }
    publish
}

/// A command that is next for a session.
pub(in crate::shard) struct NextCommand {
    command: Command,
    published_at: UnixMillis,
    repeat: Option<Repeat>,
}

struct Repeat {
    /// When another node acknowledged the command.
    acknowledged_at: UnixMillis,
    is_shared: bool,
}

impl NextCommand {
    /// `None` unless it is a command. A retained value is sent whenever the client asks for it.
    #[inline]
    pub(in crate::shard) fn of(
        message: &Message,
        is_retained: bool,
        is_shared: bool,
    ) -> Option<Self> {
        if message.properties.is_empty() || is_retained {
            return None;
        }
        let command = Command::of(message)?;
        let age = property(message, COMMAND_REPEAT).and_then(|millis| millis.parse().ok());
        let published_at = message.stamp.wall();
        let repeat = age.map(|age| Repeat {
            acknowledged_at: UnixMillis(published_at.0.saturating_sub(age)),
            is_shared,
        });
        Some(Self { command, published_at, repeat })
    }

    #[inline]
    pub(in crate::shard) fn of_entry(entry: &Entry) -> Option<Self> {
        Self::of(&entry.message, entry.retain, entry.share.is_some())
    }
}

impl Session {
    /// Notes a command that is about to be sent. False if it must be dropped.
    #[cold]
    pub(in crate::shard) fn takes_command(
        &mut self,
        next: &NextCommand,
        conn: &Conn,
        shared: &NodeShared,
        now: Now,
        batch: &mut Batch,
    ) -> bool {
        if let Some(first) = self.extras.commands().and_then(|all| all.find(next.command.digest)) {
            return first.copy == next.command.copy;
        }
        // A source publishes the next command of a topic only when a node has the one before. So one that is
        // published after a newer one was sent is not the copy that counts.
        let newer_sent_at = self.extras.commands().and_then(|all| all.newer_sent_at(next.command));
        if newer_sent_at
            .is_some_and(|at| next.repeat.is_some() || at + CLOCK_MARGIN < next.published_at)
        {
            return false;
        }
        // The old node has delivered the original, or still owes it.
        if next.repeat.as_ref().is_some_and(|repeat| !self.lacks(repeat, next.published_at, conn)) {
            return false;
        }
        self.extras.change().commands.get_or_insert_default().push(next.command, now.wall);
        self.put_commands(shared, batch);
        true
    }

    /// Whether it is certain that the client has not had a command that is not remembered.
    fn lacks(&self, repeat: &Repeat, published_at: UnixMillis, conn: &Conn) -> bool {
        let is_new = (repeat.acknowledged_at..=published_at).contains(&conn.connected_at);
        let is_certain = match self.extras.commands() {
            Some(all) => all.forgotten_at < repeat.acknowledged_at,
            // It may have had them in another session. A replica and an earlier release hand over none.
            None => !is_new && !self.moving.remembers(),
        };
        is_certain && !repeat.is_shared && !self.moving.is_importing()
    }

    pub(in crate::shard) fn merge_commands(
        &mut self,
        earlier: SentCommands,
        shared: &NodeShared,
        batch: &mut Batch,
    ) {
        self.extras.change().commands.get_or_insert_default().merge(earlier);
        self.put_commands(shared, batch);
    }

    fn put_commands(&self, shared: &NodeShared, batch: &mut Batch) {
        let Some(commands) = self.extras.commands().filter(|_| self.stored.header) else { return };
        let value = postcard::to_stdvec(&commands.newest()).expect("numbers can be encoded").into();
        shared.command_rows.note_written();
        batch.push(Op::Put { family: Family::Meta, key: key_of(self.no), value });
    }

    /// A row that cannot be read only lets copies pass.
    pub(in crate::shard) fn restore_commands(&mut self, shared: &NodeShared) {
        if shared.command_rows.may_exist() {
            let row = shared.store().get(Family::Meta, &key_of(self.no)).ok().flatten();
            if let Some(commands) = row.and_then(|row| postcard::from_bytes(&row).ok()) {
                self.extras.change().commands = Some(commands);
            }
        }
    }

    pub(in crate::shard) fn delete_commands(&self, batch: &mut Batch) {
        if self.extras.commands().is_some() {
            batch.push(Op::Delete { family: Family::Meta, key: key_of(self.no) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(count: u64, every_millis: u64) -> SentCommands {
        let mut all = SentCommands::default();
        for digest in 1..=count {
            all.push(
                Command { digest, offset: digest, ..<_>::default() },
                UnixMillis(digest * every_millis),
            );
        }
        all
    }

    #[test]
    fn it_keeps_the_recent_and_the_last_commands_and_knows_what_it_forgot() {
        let busy = sent(5_000, 1);
        assert_eq!((busy.sent.len(), busy.forgotten_at), (RECENT_MAX, UnixMillis(904)));
        assert_eq!(busy.newest().forgotten_at, UnixMillis(4_984));
        let quiet = sent(40, 3_600_000);
        assert!(quiet.find(24).is_none() && quiet.find(25).is_some());
        let newer = |lane, offset, timestamp| {
            quiet.newer_sent_at(Command { lane, offset, timestamp, ..<_>::default() })
        };
        assert_eq!(newer(0, 3, 0), Some(UnixMillis(25 * 3_600_000)));
        assert_eq!([newer(0, 40, 0), newer(1, 3, 0), newer(0, 3, 1)], [None; 3]);
        assert_eq!(quiet.newest().forgotten_at, UnixMillis(24 * 3_600_000));
    }

    #[test]
    fn an_earlier_owners_commands_go_first() {
        let mut all = SentCommands::default();
        all.push(Command { digest: 2, copy: 7, ..<_>::default() }, UnixMillis(9));
        all.merge(sent(2, 1));
        let known = Vec::from_iter(all.sent.iter().map(|sent| sent.command));
        assert!(matches!(
            known[..],
            [Command { digest: 1, .. }, Command { digest: 2, copy: 7, .. }]
        ));
    }
}
