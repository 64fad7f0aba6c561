//! The registry entry of one session: its owner (the greatest ownership epoch wins, never a clock),
//! its subscriptions (an add-wins set) and its open log segments.

mod encoding;
pub(crate) mod selectors;
pub(crate) mod tombstones;

use std::collections::BTreeMap;

use crdts::{CmRDT, CvRDT, LWWReg, Orswot, ResetRemove};
use serde::{Deserialize, Serialize};
use verge_model::{Claim, Mutation, NodeKey, UnixMillis};

use self::selectors::is_selector;
use self::tombstones::{Tombstones, is_tombstone};
use super::abroad::ANYWHERE;
use crate::limits::{
    ENTRY_BYTES_MAX, ENTRY_DRAINED_KEPT, ENTRY_FRAGMENTS_MAX, ENTRY_SUBSCRIPTIONS_MAX,
};

/// Claims of logs that are over in a set's clock, after which its owner starts a new generation.
const CLOCK_CLAIMS_MAX: usize = 32;

/// A drained pseudo-segment that marks a session whose client has no realm. As the greatest claim it is
/// never forgotten, by earlier versions either.
const WITHOUT_REALM: Claim = Claim { epoch: encoding::COUNTER_MAX, node: NodeKey(0) };

/// What a session's homes know of it.
#[derive(Debug, Clone, PartialEq)]
pub struct RegistryEntry {
    /// How the owner owns; its marker is the owner's claim.
    pub owner: LWWReg<Owner, Claim>,
    /// The claim under which [`RegistryEntry::subscriptions`] was begun: by a clean start, or since its clock had
    /// grown long. Of an earlier generation only that is kept which was subscribed to unknown to this one.
    pub generation: Claim,
    /// The session's subscriptions. Its dots are (claim, count).
    pub subscriptions: Orswot<SubscriptionEntry, Claim>,
    /// Logs of the session that exist or existed, by the claim they were written under.
    pub fragments: BTreeMap<Claim, FragmentState>,
}

/// What is said of an owner beside its claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Owner {
    /// The claim came from a clean start: the logs that it knew of are discarded, not imported.
    pub clean: bool,
}

/// One subscription of a session, enough to serve it where its owner cannot be reached.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SubscriptionEntry {
    pub filter: String,
    /// Maximum QoS.
    pub qos: u8,
    pub no_local: bool,
    pub retain_as_published: bool,
    /// Retain Handling; with 4 added, the subscription was made on a stream other than the control
    /// stream.
    pub retain_handling: u8,
    /// Subscription Identifier.
    pub id: Option<u32>,
}

/// What became of a log. The greater state wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FragmentState {
    /// It may hold what no later owner has.
    Open,
    /// A later owner has all of it durably.
    Drained,
}

/// Why an entry is not accepted; nothing changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// It has more than [`ENTRY_SUBSCRIPTIONS_MAX`] subscriptions.
    #[error("{0} subscriptions, more than {ENTRY_SUBSCRIPTIONS_MAX}")]
    Subscriptions(usize),
    /// It has more than [`ENTRY_FRAGMENTS_MAX`] fragments.
    #[error("{0} log segments, more than {ENTRY_FRAGMENTS_MAX}")]
    Fragments(usize),
    /// It takes more than [`ENTRY_BYTES_MAX`] bytes.
    #[error("{0} bytes, more than {ENTRY_BYTES_MAX}")]
    Bytes(usize),
    /// Its bytes are no entry, or not the canonical ones.
    #[error("not a canonical registry entry: {0}")]
    Malformed(&'static str),
    /// It and what is known contradict each other: one claim or dot stands for two things.
    #[error("it contradicts what is known: {0}")]
    Contradiction(&'static str),
}

impl RegistryEntry {
    /// The entry of a session whose first owner claims it. It has seen no subscriptions and takes none away, even
    /// if it starts `clean`.
    #[must_use]
    pub fn new(claim: Claim, clean: bool) -> Self {
        Self {
            owner: LWWReg { val: Owner { clean }, marker: claim },
            generation: Claim::default(),
            subscriptions: Orswot::new(),
            fragments: BTreeMap::from([(claim, FragmentState::Open)]),
        }
    }

    /// Records a claim and the log that will be written under it. With `clean`, subscriptions are
    /// begun anew; older fragments stay open until the claimant has seen to them.
    pub fn claim(&mut self, claim: Claim, clean: bool) {
        self.owner.update(Owner { clean }, claim);
        self.fragments.entry(claim).or_insert(FragmentState::Open);
        if clean && claim > self.generation {
            self.generation = claim;
            self.subscriptions = Orswot::new();
        }
        self.forget_drained();
        self.keep_bounded();
    }

    /// Records a subscription made under `claim`; it replaces one with the same filter.
    pub fn subscribe(&mut self, claim: Claim, subscription: SubscriptionEntry) {
        let filter = subscription.filter.clone();
        self.change(claim, BTreeMap::from([(filter, Some(subscription))]));
    }

    /// Records what is subscribed to under `claim` for each of these filters, or that nothing is.
    /// The entry is looked through once, however many there are.
    pub fn change(&mut self, claim: Claim, changes: BTreeMap<String, Option<SubscriptionEntry>>) {
        self.change_at(claim, changes, UnixMillis(0));
    }

    /// The same, with the time that orders them against tombstones.
    pub fn change_at(
        &mut self,
        claim: Claim,
        changes: BTreeMap<String, Option<SubscriptionEntry>>,
        at: UnixMillis,
    ) {
        let mut held: BTreeMap<String, Vec<SubscriptionEntry>> = BTreeMap::new();
        for known in self.subscriptions.iter() {
            if changes.contains_key(&known.val.filter) {
                held.entry(known.val.filter.clone()).or_default().push(known.val.clone());
            }
        }
        // A new dot for a subscription that stands would bring it back where it has been removed since.
        let standing = self.standing_beside_tombstones(&held);
        for (filter, wanted) in changes {
            let held = held.remove(&filter).unwrap_or_default();
            let sole = standing.get(&filter).or(held.first().filter(|_| held.len() == 1));
            if wanted.is_some() && wanted.as_ref() == sole {
                continue;
            }
            for known in held {
                self.remove(known);
            }
            if let Some(subscription) = wanted {
                self.add(claim, subscription, at);
            }
        }
        let clock = self.subscriptions.clock();
        let closed = clock.dots.keys().filter(|log| !self.is_open(**log)).count();
        if closed > CLOCK_CLAIMS_MAX && claim > self.generation {
            self.generation = claim;
            self.restate(claim);
            self.subscriptions =
                only(self.subscriptions.clone(), |log| log == claim || self.is_open(log));
        }
    }

    /// Records all subscriptions anew, as made under `claim`.
    fn restate(&mut self, claim: Claim) {
        let selectors = self.selectors().into_iter().map(selectors::SelectorEntry::into_member);
        let kept = self.subscriptions().into_values().chain(selectors);
        let all: Vec<_> = self.subscriptions.iter().map(|held| held.val.clone()).collect();
        all.into_iter().for_each(|subscription| self.remove(subscription));
        kept.for_each(|subscription| self.add(claim, subscription, UnixMillis(0)));
    }

    /// Records that a filter is not subscribed to any more.
    pub fn unsubscribe(&mut self, filter: &str) {
        self.change(self.owner.marker, BTreeMap::from([(filter.to_owned(), None)]));
    }

    /// Records that a later owner has all of a log.
    pub fn mark_drained(&mut self, fragment: Claim) {
        self.fragments.insert(fragment, FragmentState::Drained);
        self.keep_bounded();
    }

    /// Records that the session was begun while not all could be asked for an older one. Homes of all regions
    /// are told of it then, as if it had had a log in each, and who has the older one hears of it.
    pub fn begun_unasked(&mut self) {
        self.mark_drained(ANYWHERE);
    }

    /// Whether it was [begun so](Self::begun_unasked), and knows of no session before it or beside it.
    #[must_use]
    pub fn is_unasked(&self) -> bool {
        let mut logs = self.logs();
        logs.next() == Some(ANYWHERE) && logs.all(|log| log.node == self.owner.marker.node)
    }

    /// Records that a version with realms began the session for a client that has none. Earlier versions
    /// used the same key for mounted clients.
    pub fn mark_without_realm(&mut self) {
        self.mark_drained(WITHOUT_REALM);
    }

    /// Whether it is [marked so](Self::mark_without_realm).
    #[must_use]
    pub fn is_without_realm(&self) -> bool {
        self.fragments.contains_key(&WITHOUT_REALM)
    }

    /// The log segments that it knows of, open or not, oldest first.
    pub fn logs(&self) -> impl Iterator<Item = Claim> {
        self.fragments.keys().copied().filter(|log| *log != WITHOUT_REALM)
    }

    /// Records that the session ended: nobody owes it anything, and its entry may be forgotten.
    pub fn end(&mut self) {
        for state in self.fragments.values_mut() {
            *state = FragmentState::Drained;
        }
    }

    /// Records that it ended at the owner of this claim, who cannot speak for later ones.
    pub fn end_under(&mut self, claim: Claim) {
        self.fragments.range_mut(..=claim).for_each(|(_, state)| *state = FragmentState::Drained);
    }

    /// Records that the owner's session is a new one in the place of one that has ended.
    pub fn begin_anew(&mut self) {
        self.generation = self.owner.marker;
        self.subscriptions = Orswot::new();
    }

    /// Whether a log is of a session that was known to be over when this one began.
    #[must_use]
    pub fn has_outlived(&self, log: Claim) -> bool {
        log < self.generation && self.fragments.get(&log) == Some(&FragmentState::Drained)
    }

    /// Whether a log may hold what no later owner has.
    #[must_use]
    pub fn is_open(&self, log: Claim) -> bool {
        self.fragments.get(&log) == Some(&FragmentState::Open)
    }

    /// Whether every log of the session is drained, the owner's too.
    #[must_use]
    pub fn is_ended(&self) -> bool {
        self.open_fragments().next().is_none()
    }

    /// Takes in what another replica knows.
    ///
    /// # Errors
    /// The two contradict each other; `self` is unchanged.
    pub fn merge(&mut self, mut other: Self) -> Result<(), EntryError> {
        self.owner
            .validate_merge(&other.owner)
            .map_err(|_| EntryError::Contradiction("one epoch, two owners"))?;
        if self.generation == other.generation {
            self.subscriptions
                .validate_merge(&other.subscriptions)
                .map_err(|_| EntryError::Contradiction("one dot, two subscriptions"))?;
            self.subscriptions.merge(other.subscriptions);
        } else {
            if self.generation < other.generation {
                std::mem::swap(self, &mut other);
            }
            let unseen = only(other.subscriptions.clone(), |log| self.carries(&other, log));
            // An earlier Verge gave dots again in each generation.
            if self.subscriptions.validate_merge(&unseen).is_ok() {
                self.subscriptions.merge(unseen);
            }
        }
        self.owner.merge(other.owner);
        for (claim, state) in other.fragments {
            let held = self.fragments.entry(claim).or_insert(state);
            *held = state.max(*held);
        }
        self.forget_drained();
        self.keep_bounded();
        Ok(())
    }

    /// Whether what was subscribed to under a log, in an earlier generation, still counts: the log is not known
    /// to be over, and so may be of an owner that could not be heard when this generation began.
    fn carries(&self, earlier: &Self, log: Claim) -> bool {
        let mut drained = self.fragments.keys().filter(|known| !self.is_open(**known));
        let may_be_forgotten = drained.clone().count() >= ENTRY_DRAINED_KEPT
            && drained.next().is_some_and(|oldest| log < *oldest);
        self.fragments.get(&log) != Some(&FragmentState::Drained)
            && (!may_be_forgotten || earlier.fragments.contains_key(&ANYWHERE))
            && !Mutation::UnseenSubscriptionsLost.is_on()
    }

    /// An entry beyond the bound would be refused, and every later word of its session with it. The oldest logs
    /// are mostly over, of which some home has not heard; one that is not reminds the owner of itself.
    fn keep_bounded(&mut self) {
        while self.fragments.len() > ENTRY_FRAGMENTS_MAX {
            self.fragments.pop_first();
        }
    }

    /// The greatest claim: who owns the session.
    #[must_use]
    pub fn owner_claim(&self) -> Claim {
        self.owner.marker
    }

    /// The node that owns the session.
    #[must_use]
    pub fn owner_node(&self) -> NodeKey {
        self.owner.marker.node
    }

    /// Logs that may hold what the owner does not have, oldest first; its own is among them.
    pub fn open_fragments(&self) -> impl Iterator<Item = Claim> {
        self.fragments
            .iter()
            .filter(|(_, state)| **state == FragmentState::Open)
            .map(|(claim, _)| *claim)
    }

    /// Whether the session wants anything.
    #[must_use]
    pub fn has_subscriptions(&self) -> bool {
        !self.subscriptions().is_empty()
    }

    /// The subscriptions by filter. Where two owners of a split subscribed to one filter with
    /// different options, the later claim's stand.
    #[must_use]
    pub fn subscriptions(&self) -> BTreeMap<String, SubscriptionEntry> {
        let mut newest: BTreeMap<String, (Option<Claim>, SubscriptionEntry)> = BTreeMap::new();
        let tombstones = Tombstones::of(self);
        for held in self.subscriptions.iter().filter(|it| {
            !is_tombstone(it.val) && !is_selector(it.val) && !tombstones.hide(it.val, &it.rm_clock)
        }) {
            let rank = (held.rm_clock.dots.keys().next_back().copied(), held.val.clone());
            match newest.get_mut(&held.val.filter) {
                Some(best) if *best >= rank => {}
                Some(best) => *best = rank,
                None => {
                    newest.insert(held.val.filter.clone(), rank);
                }
            }
        }
        newest.into_iter().map(|(filter, (_, subscription))| (filter, subscription)).collect()
    }

    fn add(&mut self, claim: Claim, subscription: SubscriptionEntry, at: UnixMillis) {
        let mut context = self.subscriptions.read_ctx().derive_add_ctx(claim);
        context.dot.counter = context.dot.counter.max(at.0.min(encoding::COUNTER_MAX / 2));
        let operation = self.subscriptions.add(subscription, context);
        self.subscriptions.apply(operation);
    }

    fn remove(&mut self, subscription: SubscriptionEntry) {
        let context = self.subscriptions.contains(&subscription).derive_rm_ctx();
        let operation = self.subscriptions.rm(subscription, context);
        self.subscriptions.apply(operation);
    }

    /// Keeps the latest drained fragments. One forgotten too early and reported open again is
    /// asked for once more and found empty.
    fn forget_drained(&mut self) {
        let drained: Vec<Claim> = self
            .fragments
            .iter()
            .filter(|(_, state)| **state == FragmentState::Drained)
            .map(|(claim, _)| *claim)
            .collect();
        let excess = drained.len().saturating_sub(ENTRY_DRAINED_KEPT);
        for claim in &drained[..excess] {
            self.fragments.remove(claim);
        }
    }
}

/// Of a set, what was done under some logs, as if nothing had been under any other.
fn only(
    mut set: Orswot<SubscriptionEntry, Claim>,
    counts: impl Fn(Claim) -> bool,
) -> Orswot<SubscriptionEntry, Claim> {
    let mut others = set.clock();
    others.dots.retain(|log, _| !counts(*log));
    set.reset_remove(&others);
    set
}

#[cfg(test)]
mod tests;
