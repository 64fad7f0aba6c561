//! Wraps foca with a timer queue, without I/O or blocking.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroU32, NonZeroUsize};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use foca::{
    AccumulatingRuntime, Codec as _, Config, Foca, Header, Member, NoCustomBroadcast,
    OwnedNotification, PostcardCodec, State, Timer,
};
use rand::SeedableRng;
use rand::rngs::StdRng;
use verge_model::{Incarnation, Millis, NodeKey};

use super::identity::Identity;
use crate::limits::SWIM_PACKET_BYTES_MAX;

/// Suspicion lasts at least this long: a roadside unit's cellular link may pause for seconds, and a
/// session moves by claim, not because a node is declared down.
const SUSPICION_MIN: Duration = Duration::from_secs(5);

/// Each piece of news is sent at least this often: the preset's few times, in a mesh of a few nodes, let
/// a suspect miss that it is one.
const TRANSMISSIONS_MIN: NonZeroU8 = NonZeroU8::new(10).expect("ten is not zero");

/// What happened to members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SwimEvent {
    Up(Identity),
    Down(Identity),
    /// A member has a new identity; whether it is up is said separately, if that changed.
    Renamed(Identity),
    /// This node was declared down and is back.
    Rejoined,
    /// This node left.
    Left,
}

pub(crate) struct Swim {
    foca: Foca<Identity, PostcardCodec, StdRng, NoCustomBroadcast>,
    runtime: AccumulatingRuntime<Identity>,
    timers: BTreeMap<Millis, Vec<Timer<Identity>>>,
    /// Whether it takes part. A node that begins, or was declared down and comes back, does not until it
    /// hears from a member by its new identity, and probes nobody.
    takes_part: bool,
    /// The size the configuration was made for.
    sized_for: usize,
    errors: u64,
}

impl Swim {
    pub(crate) fn new(identity: Identity, seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Self {
            foca: Foca::new(identity, config(1), rng, PostcardCodec),
            runtime: AccumulatingRuntime::new(),
            timers: BTreeMap::new(),
            takes_part: false,
            sized_for: 1,
            errors: 0,
        }
    }

    /// Forgets all members, and takes an identity that outranks the one that they have declared down.
    pub(crate) fn restart(&mut self, seed: u64) {
        let own = self.foca.identity();
        let next = Identity { renewal: own.renewal.saturating_add(1), ..own.clone() };
        *self = Self { errors: self.errors, ..Self::new(next, seed) };
    }

    pub(crate) fn handle_data(&mut self, data: &[u8], now: Millis) {
        let result = self.foca.handle_data(data, &mut self.runtime);
        self.after(result, now);
    }

    pub(crate) fn handle_timeout(&mut self, now: Millis) {
        let mut due = Vec::new();
        while let Some(first) = self.timers.first_entry() {
            if *first.key() > now {
                break;
            }
            due.extend(first.remove());
        }
        // Late timers are handled in foca's own order, whenever they were due.
        due.sort();
        for timer in due {
            if self.is_refuted(&timer) {
                continue;
            }
            let result = self.foca.handle_timer(timer, &mut self.runtime);
            self.after(result, now);
        }
    }

    /// Whether a timer is for a suspicion that was refuted. foca 2.0 changes nothing then, and yet tells the
    /// member that it was declared down.
    fn is_refuted(&self, timer: &Timer<Identity>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return false };
        let mut members = self.foca.iter_membership_state();
        let known = members.find(|member| member.id().node_id == member_id.node_id);
        known.is_some_and(|known| known.id() != member_id || known.incarnation() != *incarnation)
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.timers.first_key_value().map(|(due, _)| *due)
    }

    /// Asks a node to take this one in.
    pub(crate) fn announce(&mut self, to: Identity, now: Millis) {
        let result = self.foca.announce(to, &mut self.runtime);
        self.after(result, now);
    }

    /// Someone suspects this node, which refutes it; or says that it is down, and it takes a new identity.
    ///
    /// `update` may speak of this node only; what it says of others is not believed.
    pub(crate) fn refute(&mut self, update: &[u8], now: Millis) {
        let Ok(update) = postcard::from_bytes::<Member<Identity>>(update) else {
            self.errors += 1;
            return;
        };
        if update.id() == self.foca.identity() && update.state() != State::Alive {
            let result = self.foca.apply_many(std::iter::once(update), false, &mut self.runtime);
            self.after(result, now);
        }
    }

    /// Members under suspicion, and what to tell them of it.
    pub(crate) fn suspects(&self) -> Vec<(NodeKey, Bytes)> {
        self.foca
            .iter_membership_state()
            .filter(|member| member.state() == State::Suspect)
            .map(|member| (member.id().node_id.key(), encode(member)))
            .collect()
    }

    /// A member said itself that it leaves, or did not answer when it was said to be down.
    pub(crate) fn declare_down(&mut self, identity: Identity, now: Millis) {
        let down = std::iter::once(Member::down(identity));
        let result = self.foca.apply_many(down, true, &mut self.runtime);
        self.after(result, now);
    }

    pub(crate) fn leave(&mut self, now: Millis) {
        let result = self.foca.leave_cluster(&mut self.runtime);
        self.after(result, now);
    }

    /// Peers know a later incarnation of this node: their knowledge would win for ever.
    pub(crate) fn outrank(&mut self, incarnation: Incarnation, now: Millis) {
        let own = self.foca.identity();
        if own.incarnation > incarnation {
            return;
        }
        let next = Identity { incarnation: incarnation.saturating_add(1), ..own.clone() };
        let result = self.foca.change_identity(next, &mut self.runtime);
        self.takes_part = false;
        self.after(result, now);
    }

    /// Takes a new identity with another address, which members learn by gossip.
    pub(crate) fn move_to(&mut self, addr: SocketAddr, now: Millis) {
        let own = self.foca.identity();
        let next = Identity { addr, renewal: own.renewal.saturating_add(1), ..own.clone() };
        let result = self.foca.change_identity(next, &mut self.runtime);
        self.takes_part = false;
        self.after(result, now);
    }

    pub(crate) fn poll_event(&mut self) -> Option<SwimEvent> {
        loop {
            return Some(match self.runtime.to_notify()? {
                OwnedNotification::MemberUp(identity) => SwimEvent::Up(identity),
                OwnedNotification::MemberDown(identity) => SwimEvent::Down(identity),
                OwnedNotification::Rename(_, identity) => SwimEvent::Renamed(identity),
                OwnedNotification::Rejoin(_) => {
                    self.takes_part = false;
                    SwimEvent::Rejoined
                }
                OwnedNotification::Defunct => SwimEvent::Left,
                OwnedNotification::Active => {
                    self.takes_part = true;
                    continue;
                }
                OwnedNotification::Idle => {
                    self.takes_part = false;
                    continue;
                }
            });
        }
    }

    pub(crate) fn poll_packet(&mut self) -> Option<(Identity, Bytes)> {
        self.runtime.to_send()
    }

    pub(crate) fn identity(&self) -> &Identity {
        self.foca.identity()
    }

    /// Members up or suspected.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Identity> {
        self.foca.iter_members().map(Member::id)
    }

    /// Whether members are probed.
    pub(crate) fn takes_part(&self) -> bool {
        self.takes_part
    }

    /// Packets that were refused.
    pub(crate) fn errors(&self) -> u64 {
        self.errors
    }

    fn after(&mut self, result: Result<(), foca::Error>, now: Millis) {
        if let Err(error) = result {
            self.errors += 1;
            tracing::debug!(%error, "membership packet refused");
        }
        while let Some((after, timer)) = self.runtime.to_schedule() {
            self.timers.entry(now + after).or_default().push(timer);
        }
        let size = self.foca.num_members() + 1;
        // Sizes follow the mesh by fifths, so that one node that flaps changes nothing.
        if size.abs_diff(self.sized_for) * 5 > self.sized_for {
            self.sized_for = size;
            if let Err(error) = self.foca.set_config(config(size)) {
                tracing::warn!(%error, "membership configuration refused");
            }
        }
    }
}

/// A packet as foca writes it: a header, and the number of updates before them if there are any.
pub(crate) struct Packet<'a> {
    sender: NodeKey,
    header: &'a [u8],
    updates: Vec<Member<Identity>>,
}

impl<'a> Packet<'a> {
    /// `None` for what foca will refuse.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = bytes;
        let Header::<Identity> { src, .. } = PostcardCodec.decode_header(&mut rest).ok()?;
        let header = &bytes[..bytes.len() - rest.len()];
        let count = rest.try_get_u16().unwrap_or(0);
        let updates = (0..count).map(|_| PostcardCodec.decode_member(&mut rest).ok());
        let updates = updates.collect::<Option<_>>()?;
        Some(Self { sender: src.node_id.key(), header, updates })
    }

    pub(crate) fn sender(&self) -> NodeKey {
        self.sender
    }

    /// The packet without the deaths that are doubted; `None` if none is. `doubts` is given who is said to be
    /// down, and what to tell them of it.
    pub(crate) fn without_deaths(
        mut self,
        mut doubts: impl FnMut(&Identity, Bytes) -> bool,
    ) -> Option<Vec<u8>> {
        let before = self.updates.len();
        self.updates.retain(|it| it.state() != State::Down || !doubts(it.id(), encode(it)));
        if self.updates.len() == before {
            return None;
        }
        let mut bytes = self.header.to_vec();
        bytes.put_u16(u16::try_from(self.updates.len()).expect("there are fewer than before"));
        self.updates.iter().for_each(|update| bytes.extend(encode(update)));
        Some(bytes)
    }
}

fn encode(update: &Member<Identity>) -> Bytes {
    postcard::to_stdvec(update).expect("an update is plain data").into()
}

fn config(size: usize) -> Config {
    let size = u32::try_from(size).unwrap_or(u32::MAX);
    let mut config = Config::new_lan(NonZeroU32::new(size).unwrap_or(NonZeroU32::MIN));
    config.suspect_to_down_after = config.suspect_to_down_after.max(SUSPICION_MIN);
    config.max_transmissions = config.max_transmissions.max(TRANSMISSIONS_MIN);
    // Memory is bound by names, of which a mesh has few: a dead node's last identity is kept.
    config.remove_down_after = None;
    config.max_packet_size =
        NonZeroUsize::new(SWIM_PACKET_BYTES_MAX).expect("the constant is not zero");
    config
}
