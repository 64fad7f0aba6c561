//! Gives a session's new owner what this node has of it when the old owner does not answer.
//!
//! This node may have the session replica, if it is the silent node's backup node, and messages
//! that wait in its forward log for that node. It gathers both into a log segment of its own and
//! seals it for the new owner, which pulls it like any other. The segment is named by the silent
//! node's ownership epoch and this node.
//!
//! There is no fencing. A node that is silent but alive keeps updating its backup node, and the new
//! owner gets those later changes when it asks again.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher as _;

use bytes::Bytes;
use rustc_hash::FxBuildHasher;
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::SubscriptionEntry;
use verge_mesh_proto::handover::{Body, HandoverFrame, Refusal, TakenLog};
use verge_model::{Claim, Class, ClientKey, NodeKey, Now};
use verge_storage::key::{
    CopiedKey, CopiedLog, CopyKey, Key as _, KeyBuf, LANE_IMPORTED, LinkInKey, QueueKey, TimerKey,
};
use verge_storage::record::{
    Held, LinkInRecord, QueueRecord, Record as _, SeenRecord, SessionRecord, SessionState,
};
use verge_storage::store::SCAN_ROWS_MAX;
use verge_storage::{Batch, Family, LogKey, Numbering, Op, Store, StoreError, StoreRows as _};

use crate::parked::Counted;
use crate::shard::Shard;
use crate::shard::offline::preload::Ahead;
use crate::shard::offline::queue_summary::Noted;
use crate::shard::offline::restored::{self, readable};
use crate::shard::replication::forward_index::Wanted;
use crate::shard::subscribe::nearby;
use crate::shard::turn::Effect;
use crate::shared::NodeShared;

/// Sessions of silent nodes of which it is known how far the logs for those were looked through; beyond,
/// a message may be given twice, which the new owner notices. As many questions are put off.
const PLACES_MAX: usize = 65_536;

/// For how long a log of messages only, without the session's copy, is kept for the new owner.
const KEPT_SECS: u32 = 24 * 60 * 60;

/// How far the logs for a silent node were looked through for a session.
#[derive(Debug, Clone, Copy, Default)]
struct Places {
    /// Whether the second copy of its log was given. Not marked in the copy itself: the silent node may be
    /// back and change that at any moment.
    copied: bool,
    /// What for: with other subscriptions they are looked through anew.
    wants: u64,
    /// By class.
    last: [u64; Class::ALL.len()],
}

/// What the new owner of a session says with its question: the session's subscriptions, and how far the
/// silent node had taken this one's logs, if that is known.
pub(super) type Question = (Vec<SubscriptionEntry>, Option<Vec<TakenLog>>);

/// A question that waits, and who asked.
pub(in crate::shard) type Later = (NodeKey, HandoverFrame, Question);

/// What a shard has gathered.
#[derive(Debug, Default)]
pub(in crate::shard) struct Gathering {
    /// Logs that are being stored.
    storing: BTreeSet<(ClientKey, Claim)>,
    /// The last question for a silent node's log that came while the name for its answer was taken. It is answered
    /// when that is free, since more may have been accepted for the silent node after the last was gathered.
    later: BTreeMap<(ClientKey, Claim), Later>,
    /// By the silent node's log of a session.
    places: BTreeMap<(ClientKey, Claim), Places>,
}

impl Gathering {
    /// What was asked for while a log was here; it is over. Logs of several nodes may be of its epoch.
    pub(in crate::shard) fn take_later(&mut self, client: &ClientKey, log: Claim) -> Vec<Later> {
        if self.later.is_empty() {
            return Vec::new();
        }
        let of = |node| (client.clone(), Claim { node: NodeKey(node), ..log });
        self.later.extract_if(of(0)..=of(u64::MAX), |_, _| true).map(|(_, later)| later).collect()
    }

    pub(in crate::shard) fn is_storing(&self, log: &(ClientKey, Claim)) -> bool {
        self.storing.contains(log)
    }

    /// The last of a client's logs that are being stored.
    pub(in crate::shard) fn last_of(&self, client: &ClientKey) -> Option<Claim> {
        let logs = self.storing.range((client.clone(), Claim::default())..);
        logs.take_while(|(of, _)| of == client).map(|(_, log)| *log).last()
    }

    fn put_off(&mut self, question: Later) {
        if self.later.len() == PLACES_MAX {
            self.later.pop_first();
        }
        let (_, HandoverFrame { client, fragment, .. }, _) = &question;
        self.later.insert((client.clone(), *fragment), question);
    }

    fn note(&mut self, log: (ClientKey, Claim), places: Places) {
        if self.places.len() == PLACES_MAX {
            self.places.pop_first();
        }
        self.places.insert(log, places);
    }
}

/// A log that is stored, and is to be given.
#[derive(Debug)]
pub(in crate::shard) struct Gathered {
    no: SessionNo,
    client: ClientKey,
    /// The silent node's log.
    of: Claim,
    /// The claim it is for.
    claim: Claim,
    /// Who asked.
    from: NodeKey,
    places: Places,
}

/// A second copy as it is stored here.
struct Copy {
    header: SessionRecord,
    rows: Vec<(CopyKey, Bytes)>,
}

impl Copy {
    fn has_queue(&self) -> bool {
        self.rows.iter().any(|(key, _)| key.family == Family::Queue)
    }
}

/// What the new owner of a session asks for.
struct Asked {
    from: NodeKey,
    client: ClientKey,
    /// The silent node's log.
    of: Claim,
    /// The claim it is for.
    claim: Claim,
    wants: Vec<SubscriptionEntry>,
}

impl Shard {
    /// The new owner of a session asks what is here of a log whose node does not answer.
    pub(in crate::shard) fn handle_copy_asked(
        &mut self,
        from: NodeKey,
        frame: HandoverFrame,
        question: Question,
        now: Now,
    ) {
        let log = (frame.client.clone(), self.log_of(frame.fragment));
        let storing = self.gathering.is_storing(&log);
        // What cannot be read may be there.
        let is_own = self.is_open_here(&log).unwrap_or(true) && frame.claim != log.1;
        if storing || is_own || self.sealed.contains(&log) {
            self.gathering.put_off((from, frame.clone(), question.clone()));
        } else {
            self.gathering.later.remove(&(frame.client.clone(), frame.fragment));
        }
        if storing {
            return;
        }
        let HandoverFrame { client, fragment: of, claim, .. } = frame;
        let (wants, taken) = question;
        let asked = Asked { from, client, of, claim, wants };
        if let Err(error) = self.look_for(asked, taken, is_own, now) {
            // It is asked again.
            self.shared.parked.add(Counted::Unread, 1);
            tracing::error!(%error, "a session replica could not be read");
        }
    }

    /// The name of what this node has gathered of another's log.
    fn log_of(&self, of: Claim) -> Claim {
        Claim { epoch: of.epoch, node: self.config.node }
    }

    /// Whether a session of this node has that name, in memory or parked: two nodes had claimed it at once.
    fn is_open_here(&self, (client, log): &(ClientKey, Claim)) -> Result<bool, StoreError> {
        if let Some(session) = self.open_of(client).and_then(|no| self.sessions.get(&no)) {
            return Ok(session.claim == *log);
        }
        if !self.parking.may_know(client) {
            return Ok(false);
        }
        let store = self.shared.store();
        // Rows may name still what was sealed, or has ended.
        let is_parked = |no: &u64| {
            !self.sessions.contains_key(&SessionNo(*no)) && !self.parking.is_gone(SessionNo(*no))
        };
        let Some(no) = store.open_session(client)?.filter(is_parked) else { return Ok(false) };
        Ok(store.session(no)?.is_some_and(|header| header.claim == *log))
    }

    /// `is_own`: the name for what is gathered is that of a session of this node, so nothing is yet.
    fn look_for(
        &mut self,
        asked: Asked,
        taken: Option<Vec<TakenLog>>,
        is_own: bool,
        now: Now,
    ) -> Result<(), StoreError> {
        let shared = std::sync::Arc::clone(&self.shared);
        let store = shared.store();
        let own = self.config.node;
        let of = (asked.client.clone(), asked.of);
        let known_places = self.gathering.places.get(&of).copied().unwrap_or_default();
        let found = find_copy(&shared, &asked.client, asked.of)?;
        let mut taken = taken;
        let mut copy = None;
        if let Some((disk, found)) = found {
            let known = taken_by(store, disk)?;
            let body = Body::Copied { taken: known.clone() };
            let (client, fragment, claim) = (asked.client.clone(), asked.of, asked.claim);
            let frame = HandoverFrame { client, fragment, claim, body }.encode();
            self.send_handover(asked.from, frame);
            taken = Some(known.into_iter().filter(|taken| taken.origin == own).collect());
            copy = Some(found).filter(|copy| !known_places.copied || copy.has_queue());
        }
        let log = (asked.client.clone(), self.log_of(asked.of));
        if let Some(no) = self.sealed.get(&log) {
            // What was gathered before, or was this node's own, is pulled first.
            self.give_again(no, asked.from, asked.claim, now);
            return Ok(());
        }
        if is_own {
            return Ok(());
        }
        let mut waiting = Vec::new();
        let wants = FxBuildHasher.hash_one(&asked.wants);
        let mut places = match known_places.wants == wants {
            true => known_places,
            false => Places { wants, copied: known_places.copied, ..Places::default() },
        };
        if let Some(taken) = taken.filter(|_| asked.of.node != own) {
            let log_id = store.identity().log_id;
            for taken in taken.iter().filter(|taken| taken.log_id == log_id) {
                if let Some(place) = places.last.get_mut(taken.class as usize) {
                    let log = LogKey::Forward { peer: asked.of.node, class: taken.class };
                    *place = Numbering::load(store, log)?.row(taken.last).max(*place);
                }
            }
            let wanted = Wanted { client: &asked.client, wants: &asked.wants, node: asked.of.node };
            waiting = self.waiting_for(wanted, &mut places.last, now)?;
        }
        if copy.is_none() && waiting.is_empty() {
            self.gathering.note(of, places);
            return Ok(());
        }
        if log.1 >= asked.claim {
            // Both nodes had claimed the session at once. What is here would have the name of a log that is
            // later than the claim: whoever serves the client claims beyond, and asks again.
            let refusal = Refusal::Superseded { by: asked.of };
            self.refuse_handover(asked.from, &asked.client, asked.of, asked.claim, refusal);
            return Ok(());
        }
        self.gather(asked, copy, waiting, places, now);
        Ok(())
    }

    /// Stores what is here as a log of this node.
    fn gather(
        &mut self,
        asked: Asked,
        copy: Option<Copy>,
        waiting: Vec<QueueRecord>,
        mut places: Places,
        now: Now,
    ) {
        let Asked { from, client, of, claim, .. } = asked;
        let (no, fragment) = (self.shared.next_session_no(), self.log_of(of));
        nearby::note_gap(no, &self.shared, &mut self.timers, now);
        let given = copy.as_ref().map(|copy| &copy.header);
        let header = SessionRecord {
            client: client.clone(),
            claim: fragment,
            session_expiry_secs: given.map_or(Some(KEPT_SECS), |given| given.session_expiry_secs),
            protocol_version: SessionRecord::GATHERED,
            will: None,
            disconnected_at: Some(now.wall),
            state: SessionState::Sealed { to: claim, sealed_at: now.wall },
            open_fragments: given.map(|given| given.open_fragments.clone()).unwrap_or_default(),
            subscription_clock: given.map(|it| it.subscription_clock.clone()).unwrap_or_default(),
            confirmed_in: self.shared.incarnation,
            written_in: (self.turn.life.incarnation, self.turn.life.leaps),
        };
        let shared = std::sync::Arc::clone(&self.shared);
        // Numbers that no earlier log of the same name had: what the new owner says of that one must
        // mean nothing here.
        let mut order =
            || QueueKey { session_no: no.0, lane: LANE_IMPORTED, seq: shared.next_queue_seq() };
        let batch = &mut self.turn.batch;
        batch.put_session(no.0, &header);
        batch.put_timer(no.0, TimerKey::MOVING, client.shard_hash());
        if let Some(copy) = copy {
            let translate = |time: &mut _| shared.peer_clocks.translate(time, of.node, now);
            take_copy(&copy, no, (&mut order, translate), batch);
            places.copied = true;
        }
        for queued in waiting {
            batch.put_queue(order(), &queued);
        }
        tracing::debug!(%client, log = %of, "handing over an unreachable node's session");
        self.gathering.storing.insert((client.clone(), fragment));
        self.turn.change_owner();
        let gathered = Gathered { no, client, of, claim, from, places };
        self.turn.when_durable(Effect::Gathered(Box::new(gathered)));
    }

    /// It is stored: it is given as any log.
    pub(in crate::shard) fn gathered(&mut self, gathered: Gathered, now: Now) {
        self.not_gathered(&gathered);
        let Gathered { no, client, of, claim, from, places } = gathered;
        let shared = std::sync::Arc::clone(&self.shared);
        let (store, mut bad) = (shared.store(), 0);
        let read = readable(store.session(no.0), &mut bad).and_then(|header| {
            let Some(header) = header.flatten() else { return Ok(None) };
            restored::read(
                store,
                no.0,
                header,
                (Ahead::none(no.0, shared.first_queue_seq()), Noted::default()),
                &mut bad,
            )
            .map(Some)
        });
        match read {
            Ok(Some(restored)) => {
                self.take_back(restored, now);
                self.gathering.note((client, of), places);
                self.give_again(no, from, claim, now);
            }
            // The next incarnation of the node gives it.
            Ok(None) => tracing::error!(%client, "a recovered session is damaged"),
            Err(error) => tracing::error!(%error, "a recovered session could not be read"),
        }
    }

    /// It is not stored: it is gathered when it is asked for again.
    pub(in crate::shard) fn not_gathered(&mut self, gathered: &Gathered) {
        let fragment = self.log_of(gathered.of);
        self.gathering.storing.remove(&(gathered.client.clone(), fragment));
    }
}

/// The copy of a log, and the disk it is of.
fn find_copy(
    shared: &NodeShared,
    client: &ClientKey,
    of: Claim,
) -> Result<Option<(CopiedLog, Copy)>, StoreError> {
    let store = shared.store();
    for disk in shared.copies.disks_of(store, of.node)? {
        if let Some(copy) = read_copy(store, disk, client, of)? {
            return Ok(Some((disk, copy)));
        }
    }
    Ok(None)
}

fn read_copy(
    store: &dyn Store,
    log: CopiedLog,
    client: &ClientKey,
    of: Claim,
) -> Result<Option<Copy>, StoreError> {
    let copied = CopiedKey { log, epoch: of.epoch, client: client.clone() };
    let Some(record) = store.row(&copied)? else { return Ok(None) };
    let no = record.session_no;
    let key = CopyKey { log, session_no: no, family: Family::Session, rest: KeyBuf::new() };
    let Some(header) = store.get(Family::Copy, &key.encode())? else { return Ok(None) };
    let Ok(header) = SessionRecord::decode(&header) else { return Ok(None) };
    if header.claim != of || header.client != *client {
        return Ok(None);
    }
    let (mut rows, mut rest) = (Vec::new(), Some(CopyKey::of(log, no)));
    while let Some(range) = rest.take() {
        let page = store.scan(Family::Copy, &range, SCAN_ROWS_MAX)?;
        let known = page
            .rows
            .into_iter()
            .filter_map(|(key, value)| Some((CopyKey::decode(&key).ok()?, value)));
        rows.extend(known);
        rest = page.rest;
    }
    Ok(Some(Copy { header, rows }))
}

/// How far a node had taken the logs of others, as its buddy was told.
fn taken_by(store: &dyn Store, disk: CopiedLog) -> Result<Vec<TakenLog>, StoreError> {
    let rows = store.scan(Family::Copy, &CopyKey::of(disk, 0), SCAN_ROWS_MAX)?.rows;
    let taken = rows.into_iter().filter_map(|(key, value)| {
        let key = CopyKey::decode(&key).ok().filter(|key| key.family == Family::LinkIn)?;
        let LinkInKey { origin, log_id, class } = LinkInKey::decode(&key.rest).ok()?;
        let LinkInRecord { last } = LinkInRecord::decode(&value).ok()?;
        Some(TakenLog { origin, log_id, class, last })
    });
    Ok(taken.collect())
}

/// Puts the rows of a copy under a session of this node. They are given once, all but the header. Of the marks
/// only those count that say that a message is over: any other may be of what was given from the queue before.
fn take_copy(
    copy: &Copy,
    no: SessionNo,
    (order, translate): (
        &mut impl FnMut() -> QueueKey,
        impl Fn(&mut Option<verge_model::UnixMillis>),
    ),
    batch: &mut Batch,
) {
    let mut moved: BTreeMap<&[u8], QueueKey> = BTreeMap::new();
    for (key, value) in copy.rows.iter().filter(|(key, _)| key.family == Family::Queue) {
        let place = order();
        let mut row = QueueRecord::decode(value).ok();
        if let Some(QueueRecord { held: Held::Here(message), .. }) = &mut row {
            translate(&mut message.expires_at);
        }
        match row {
            Some(row) => batch.put_queue(place, &row),
            None => batch.put_queue_bytes(place, value.clone()),
        }
        moved.insert(&key.rest, place);
    }
    for (key, value) in &copy.rows {
        if key.family == Family::Inflight {
            if let Some(place) = moved.get(&key.rest[..]) {
                let (family, key) = (Family::Inflight, place.encode());
                batch.push(Op::Put { family, key, value: value.clone() });
            }
        } else if key.family == Family::Seen
            && SeenRecord::decode(value).is_ok_and(|mark| mark == SeenRecord::OVER)
        {
            let (family, key) = (key.family, key.row_of(no.0));
            batch.push(Op::Put { family, key, value: value.clone() });
        }
        if key.family != Family::Session {
            batch.push(Op::Delete { family: Family::Copy, key: key.encode() });
        }
    }
}
