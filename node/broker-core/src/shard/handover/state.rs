//! A session's state while it moves between nodes. It is boxed, because most sessions never move.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;

use rustc_hash::{FxBuildHasher, FxHashSet};
use verge_mesh_proto::handover::{Cursor, Import, ImportConfig};
use verge_model::{Claim, MessageId, Millis, Mutation, Now};
use verge_mqtt_proto::matches;

use crate::router::parts::FilterParts;
use crate::shard::handover::completed::Completed;
use crate::shard::handover::doubt::Doubt;
use crate::shard::handover::intent::Question;
use crate::shard::handover::qos2_ids::Received;
use crate::shard::handover::reorder::Straight;
use crate::shard::registry::roaming_token::Unproven;
use crate::shard::replication::recovery_request::Search;

/// Most messages a session remembers as seen while fragments of it are being merged. Beyond it a
/// message that comes by two ways is delivered twice, and counted.
const SEEN_MAX: usize = 262_144;

/// What a session keeps while logs of it are on their way. To be read as [`Moves`], which says that
/// there is nothing if nothing is kept.
#[derive(Debug, Default)]
pub(crate) struct Moving(Option<Box<Moves>>);

/// What is on its way.
#[derive(Debug)]
pub(crate) struct Moves {
    /// The log whose header says what the session is. Until it came, or is given up, no connection
    /// is served.
    pub(crate) claiming: Option<Claim>,
    /// Whether a later owner than that had the session, and left the word to it.
    pub(crate) passed_on: bool,
    /// Whether the session's homes say that it has ended: it is not served without the word of its last owner.
    pub(crate) has_ended: bool,
    /// A greater claim than ours, whose owner has not come for our log yet.
    pub(crate) superseded: Option<Claim>,
    /// Whether the node was away since it last served the session: its client may have been served
    /// elsewhere meanwhile, which the session's homes know.
    pub(crate) unconfirmed: bool,
    /// When whoever is to come for our log is reminded, and the wait before the next time.
    pub(crate) reminder: Option<(Millis, Duration)>,
    /// Whether the session's homes are still to say who had it last.
    pub(crate) homes: Homes,
    /// Older logs being pulled, by the claim they were written under. Boxed: mostly there is one, and a map has room
    /// for eleven.
    pub(crate) fragments: BTreeMap<Claim, Box<Fragment>>,
    /// Batches under way with parts of older logs. What is in flight is not told again before them:
    /// the next incarnation must know which ids the client was told of.
    pub(crate) storing: u32,
    /// When messages stop waiting for imports that come before them, unless those get on.
    pub(crate) hold_until: Option<Millis>,
    /// How the imports that messages wait for get on.
    pub(crate) pace: Pace,
    pub(crate) seen: Seen,
    pub(crate) doubt: Doubt,
    pub(in crate::shard) completed: Completed,
    /// What came to this node while older logs are open.
    pub(crate) straight: Straight,
    /// The question to the hub how far the session's routes are.
    pub(crate) routes_token: Option<u64>,
    /// Whether it was claimed since its owner offered it, and its header has not come.
    pub(crate) offered: bool,
    /// Set while nobody but its client has said that there is such a session.
    pub(crate) unproven: Option<Unproven>,
    /// Whether its client is yet to be told that it is served without the word of its last owner.
    pub(crate) without_owner: bool,
    /// When a waiting CONNECT checks next whether the node of `claiming` is silent.
    pub(crate) silence_check: Option<Millis>,
}

/// What a session that stays has.
static NOTHING: Moves = Moves::nothing();

impl Moving {
    /// To change what is kept, which makes the box.
    pub(crate) fn change(&mut self) -> &mut Moves {
        self.0.get_or_insert_with(|| Box::new(Moves::nothing()))
    }

    /// To change what is kept, if there is any.
    pub(crate) fn kept(&mut self) -> Option<&mut Moves> {
        self.0.as_deref_mut()
    }

    /// The pull of an older log.
    pub(crate) fn fragment_mut(&mut self, claim: Claim) -> Option<&mut Fragment> {
        self.kept()?.fragments.get_mut(&claim).map(Box::as_mut)
    }

    /// Whether the message was taken before.
    pub(crate) fn has_seen(&self, id: MessageId) -> bool {
        let known = self.0.as_deref().is_some_and(|moves| moves.seen.ids.contains(&id));
        known && !Mutation::NoDedupe.is_on()
    }

    /// Whether every message that came is remembered.
    pub(crate) fn remembers_all(&self) -> bool {
        let seen = self.0.as_deref().map(|moves| &moves.seen);
        seen.is_some_and(|seen| seen.until.is_some() && seen.ids.len() < SEEN_MAX)
    }

    /// Remembers a message, if there is reason to; true if a row should stand for it.
    pub(crate) fn note_seen(&mut self, id: MessageId) -> bool {
        self.kept().is_some_and(|moves| moves.seen.note(id))
    }

    /// Forgets a message that was handed over; true if a row stood for it.
    pub(crate) fn forget_seen(&mut self, id: MessageId) -> bool {
        self.kept().is_some_and(|moves| moves.seen.ids.remove(&id))
    }

    /// Messages that were taken.
    pub(crate) fn all_seen(&self) -> impl Iterator<Item = MessageId> {
        self.seen.ids.iter().copied()
    }

    /// Whether nothing is on its way: the session's header says all there is.
    pub(crate) fn is_at_rest(&self) -> bool {
        let Some(moves) = self.0.as_deref() else { return true };
        moves.is_nothing_but_doubt()
    }

    /// Gives the box back, if nothing is kept any more.
    pub(crate) fn tidy(&mut self) {
        if self.0.as_deref().is_some_and(Moves::is_nothing) {
            self.0 = None;
        }
    }
}

impl Deref for Moving {
    type Target = Moves;

    fn deref(&self) -> &Moves {
        self.0.as_deref().unwrap_or(&NOTHING)
    }
}

impl Moves {
    const fn nothing() -> Self {
        Self {
            claiming: None,
            passed_on: false,
            has_ended: false,
            superseded: None,
            unconfirmed: false,
            reminder: None,
            homes: Homes::Heard,
            fragments: BTreeMap::new(),
            storing: 0,
            hold_until: None,
            pace: Pace { came: false, long: false },
            straight: Straight::new(),
            seen: Seen { ids: FxHashSet::with_hasher(FxBuildHasher), until: None },
            doubt: Doubt::none(),
            completed: Completed::new(),
            routes_token: None,
            offered: false,
            unproven: None,
            without_owner: false,
            silence_check: None,
        }
    }

    /// The header of a log came. If one of an earlier owner was waited for, this one decides instead.
    pub(crate) fn hear_later(&mut self, log: Claim) {
        let is_awaited = |it: &Claim| self.fragments.get(it).is_some_and(|state| !state.headed);
        let earlier = self.claiming.filter(|it| it.epoch < log.epoch && is_awaited(it));
        if earlier.is_some()
            && !self.passed_on
            && self.fragments.get(&log).is_some_and(|it| !it.gathered)
        {
            self.fragments.iter_mut().for_each(|(it, state)| state.headed = *it != log);
            self.claiming = Some(log);
        }
    }

    /// The log that was to decide is absent. If a later owner's is known, its header is asked for again and
    /// decides instead. Returns whether one is.
    pub(crate) fn ask_later(&mut self, absent: Claim, now: Now) -> bool {
        let mut logs = self.fragments.iter_mut().rev();
        let later = logs.find(|(log, state)| **log > absent && !state.gathered);
        let Some((log, state)) = later else { return false };
        (state.import, state.headed) = (Import::new(ImportConfig::default(), now.mono), false);
        self.claiming = Some(*log);
        true
    }

    /// Whether only its client has said that there is such a session, and the homes are still asked.
    pub(crate) fn rests_on_token(&self) -> bool {
        self.unproven.is_some() && self.homes == Homes::Asked
    }

    /// Whether the log that decides waits for this node's disk: to store the claim, or the header.
    pub(crate) fn waits_for_disk(&self) -> bool {
        let import = self.claiming.and_then(|log| self.fragments.get(&log)).map(|it| &it.import);
        import.is_some_and(|it| !it.has_begun() || !it.is_asking() && self.storing > 0)
    }

    /// The older logs as a header or a row lists them. Those whose packet ids may be awaited are named a
    /// second time, the one that is awaited now at the end. Earlier versions read that as one.
    pub(crate) fn listed(&self) -> impl Iterator<Item = (&Claim, &Fragment)> {
        let now = self.doubt.ids_from.filter(|log| self.fragments.contains_key(log));
        let next =
            self.doubt.ids_from_before.iter().filter(move |log| now.is_some_and(|it| it != **log));
        let awaited = next.copied().chain(now).filter_map(|log| self.fragments.get_key_value(&log));
        self.fragments.iter().chain(awaited).map(|(log, state)| (log, &**state))
    }

    /// Whether what is imported is of more than one log.
    pub(crate) fn merges(&self) -> bool {
        self.fragments.len() > 1 || self.straight.has_one_ended()
    }

    /// Whether what several logs bring is still put in order.
    pub(crate) fn sorts(&self) -> bool {
        self.merges() && self.hold_until.is_some()
    }

    fn is_nothing(&self) -> bool {
        !self.unconfirmed
            && !self.without_owner
            && self.doubt.is_none()
            && self.completed.poll_timeout().is_none()
            && self.is_nothing_but_doubt()
    }

    fn is_nothing_but_doubt(&self) -> bool {
        let Self {
            claiming,
            superseded,
            unconfirmed: _,
            doubt: _,
            completed: _,
            reminder,
            homes,
            fragments,
            storing,
            hold_until,
            pace: _,
            seen,
            straight,
            routes_token,
            offered,
            // These are set only beside others.
            passed_on: _,
            has_ended: _,
            unproven: _,
            without_owner: _,
            silence_check: _,
        } = self;
        let decided = claiming.is_none() && superseded.is_none() && *homes == Homes::Heard;
        let arrived = fragments.is_empty() && seen.ids.is_empty() && seen.until.is_none();
        let arrived = arrived && straight.is_empty() && *storing == 0;
        let due = reminder.is_some() || hold_until.is_some() || routes_token.is_some();
        decided && arrived && !due && !offered
    }
}

/// What a session's homes are asked while the owner that this node knew of is asked too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Homes {
    /// They have answered, or were not asked.
    Heard,
    /// Neither they nor the owner have answered.
    Asked,
    /// The owner was quicker.
    OwnerHeard {
        /// Whether it had the session.
        held: bool,
    },
}

/// How imports get on that newer messages wait for.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Pace {
    /// Whether something came since this was last asked.
    pub(crate) came: bool,
    /// Whether it takes longer than everything waits.
    pub(crate) long: bool,
}

/// An older log of the session.
#[derive(Debug)]
pub(crate) struct Fragment {
    /// The pull.
    pub(crate) import: Import,
    /// Whether it is decided what its header is to the client: it was taken in, or the client was
    /// served without it.
    pub(crate) headed: bool,
    /// Whether all is known that its node sent the client, or `handover.doubt_max` has passed.
    pub(crate) is_heard: bool,
    /// Whether its node may have served the client while the session had routes here.
    pub(crate) is_rival: bool,
    /// Whether the packet ids of its header were added to the session's.
    pub(super) has_given_ids: bool,
    /// Whether its node was silent when it was last asked, and order is not worth a wait for that.
    pub(super) is_absent: bool,
    /// What its node last asked before it would close the client's connection.
    pub(super) question: Option<Question>,
    /// Since when it is known here.
    pub(crate) since: Millis,
    /// Of its header, if that came while another was to decide.
    pub(crate) received: Option<Box<Received>>,
    /// The search for it at others, if its node does not answer.
    pub(crate) search: Option<Box<Search>>,
    /// Whether it is what another node had of such a log.
    pub(crate) gathered: bool,
    /// Where it ended when its header was said.
    pub(crate) sealed_at: Cursor,
    /// What it is subscribed to, if that is known and there are other logs, which may be to more.
    pub(crate) filters: Option<Box<[String]>>,
    /// Whether no route leads to it any more.
    pub(crate) closing: bool,
    /// Messages whose rows are being stored.
    pub(crate) storing: Vec<MessageId>,
}

impl Fragment {
    /// A log to be pulled.
    pub(crate) fn new(import: Import, headed: bool, now: Now) -> Box<Self> {
        Box::new(Self {
            import,
            headed,
            is_heard: false,
            is_rival: false,
            has_given_ids: false,
            is_absent: false,
            question: None,
            since: now.mono,
            received: None,
            search: None,
            gathered: false,
            filters: None,
            closing: false,
            sealed_at: Cursor::default(),
            storing: Vec::new(),
        })
    }

    /// An older log to be pulled; `decides`: its header says what the session is.
    pub(in crate::shard) fn to_pull(decides: bool, now: Now) -> Box<Self> {
        Self::new(Import::new(ImportConfig::default(), now.mono), !decides, now)
    }

    /// Whether its node does not answer and is not waited for: it is absent, or its second copy is a log
    /// of its own.
    pub(crate) fn is_silent(&self) -> bool {
        self.is_absent && self.import.is_asking()
            || self.search.as_ref().is_some_and(|search| search.is_found(!self.import.is_asking()))
    }

    /// Whether what is published now comes to it as well: no route leads to what was gathered, and who is
    /// silent may be so for long.
    pub(crate) fn takes_more(&self) -> bool {
        !self.gathered && !self.is_silent()
    }

    /// Whether what is published to a topic is sure not to come to it.
    pub(crate) fn lacks(&self, topic: &str) -> bool {
        let wants = |filter: &String| matches(FilterParts::of(filter).filter, topic);
        self.filters.as_ref().is_some_and(|filters| !filters.iter().any(wants))
    }

    /// Whether newer messages wait for it.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.is_silent() && !self.import.is_caught_up()
    }
}

/// Messages that must not be taken twice while fragments of a session are merged.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// Those that are not owed any more are over: the client has had them, or never will. What is
    /// handed over is forgotten.
    ids: FxHashSet<MessageId>,
    /// Until when ids are remembered; `None`: nothing is.
    pub(crate) until: Option<Millis>,
}

impl Seen {
    fn note(&mut self, id: MessageId) -> bool {
        self.until.is_some() && self.ids.len() < SEEN_MAX && self.ids.insert(id)
    }

    /// From now on messages are remembered, these first.
    pub(crate) fn remember(&mut self, ids: impl IntoIterator<Item = MessageId>, until: Millis) {
        self.ids.extend(ids);
        self.until = Some(until);
    }

    /// Forgets everything.
    pub(crate) fn clear(&mut self) {
        self.ids = FxHashSet::default();
        self.until = None;
    }
}
