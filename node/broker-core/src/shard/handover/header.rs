//! The header of a sealed segment: what the source writes, and what the target concludes from it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_broker_types::row_marks::Author;
use verge_mesh_proto::handover::{Body, HandoverFrame, SealedHeader};
use verge_model::{Claim, Mutation, Now};
use verge_storage::Batch;
use verge_storage::record::SessionRecord;
use verge_warnings::holders;

use super::machine::{MoveEvent, SegmentEvent};
use super::receipts::{Observed, Receipt, Slot};
use super::sealed::SealedLogs;
use super::senders::Senders;
use crate::rules::order::Tails;
use crate::shard::delivery::sent_commands::SentCommands;
use crate::shard::session::{Session, cursor_of};
use crate::shared::NodeShared;

/// What follows the released header and the marks of warnings, where earlier releases do not look.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Trailer {
    /// A gathered segment has none, whatever its node had merged.
    observed: Option<Observed>,
    /// Whether the client may have had newer messages than those that still wait for it.
    is_disordered: bool,
    had_rival: bool,
    senders: Senders,
    commands: Option<SentCommands>,
}

/// A header that has come while the client waits.
#[derive(Debug, Clone, Copy)]
pub(super) enum Heard {
    /// Its owner knew what the session is.
    Decided,
    /// Its owner was still waiting for this segment's header.
    Awaiting(Claim),
}

/// The frame that tells `claim` of a sealed session.
pub(super) fn encode(session: &mut Session, claim: Claim, shared: &NodeShared, now: Now) -> Bytes {
    let body = Body::Sealed(Box::new(header_of(session)));
    let frame =
        HandoverFrame { client: session.client.clone(), fragment: session.claim, claim, body }
            .encode();
    let frame = match shared.extensions.v2x.is_on() {
        true => shared.warnings().holders.lock().attach(session.no, &frame, now).into(),
        false => holders::attach_none(&frame),
    };
    let is_replica = session.protocol_version == SessionRecord::GATHERED;
    let has_none = Mutation::ReceivedIdsStay.is_on();
    let mut observed = if has_none { Observed::default() } else { session.observed() };
    if Mutation::UnservedOwnerDecides.is_on() {
        observed.segments.extend(session.moving.claims());
    }
    let had_rival = !is_replica && session.moving.unheard().any(|(_, it)| it.state.conflicts());
    let is_waiting = !session.outbound.is_empty() || session.moving.unheard().next().is_some();
    let is_disordered = is_replica || session.moving.last_values.is_disordered && is_waiting;
    postcard::to_extend(
        &Trailer {
            observed: (!is_replica).then_some(observed),
            is_disordered,
            had_rival,
            senders: session.senders(),
            commands: session.extras.commands().map(SentCommands::newest),
        },
        frame,
    )
    .expect("numbers can be encoded")
    .into()
}

/// Such a frame, which lacks its end until all rows of its client are committed.
#[derive(Debug)]
pub(in crate::shard) struct Unfinished {
    pub(super) frame: Bytes,
    pub(super) author: Author,
    /// The messages that its queue has dropped. `742e8a18` does not read so far.
    pub(super) losses: u64,
}

impl Unfinished {
    pub(in crate::shard) fn finish(self, shared: &NodeShared) -> Bytes {
        let tails = Tails::of(self.author, shared);
        if tails.is_none() && self.losses == 0 {
            return self.frame;
        }
        let end = (tails.unwrap_or_default(), self.losses);
        postcard::to_extend(&end, Vec::from(self.frame)).expect("numbers can be encoded").into()
    }
}

fn header_of(session: &mut Session) -> SealedHeader {
    session.say_all();
    let end = session.outbound.last_order().map(cursor_of).unwrap_or_default();
    SealedHeader {
        fragment: session.claim,
        end,
        entries: session.outbound.len() as u64,
        received: received_of(session),
        settled: if Mutation::DoneMarksStay.is_on() { Vec::new() } else { session.over() },
        will: session.will.as_deref().map(|will| will.to_record()),
        session_expiry_secs: session.expiry_secs,
        subscriptions: session.encoded_entry(),
        open_fragments: session.moving.listed().map(|(log, _)| *log).collect(),
    }
}

/// [`SealedHeader::received`] of a session.
fn received_of(session: &Session) -> Vec<u16> {
    let ids =
        |on_stream| session.slots().filter(move |it| it.on_stream == on_stream).map(|it| it.id);
    let is_decided = session.moving.segments.values().all(|older| !older.state.awaits_header());
    ids(false).chain([0]).chain(ids(true)).chain(is_decided.then_some(0)).collect()
}

impl Heard {
    fn of(header: &SealedHeader) -> Self {
        let first_zero = header.received.iter().position(|id| *id == 0);
        let is_waiting = first_zero.is_some_and(|at| at + 1 == header.received.len());
        let awaited = header.open_fragments.iter().max().filter(|_| is_waiting);
        awaited.map_or(Self::Decided, |it| Self::Awaiting(*it))
    }
}

impl Session {
    /// Keeps the trailer of a frame until its header is taken in. Returns what follows it.
    pub(in crate::shard) fn note_trailer(
        &mut self,
        segment: Claim,
        frame: &[u8],
        shared: &NodeShared,
        batch: &mut Batch,
    ) -> Option<Tails> {
        let is_served = self.moving.claiming().is_none() || self.moving.state.is_deferred();
        let segment = self.moving.segment_mut(segment).filter(|it| it.import.is_asking())?;
        let (trailer, rest) = postcard::take_from_bytes(holders::after_marks(frame)).ok().unzip();
        segment.trailer = trailer;
        segment.had_rival |= segment.trailer.as_ref().is_some_and(|it| it.had_rival);
        let senders = segment.trailer.as_mut().map(|it| std::mem::take(&mut it.senders));
        segment.senders = senders.unwrap_or_default();
        if let Some(commands) = segment.trailer.as_mut().and_then(|trailer| trailer.commands.take())
        {
            self.merge_commands(commands, shared, batch);
        }
        let (tails, rest) =
            rest.and_then(|rest| postcard::take_from_bytes::<Tails>(rest).ok()).unzip();
        self.merge_losses(
            rest.and_then(|rest| postcard::from_bytes(rest).ok()).unwrap_or(0),
            batch,
        );
        Some(tails.unwrap_or_default().late_if(is_served))
    }

    /// Merges the receipts of a header, whose segments are known by now.
    pub(super) fn merge_receipts(&mut self, header: &SealedHeader, batch: &mut Batch) {
        let mut ours = self.observed();
        let theirs = match self.moving.segment_mut(header.fragment).and_then(|it| it.trailer.take())
        {
            Some(Trailer { observed, is_disordered, .. }) => {
                self.moving.change().last_values.is_disordered |= is_disordered;
                observed
            }
            None => self.observed_by_earlier_release(header),
        };
        if let Some(theirs) = theirs {
            ours.merge(header.fragment, theirs);
            self.set_observed(ours, batch);
        } else if let Some(segment) = self.moving.segment_mut(header.fragment) {
            segment.is_replica = true;
            segment.state.apply(SegmentEvent::IdsMerged);
        }
    }

    /// Such a header has bare packet ids, and [lists twice](super::listing) the segments whose ids it lacks.
    fn observed_by_earlier_release(&self, header: &SealedHeader) -> Option<Observed> {
        let (moves, listed) = (&self.moving, &header.open_fragments);
        // Without digests, ids that the client has not asked about may hide its next messages.
        let is_late =
            self.conn.is_some() && moves.doubt.held.is_empty() && moves.doubt.resume.is_none();
        if moves.segments.get(&header.fragment).is_some_and(|it| it.is_recovered) {
            return None;
        }
        let parts = header.received.split(|id| *id == 0).zip([false, true]).filter(|_| !is_late);
        let slots =
            parts.flat_map(|(ids, on_stream)| ids.iter().map(move |&id| Slot { id, on_stream }));
        let is_merged = |claim: &&Claim| {
            claim.epoch < header.fragment.epoch
                && matches!(Heard::of(header), Heard::Decided)
                && listed.iter().filter(|it| it == claim).count() < 2
        };
        Some(Observed {
            receipts: slots.map(Receipt::bare).collect(),
            segments: moves.claims().filter(is_merged).copied().collect(),
        })
    }

    /// A header came while the client waits. If the one that says what the session is has come by now, the
    /// client waits only for this batch.
    pub(super) fn note_header(&mut self, header: &SealedHeader, sealed: &SealedLogs) {
        let (moves, here) = (self.moving.change(), self.claim.node);
        if let Some(segment) = moves.segments.get_mut(&header.fragment) {
            segment.heard = Some(Heard::of(header));
        }
        while let Some(decides) = moves.claiming()
            && let Some(segment) =
                moves.segments.get_mut(&decides).filter(|it| it.state.awaits_header())
            && let Some(heard) = segment.heard.take()
        {
            segment.state.apply(SegmentEvent::Skip);
            if let Heard::Awaiting(earlier) = heard
                && earlier < decides
                // A session that never left this node has no header.
                && (earlier.node != here || sealed.contains(&(self.client.clone(), earlier)))
                && let Some(segment) = moves.segments.get_mut(&earlier)
            {
                segment.state.apply(SegmentEvent::Await);
                moves.state.apply(MoveEvent::Defer(earlier));
            } else {
                moves.state.apply(MoveEvent::Redirect(header.fragment));
            }
        }
    }
}
