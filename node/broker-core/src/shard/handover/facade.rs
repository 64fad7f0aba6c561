//! What the shard's other folders may ask and tell a session's move. Its fields are private to this one.

use verge_mesh_proto::RegistryEntry;
use verge_mesh_proto::handover::SealedHeader;
use verge_model::{Claim, MessageId, Millis, Now};
use verge_mqtt_proto::message::Message;

use super::machine::{MoveEvent, MoveState, Registry};
use super::segment::Segment;
use super::source::REMINDER_FIRST;
use super::state::{Moves, Moving};

impl Moves {
    /// The segment for whose header the client waits.
    pub(in crate::shard) fn claiming(&self) -> Option<Claim> {
        self.state.claiming()
    }

    /// A greater claim, whose owner has not asked for this node's segment yet.
    pub(in crate::shard) fn superseded(&self) -> Option<Claim> {
        self.state.superseded()
    }

    /// Whether another node may have served the client while this one was down.
    pub(in crate::shard) fn is_unconfirmed(&self) -> bool {
        self.state.is_unconfirmed()
    }

    /// Whether the claim rests on a roaming token or a pointer, which the registry has yet to check.
    pub(in crate::shard) fn is_unverified(&self) -> bool {
        self.unproven.is_some() && self.state.registry() != Registry::Answered
    }

    /// Since when only its client has said that there is such a session.
    pub(in crate::shard) fn rests_on_token_since(&self) -> Option<Millis> {
        Some(self.segments.get(&self.claiming().filter(|_| self.rests_on_token())?)?.since)
    }

    /// Whether any older segment is still open.
    #[inline]
    pub(in crate::shard) fn is_importing(&self) -> bool {
        !self.segments.is_empty()
    }

    /// The claims under which those were written.
    pub(in crate::shard) fn claims(&self) -> impl ExactSizeIterator<Item = &Claim> {
        self.segments.keys()
    }

    pub(in crate::shard) fn pulls(&self, segment: Claim) -> bool {
        self.segments.contains_key(&segment)
    }

    /// Whether message ids are remembered, because a message may come by two paths.
    #[inline]
    pub(in crate::shard) fn remembers(&self) -> bool {
        self.seen.until.is_some()
    }

    /// Whether messages in flight wait for a batch before they are sent again.
    #[inline]
    pub(in crate::shard) fn is_storing(&self) -> bool {
        self.storing > 0
    }

    pub(in crate::shard) fn routes_token(&self) -> Option<u64> {
        self.routes_token
    }

    pub(in crate::shard) fn reminder_due(&self) -> Option<Millis> {
        self.reminder.map(|(at, _)| at)
    }

    pub(in crate::shard) fn completed_due(&self) -> Option<Millis> {
        self.completed.poll_timeout()
    }

    pub(in crate::shard) fn imports_due(&self) -> Option<Millis> {
        let deadlines = self.segments.values().flat_map(|segment| {
            [segment.import.poll_timeout(), segment.search.as_ref().and_then(|search| search.ends)]
        });
        deadlines.flatten().min()
    }

    /// The earliest of its other deadlines.
    pub(in crate::shard) fn poll_timeout(&self, has_waiting_client: bool) -> Option<Millis> {
        let silence = self.silence_check.filter(|_| has_waiting_client);
        [
            self.hold_until,
            self.doubt.until,
            self.completed_due(),
            self.reminder_due(),
            self.seen_due(),
            self.last_values.due,
            silence,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn seen_due(&self) -> Option<Millis> {
        self.seen.until.filter(|_| !self.is_importing())
    }
}

impl Moving {
    /// Claims a session from `source`, which is one of its open `segments`.
    pub(in crate::shard) fn begin(
        &mut self,
        source: Claim,
        segments: impl IntoIterator<Item = Claim>,
        has_ended: bool,
        hold_until: Millis,
        now: Now,
    ) {
        let moves = self.change();
        moves.segments.extend(
            segments.into_iter().map(|claim| (claim, Segment::to_pull(claim == source, now))),
        );
        moves.state.apply(MoveEvent::Claim(source));
        moves.state.apply(MoveEvent::RegistrySays { has_ended });
        moves.hold_until = Some(hold_until);
    }

    /// The client has returned from the node of a greater claim.
    pub(in crate::shard) fn claim_back(&mut self, winner: Claim) {
        self.change().bids = super::conflicts::Bids::NONE;
        self.change().state.apply(MoveEvent::Claim(winner));
    }

    pub(in crate::shard) fn supersede(&mut self, by: Claim) {
        self.change().state.apply(MoveEvent::Superseded(by));
    }

    pub(in crate::shard) fn note_registry_asked(&mut self) {
        self.change().state.apply(MoveEvent::RegistryAsked);
    }

    pub(in crate::shard) fn note_restart(&mut self) {
        self.change().state.apply(MoveEvent::Restarted);
    }

    pub(in crate::shard) fn confirm(&mut self) {
        self.apply_if_moving(MoveEvent::Confirmed);
        self.tidy();
    }

    /// Returns whether the registry had said that the session ended.
    pub(in crate::shard) fn accept_client(&mut self) -> bool {
        self.apply_if_moving(MoveEvent::Accepted).has_ended()
    }

    /// Returns whether the CONNACK must say that the handover is incomplete.
    pub(in crate::shard) fn note_connack(&mut self) -> bool {
        self.apply_if_moving(MoveEvent::ConnackSent).is_incomplete()
    }

    /// Requests every segment again, under a new epoch.
    pub(in crate::shard) fn restart_imports(&mut self, now: Now) {
        for segment in self.kept().into_iter().flat_map(|moves| moves.segments.values_mut()) {
            segment.restart(now);
            (segment.search, segment.heard) = (None, None);
        }
    }

    /// Notes what a segment is subscribed to, if other segments may have more subscriptions.
    pub(in crate::shard) fn note_filters(&mut self, header: &SealedHeader, entry: &RegistryEntry) {
        let is_one_of_many = self.merges() || !header.open_fragments.is_empty();
        if let Some(segment) = self.segment_mut(header.fragment).filter(|_| is_one_of_many) {
            segment.filters = Some(entry.subscriptions().into_keys().collect());
        }
    }

    pub(in crate::shard) fn note_unawaited(&mut self, message: &Message) {
        self.change().straight.note_unawaited(message);
    }

    pub(in crate::shard) fn begin_storing(&mut self) {
        self.change().storing += 1;
    }

    /// When the target is first reminded of this node's sealed segment.
    pub(in crate::shard) fn remind_at(&mut self, at: Millis) {
        self.change().reminder = Some((at, REMINDER_FIRST));
    }

    pub(in crate::shard) fn remember(
        &mut self,
        ids: impl IntoIterator<Item = MessageId>,
        until: Millis,
    ) {
        self.change().seen.remember(ids, until);
    }

    /// Forgets the remembered ids if their time is over. Returns whether it is.
    pub(in crate::shard) fn expire_seen(&mut self, now: Millis) -> bool {
        let is_due = self.seen_due().is_some_and(|due| due <= now);
        if is_due {
            let moves = self.change();
            moves.seen.clear();
            moves.last_values.is_disordered &= moves.last_values.due.is_some();
        }
        is_due
    }

    /// Allocates nothing for a session at rest. Returns the state before the event.
    fn apply_if_moving(&mut self, event: MoveEvent) -> MoveState {
        let before = self.state;
        self.kept().into_iter().for_each(|moves| moves.state.apply(event));
        before
    }
}
