//! Sends replicas of this shard's sessions to the backup node, and waits for its confirmation.
//!
//! Changes are replicated automatically ([`copies`](crate::copies)). A new backup node also gets
//! the existing state, session by session: from memory for a loaded session, whose rows may be
//! about to change, and from the store otherwise. Queue rows are written only once, so the stored
//! row of a pending delivery is always current.

use std::sync::Arc;
use std::time::Duration;

use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_model::{Claim, ClientKey, Mutation, NodeKey, Now};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::session::{InflightState, OrderKey};
use verge_storage::key::{CopiedKey, CopiedLog, Key as _, MessageKey, QueueKey, SessionKey};
use verge_storage::record::QueueRecord;
use verge_storage::store::SCAN_ROWS_MAX;
use verge_storage::{Family, KeyRange, Store, StoreError, StoreRows as _};

use crate::copies::record::CopyWriter;
use crate::copies::{self, Elsewhere};
use crate::debts;
use crate::mail::HubMail;
use crate::parked::Counted;
use crate::shard::api::{Output, Ticket};
use crate::shard::offline::restored::readable;
use crate::shard::turn::Effect;
use crate::shard::{Shard, Timer};

/// Headers looked at in a turn.
const SESSIONS_AT_ONCE: usize = 128;

/// A turn's part of a fill ends with the session that reaches this size.
const BYTES_AT_ONCE: usize = 1024 * 1024;

/// How soon the next part follows: clients come first.
const NEXT_PART: Duration = Duration::from_millis(10);

/// How soon what could not be read is tried again.
const AGAIN: Duration = Duration::from_secs(1);

/// What the hub says of copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyMail {
    /// Say [`CopySaid::Passed`] when all that was planned so far is stored.
    Pass(NodeKey),
    /// Tell this node what the shard's sessions are, then say [`CopySaid::Filled`].
    Fill(NodeKey),
    /// What the batch changed is elsewhere too.
    Copied(Ticket),
}

/// What a shard says of copies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopySaid {
    /// The answer to [`CopyMail::Pass`].
    Passed(NodeKey),
    /// The answer to [`CopyMail::Fill`].
    Filled(NodeKey),
    /// Say [`CopyMail::Copied`] when what a batch changed is elsewhere.
    Await {
        /// Whose batch.
        shard: ShardIndex,
        /// Which.
        ticket: Ticket,
        /// What it changed.
        elsewhere: Elsewhere,
    },
}

/// How far a new buddy was told.
#[derive(Debug)]
pub(in crate::shard) struct Filling {
    buddy: NodeKey,
    /// The first session that was not looked at.
    next: u64,
}

impl Shard {
    pub(in crate::shard) fn handle_copy_mail(&mut self, mail: CopyMail, now: Now) {
        match mail {
            CopyMail::Pass(buddy) => self.turn.when_durable(Effect::Passed(buddy)),
            CopyMail::Fill(buddy) => {
                self.filling = Some(Filling { buddy, next: 0 });
                self.timers.set(now.mono, Timer::Fill);
            }
            CopyMail::Copied(ticket) => {
                for effect in self.turn.copied(ticket) {
                    self.effect_durable(effect, now);
                }
            }
        }
    }

    pub(in crate::shard) fn say_of_copies(&mut self, said: CopySaid) {
        self.turn.outputs.push_back(Output::Hub(HubMail::Copy(said)));
    }

    /// A log of this shard is over: its buddy finds it no more.
    pub(in crate::shard) fn forget_copied(&mut self, client: &ClientKey, claim: Claim) {
        if self.shared.copies.buddy().is_some() {
            let log_id = self.shared.store().identity().log_id;
            let log = CopiedLog { origin: self.config.node, log_id };
            let client = client.clone();
            self.turn.batch.delete(&CopiedKey { log, epoch: claim.epoch, client });
        }
    }

    /// Keeps back what a stored batch promises, until that is true without this node.
    pub(in crate::shard) fn keep_promises(
        &mut self,
        ticket: Ticket,
        effects: Vec<Effect>,
        elsewhere: Elsewhere,
    ) -> Vec<Effect> {
        if !self.shared.copies.is_strict() || Mutation::AckBeforeCopy.is_on() {
            return effects;
        }
        let is_safe = elsewhere.is_nothing() && !self.shared.leaves.is_changing();
        let (now, asks) = self.turn.keep_promises(ticket, effects, is_safe);
        if asks {
            let shard = self.config.index;
            self.say_of_copies(CopySaid::Await { shard, ticket, elsewhere });
        }
        now
    }

    /// A client is back. A PUBLISH or PUBREL at QoS 2 that waited for the buddy does so for its new connection too.
    pub(in crate::shard) fn hold_resending(&mut self, no: SessionNo) {
        let waits = self.shared.copies.is_strict();
        let Some(session) = self.sessions.get_mut(&no).filter(|_| waits) else { return };
        if session
            .outbound
            .after(OrderKey::default())
            .any(|(entry, sent)| sent.is_some() && entry.qos == QoS::ExactlyOnce)
        {
            session.moving.begin_storing();
            self.turn.when_durable(Effect::Resend(no));
        }
    }

    /// What is to be sent again is stored, and at the buddy.
    pub(in crate::shard) fn resend(&mut self, no: SessionNo, now: Now) {
        self.not_storing(no);
        self.pump(no, now);
    }

    /// Tells the new buddy of some more sessions.
    pub(in crate::shard) fn fill_timeout(&mut self, now: Now) {
        let Some(filling) = self.filling.take() else { return };
        if self.shared.copies.buddy() != Some(filling.buddy) {
            return;
        }
        let buddy = filling.buddy;
        let wait = match self.fill_part(&filling, now) {
            Ok(None) => return self.turn.when_durable(Effect::Filled(buddy)),
            Ok(Some(next)) => {
                self.filling = Some(Filling { next, ..filling });
                NEXT_PART
            }
            Err(error) => {
                self.shared.parked.add(Counted::Unread, 1);
                tracing::error!(%error, "a session could not be read for its replica");
                self.filling = Some(filling);
                AGAIN
            }
        };
        self.timers.set(now.mono + wait, Timer::Fill);
    }

    /// Returns where the next part begins; `None`: that was all.
    fn fill_part(&mut self, filling: &Filling, now: Now) -> Result<Option<u64>, StoreError> {
        if Mutation::NewBuddyNotTold.is_on() {
            return Ok(None);
        }
        let shared = Arc::clone(&self.shared);
        let start = SessionKey(filling.next).encode().to_vec().into();
        let (mut looked, mut bytes, mut bad) = (0, 0, 0);
        for row in shared.store().rows::<SessionKey>(KeyRange { start, end: None }) {
            let Some((SessionKey(no), header)) = readable(row, &mut bad)? else { continue };
            looked += 1;
            if ShardIndex::of(&header.client, self.config.count) == self.config.index {
                let mut writer = CopyWriter::default();
                self.fill_one(SessionNo(no), &mut writer, now)?;
                bytes += writer.len();
                copies::append(filling.buddy, writer, &mut self.turn.batch);
            }
            if looked == SESSIONS_AT_ONCE || bytes >= BYTES_AT_ONCE {
                return Ok(Some(no + 1));
            }
        }
        Ok(None)
    }

    /// Says what a session is.
    fn fill_one(
        &mut self,
        no: SessionNo,
        writer: &mut CopyWriter,
        now: Now,
    ) -> Result<(), StoreError> {
        if self.parking.is_gone(no) {
            return Ok(());
        }
        let shared = Arc::clone(&self.shared);
        let store = shared.store();
        let families = match self.sessions.contains_key(&no) {
            true => &[Family::Queue][..],
            false => &ROWS,
        };
        for family in families {
            let mut rest = Some(KeyRange::prefix(&SessionKey(no.0).encode()));
            while let Some(range) = rest.take() {
                let page = store.scan(*family, &range, SCAN_ROWS_MAX)?;
                for (key, value) in &page.rows {
                    if *family != Family::Queue {
                        writer.put(*family, key, value);
                    } else if self.owes_row(no, key) {
                        put_queued(store, key, value, writer)?;
                    }
                }
                rest = page.rest;
            }
        }
        self.put_again(no, now);
        Ok(())
    }

    /// Whether a queue row stands for a debt still; of a session that is not in memory all do.
    fn owes_row(&self, no: SessionNo, key: &[u8]) -> bool {
        let Some(session) = self.sessions.get(&no) else { return true };
        QueueKey::decode(key).is_ok_and(|QueueKey { lane, seq, .. }| {
            session.outbound.is_taken(OrderKey { lane, seq })
        })
    }

    /// Writes the rows of a session that is in memory anew, but for its queue: what goes to the disk goes
    /// to the buddy.
    fn put_again(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no).filter(|session| session.is_durable())
        else {
            return;
        };
        self.turn.put_session(session);
        let batch = &mut self.turn.batch;
        session.put_all_seen(now.wall, batch);
        for (entry, inflight) in session.outbound.after(OrderKey::default()) {
            if let Some((id, state)) = inflight.filter(|_| entry.marked) {
                debts::put_inflight(no, entry, id, state == InflightState::Released, batch);
            }
        }
    }
}

/// What belongs to a session, its header last: by then the buddy has the rest.
const ROWS: [Family; 4] = [Family::Seen, Family::Queue, Family::Inflight, Family::Session];

/// Says a queue row, after the message it names.
fn put_queued(
    store: &dyn Store,
    key: &[u8],
    value: &[u8],
    writer: &mut CopyWriter,
) -> Result<(), StoreError> {
    if let Some(row) = QueueRecord::named_in(value) {
        let row = MessageKey(row).encode();
        // Without its message a row is no debt that could be paid.
        let Some(message) = store.get(Family::Message, &row)? else { return Ok(()) };
        writer.message(&row, &message);
    }
    writer.put(Family::Queue, key, value);
    Ok(())
}
