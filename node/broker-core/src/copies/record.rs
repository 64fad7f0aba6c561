//! The record that carries changes of session rows to the backup node.
//!
//! ```text
//! 1 │ changes: kind u8 │ family u8 │ length u32 │ key │ length u32 │ value, where there is one
//! ```
//!
//! A message that several queue rows refer to precedes the first of them, once per record. The
//! backup node copies it into each row, because it keeps no reference counts for other nodes.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use verge_broker_types::message::BadRecord;
use verge_model::Class;
use verge_storage::key::{CopiedKey, CopiedLog, CopyKey, Key as _, KeyBuf, LinkInKey, MessageKey};
use verge_storage::record::{
    Held, OpenRecord, QueueRecord, Record as _, SessionRecord, StoredMessage,
};
use verge_storage::{Batch, Family, Op};

/// Version of the encoding.
const VERSION: u8 = 1;

/// A record is full with the change that reaches this size: a frame among others on its lane.
const RECORD_BYTES: usize = 128 * 1024;

/// The row is as follows.
const PUT: u8 = 0;
/// The row is gone.
const DELETE: u8 = 1;
/// All rows that begin so are gone.
const DELETE_OF: u8 = 2;
/// A message that rows name.
const MESSAGE: u8 = 3;
/// Everything is gone.
const CLEAR: u8 = 4;

/// Whether a family is about sessions, and so copied. Subscriptions are in the header, too. Packet ids
/// that a client sent are not copied: whether what was sent under them has reached others is known to its
/// node only, and a client that repeats them must not be told that it has.
pub(super) fn is_copied(family: Family) -> bool {
    match family {
        Family::Session | Family::Queue | Family::Inflight | Family::Seen => true,
        Family::Subscription
        | Family::Received
        | Family::Meta
        | Family::Message
        | Family::Retained
        | Family::Forward
        | Family::LinkIn
        | Family::Route
        | Family::RouteHead
        | Family::Registry
        | Family::Member
        | Family::Outbox
        | Family::Delayed
        | Family::Client
        | Family::Timer
        | Family::Will
        | Family::Copy
        | Family::Copied => false,
    }
}

/// Writes records.
#[derive(Debug, Default)]
pub(crate) struct CopyWriter {
    /// Messages that rows may name, and whether the record under way has them.
    messages: BTreeMap<KeyBuf, (Bytes, bool)>,
    record: Vec<u8>,
    done: Vec<Bytes>,
}

impl CopyWriter {
    /// Says that nothing that was said before holds.
    pub(crate) fn clear(&mut self) {
        self.change(CLEAR, Family::Copy, &[], None);
    }

    /// Says what a write of a batch means for the copies.
    pub(crate) fn op(&mut self, op: &Op) {
        match op {
            Op::Put { family: Family::Message, key, value } => self.message(key, value),
            Op::Put { family: Family::LinkIn, key, value } => self.taken(key, value),
            Op::Put { family, key, value } if is_copied(*family) => self.put(*family, key, value),
            // What is under way to a session that ends has a row here until it comes, and no copy.
            Op::Delete { family: Family::Session, key } => {
                self.change(DELETE, Family::Session, key, None);
                self.change(DELETE_OF, Family::Queue, key, None);
            }
            // A log of this node ended: its buddy finds copies by such rows.
            Op::Delete { family, key } if is_copied(*family) || *family == Family::Copied => {
                self.change(DELETE, *family, key, None);
            }
            Op::DeletePrefix { family, prefix } if is_copied(*family) => {
                self.change(DELETE_OF, *family, prefix, None);
            }
            Op::Put { .. }
            | Op::Delete { .. }
            | Op::DeletePrefix { .. }
            | Op::Release { .. }
            | Op::Append { .. }
            | Op::Trim { .. } => {}
        }
    }

    /// A message that rows may name.
    pub(crate) fn message(&mut self, key: &[u8], value: &Bytes) {
        self.messages.insert(KeyBuf::from_slice(key), (value.clone(), false));
    }

    /// How far a log of another node was taken. Of those that bring copies nobody else must know, and two
    /// nodes that are each other's buddies would tell each other without end.
    pub(crate) fn taken(&mut self, key: &[u8], value: &[u8]) {
        if LinkInKey::decode(key).is_ok_and(|of| of.class != Class::Copies) {
            self.put(Family::LinkIn, key, value);
        }
    }

    /// A row.
    pub(crate) fn put(&mut self, family: Family, key: &[u8], value: &[u8]) {
        if family == Family::Queue
            && let Some(row) = QueueRecord::named_in(value)
        {
            let row = MessageKey(row).encode();
            if let Some((message, told)) = self.messages.get_mut(&row)
                && !std::mem::replace(told, true)
            {
                let message = message.clone();
                self.change(MESSAGE, Family::Message, &row, Some(&message));
            }
        }
        self.change(PUT, family, key, Some(value));
        if self.record.len() >= RECORD_BYTES {
            self.end();
        }
    }

    fn change(&mut self, kind: u8, family: Family, key: &[u8], value: Option<&[u8]>) {
        if self.record.is_empty() {
            self.record.push(VERSION);
        }
        self.record.extend_from_slice(&[kind, family.number()]);
        for field in [Some(key), value].into_iter().flatten() {
            let len = u32::try_from(field.len()).expect("rows are some MiB at most");
            self.record.extend_from_slice(&len.to_be_bytes());
            self.record.extend_from_slice(field);
        }
    }

    fn end(&mut self) {
        if !self.record.is_empty() {
            self.done.push(std::mem::take(&mut self.record).into());
            self.messages.values_mut().for_each(|(_, told)| *told = false);
        }
    }

    /// About how many bytes were written.
    pub(crate) fn len(&self) -> usize {
        self.record.len() + self.done.iter().map(Bytes::len).sum::<usize>()
    }

    /// The records, in order.
    pub(crate) fn finish(mut self) -> Vec<Bytes> {
        self.end();
        self.done
    }
}

/// Puts into `batch` what a record of the disk `log` means for its copies here.
///
/// # Errors
/// The bytes are no record; the batch is unchanged.
pub(crate) fn apply(log: CopiedLog, record: Bytes, batch: &mut Batch) -> Result<(), BadRecord> {
    let mut rest = record;
    if !rest.has_remaining() || rest.get_u8() != VERSION {
        return Err(bad("another version"));
    }
    let (mut changes, mut messages) = (Batch::new(), BTreeMap::new());
    while rest.has_remaining() {
        if rest.remaining() < 2 {
            return Err(bad("half a change"));
        }
        let (kind, family) = (rest.get_u8(), Family::from_number(rest.get_u8()));
        let family = family.ok_or_else(|| bad("an unknown family"))?;
        let key = field(&mut rest)?;
        match kind {
            CLEAR => changes.delete_copies_of(log),
            MESSAGE => {
                messages.insert(key, field(&mut rest)?);
            }
            PUT => {
                let value = field(&mut rest)?;
                put(log, family, &key, value, &messages, &mut changes)?;
            }
            // Its key names the disk; another's copies are not this one's to forget.
            DELETE if family == Family::Copied => {
                if key.starts_with(&log.prefix()) {
                    changes.push(Op::Delete { family, key: KeyBuf::from_slice(&key) });
                }
            }
            DELETE => {
                let row = copy_of(log, family, &key)?;
                changes.push(Op::Delete { family: Family::Copy, key: row.encode() });
            }
            DELETE_OF => {
                let prefix = copy_of(log, family, &key)?.encode();
                changes.push(Op::DeletePrefix { family: Family::Copy, prefix });
            }
            kind => return Err(bad(format!("a change of kind {kind}"))),
        }
    }
    batch.extend(changes);
    Ok(())
}

fn put(
    log: CopiedLog,
    family: Family,
    key: &[u8],
    mut value: Bytes,
    messages: &BTreeMap<Bytes, Bytes>,
    changes: &mut Batch,
) -> Result<(), BadRecord> {
    let row = copy_of(log, family, key)?;
    if family == Family::Session {
        let header = SessionRecord::decode(&value).map_err(bad)?;
        let copied = CopiedKey { log, epoch: header.claim.epoch, client: header.client };
        changes.put(&copied, &OpenRecord { session_no: row.session_no });
    }
    if family == Family::Queue
        && let Some(named) = QueueRecord::named_in(&value)
    {
        let message = messages.get(&MessageKey(named).encode()[..]);
        let message = message.ok_or_else(|| bad("a queue row without its message"))?;
        value = with_message(&value, message)?;
    }
    changes.push(Op::Put { family: Family::Copy, key: row.encode(), value });
    Ok(())
}

/// A queue row that names its message, with the message in it.
pub(crate) fn with_message(queued: &[u8], message: &[u8]) -> Result<Bytes, BadRecord> {
    let message = StoredMessage::decode(message).map_err(bad)?.message;
    let queued = QueueRecord::decode(queued).map_err(bad)?;
    Ok(QueueRecord { held: Held::Here(message), ..queued }.encode())
}

fn copy_of(log: CopiedLog, family: Family, key: &[u8]) -> Result<CopyKey, BadRecord> {
    if family == Family::LinkIn {
        // It is no session's: none has the number 0.
        return Ok(CopyKey { log, session_no: 0, family, rest: KeyBuf::from_slice(key) });
    }
    let row = is_copied(family).then(|| CopyKey::of_row(log, family, key)).flatten();
    row.ok_or_else(|| bad("a row that belongs to no session"))
}

fn field(rest: &mut Bytes) -> Result<Bytes, BadRecord> {
    if rest.remaining() < 4 {
        return Err(bad("half a field"));
    }
    let len = rest.get_u32() as usize;
    if rest.remaining() < len {
        return Err(bad("half a field"));
    }
    Ok(rest.split_to(len))
}

fn bad(what: impl ToString) -> BadRecord {
    BadRecord { record: "copy", what: what.to_string() }
}
