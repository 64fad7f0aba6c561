//! The things that have a client or a request here, and whether their documents are complete.
//!
//! Requests wait for a replica's copy. If none answers, all linked nodes are asked, since the vehicle
//! has just come from one of them. Silence never means that a thing has no documents, and a cached copy
//! counts only if it [can be current](super::copies).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use verge_model::{Millis, NodeKey};

use super::copies::Copies;
use super::mesh::Mesh;
use super::telling::Telling;
use crate::frame::Coverage;
use crate::peer::Queue;
use crate::request::Verdict;
use crate::shadow::deleted::Listing;
use crate::table::Table;
use crate::{Operation, Request};

/// After this long the other nodes are asked too.
const REPLICA_WAIT: Duration = Duration::from_secs(1);
/// After this long a cached copy is used.
const FETCH_WAIT: Duration = Duration::from_millis(1_500);
/// After this long a request for a thing without one is rejected.
const REQUEST_WAIT: Duration = Duration::from_secs(3);
/// For so long other regions may not know a new subscription.
const ROUTE_MILLIS: u64 = 5_000;
/// The part of a fetch that is not the link's.
const DISK_MILLIS: u64 = 10;
/// For so long after a replica's answer, a shadow that is not here does not exist.
const CONFIRMED_MILLIS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Watches {
    all: BTreeMap<String, Watch>,
    /// Things with an input come before those that are only reviewed.
    due: Queue<String>,
    unreviewed: Queue<String>,
    wants_review: bool,
    turns: u8,
    timers: BTreeSet<(Millis, String)>,
    pub(super) copies: Copies,
    last_check: u64,
}

#[derive(Debug, Default)]
pub(super) struct Watch {
    clients: Vec<Client>,
    requests: VecDeque<Request>,
    asked: Vec<Asked>,
    /// What a unit's fetch has brought, until it is done.
    pub(super) listing: Option<Box<Listing>>,
    fetch: Fetch,
    is_known: bool,
    /// The uptimes until which a client may miss a delta from this region, and from another.
    unsure_until: [u64; 2],
    /// How long the last fetch took, as a measure of the round trip.
    fetch_millis: u64,
    /// Its jobs have been offered since anything changed that they depend on.
    pub(super) is_reviewed: bool,
    pub(super) telling: Telling,
    /// A client has come, and may have made changes elsewhere that this replica lacks.
    pub(super) has_new_client: bool,
    pub(super) has_had_client: bool,
    /// Requests from before then have seen what the other replicas had.
    pub(super) replicas_asked_at: Millis,
    /// The number of the [round](super::rounds) that everything waits for.
    check: Option<u64>,
    /// The uptime at which a replica last confirmed the documents.
    confirmed_at: Option<u64>,
}

#[derive(Debug)]
struct Client {
    id: u64,
    roles: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
struct Asked {
    peer: NodeKey,
    answer: Option<Coverage>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Fetch {
    #[default]
    Wanted,
    Since(Millis),
    Done,
}

impl Watches {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn get(&self, thing: &str) -> Option<&Watch> {
        self.all.get(thing)
    }

    pub(super) fn get_mut(&mut self, thing: &str) -> Option<&mut Watch> {
        self.all.get_mut(thing)
    }

    pub(super) fn is_known(&self, thing: &str) -> bool {
        self.get(thing).is_some_and(|it| it.is_known)
    }

    /// Whether a replica that has caught up has answered for a thing.
    pub(super) fn is_current(&self, thing: &str) -> bool {
        self.get(thing).is_some_and(Watch::is_current)
    }

    /// Whether it has done so just now.
    pub(super) fn is_confirmed(&self, thing: &str, uptime: u64) -> bool {
        let at = self.get(thing).and_then(|it| it.confirmed_at);
        at.is_some_and(|at| uptime <= at + CONFIRMED_MILLIS)
    }

    /// Holds a thing, and the request that needs it, until the check with the returned number ends.
    pub(super) fn begin_check(&mut self, thing: &str, request: Option<Request>) -> u64 {
        self.last_check += 1;
        let watch = self.all.entry(thing.into()).or_default();
        watch.check = Some(self.last_check);
        request.into_iter().for_each(|it| watch.requests.push_front(it));
        self.last_check
    }

    pub(super) fn end_check(&mut self, thing: &str, number: u64, verdict: Verdict, uptime: u64) {
        let Some(watch) = self.all.get_mut(thing).filter(|it| it.check == Some(number)) else {
            return;
        };
        watch.check = None;
        if verdict != Verdict::Unanswered {
            watch.confirmed_at = Some(uptime);
        }
        // A failed commit may have put earlier requests before it.
        if let Some(request) = watch.requests.iter_mut().find(|it| it.checks.is_waiting) {
            (request.checks.is_waiting, request.checks.verdict) = (false, Some(verdict));
        }
        self.due.push(thing.into());
    }

    pub(super) fn wake_at(&mut self, thing: &str, at: Millis) {
        self.timers.insert((at, thing.into()));
    }

    pub(super) fn set_client(&mut self, thing: &str, client: u64, roles: Option<Vec<String>>) {
        let watch = self.touch(thing);
        if watch.clients.extract_if(.., |it| it.id == client).count() == 0 && roles.is_some() {
            (watch.fetch, watch.has_new_client, watch.has_had_client) = (Fetch::Wanted, true, true);
            watch.telling.doubt();
        }
        watch.clients.extend(roles.map(|roles| Client { id: client, roles }));
        watch.is_reviewed = false;
    }

    pub(super) fn push(&mut self, request: Request, now: Millis) {
        let waiting = &mut self.touch(&request.thing).requests;
        let is_renewal = matches!(request.operation, Operation::Delta(_) | Operation::Notify);
        if !is_renewal || waiting.iter().all(|it| it.operation != request.operation) {
            waiting.push_back(Request { queued_at: now, ..request });
        }
    }

    pub(super) fn review_all(&mut self) {
        self.wants_review = true;
    }

    pub(super) fn review(&mut self, thing: &str) {
        if self.all.contains_key(thing) {
            self.touch(thing).is_reviewed = false;
        }
    }

    pub(super) fn forget(&mut self, peer: NodeKey) {
        self.all.values_mut().for_each(|it| it.asked.retain(|it| it.peer != peer));
        self.review_all();
    }

    pub(super) fn handle_answer(
        &mut self,
        thing: &str,
        (peer, coverage): (NodeKey, Coverage),
        uptime: u64,
    ) {
        let Some(watch) = self.all.get_mut(thing) else { return };
        if coverage == Coverage::Current {
            if !watch.is_current() && watch.fetch == Fetch::Done {
                watch.telling.doubt();
            }
            watch.confirmed_at = Some(uptime);
        }
        let asked = watch.asked.iter_mut().find(|it| it.peer == peer);
        asked.into_iter().for_each(|it| it.answer = Some(coverage));
        self.review(thing);
    }

    /// Takes back the requests and the copies of a step that was not stored.
    pub(super) fn undo(
        &mut self,
        requests: impl DoubleEndedIterator<Item = Request>,
        fetched: &[String],
    ) {
        requests.rev().for_each(|it| self.touch(&it.thing).requests.push_front(it));
        for thing in fetched {
            let watch = self.touch(thing);
            (watch.fetch, watch.is_known) = (Fetch::Wanted, false);
        }
        self.review_all();
    }

    pub(super) fn close_if_unused(&mut self, thing: &str, mesh: &mut Mesh, uptime: u64) {
        let is_unused = self.get(thing).is_some_and(Watch::is_unused);
        let Some(watch) = is_unused.then(|| self.all.remove(thing)).flatten() else { return };
        // Requests alone do not keep a copy young behind a cut: its vehicle may be elsewhere.
        if !mesh.is_replica && watch.is_known && (watch.has_had_client || watch.is_current()) {
            self.copies.note_left(thing, uptime);
        }
        for Asked { peer, .. } in watch.asked {
            mesh.peers.entry(peer).and_modify(|it| _ = it.asks.insert(thing.into(), false));
        }
    }

    pub(super) fn due_at(&self) -> Millis {
        match self.wants_review || self.due.len() + self.unreviewed.len() > 0 {
            true => Millis(0),
            false => self.timers.first().map_or(Millis(u64::MAX), |(at, _)| *at),
        }
    }

    /// The next thing to serve. Those that are only reviewed get at least every fourth turn.
    pub(super) fn next_due(&mut self, now: Millis) -> Option<String> {
        if std::mem::take(&mut self.wants_review) {
            for (thing, watch) in &mut self.all {
                watch.is_reviewed = false;
                self.unreviewed.push(thing.clone());
            }
        }
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            self.timers.pop_first().into_iter().for_each(|(_, thing)| self.due.push(thing));
        }
        self.turns = (self.turns + 1) % 4;
        (self.turns == 0)
            .then(|| self.unreviewed.pop())
            .flatten()
            .or_else(|| self.due.pop())
            .or_else(|| self.unreviewed.pop())
    }

    /// Asks whom it must for a thing's documents. Returns whether they can be used, and a request that
    /// need not wait any longer.
    pub(super) fn advance(
        &mut self,
        thing: &str,
        mesh: &mut Mesh,
        table: &Table,
        now: Millis,
    ) -> (bool, Option<Request>) {
        let Some(watch) = self.all.get_mut(thing).filter(|it| !it.is_unused()) else {
            return (false, None);
        };
        let is_waiting = watch.fetch(thing, (mesh, &self.copies), table, now);
        if watch.check.is_some() {
            return (false, None);
        }
        let is_ready = watch.fetch == Fetch::Done;
        let request =
            watch.requests.pop_front_if(|it| !is_waiting || it.queued_at + REQUEST_WAIT <= now);
        match request.as_ref().map(|it| &it.operation) {
            // Clients subscribe and then read. A change that is made meanwhile arrives within a round trip.
            Some(Operation::Get(_)) => {
                watch.doubt(2 * watch.fetch_millis.saturating_sub(DISK_MILLIS), table)
            }
            Some(Operation::Delta(_)) => watch.doubt(ROUTE_MILLIS, table),
            Some(_) | None => {}
        }
        if request.is_some() && !watch.requests.is_empty() {
            self.due.push(thing.into());
        }
        if let Fetch::Since(since) = watch.fetch {
            let ends = watch.requests.front().map(|it| it.queued_at + REQUEST_WAIT);
            let next = [since + REPLICA_WAIT, since + FETCH_WAIT]
                .into_iter()
                .chain(ends)
                .filter(|it| *it > now)
                .min();
            self.timers.extend(next.map(|it| (it, thing.into())));
        }
        (is_ready, request)
    }

    fn touch(&mut self, thing: &str) -> &mut Watch {
        self.due.push(thing.into());
        self.all.entry(thing.into()).or_default()
    }
}

impl Watch {
    pub(super) fn has_client(&self) -> bool {
        !self.clients.is_empty()
    }

    /// Whether a client here may have seen the documents as they are.
    pub(super) fn is_served(&self) -> bool {
        self.has_client() && self.fetch == Fetch::Done
    }

    pub(super) fn is_current(&self) -> bool {
        self.asked.iter().any(|it| it.answer == Some(Coverage::Current))
    }

    pub(super) fn has_client_left(&self) -> bool {
        self.has_had_client && !self.has_client()
    }

    pub(super) fn is_checking(&self) -> bool {
        self.check.is_some()
    }

    pub(super) fn awaits(&self, peer: NodeKey) -> bool {
        self.asked.contains(&Asked { peer, answer: None })
    }

    pub(super) fn roles(&self) -> Vec<String> {
        self.clients.iter().flat_map(|it| it.roles.clone()).collect()
    }

    /// Whether a client may have missed the delta of a change that arrives now.
    pub(super) fn may_miss(&self, is_far: bool, table: &Table) -> bool {
        table.uptime < self.unsure_until[usize::from(is_far)]
    }

    fn doubt(&mut self, near_millis: u64, table: &Table) {
        self.unsure_until =
            [self.unsure_until[0].max(table.uptime + near_millis), table.uptime + ROUTE_MILLIS];
    }

    fn is_unused(&self) -> bool {
        !self.has_client() && self.requests.is_empty()
    }

    /// Returns whether an answer is still worth waiting for.
    fn fetch(
        &mut self,
        thing: &str,
        (mesh, copies): (&mut Mesh, &Copies),
        table: &Table,
        now: Millis,
    ) -> bool {
        let is_new = self.fetch == Fetch::Wanted;
        if is_new {
            self.fetch = Fetch::Since(now);
            let stored = mesh.homes.iter().filter_map(|it| Some(mesh.peers.get(it)?.stored)).min();
            self.listing = stored.filter(|_| !mesh.is_replica).map(|it| Listing::new(it).into());
            self.doubt(0, table);
        }
        if is_new || mesh.is_current {
            for Asked { peer, .. } in self.asked.drain(..) {
                mesh.peers.entry(peer).and_modify(|it| _ = it.asks.insert(thing.into(), false));
            }
        }
        if mesh.is_current {
            (self.fetch, self.is_known) = (Fetch::Done, true);
            return false;
        }
        let homes = mesh.homes.clone();
        self.ask(thing, mesh, |key| homes.is_empty() || homes.contains(key));
        let Fetch::Since(since) = self.fetch else { return false };
        let best = self.asked.iter().filter_map(|it| it.answer).max();
        if best < Some(Coverage::Current)
            && (since + REPLICA_WAIT <= now || !homes.iter().any(|it| self.awaits(*it)))
        {
            self.ask(thing, mesh, |_| true);
        }
        let is_open = mesh.is_settling || self.asked.iter().any(|it| it.answer.is_none());
        let has_copy =
            || mesh.is_replica && table.head.is_filled || copies.can_be_current(thing, table);
        self.is_known = self.is_known || best >= Some(Coverage::Cached) || has_copy();
        if best == Some(Coverage::Current)
            || self.is_known && (!is_open || since + FETCH_WAIT <= now)
        {
            (self.fetch, self.fetch_millis, self.listing) = (Fetch::Done, now.0 - since.0, None);
        }
        (is_open || !homes.is_empty()) && self.fetch != Fetch::Done
    }

    fn ask(&mut self, thing: &str, mesh: &mut Mesh, is_wanted: impl Fn(&NodeKey) -> bool) {
        for (key, peer) in
            mesh.peers.iter_mut().filter(|(key, peer)| peer.hello.is_some() && is_wanted(key))
        {
            if self.asked.iter().all(|it| it.peer != *key) {
                self.asked.push(Asked { peer: *key, answer: None });
                peer.asks.insert(thing.into(), true);
            }
        }
    }
}
