//! The phases of a move, and of a log segment at its target and its source. Only the `apply`s here change them.
//!
//! | step of a handover | event | move | the source's segment |
//! |---|---|---|---|
//! | the target claims a greater epoch | `Claim` | `Claiming` | header `Awaited` |
//! | with a token, it asks the registry meanwhile | `RegistryAsked` | registry `Asked` | |
//! | the source seals its segment | `Sealed`, at the source | | |
//! | the header arrives | `Skip`, `IdsMerged` | | header `Skipped`, ids `Merged` |
//! | it names an earlier owner that served the client | `Defer` | `Deferred` | that one's header `Awaited` |
//! | it is durable | `SourceAnswered` | `Idle`; or registry `SourceFirst`, and again after `RegistryAnswered` | |
//! | or the source is silent | `ServedWithoutSource`, `Skip` | `Idle` | header `Skipped` |
//! | or a later owner turns up | `Reclaim` | `Claiming` that one's segment | |
//! | the client gets CONNACK | `Accepted`, `ConnackSent` | | |
//! | the target has pulled all that was sealed | `HistoryKnown` | | history `Known` |
//! | the source withdraws its routes | there `Routed`, `FlushAsked`, `RoutesWithdrawn`, `Closed`; here `Pulled` | | routes `Closing`, and then it is removed |
//!
//! The parts of a state are independent, because the source, the registry and the disk answer in any
//! order. `verge_mesh_proto::handover::Import` has the phases of the pull itself.

use verge_mesh_proto::RouteHead;
use verge_model::{Claim, Millis};

/// Whether the client waits for a segment's header, which says what its session is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// It does not. Older segments may still be pulled.
    Idle,
    Claiming(Claim),
    /// A later owner had the session but never served the client, so this earlier segment decides.
    Deferred(Claim),
}

/// The lookup that runs beside the request to the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Registry {
    /// Its replicas have answered, or were not asked.
    Answered,
    Asked,
    /// The source has answered first, and said whether it had the session.
    SourceFirst {
        held: bool,
    },
}

/// The state of a session's move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MoveState {
    phase: Phase,
    registry: Registry,
    /// The registry says that the session has ended, so it is not resumed without its source.
    has_ended: bool,
    /// A greater claim, whose owner has not asked for this node's segment yet.
    superseded: Option<Claim>,
    /// The node has restarted since it served the client, and has not asked the registry yet.
    is_unconfirmed: bool,
    /// It is claimed on its source's offer, and takes the Will of the header.
    is_offered: bool,
    /// The next CONNACK says that the handover is incomplete.
    is_incomplete: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum MoveEvent {
    /// The client waits for this segment's header.
    Claim(Claim),
    /// Another segment decides in place of the awaited one.
    Redirect(Claim),
    /// The awaited header names this earlier segment as the last that served the client.
    Defer(Claim),
    /// The session gets a greater epoch, and this segment is the latest before it.
    Reclaim(Claim),
    RegistryAsked,
    RegistryAnswered,
    RegistrySays {
        has_ended: bool,
    },
    SourceAnswered {
        held: bool,
    },
    /// The source was silent for as long as the client may wait.
    ServedWithoutSource,
    /// The client is served although no registry replica has answered.
    ServedWithoutRegistry,
    /// The waiting CONNECT is accepted.
    Accepted,
    ConnackSent,
    Offered,
    WillTaken,
    /// It is loaded from the rows of an earlier incarnation.
    Restarted,
    Confirmed,
    Superseded(Claim),
    /// This node has become the source of another move.
    Sealed,
}

impl MoveState {
    pub(super) const IDLE: Self = Self {
        phase: Phase::Idle,
        registry: Registry::Answered,
        has_ended: false,
        superseded: None,
        is_unconfirmed: false,
        is_offered: false,
        is_incomplete: false,
    };

    pub(super) fn apply(&mut self, event: MoveEvent) {
        use MoveEvent::*;
        use Phase::{Claiming, Deferred, Idle};
        use Registry::{Answered, Asked, SourceFirst};
        let old = *self;
        *self = match (event, old.phase, old.registry) {
            (Claim(segment), Idle, _) => Self { phase: Claiming(segment), ..old },
            (Claim(_), Claiming(_) | Deferred(_), _) => old,
            (Redirect(segment), Claiming(_), _) => Self { phase: Claiming(segment), ..old },
            (Redirect(segment), Deferred(_), _) => Self { phase: Deferred(segment), ..old },
            (Defer(segment), Claiming(_) | Deferred(_), _) => {
                Self { phase: Deferred(segment), ..old }
            }
            (Redirect(_) | Defer(_), Idle, _) => old,
            (Reclaim(segment), phase, registry) => Self {
                phase: if phase == Idle { Idle } else { Claiming(segment) },
                registry: if registry == Answered { Answered } else { Asked },
                has_ended: false,
                superseded: None,
                ..old
            },
            (RegistryAsked, ..) => Self { registry: Asked, ..old },
            (RegistryAnswered, ..) => Self { registry: Answered, ..old },
            (RegistrySays { has_ended }, ..) => Self { has_ended, ..old },
            (SourceAnswered { .. }, _, Answered) => Self { phase: Idle, ..old },
            // The registry may know a later owner.
            (SourceAnswered { held }, _, Asked | SourceFirst { .. }) => {
                Self { registry: SourceFirst { held }, ..old }
            }
            (ServedWithoutSource, ..) => {
                Self { phase: Idle, registry: Answered, is_incomplete: true, ..old }
            }
            (ServedWithoutRegistry, ..) => Self { is_incomplete: true, ..old },
            (Accepted, ..) => Self { has_ended: false, ..old },
            (ConnackSent, ..) => Self { is_incomplete: false, ..old },
            (Offered, ..) => Self { is_offered: true, ..old },
            (WillTaken, ..) => Self { is_offered: false, ..old },
            (Restarted, ..) => Self { is_unconfirmed: true, ..old },
            (Confirmed, ..) => Self { is_unconfirmed: false, ..old },
            (Superseded(by), ..) => Self { superseded: old.superseded.max(Some(by)), ..old },
            (Sealed, ..) => Self { phase: Idle, registry: Answered, superseded: None, ..old },
        };
    }

    /// The segment for whose header the client waits.
    pub(super) fn claiming(&self) -> Option<Claim> {
        match self.phase {
            Phase::Idle => None,
            Phase::Claiming(segment) | Phase::Deferred(segment) => Some(segment),
        }
    }

    pub(super) fn is_deferred(&self) -> bool {
        matches!(self.phase, Phase::Deferred(_))
    }

    pub(super) fn registry(&self) -> Registry {
        self.registry
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(super) fn superseded(&self) -> Option<Claim> {
        self.superseded
    }

    pub(super) fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed
    }

    pub(super) fn is_offered(&self) -> bool {
        self.is_offered
    }

    pub(super) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Whether no answer is awaited, and no other node is due to take the session.
    pub(super) fn is_decided(&self) -> bool {
        self.phase == Phase::Idle
            && self.registry == Registry::Answered
            && self.superseded.is_none()
            && !self.is_offered
    }
}

/// What a segment's header means for the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Header {
    Awaited,
    /// It has come, another segment decides, or the client was served without it.
    Skipped,
}

/// Whether the segment's QoS 2 receipts are among the session's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ids {
    Lacking,
    /// They came with its header or a later one, or are given up.
    Merged,
}

/// What is known of the messages that the segment's node has sent the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum History {
    Unknown,
    /// Unknown, and that node may have served the client while the session had routes here.
    Conflicting,
    /// All of it, or `handover.doubt_max` has passed.
    Known,
}

/// Whether the segment's node answered when it was last asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Reachable,
    /// It was silent, and order is not worth a wait for it.
    Absent,
}

/// Whether new messages are still routed to the segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Routes {
    Open,
    Closing,
}

/// The state of an older log segment at the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentState {
    header: Header,
    ids: Ids,
    history: History,
    source: Source,
    routes: Routes,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum SegmentEvent {
    /// The client waits for its header.
    Await,
    /// The client does not.
    Skip,
    IdsMerged,
    Conflicts,
    HistoryKnown,
    Asked(Source),
    /// A page of entries has come.
    Pulled(Routes),
}

impl SegmentEvent {
    pub(super) fn awaiting(decides: bool) -> Self {
        if decides { Self::Await } else { Self::Skip }
    }
}

impl SegmentState {
    pub(super) const NEW: Self = Self {
        header: Header::Skipped,
        ids: Ids::Lacking,
        history: History::Unknown,
        source: Source::Reachable,
        routes: Routes::Open,
    };

    pub(super) fn apply(&mut self, event: SegmentEvent) {
        use History::{Conflicting, Known, Unknown};
        use SegmentEvent::*;
        match (event, self.history) {
            (Await, _) => self.header = Header::Awaited,
            (Skip, _) => self.header = Header::Skipped,
            (IdsMerged, _) => self.ids = Ids::Merged,
            (Conflicts, Unknown | Conflicting) => self.history = Conflicting,
            (Conflicts, Known) | (HistoryKnown, _) => self.history = Known,
            (Asked(source), ..) => self.source = source,
            (Pulled(routes), ..) => self.routes = routes,
        }
    }

    pub(super) fn awaits_header(self) -> bool {
        self.header == Header::Awaited
    }

    pub(super) fn has_given_ids(self) -> bool {
        self.ids == Ids::Merged
    }

    pub(super) fn is_history_known(self) -> bool {
        self.history == History::Known
    }

    pub(super) fn conflicts(self) -> bool {
        self.history == History::Conflicting
    }

    pub(super) fn is_absent(self) -> bool {
        self.source == Source::Absent
    }

    pub(super) fn is_closing(self) -> bool {
        self.routes == Routes::Closing
    }
}

/// How far the target's routes have replaced those of a sealed segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rerouting {
    /// The target has not said that it has the session's routes.
    Awaited,
    /// It has them from this operation on.
    Routed(RouteHead),
    /// The hub is asked to say when all that was planned without them has arrived.
    Flushing(RouteHead),
}

/// Whether messages can still arrive at a sealed segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Inflow {
    Open,
    /// Its routes are withdrawn, and nothing arrives after this time.
    Closing(Millis),
    /// That time has passed, and the leaf's servers have yet to route its messages.
    Fenced,
    Closed,
}

/// The state of a sealed segment at the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SealedState {
    rerouting: Rerouting,
    inflow: Inflow,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum SealedEvent {
    /// A later claim wants it.
    Retargeted,
    Routed(RouteHead),
    FlushAsked,
    RoutesWithdrawn {
        closes_at: Millis,
    },
    /// It is due to close, but its [fence](super::fence) is open.
    FenceAwaited,
    FencePassed {
        closes_at: Millis,
    },
    Closed,
}

impl SealedState {
    pub(super) const NEW: Self = Self { rerouting: Rerouting::Awaited, inflow: Inflow::Open };

    pub(super) fn apply(&mut self, event: SealedEvent) {
        use SealedEvent::*;
        match (event, self.routed(), self.inflow) {
            (Retargeted, ..) => self.rerouting = Rerouting::Awaited,
            (Routed(head), known, _) if known < Some(head) => {
                self.rerouting = Rerouting::Routed(head)
            }
            (FlushAsked, Some(head), _) => self.rerouting = Rerouting::Flushing(head),
            (FenceAwaited, _, Inflow::Closing(_)) => self.inflow = Inflow::Fenced,
            (RoutesWithdrawn { closes_at }, _, Inflow::Open)
            | (FencePassed { closes_at }, _, Inflow::Fenced) => {
                self.inflow = Inflow::Closing(closes_at)
            }
            (Closed, ..) => self.inflow = Inflow::Closed,
            (
                Routed(_) | FlushAsked | RoutesWithdrawn { .. } | FenceAwaited | FencePassed { .. },
                ..,
            ) => {}
        }
    }

    pub(super) fn routed(self) -> Option<RouteHead> {
        match self.rerouting {
            Rerouting::Awaited => None,
            Rerouting::Routed(head) | Rerouting::Flushing(head) => Some(head),
        }
    }

    pub(super) fn is_flushing(self, head: RouteHead) -> bool {
        self.rerouting == Rerouting::Flushing(head)
    }

    pub(super) fn has_routes(self) -> bool {
        self.inflow == Inflow::Open
    }

    pub(super) fn is_closed(self) -> bool {
        self.inflow == Inflow::Closed
    }

    /// When the flush is asked for, or the segment closes.
    pub(super) fn poll_timeout(self, linger_until: Millis) -> Option<Millis> {
        match (self.inflow, self.rerouting) {
            (Inflow::Closing(at), _) => Some(at),
            (Inflow::Open, Rerouting::Routed(_)) => Some(linger_until),
            (Inflow::Open | Inflow::Fenced | Inflow::Closed, _) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;

    use super::MoveEvent::*;
    use super::*;

    fn segment(node: u64) -> verge_model::Claim {
        verge_model::Claim::default().superseded_by(NodeKey(node))
    }

    fn after(events: &[MoveEvent]) -> MoveState {
        let mut state = MoveState::IDLE;
        state.apply(MoveEvent::Claim(segment(1)));
        events.iter().for_each(|event| state.apply(*event));
        state
    }

    #[test]
    fn a_claim_ends_only_when_source_and_registry_have_answered() {
        let source = SourceAnswered { held: true };
        assert_eq!(after(&[source]), MoveState::IDLE);
        assert_eq!(after(&[RegistryAsked, RegistryAnswered, source]), MoveState::IDLE);
        let early = after(&[RegistryAsked, source]);
        assert_eq!(
            (early.claiming(), early.registry()),
            (Some(segment(1)), Registry::SourceFirst { held: true })
        );
    }

    #[test]
    fn a_new_epoch_forgets_what_was_said_under_the_old_one() {
        let (source, next) = (SourceAnswered { held: false }, segment(3));
        let state = after(&[
            RegistryAsked,
            source,
            Defer(segment(2)),
            RegistrySays { has_ended: true },
            Superseded(next),
            Reclaim(next),
        ]);
        assert_eq!(state, after(&[RegistryAsked, Redirect(next)]));
    }

    #[test]
    fn a_client_that_is_served_waits_for_no_later_header() {
        for event in [Redirect(segment(2)), Defer(segment(2)), Reclaim(segment(2))] {
            assert_eq!(after(&[ServedWithoutSource, ConnackSent, event]), MoveState::IDLE);
        }
    }

    #[test]
    fn no_event_takes_back_merged_ids_or_a_known_history() {
        use SegmentEvent::{Await, Conflicts, HistoryKnown, IdsMerged, Skip};
        let events = [Await, Skip, IdsMerged, Conflicts, HistoryKnown];
        for sequence in 0..events.len().pow(4) {
            let mut state = SegmentState::NEW;
            for place in 0..4 {
                let before = state;
                state.apply(events[sequence / events.len().pow(place) % events.len()]);
                assert!(state.has_given_ids() || !before.has_given_ids());
                assert!(state.is_history_known() || !before.is_history_known());
            }
        }
    }
}
