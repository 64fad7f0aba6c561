//! Publishers that remember what was acknowledged, subscribers that roam and write down what they
//! got, and one checker of both.
//!
//! | who | what must hold |
//! |---|---|
//! | a settled publisher | every message it was acknowledged reaches every subscriber |
//! | a roaming publisher | the same, over changes of its node |
//! | a settled subscriber | nothing lost, at QoS 2 nothing doubled, what settled publishers publish in order |
//! | a [steady](Habit::Steady) subscriber: changes its node while all nodes reach each other | nothing lost, at QoS 2 nothing doubled |
//! | a [restless](Habit::Restless) subscriber: changes its node at any time, also away from one that does not answer | nothing lost. What only a node that cannot be reached knows to be delivered may come again, and late |

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{OnceLock, RwLock, TryLockError};
use std::thread::{self, Scope, ScopedJoinHandle};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use verge_mqtt_proto::{QoS, ReasonCode};

use super::country::Country;
use crate::book::{Received, Sent};
use crate::client::{Client, NoConnection};
use crate::time::{Duration, millis, now, pause};

/// What all subscribers want.
const FILTER: &str = "road/#";

/// Messages a publisher has under way at once.
const WINDOW: usize = 16;

/// How long the slowest may take to be acknowledged, and to get what it is owed, when all is healed.
const DRAIN_WITHIN: Duration = Duration::from_secs(60);

/// How long a restless client waits for its node before it tries another.
const PATIENCE: Duration = Duration::from_millis(700);

/// How a client moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Habit {
    /// It stays.
    Settled,
    /// It moves while the mesh is whole.
    Steady,
    /// It moves whenever it likes.
    Restless,
}

/// How much of what.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    /// Settled publishers, half of them at QoS 1 and half at QoS 2.
    pub(crate) publishers: usize,
    /// Publishers that move.
    pub(crate) roaming_publishers: usize,
    /// Messages of each in a second.
    pub(crate) rate: u64,
    /// Subscribers that stay, half at QoS 1 and half at QoS 2.
    pub(crate) settled: usize,
    /// Subscribers that move while the mesh is whole, half at QoS 1 and half at QoS 2.
    pub(crate) steady: usize,
    /// Subscribers that move at any time.
    pub(crate) restless: usize,
    /// Whether those that move while the mesh is whole get each message once at QoS 2: not where an
    /// owner that is far away is not waited for until it has told all it delivered.
    pub(crate) movers_once: bool,
    /// How often a client that moves does, on average.
    pub(crate) moves_every: Duration,
    /// Decides the moments.
    pub(crate) seed: u64,
}

/// What clients look at.
pub(crate) struct Stage {
    doors: Vec<SocketAddr>,
    /// Nodes that are there for good, as far as a client is to know.
    open: Vec<AtomicBool>,
    /// Held for reading by who moves while the mesh is whole, for writing while it is not.
    whole: RwLock<()>,
    /// No new messages, no more moves.
    finish: AtomicBool,
    /// What everybody is owed, once it is known.
    owed: OnceLock<(Sent, BTreeSet<String>)>,
    /// Subscribers that have all of it.
    content: AtomicUsize,
    /// The end, whatever is missing.
    end: AtomicBool,
}

/// What the clients of a run did.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) published: u64,
    pub(crate) delivered: u64,
    pub(crate) moves: u64,
    /// Moves after which the node did not know the session.
    pub(crate) forgotten: u64,
    /// Messages that a node did not take over: it had no room.
    pub(crate) refused: u64,
    /// Messages that came again to those of whom that is borne.
    pub(crate) again: u64,
    /// Messages that first came after later ones, where publisher or subscriber had moved: a way
    /// was cut, or stood still for longer than `handover.hold`.
    pub(crate) overtaken: u64,
}

impl Stage {
    fn new(doors: Vec<SocketAddr>) -> Self {
        Self {
            open: doors.iter().map(|_| AtomicBool::new(true)).collect(),
            doors,
            whole: RwLock::new(()),
            finish: AtomicBool::new(false),
            owed: OnceLock::new(),
            content: AtomicUsize::new(0),
            end: AtomicBool::new(false),
        }
    }

    /// Whether clients go to a node.
    pub(crate) fn set_open(&self, node: usize, is_open: bool) {
        self.open[node].store(is_open, Ordering::Release);
    }

    /// Does something to the mesh while no steady client moves.
    pub(crate) fn while_broken(&self, fault: impl FnOnce()) {
        let _broken = self.whole.write().expect("no client panics while it moves");
        fault();
    }

    fn finishes(&self) -> bool {
        self.finish.load(Ordering::Acquire)
    }

    fn ended(&self) -> bool {
        self.end.load(Ordering::Acquire)
    }

    /// Another node than this one, if clients go to any.
    fn other(&self, than: usize, rng: &mut StdRng) -> Option<usize> {
        let is_open = |place: &usize| self.open[*place].load(Ordering::Acquire);
        let others: Vec<usize> =
            (0..self.doors.len()).filter(|place| *place != than).filter(is_open).collect();
        (!others.is_empty()).then(|| others[rng.random_range(0..others.len())])
    }
}

/// Runs the traffic of a plan while `story` does things to the mesh, then lets everything arrive,
/// and checks all of it.
pub(crate) fn run(
    country: &mut Country<'_>,
    plan: Plan,
    story: impl FnOnce(&mut Country<'_>, &Stage),
) -> Outcome {
    let stage = Stage::new(country.nodes.iter().map(|node| node.mqtt).collect());
    let stage = &stage;
    let mut rng = StdRng::seed_from_u64(plan.seed);
    let mut travellers = Vec::new();
    for number in 0..plan.steady + plan.restless + plan.settled {
        let habit = match number {
            _ if number < plan.steady => Habit::Steady,
            _ if number < plan.steady + plan.restless => Habit::Restless,
            _ => Habit::Settled,
        };
        let qos = if number % 2 == 0 { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
        let traveller = Traveller::new(stage, number, habit, qos, plan, rng.random());
        travellers.push(traveller);
    }
    // Who is subscribed before the first message is owed all of them.
    wait_for_routes(country, &travellers);
    thread::scope(|scope| {
        let _ends = Ends(stage);
        let publishers = publishers(scope, stage, plan, &mut rng);
        let readers: Vec<ScopedJoinHandle<'_, Traveller<'_>>> = travellers
            .into_iter()
            .map(|traveller| scope.spawn(move || traveller.travel()))
            .collect();
        story(country, stage);
        stage.finish.store(true, Ordering::Release);
        let books: Vec<Book> =
            publishers.into_iter().map(|thread| thread.join().expect("a publisher")).collect();
        let sent: Sent = books.iter().map(|book| (book.topic.clone(), book.last)).collect();
        let refused: BTreeSet<String> =
            books.iter().flat_map(|book| book.refused.iter().cloned()).collect();
        let (sent, refused) = stage.owed.get_or_init(|| (sent, refused));
        let deadline = now() + DRAIN_WITHIN;
        while now() < deadline && stage.content.load(Ordering::Acquire) < readers.len() {
            pause(millis(50));
        }
        // What should not come has time to.
        pause(millis(700));
        stage.end.store(true, Ordering::Release);
        let mut outcome = Outcome {
            published: sent.values().sum(),
            refused: refused.len() as u64,
            ..Outcome::default()
        };
        let mut failures = Vec::new();
        for reader in readers {
            let traveller = reader.join().expect("a subscriber");
            outcome.add(&traveller, sent, refused, &mut failures);
        }
        assert!(failures.is_empty(), "{failures:#?}\n{outcome:?}");
        outcome
    })
}

/// Lets all clients end, also if what happens to the mesh fails.
struct Ends<'a>(&'a Stage);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.finish.store(true, Ordering::Release);
        self.0.end.store(true, Ordering::Release);
    }
}

impl Outcome {
    fn add(
        &mut self,
        traveller: &Traveller<'_>,
        sent: &Sent,
        refused: &BTreeSet<String>,
        failures: &mut Vec<String>,
    ) {
        failures.extend(traveller.gone.iter().cloned());
        let Traveller { received, habit, qos, .. } = traveller;
        self.delivered += received.len();
        self.moves += traveller.moves;
        self.forgotten += traveller.forgotten;
        for (topic, last) in sent {
            let of_topic = Sent::from([(topic.clone(), *last)]);
            let mut difference = received.of(topic).against(&of_topic);
            difference.lost.retain(|message| !refused.contains(message));
            let once = *qos == QoS::ExactlyOnce && topic.contains("qos2");
            // Settled publishers are the first.
            let number = topic.rsplit('/').next().and_then(|number| number.parse().ok());
            let stays = number.is_some_and(|number: usize| number < traveller.plan.publishers);
            if *habit != Habit::Settled || !stays {
                if let Some(first) = difference.reordered.first() {
                    println!("{}: {first} was overtaken", traveller.client.id());
                }
                self.overtaken += difference.reordered.len() as u64;
                difference = difference.without_order();
            }
            let is_mover = *habit == Habit::Steady && !traveller.plan.movers_once;
            if *habit == Habit::Restless || is_mover {
                self.again += difference.doubled.len() as u64;
                difference = difference.without_doubled();
            } else if !once {
                // A QoS 1 message is repeated by who has not heard that it arrived.
                difference = difference.without_doubled();
            }
            if difference != crate::book::Difference::default() {
                let who = traveller.client.id();
                let path = &traveller.path;
                failures.push(format!("{who} ({habit:?}): {topic}: {difference}; went {path:?}"));
            }
        }
    }
}

fn wait_for_routes(country: &Country<'_>, travellers: &[Traveller<'_>]) {
    for traveller in travellers {
        let home = &country.nodes[traveller.at];
        for node in country.nodes.iter().filter(|node| node.name != home.name) {
            crate::node::routed(node, FILTER, home);
        }
    }
}

fn publishers<'scope, 'env>(
    scope: &'scope Scope<'scope, 'env>,
    stage: &'scope Stage,
    plan: Plan,
    rng: &mut StdRng,
) -> Vec<ScopedJoinHandle<'scope, Book>> {
    (0..plan.publishers + plan.roaming_publishers)
        .map(|number| {
            let seed = rng.random();
            let habit = if number < plan.publishers { Habit::Settled } else { Habit::Steady };
            scope.spawn(move || publish(stage, number, habit, plan, seed))
        })
        .collect()
}

/// Publishes numbers in a topic of its own until told to finish. Each is acknowledged or refused.
fn publish(stage: &Stage, number: usize, habit: Habit, plan: Plan, seed: u64) -> Book {
    let mut rng = StdRng::seed_from_u64(seed);
    let qos = if number.is_multiple_of(2) { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
    let topic = format!("road/qos{}/{number}", qos.bits());
    let mut client = Client::v5(&format!("publisher-{number}"));
    client.refused = Some(Vec::new());
    let (mut at, mut last, began) = (number % stage.doors.len(), 0, now());
    let mut deadline = None;
    loop {
        if !client.is_connected() && client.try_connect(stage.doors[at]).is_err() {
            pause(millis(20));
        }
        let due = began.elapsed().as_millis() * u128::from(plan.rate) / 1_000;
        if stage.finishes() {
            if client.unacknowledged() == 0 {
                let number = |payload: &Vec<u8>| String::from_utf8_lossy(payload).into_owned();
                let place = |payload| format!("{topic}:{}", number(payload));
                let refused = client.given_back.iter().map(place).collect();
                return Book { topic, last, refused };
            }
            let deadline = *deadline.get_or_insert_with(|| now() + DRAIN_WITHIN);
            assert!(now() < deadline, "{topic}: {} unacknowledged", client.unacknowledged());
        } else {
            while client.is_connected()
                && client.unacknowledged() < WINDOW
                && u128::from(last) < due
            {
                last += 1;
                client.publish(&topic, &last.to_string(), qos);
            }
            if habit == Habit::Steady
                && moves_now(&mut rng, plan)
                && let Ok(_whole) = stage.whole.try_read()
                && let Some(next) = stage.other(at, &mut rng)
            {
                leave(&mut client, &mut rng);
                at = next;
                while client.try_connect(stage.doors[at]).is_err() && !stage.finishes() {
                    pause(millis(20));
                }
            }
        }
        client.work(millis(2));
    }
}

/// What a publisher knows.
struct Book {
    topic: String,
    /// The last number.
    last: u64,
    /// Those that its node refused, as the difference of the books names them.
    refused: Vec<String>,
}

/// Looked at after some milliseconds of work.
fn moves_now(rng: &mut StdRng, plan: Plan) -> bool {
    let looks = (plan.moves_every.as_millis() / 6).max(1);
    rng.random_ratio(1, u32::try_from(looks).unwrap_or(u32::MAX))
}

/// Leaves, with or without a word.
fn leave(client: &mut Client, rng: &mut StdRng) {
    if rng.random() { client.disconnect() } else { client.vanish() }
}

/// A subscriber that moves.
struct Traveller<'a> {
    stage: &'a Stage,
    client: Client,
    habit: Habit,
    qos: QoS,
    plan: Plan,
    rng: StdRng,
    at: usize,
    received: Received,
    moves: u64,
    forgotten: u64,
    /// Where it went, and how many messages it had by then.
    path: Vec<(usize, u64)>,
    /// Where a session was unknown that should not have been.
    gone: Vec<String>,
}

impl<'a> Traveller<'a> {
    /// Connected and subscribed.
    fn new(stage: &'a Stage, number: usize, habit: Habit, qos: QoS, plan: Plan, seed: u64) -> Self {
        let at = number % stage.doors.len();
        let name = format!("{habit:?}-{}-{number}", qos.bits()).to_lowercase();
        let mut client = if number % 4 < 2 { Client::v5(&name) } else { Client::v4(&name) };
        client.connect(stage.doors[at]);
        client.subscribe(FILTER, qos);
        Self {
            stage,
            client,
            habit,
            qos,
            plan,
            rng: StdRng::seed_from_u64(seed),
            at,
            received: Received::default(),
            moves: 0,
            forgotten: 0,
            path: vec![(at, 0)],
            gone: Vec::new(),
        }
    }

    fn travel(mut self) -> Self {
        let mut away_since = None;
        let mut is_content = false;
        while !self.stage.ended() {
            if !is_content && self.has_all() {
                is_content = true;
                self.stage.content.fetch_add(1, Ordering::AcqRel);
            }
            if self.client.is_connected() {
                away_since = None;
            } else {
                self.reconnect();
                let since = *away_since.get_or_insert_with(now);
                let is_restless = self.habit == Habit::Restless;
                if !self.client.is_connected() && is_restless && since.elapsed() > PATIENCE {
                    self.move_on();
                    away_since = None;
                }
            }
            self.work();
            if !self.stage.finishes() && moves_now(&mut self.rng, self.plan) {
                match (self.habit, self.stage.whole.try_read()) {
                    (Habit::Settled, _) => {}
                    (Habit::Steady, Ok(_whole)) => self.move_on(),
                    (Habit::Steady, Err(TryLockError::WouldBlock | TryLockError::Poisoned(_))) => {}
                    (Habit::Restless, whole) => {
                        drop(whole);
                        self.move_on();
                    }
                }
            }
        }
        self.client.disconnect();
        self
    }

    /// Whether nothing of what it is owed is missing.
    fn has_all(&self) -> bool {
        let Some((sent, refused)) = self.stage.owed.get() else { return false };
        if self.received.len() + (refused.len() as u64) < sent.values().sum() {
            return false;
        }
        let lost = self.received.against(sent).lost;
        lost.iter().all(|message| refused.contains(message))
    }

    /// Goes to another node; a steady one stays at the door until it is let in.
    fn move_on(&mut self) {
        let Some(next) = self.stage.other(self.at, &mut self.rng) else { return };
        leave(&mut self.client, &mut self.rng);
        self.at = next;
        self.moves += 1;
        self.path.push((next, self.received.len()));
        self.reconnect();
        while self.habit == Habit::Steady && !self.client.is_connected() && !self.stage.ended() {
            pause(millis(20));
            self.reconnect();
        }
    }

    fn reconnect(&mut self) {
        match self.client.try_connect(self.stage.doors[self.at]) {
            Ok(true) => {}
            Ok(false) => {
                if self.habit != Habit::Restless {
                    let (id, path) = (self.client.id(), &self.path);
                    println!("{id}: the session is gone; went {path:?}");
                    self.gone.push(format!("{id}: the session is gone; went {path:?}"));
                }
                self.forgotten += 1;
                let granted = self.client.try_subscribe(FILTER, self.qos);
                let is_error = |code: ReasonCode| code.is_error();
                assert!(!granted.is_some_and(is_error), "{granted:?}");
            }
            Err(NoConnection::Gone | NoConnection::Refused(_)) => pause(millis(20)),
        }
    }

    fn work(&mut self) {
        self.client.work(millis(5));
        while let Some(message) = self.client.take() {
            self.received.add(&message);
        }
    }
}
