//! Deliberate bugs for mutation testing.
//!
//! Each mutation breaks one rule of the mesh, at the place in the cores that enforces it. Mutations
//! exist only in builds with `--cfg mutation`, where [`choose`] enables one at a time. In any other
//! build [`Mutation::is_on`] is a constant `false`, and the compiler removes them.
//! `docs/internals/testing.md` says which tests detect each one, and how fast (`make mutations`).

/// A rule that is not kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// A forwarded message is forgotten when it is sent, not when the peer has custody of it.
    ForgottenWhenSent,
    /// Custody is said before what it speaks of is committed.
    CustodyBeforeCommit,
    /// PUBACK and PUBREC are sent before the message is committed.
    AckBeforeCommit,
    /// SEALED is said before the seal is committed.
    SealedBeforeCommit,
    /// A QoS 2 PUBLISH is sent before its packet id is committed.
    PublishBeforeCommit,
    /// A PUBREL is sent, and nothing of it is stored.
    ReleaseNotStored,
    /// The place in a peer's log up to which all is taken is not stored.
    LinkPlaceNotStored,
    /// The log of the owner that lost is dropped.
    LogOfLoserDropped,
    /// An owner that is reminded of a log which it did not know of does not ask for it.
    UnknownLogStays,
    /// Which older logs are still to be taken in is not stored.
    LogsNotStored,
    /// An older log is called drained when it is complete as it was sealed: what comes late is not.
    DrainedWhenCaughtUp,
    /// The giver forgets entries when it sends them, not when they are durable at the taker.
    EntriesForgottenWhenSent,
    /// Messages that come by two ways are not recognised.
    NoDedupe,
    /// What was taken is not stored, so that it is not recognised after a crash.
    SeenNotStored,
    /// What the old owner has delivered is not told to the new one.
    DoneMarksStay,
    /// Packet ids of QoS 2 messages received by the old owner are not told to the new one.
    ReceivedIdsStay,
    /// What is in flight at the old owner begins anew at the new one.
    InflightIdsStay,
    /// A claim is not told to the session's homes.
    ClaimNotRegistered,
    /// Homes that were away are not told what they missed.
    HomesNotRepaired,
    /// Copies of registry entries stay at nodes that are no homes.
    EntriesStay,
    /// The old owner's routes go when the new owner has its own, whoever knows of those.
    RoutesGoAtOnce,
    /// A node says that all it planned has arrived before it has.
    FlushedTooEarly,
    /// What a peer missed of a node's routes while it was away is not sent.
    RoutesNotResumed,
    /// A filter nobody wants any more stays among a node's routes at its peers.
    RouteRemovalLost,
    /// New messages do not wait for older ones that are on their way from the old owner.
    NothingHeld,
    /// What comes straight to the new owner does not wait for what went to the old one alone.
    StraightAtOnce,
    /// What a client publishes at its new node does not wait for what the old one has to forward.
    TrailNotAwaited,
    /// An owner that still waits for a trail does not tell the next.
    EarlierTrailsUntold,
    /// A trail ends at the first node that carries it to another region.
    CarriersNotAsked,
    /// An owner does not tell the next what waits for an older log.
    AheadUntold,
    /// The log of a session that left its region does not wait for what is on its way between regions.
    BordersNotSwept,
    /// A session that crossed a border takes what was on its way there before.
    CopiesCrossLate,
    /// Of what comes straight only the first of each node waits.
    PublishersNotToldApart,
    /// A message that waited for its link goes to sessions that came meanwhile, too.
    LateCopiesTaken,
    /// What was handed over stays in the ledger.
    HandedOverNotSettled,
    /// Groups are not told which nodes are in reach.
    ReachNotTold,
    /// A QoS 2 message of a group that had left for a node that died goes to another member too.
    BegunGivenAgain,
    /// A link by way of another node outlives the link to that node.
    WaysOutliveLinks,
    /// What a region is owed goes by another node as soon as the link to its carrier ends.
    CarriersTurnAtOnce,
    /// Under `strict`, what is acknowledged is not at another node yet.
    AckBeforeCopy,
    /// A new buddy is told of what changes, and not of what there was.
    NewBuddyNotTold,
    /// What was accepted before a route came is not sent for it.
    LateRoutesNotMadeUp,
    /// What went to a node goes there again for a route that came late.
    MadeUpThoughSent,
    /// What a session subscribes to after it came is left to its older log, which does not want it.
    AllLeftToOlderLogs,
    /// An owner that never served its client says which packet ids that may repeat.
    UnservedOwnerDecides,
    /// A session that begins anew does away with subscriptions of owners that it has not heard of.
    UnseenSubscriptionsLost,
    /// A greater claim that starts clean ends a session of which it has not heard.
    UnseenSessionDiscarded,
    /// A member that has left a group gets what comes for that to its older logs.
    GroupNotLeft,
    /// A session is resumed under a claim that a node which cannot be heard may have ended.
    ResumedUnderOldClaim,
    /// Rows of forward logs that a power failure took leave their numbers to others.
    NumbersGivenAgain,
    /// What comes from another node is stored at this one's promise, whatever its topic's is.
    TopicPromiseStaysBehind,
    /// A buddy is not told all again when it, or its node, has lost changes with the power.
    CopiesDiverge,
    /// Claims and seals are stored at the node's promise, and may go with the power.
    OwnersNotSynced,
    /// Packet ids of QoS 2 are stored at the listener's promise, though some topics have a stricter one.
    PacketIdsNotSynced,
}

impl Mutation {
    /// All of them.
    pub const ALL: [Self; 54] = [
        Self::ForgottenWhenSent,
        Self::CustodyBeforeCommit,
        Self::AckBeforeCommit,
        Self::SealedBeforeCommit,
        Self::PublishBeforeCommit,
        Self::ReleaseNotStored,
        Self::LinkPlaceNotStored,
        Self::LogOfLoserDropped,
        Self::UnknownLogStays,
        Self::LogsNotStored,
        Self::DrainedWhenCaughtUp,
        Self::EntriesForgottenWhenSent,
        Self::NoDedupe,
        Self::SeenNotStored,
        Self::DoneMarksStay,
        Self::ReceivedIdsStay,
        Self::InflightIdsStay,
        Self::ClaimNotRegistered,
        Self::HomesNotRepaired,
        Self::EntriesStay,
        Self::RoutesGoAtOnce,
        Self::FlushedTooEarly,
        Self::RoutesNotResumed,
        Self::RouteRemovalLost,
        Self::NothingHeld,
        Self::StraightAtOnce,
        Self::TrailNotAwaited,
        Self::EarlierTrailsUntold,
        Self::CarriersNotAsked,
        Self::AheadUntold,
        Self::CopiesCrossLate,
        Self::BordersNotSwept,
        Self::PublishersNotToldApart,
        Self::LateCopiesTaken,
        Self::HandedOverNotSettled,
        Self::ReachNotTold,
        Self::BegunGivenAgain,
        Self::WaysOutliveLinks,
        Self::CarriersTurnAtOnce,
        Self::AckBeforeCopy,
        Self::NewBuddyNotTold,
        Self::LateRoutesNotMadeUp,
        Self::MadeUpThoughSent,
        Self::AllLeftToOlderLogs,
        Self::UnservedOwnerDecides,
        Self::UnseenSubscriptionsLost,
        Self::UnseenSessionDiscarded,
        Self::GroupNotLeft,
        Self::ResumedUnderOldClaim,
        Self::NumbersGivenAgain,
        Self::TopicPromiseStaysBehind,
        Self::CopiesDiverge,
        Self::OwnersNotSynced,
        Self::PacketIdsNotSynced,
    ];

    /// Whether it shows only where sessions have second copies.
    #[must_use]
    pub fn is_of_copies(self) -> bool {
        matches!(self, Self::AckBeforeCopy | Self::NewBuddyNotTold)
    }

    /// Whether the rule is not kept. In a usual build it always is.
    #[cfg(not(mutation))]
    #[must_use]
    #[inline(always)]
    pub const fn is_on(self) -> bool {
        false
    }

    /// Whether the rule is not kept in this thread.
    #[cfg(mutation)]
    #[must_use]
    pub fn is_on(self) -> bool {
        CHOSEN.get() == Some(self)
    }
}

#[cfg(mutation)]
thread_local! {
    static CHOSEN: std::cell::Cell<Option<Mutation>> = const { std::cell::Cell::new(None) };
}

/// From now on this rule is not kept in this thread, and all others are.
#[cfg(mutation)]
pub fn choose(mutation: Option<Mutation>) {
    CHOSEN.set(mutation);
}
