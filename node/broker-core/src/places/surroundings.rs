//! The nodes around a position, for which a [leaf](crate::leaves) asks its server.
//!
//! A leaf asks only while it steers a vehicle or answers `/api/v1/nearest`, and one answer serves every
//! position whose nearest node must be in it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use verge_model::{Millis, NodeKey, Point};

use super::Places;
use super::destinations::{Destination, Way};

/// Most nodes of an answer.
const SURROUNDING_NODES_MAX: usize = 8;

/// Most answers that a leaf keeps, and for how long they tell that no other node is nearer.
const ANSWERS_MAX: usize = 16;
const ANSWER_KEPT: Duration = Duration::from_secs(300);

/// No client is sent to a node by an older answer.
const ANSWER_FRESH: Duration = Duration::from_secs(15);

/// A leaf asks once in this time on average, and at most [`QUESTIONS_BURST`] times in a row.
const QUESTION_EVERY: Duration = Duration::from_secs(10);
const QUESTIONS_BURST: u32 = 8;

/// How long a leaf waits for an answer before it asks again.
const ANSWER_WAIT: Duration = Duration::from_secs(2);

/// By so many metres, or a tenth of its radius, an answer may miss the nearest node.
const SLACK_M: f64 = 100.0;

/// A server's answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Surrounding {
    centre: Point,
    /// No other node is nearer to the centre than this. `None` if there is no other.
    radius_m: Option<f64>,
    /// The nearest nodes, without the leaf.
    pub nodes: Vec<Destination>,
}

/// Why a leaf asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// To see whether another node is nearer to a client.
    Compare,
    /// To send a client to one.
    Redirect,
    /// For `/api/v1/nearest`, which anyone may ask. It leaves half of the questions to steering.
    List,
}

/// What a leaf knows of a position.
#[derive(Debug)]
pub enum Lookout {
    /// The answer that holds there.
    Known(Arc<Surrounding>),
    /// The caller must send the hub [`HubMail::Locate`](crate::mail::HubMail::Locate).
    Ask,
    /// A question is under way.
    Awaited,
    /// It has asked too often.
    Unknown,
}

/// A lock, since shards and the admin API ask, and the hub answers.
#[derive(Debug, Default)]
pub(super) struct Surroundings(Mutex<Answers>);

#[derive(Debug, Default)]
struct Answers {
    /// Oldest first, with the time of their arrival.
    kept: VecDeque<(Millis, Arc<Surrounding>)>,
    awaited_until: Millis,
    /// Until when the questions so far have used up their allowance.
    spent_until: Millis,
}

fn distance_m(one: Point, other: Point) -> f64 {
    one.degrees().distance_m(other.degrees())
}

impl Surrounding {
    /// Whether the node nearest to `at` is the leaf, which stands at `own`, or one of these.
    fn holds_at(&self, at: Point, own: Option<Point>) -> bool {
        let nodes = self.nodes.iter().filter_map(|it| it.position).chain(own);
        let nearest = nodes.map(|it| distance_m(it, at)).fold(f64::INFINITY, f64::min);
        self.radius_m.is_none_or(|radius| {
            distance_m(self.centre, at) + nearest <= radius + SLACK_M.max(radius / 10.0)
        })
    }
}

impl Answers {
    fn look(&mut self, at: Point, own: Option<Point>, purpose: Purpose, now: Millis) -> Lookout {
        let (age_max, burst) = match purpose {
            Purpose::Compare => (ANSWER_KEPT, QUESTIONS_BURST),
            Purpose::Redirect => (ANSWER_FRESH, QUESTIONS_BURST),
            Purpose::List => (ANSWER_FRESH, QUESTIONS_BURST / 2),
        };
        let mut recent = self.kept.iter().rev().take_while(|(came, _)| now < *came + age_max);
        if let Some((_, answer)) = recent.find(|(_, answer)| answer.holds_at(at, own)) {
            return Lookout::Known(Arc::clone(answer));
        }
        if now < self.awaited_until {
            return Lookout::Awaited;
        }
        if self.spent_until >= now + QUESTION_EVERY * burst {
            return Lookout::Unknown;
        }
        self.spent_until = self.spent_until.max(now) + QUESTION_EVERY;
        self.awaited_until = now + ANSWER_WAIT;
        Lookout::Ask
    }
}

impl Places {
    /// What this leaf knows of the nodes around a position.
    pub fn look_around(&self, at: Point, purpose: Purpose, now: Millis) -> Lookout {
        let Surroundings(answers) = &self.surroundings;
        let own = self.own_position();
        answers.lock().look(at, own, purpose, now)
    }

    /// This server's answer to a leaf. `is_local`: the leaf runs on the same machine.
    pub(crate) fn surrounding(&self, centre: Point, leaf: NodeKey, is_local: bool) -> Surrounding {
        let all = self.destinations.nodes.read();
        let others = all.values().filter(|it| it.node != leaf);
        let reachable = others.filter(|it| it.listeners_for(is_local).next().is_some());
        let mut found =
            Vec::from_iter(reachable.filter_map(|it| Some((distance_m(it.position?, centre), it))));
        found.sort_by(|(one, _), (other, _)| one.total_cmp(other));
        let nearest = found.iter().take(SURROUNDING_NODES_MAX).map(|(_, it)| Destination {
            listeners: it.listeners_for(is_local).cloned().collect(),
            is_local: is_local && it.is_local,
            way: Way::Routed,
            ..Destination::clone(it)
        });
        let radius_m = found.get(SURROUNDING_NODES_MAX).map(|(metres, _)| *metres);
        Surrounding { centre, radius_m, nodes: nearest.collect() }
    }

    pub(crate) fn note_surrounding(&self, mut answer: Surrounding, now: Millis) {
        answer.nodes.truncate(SURROUNDING_NODES_MAX);
        let Surroundings(answers) = &self.surroundings;
        let mut answers = answers.lock();
        if answers.kept.len() >= ANSWERS_MAX {
            answers.kept.pop_front();
        }
        answers.kept.push_back((now, Arc::new(answer)));
        answers.awaited_until = now;
    }
}

#[cfg(test)]
mod tests {
    use verge_model::LatLon;

    use super::*;
    use crate::places::Place;

    /// A road with a node every 740 m.
    fn road(at: f64) -> Point {
        LatLon { lat: 48.0, lon: 11.0 + at / 100.0 }.into()
    }

    fn server() -> Places {
        let place = |at: u8| Place {
            position: Some(road(at.into())),
            doors: vec![format!("tcp://192.0.2.{at}:1883")],
            ..Place::default()
        };
        let places = Places::default();
        places.set(NodeKey(0), (1..100).map(|at| (NodeKey(at.into()), place(at))).collect());
        places
    }

    #[test]
    fn an_answer_holds_while_the_nearest_node_must_be_in_it_and_ages() {
        let (leaf, answer) =
            (Places::default(), server().surrounding(road(50.2), NodeKey(50), false));
        let nodes = Vec::from_iter(answer.nodes.iter().map(|it| it.node.0));
        assert_eq!(nodes, [51, 49, 52, 48, 53, 47, 54, 46]);
        leaf.note_surrounding(answer, Millis(0));
        let knows = |at, purpose, secs: u64| {
            matches!(leaf.look_around(road(at), purpose, Millis(secs * 1_000)), Lookout::Known(_))
        };
        assert!(knows(54.0, Purpose::Redirect, 14) && !knows(55.0, Purpose::Compare, 14));
        assert!(!knows(50.0, Purpose::Redirect, 15) && knows(50.0, Purpose::Compare, 299));
        assert!(!knows(50.0, Purpose::Compare, 300));
    }

    #[test]
    fn questions_are_paced_and_the_api_cannot_use_up_those_of_steering() {
        let leaf = Places::default();
        let asks =
            |purpose, ms| matches!(leaf.look_around(road(0.0), purpose, Millis(ms)), Lookout::Ask);
        let asked = (0..600_000).step_by(100).filter(|ms| asks(Purpose::List, *ms)).count();
        assert_eq!(asked, 64);
        assert!(asks(Purpose::Compare, 602_000));
    }
}
