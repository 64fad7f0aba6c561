//! Kinds of trouble.

use verge_broker_types::options::{Copying, TakeoverWill};

use crate::plan::TROUBLE;
use crate::power;
use crate::topology::TOPOLOGY_SEEDS;
use crate::world::SECOND;
use crate::world::node::Waits;

/// What kind of trouble there is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    /// Vehicles roam between nodes that are well.
    Alive,
    /// Nodes crash and come back, in the midst of handovers too.
    Crash,
    /// Links are cut and heal, in the midst of handovers too.
    Cut,
    /// Vehicles change their mind faster than handovers finish.
    PingPong,
    /// Nobody roams; senders, receivers and links fail.
    Forward,
    /// Publishers roam.
    Publisher,
    /// Links are cut for longer than old routes are kept for their own sake.
    Severed,
    /// Disks take long, and nodes crash with much unwritten.
    Disk,
    /// Clocks of nodes differ by minutes, and leap.
    Clocks,
    /// Links break all the time, and come again.
    Flapping,
    /// What one node says to another is not heard, while the other is.
    OneWay,
    /// One in twenty packets is lost, and an answer takes 300 ms.
    Far,
    /// Several nodes start again at once, or all of them.
    Restarts,
    /// Processes stand still for seconds, and go on.
    Paused,
    /// Everything at once, a little of each.
    Mixed,
    /// A node dies for a while with clients that have Wills; some of them come back elsewhere.
    Wills,
    /// The same, with links that are cut.
    WillsCut,
    /// Two regions, each with two regional nodes or one, whose vehicles stay in theirs.
    Regions,
    /// The same, while nodes crash, those that carry messages across among them.
    RegionsCrash,
    /// The same, while links are cut.
    RegionsCut,
    /// Paths of mobile networks, with much traffic: an answer takes 90 ms, some packets are lost, and
    /// pairs do not hear each other for moments.
    Storm,
    /// Nodes are emptied, one after the other or several at once, and serve again.
    Drained,
    /// The same, while nodes crash and links are cut.
    DrainedHard,
    /// Vehicles are sent to the node they are nearest to, and most go there.
    Steered,
    /// The same, while nodes crash, are emptied, and links are cut.
    SteeredHard,
    /// A node is down for long, is said not to come back, and does.
    Forgotten,
    /// On one road a parked vehicle's node is killed and comes back, and the vehicle fetches what
    /// waits from the next, while more is sent.
    Fetched,
    /// The way to a vehicle's old node takes long when it goes to the next.
    Straight,
    /// A message comes to a node long after a vehicle that had it elsewhere.
    Late,
    /// A group of a shared subscription has members at several nodes, and nobody roams.
    Groups,
    /// The same, while nodes crash.
    GroupsCrash,
    /// The same, while a node dies for longer than the mesh takes to say so.
    GroupsDead,
    /// The same, in two regions, while links are cut.
    GroupsCut,
    /// Two regions, and vehicles that cross from one to the other.
    Migrants,
    /// Two nodes never have a link, and speak by way of others.
    Relayed,
    /// The same, while nodes crash, those that pass on among them.
    RelayedCrash,
    /// Sessions have second copies; nodes crash, links are cut.
    Copies,
    /// Nothing is acknowledged before it has one, and a node is lost for good.
    Lost,
    /// Disks take long all the time, while nodes crash and links are cut.
    Slow,
    /// The same, while a node is down for long, is said not to come back, and does.
    SlowForgotten,
    /// Vehicles roam and leave retained messages, the last of which stands at every node.
    Signs,
    /// The same, while nodes crash.
    SignsCrash,
    /// The same, while links are cut.
    SignsCut,
    /// A hundred nodes and more, of which some crash, and vehicles that roam between all.
    Wide,
    /// Clients that stay where they are subscribe to more while links are cut or stand still.
    News,
    /// The same, while they roam.
    NewsRoaming,
    /// They subscribe while the publisher's node is cut off, and that node crashes before the cut heals.
    NewsRestart,
    /// Publishers roam while they send without a pause, on paths that are long, lose packets and stand
    /// still for moments.
    Talkers,
    /// The same, but their subscribers roam.
    Listeners,
    /// The same, and all roam.
    Convoy,
    /// Publishers roam so between two regions, whose clocks differ by minutes.
    TalkersAbroad,
    /// All roam, often, on good paths, while publishers send without a pause: nothing waits long.
    Hasty,
    /// Many move among many nodes, often and without a pause, while all want what all send and several ways
    /// stand still at once. Nodes are patient, and keep old routes for a second only.
    Rush,
    /// The same, while nodes crash.
    RushCrash,
    /// The same, while links are cut.
    RushCut,
    /// Both, among nodes that wait no longer than by default.
    RushHard,
    /// The same, and sessions have second copies.
    RushCopies,
    /// Nothing fails, in two regions or three.
    RushAbroad,
    /// Nodes crash and links are cut, in two regions or three.
    RushAbroadHard,
    /// Nothing fails; nodes are emptied, and vehicles are steered.
    RushSent,
    /// The same, while nodes crash and links are cut.
    RushSentHard,
    /// Nothing fails, and those who move are the members of a group.
    RushGroups,
    /// The same, while nodes crash and links are cut.
    RushGroupsHard,
    /// Nothing is acknowledged before it has a second copy, while nodes crash and links are cut.
    RushStrict,
    /// The same promise, and a node is lost for good.
    RushLost,
    /// Disks take long, clocks leap, processes stand still, and several start again at once.
    RushMachines,
    /// Two nodes never have a link, and nodes crash.
    RushRelayed,
    /// Nodes are emptied and vehicles steered, in two regions or three.
    RushAbroadSent,
    /// The members of a group move between two regions or three.
    RushAbroadGroups,
    /// Sessions that have second copies move on purpose, while nodes crash and links are cut.
    RushSentCopies,
    /// Sessions that have second copies move between regions, while nodes crash.
    RushAbroadCopies,
    /// A hundred nodes and more in three regions, of which some crash, and vehicles that cross between all.
    WideAbroad,
    /// Vehicles start clean, let their sessions end and change their subscriptions as they move; nothing fails.
    Fickle,
    /// The same, in two regions.
    FickleAbroad,
    /// The same in one, while nodes crash.
    FickleCrash,
    /// While links are cut.
    FickleCut,
    /// While a roadside unit is cut off from all others.
    FickleAlone,
    /// With second copies, while nodes crash and links are cut.
    FickleCopies,
    /// While disks take long, clocks leap, processes stand still, and several start again at once.
    FickleMachines,
    /// While nodes are emptied.
    FickleDrained,
    /// In two regions, while nodes crash and links are cut.
    FickleAbroadHard,
    /// Clients subscribe to retained topics while other nodes change and remove their values.
    Readers,
    /// The same, and some of them roam.
    ReadersRoaming,
    /// They stay, and subscribe while the link to the publisher's node is cut.
    ReadersCut,
    /// They stay, and their node or the publisher's crashes just after SUBSCRIBE.
    ReadersCrash,
    /// A group has an offline member at every node, and one connected member.
    GroupsOffline,
    /// All nodes die together, and their clients with Wills do not return.
    WillsOutage,
    /// Clients with Wills take their open connections over from other nodes, which publish the Wills.
    WillsTakenOver,
    /// Clocks differ by hours or years, messages expire, and vehicles roam and leave retained messages.
    Skewed,
    /// The same without retained messages, while links are cut.
    SkewedCut,
    /// Long faults of every kind overlap, while all clients roam.
    Overlap,
    /// The same with `strict` replicas.
    OverlapStrict,
    /// The same in two regions, without replicas.
    OverlapAbroad,
    /// The same in two regions, with `strict` replicas.
    OverlapAbroadStrict,
}

/// The first seed of families of more than one region. They came later, and no plan of an earlier
/// seed was to change.
pub(crate) const BORDERS: u64 = 1_000_000_000;

/// The first seed of storms, each of which takes as long as ten others.
pub(crate) const STORMS: u64 = 2_000_000_000;

/// The first seed of families in which sessions move on purpose, which came later too.
pub(crate) const SENT: u64 = 3_000_000_000;

/// The first seed of families of groups, and of nodes without a link.
pub(crate) const REACH: u64 = 4_000_000_000;

/// The first seed of vehicles whose messages come by two ways of very different length.
pub(crate) const FETCHED: u64 = 5_000_000_000;

/// The first seed of families in which sessions have second copies.
pub(crate) const COPIES: u64 = 6_000_000_000;

/// The first seed of families in which every write takes long.
pub(crate) const SLOW: u64 = 7_000_000_000;

/// The first seed of families with retained messages.
pub(crate) const SIGNS: u64 = 8_000_000_000;

/// The first seed of wide meshes, each of which takes as long as some hundred others.
pub(crate) const WIDE: u64 = 9_000_000_000;

/// The first seed of families in which clients subscribe while there is trouble.
pub(crate) const NEWS: u64 = 10_000_000_000;

/// The first seed of families in which all that is published comes in order, on bad paths.
pub(crate) const ORDER: u64 = 11_000_000_000;

/// The first seed of those who move often while all is well.
pub(crate) const HASTY: u64 = 12_000_000_000;

/// The first seed of rush hours, each of which takes as long as twenty others.
pub(crate) const RUSH: u64 = 13_000_000_000;

/// The first seed of rush hours with more trouble.
pub(crate) const JAMS: u64 = 14_000_000_000;

/// The first seed of rush hours in which the other things that a mesh does go on too.
pub(crate) const GRIDLOCKS: u64 = 15_000_000_000;

/// The first seed of wide meshes of several regions.
pub(crate) const COUNTRY: u64 = 16_000_000_000;

/// From here on lanes are busy while there is trouble, and leave out what they may.
pub(crate) const BUSY: u64 = 17_000_000_000;

/// The same in further families.
pub(crate) const BUSIER: u64 = 18_000_000_000;

/// The first seed of families with fickle vehicles.
pub(crate) const WHIMS: u64 = 19_000_000_000;

/// From here on a vehicle leaves its group while its last node still gets messages for it.
pub(crate) const LEAVERS: u64 = 19_500_000_000;

/// The first of more seeds in which they come to a node that is cut off.
pub(crate) const STRANDED: u64 = 20_000_000_000;

/// From here on a crash is a power failure, and the promise is `synced`.
pub(crate) const OUTAGES: u64 = 21_000_000_000;

/// The same, but most is promised `buffered`.
pub(crate) const BROWNOUTS: u64 = 22_000_000_000;

/// The first seed of families that subscribe to retained topics. From here on no power fails.
pub(crate) const READERS: u64 = 23_000_000_000;

/// The first seed of groups whose members are offline.
pub(crate) const ABSENCES: u64 = 24_000_000_000;

/// The first seed of Wills whose nodes all die together.
pub(crate) const BLACKOUTS: u64 = 25_000_000_000;

/// The first seed of Wills that a takeover publishes.
pub(crate) const TAKEOVERS: u64 = 26_000_000_000;

/// The first seed of clocks that differ by more than messages live.
pub(crate) const SKEWS: u64 = 27_000_000_000;

/// The first seed of overlapping faults.
pub(crate) const OVERLAPS: u64 = 28_000_000_000;

/// The first seed of the same families with queues that are soon full, and then wait in the store.
pub(crate) const SPILLS: u64 = 29_000_000_000;

/// The first seed of overlapping faults with `strict` replicas in two regions.
pub(crate) const STRICT_BORDERS: u64 = 30_000_000_000;

/// The first seed in which a cut-off node restarts before it hears of new subscriptions.
pub(crate) const RESTARTS: u64 = 31_000_000_000;

/// From here on two owners of a session send the same QoS 2 message.
pub(crate) const TWO_SENDERS: u64 = 32_000_000_000;

impl Family {
    pub(crate) const OVERLAPS: [Self; 4] =
        [Self::Overlap, Self::OverlapStrict, Self::OverlapAbroad, Self::OverlapAbroadStrict];

    /// Every family of nodes that keep their sessions alone.
    pub(crate) const ALL: [Self; 17] = [
        Self::Alive,
        Self::Crash,
        Self::Cut,
        Self::PingPong,
        Self::Forward,
        Self::Publisher,
        Self::Severed,
        Self::Disk,
        Self::Clocks,
        Self::Flapping,
        Self::OneWay,
        Self::Far,
        Self::Restarts,
        Self::Paused,
        Self::Mixed,
        Self::Wills,
        Self::WillsCut,
    ];

    /// Families of more than one region.
    pub(crate) const ACROSS: [Self; 4] =
        [Self::Regions, Self::RegionsCrash, Self::RegionsCut, Self::Migrants];

    /// Families of groups, and of nodes without a link.
    pub(crate) const REACH: [Self; 6] = [
        Self::Groups,
        Self::GroupsCrash,
        Self::GroupsDead,
        Self::GroupsCut,
        Self::Relayed,
        Self::RelayedCrash,
    ];

    /// Families of one vehicle whose messages come by two ways.
    pub(crate) const BY_TWO_WAYS: [Self; 3] = [Self::Fetched, Self::Straight, Self::Late];

    /// Two nodes that never have a link.
    pub(crate) fn apart(self) -> Option<(usize, usize)> {
        [Self::Relayed, Self::RelayedCrash, Self::RushRelayed].contains(&self).then_some((1, 2))
    }

    /// Families in which sessions move on purpose.
    pub(crate) const SENT: [Self; 5] =
        [Self::Drained, Self::DrainedHard, Self::Steered, Self::SteeredHard, Self::Forgotten];

    /// Whether there is more than one region.
    pub(crate) fn has_borders(self) -> bool {
        Self::ACROSS.contains(&self)
            || [Self::GroupsCut, Self::TalkersAbroad, Self::RushAbroad, Self::RushAbroadHard]
                .contains(&self)
            || [
                Self::RushAbroadSent,
                Self::RushAbroadGroups,
                Self::RushAbroadCopies,
                Self::WideAbroad,
                Self::OverlapAbroad,
                Self::OverlapAbroadStrict,
                Self::FickleAbroad,
                Self::FickleAbroadHard,
            ]
            .contains(&self)
    }

    /// Whether there is a group of a shared subscription.
    pub(crate) fn has_group(self) -> bool {
        [Self::Groups, Self::GroupsCrash, Self::GroupsDead, Self::GroupsCut].contains(&self)
            || [Self::RushGroups, Self::RushGroupsHard, Self::RushAbroadGroups].contains(&self)
            || self == Self::GroupsOffline
    }

    /// Families in which sessions have second copies.
    pub(crate) const OF_COPIES: [Self; 2] = [Self::Copies, Self::Lost];

    /// Families in which every write takes long.
    pub(crate) const SLOW: [Self; 2] = [Self::Slow, Self::SlowForgotten];

    /// Families with retained messages.
    pub(crate) const OF_SIGNS: [Self; 3] = [Self::Signs, Self::SignsCrash, Self::SignsCut];

    /// Families in which all that is published comes in order, on bad paths.
    pub(crate) const OF_ORDER: [Self; 4] =
        [Self::Talkers, Self::Listeners, Self::Convoy, Self::TalkersAbroad];

    /// Rush hours with more trouble.
    const JAMS: [Self; 6] = [
        Self::RushCrash,
        Self::RushCut,
        Self::RushHard,
        Self::RushCopies,
        Self::RushAbroad,
        Self::RushAbroadHard,
    ];

    /// Rush hours in which the other things that a mesh does go on too.
    const GRIDLOCKS: [Self; 12] = [
        Self::RushSent,
        Self::RushSentHard,
        Self::RushGroups,
        Self::RushGroupsHard,
        Self::RushStrict,
        Self::RushLost,
        Self::RushMachines,
        Self::RushRelayed,
        Self::RushAbroadSent,
        Self::RushAbroadGroups,
        Self::RushSentCopies,
        Self::RushAbroadCopies,
    ];

    /// Those that are run with busy lanes, too. An owner whose word is left out is as one out of reach.
    const BUSY: [Self; 8] = [
        Self::Mixed,
        Self::Severed,
        Self::SignsCut,
        Self::RushHard,
        Self::RushCopies,
        Self::RushAbroadHard,
        Self::RushSentHard,
        Self::RushLost,
    ];

    const BUSIER: [Self; 10] = [
        Self::RushStrict,
        Self::RushSentCopies,
        Self::RushAbroadCopies,
        Self::RushMachines,
        Self::Lost,
        Self::WillsCut,
        Self::Forgotten,
        Self::NewsRoaming,
        Self::Paused,
        Self::SlowForgotten,
    ];

    /// Families with fickle vehicles.
    pub(crate) const FICKLE: [Self; 9] = [
        Self::Fickle,
        Self::FickleAbroad,
        Self::FickleCrash,
        Self::FickleCut,
        Self::FickleAlone,
        Self::FickleCopies,
        Self::FickleMachines,
        Self::FickleDrained,
        Self::FickleAbroadHard,
    ];

    /// Families that subscribe to retained topics.
    pub(crate) const OF_READERS: [Self; 4] =
        [Self::Readers, Self::ReadersRoaming, Self::ReadersCut, Self::ReadersCrash];

    /// Families whose messages expire, later than a run ends.
    pub(crate) const SKEWED: [Self; 2] = [Self::Skewed, Self::SkewedCut];

    /// Whether its plan is one of [`one_broker`](crate::one_broker).
    pub(crate) fn is_of_one_broker(self) -> bool {
        Self::OF_READERS.contains(&self)
            || [Self::GroupsOffline, Self::WillsOutage, Self::WillsTakenOver].contains(&self)
    }

    /// Whether there are a hundred nodes and more.
    pub(crate) fn is_wide(self) -> bool {
        self == Self::Wide || self == Self::WideAbroad
    }

    /// Whether it is a rush hour.
    pub(crate) fn is_rush(self) -> bool {
        self == Self::Rush || Self::JAMS.contains(&self) || Self::GRIDLOCKS.contains(&self)
    }

    /// The family of a seed.
    pub(crate) fn of(seed: u64) -> Self {
        let seed = seed % TOPOLOGY_SEEDS;
        let families = Self::around(seed);
        families[(seed % families.len() as u64) as usize]
    }

    /// The families that the seeds near this one take in turn.
    pub(crate) fn around(seed: u64) -> &'static [Self] {
        match seed % TOPOLOGY_SEEDS {
            TWO_SENDERS.. => &Self::OVERLAPS[..2],
            RESTARTS.. => &[Self::NewsRestart],
            STRICT_BORDERS.. => &Self::OVERLAPS[3..],
            OVERLAPS.. => &Self::OVERLAPS[..3],
            SKEWS.. => &Self::SKEWED[..],
            TAKEOVERS.. => &[Self::WillsTakenOver],
            BLACKOUTS.. => &[Self::WillsOutage],
            ABSENCES.. => &[Self::GroupsOffline],
            READERS.. => &Self::OF_READERS[..],
            BROWNOUTS.. => &power::BUFFERED[..],
            OUTAGES.. => &power::FAMILIES[..],
            STRANDED.. => &[Self::FickleAlone],
            LEAVERS.. => &[Self::Fickle],
            WHIMS.. => &Self::FICKLE[..],
            BUSIER.. => &Self::BUSIER[..],
            BUSY.. => &Self::BUSY[..],
            COUNTRY.. => &[Self::WideAbroad],
            GRIDLOCKS.. => &Self::GRIDLOCKS[..],
            JAMS.. => &Self::JAMS[..],
            RUSH.. => &[Self::Rush][..],
            HASTY.. => &[Self::Hasty][..],
            ORDER.. => &Self::OF_ORDER[..],
            NEWS.. => &[Self::News, Self::NewsRoaming],
            WIDE.. => &[Self::Wide],
            SIGNS.. => &Self::OF_SIGNS[..],
            SLOW.. => &Self::SLOW[..],
            COPIES.. => &Self::OF_COPIES[..],
            FETCHED.. => &Self::BY_TWO_WAYS[..],
            REACH.. => &Self::REACH[..],
            SENT.. => &Self::SENT[..],
            STORMS.. => &[Self::Storm],
            BORDERS.. => &Self::ACROSS[..],
            _ => &Self::ALL[..],
        }
    }

    /// Whether vehicles ask to be sent to the nearest node.
    pub(crate) fn is_steered(self) -> bool {
        [
            Self::Steered,
            Self::SteeredHard,
            Self::RushSent,
            Self::RushSentHard,
            Self::RushSentCopies,
            Self::RushAbroadSent,
        ]
        .contains(&self)
    }

    /// Whether vehicles leave Wills.
    pub(crate) fn has_wills(self) -> bool {
        [Self::Wills, Self::WillsCut, Self::WillsOutage, Self::WillsTakenOver].contains(&self)
    }

    /// What nodes do with the Will of a connection that another node takes over.
    pub(crate) fn takeover_will(self) -> TakeoverWill {
        if self == Self::WillsTakenOver { TakeoverWill::Publish } else { TakeoverWill::Suppress }
    }

    /// Whether a node is lost for good.
    pub(crate) fn loses_a_node(self) -> bool {
        self == Self::Lost || self == Self::RushLost
    }

    /// How well sessions are kept.
    pub(crate) fn copying(self) -> Copying {
        if [Self::Copies, Self::RushCopies, Self::RushSentCopies, Self::RushAbroadCopies]
            .contains(&self)
            || self == Self::FickleCopies
        {
            Copying::Available
        } else if self.loses_a_node()
            || [Self::RushStrict, Self::OverlapStrict, Self::OverlapAbroadStrict].contains(&self)
        {
            Copying::Strict
        } else {
            Copying::Alone
        }
    }

    /// How long nodes wait for each other.
    pub(crate) fn waits(self) -> Waits {
        let usual = [Self::RushHard, Self::RushSentHard].contains(&self)
            || self.copying() != Copying::Alone;
        if Self::OF_ORDER.contains(&self) {
            return Waits::ORDERLY;
        }
        if self.is_rush() && !usual { Waits::PATIENT } else { Waits::USUAL }
    }

    /// How long trouble lasts: with Wills, a node is to be found dead, and they wait for that.
    pub(crate) fn trouble(self) -> u64 {
        let long = [Self::Forgotten, Self::SlowForgotten, Self::GroupsDead].contains(&self)
            || self.has_wills()
            || Self::OVERLAPS.contains(&self);
        if long { 45 * SECOND } else { TROUBLE }
    }

    /// Whether only clients cause trouble.
    pub(crate) fn is_fault_free(self) -> bool {
        matches!(
            self,
            Self::Alive
                | Self::PingPong
                | Self::Hasty
                | Self::Publisher
                | Self::Clocks
                | Self::Regions
                | Self::Drained
                | Self::Steered
                | Self::Groups
                | Self::Migrants
                | Self::Relayed
                | Self::Signs
                | Self::Fickle
                | Self::FickleAbroad
                | Self::Readers
                | Self::ReadersRoaming
                | Self::GroupsOffline
                | Self::WillsTakenOver
                | Self::Skewed
        )
    }

    /// Whether messages come in order however close to a handover they are sent.
    pub(crate) fn is_in_order(self) -> bool {
        self.is_fault_free()
            || [Self::Far, Self::Fetched, Self::Straight, Self::Rush, Self::RushAbroad]
                .contains(&self)
            || [Self::RushSent, Self::RushAbroadSent].contains(&self)
            || Self::OF_ORDER.contains(&self)
    }

    /// Whether a node may lose its links to all who know of a session. Session Present 0 is then judged
    /// case by case (`world/presence.rs`); in other families it is always wrong.
    pub(crate) fn is_long_out_of_reach(self) -> bool {
        matches!(self, Self::Severed | Self::Mixed | Self::FickleAlone)
            || Self::OVERLAPS.contains(&self)
    }
}
