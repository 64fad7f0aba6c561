//! What a fickle client asked for and was told, session by session.

use verge_mqtt_proto::matches;

use crate::client::Terms;
use crate::oracle::{GROUP, MessageNo};

/// The notes of one client.
#[derive(Debug, Default)]
pub(crate) struct Diary {
    /// Its connections, also those that it left before CONNACK.
    pub(crate) visits: Vec<Visit>,
    /// Its sessions, each from a CONNACK that said that none was present.
    pub(crate) sessions: Vec<Session>,
    /// Whether nodes or links fail.
    pub(crate) has_faults: bool,
}

/// A connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Visit {
    pub(crate) terms: Terms,
    /// When CONNECT left.
    pub(crate) came: u64,
    /// When CONNACK came, and its Session Present.
    pub(crate) accepted: Option<(u64, bool)>,
    /// When the client left, and whether it said DISCONNECT.
    pub(crate) left: Option<(u64, bool)>,
    /// Whether its node said DISCONNECT.
    pub(crate) sent_away: bool,
}

/// A session, as its client knows it.
#[derive(Debug, Default)]
pub(crate) struct Session {
    pub(crate) subscriptions: Vec<Subscription>,
    /// What came, in order.
    pub(crate) got: Vec<MessageNo>,
}

/// A subscription, from SUBSCRIBE to UNSUBACK.
#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) filter: String,
    /// When SUBSCRIBE first left.
    pub(crate) asked: u64,
    /// When SUBACK came.
    pub(crate) granted: Option<u64>,
    /// When all nodes were seen to know of it.
    pub(crate) known: Option<u64>,
    /// Whether UNSUBSCRIBE has left.
    pub(crate) given_up: bool,
    /// When UNSUBACK came.
    pub(crate) gone: Option<u64>,
}

impl Diary {
    pub(crate) fn connects(&mut self, terms: Terms, now: u64) {
        self.visits.push(Visit { terms, came: now, accepted: None, left: None, sent_away: false });
    }

    pub(crate) fn accepted(&mut self, present: bool, now: u64) {
        self.visit().accepted = Some((now, present));
        if !present {
            self.sessions.push(Session::default());
        }
    }

    pub(crate) fn leaves(&mut self, polite: bool, now: u64) {
        self.visit().left = Some((now, polite));
    }

    pub(crate) fn sent_away(&mut self) {
        self.visit().sent_away = true;
    }

    pub(crate) fn subscribes(&mut self, filter: &str, now: u64) {
        self.session().subscriptions.push(Subscription {
            filter: filter.into(),
            asked: now,
            granted: None,
            known: None,
            given_up: false,
            gone: None,
        });
    }

    /// Whether something fails, and the client has let its session end if it can.
    pub(crate) fn may_have_ended(&self) -> bool {
        let earlier = &self.visits[..self.visits.len() - 1];
        let since = earlier.iter().rposition(|it| it.accepted.is_some()).unwrap_or(0);
        let lasts = |it: &Visit| it.terms.expiry_secs == u32::MAX && !it.terms.quits;
        self.has_faults && !earlier[since..].iter().all(lasts)
    }

    /// What it wants counts from its next SUBACK.
    pub(crate) fn subscribes_again(&mut self) {
        for subscription in &mut self.session().subscriptions {
            (subscription.granted, subscription.known) = (None, None);
        }
    }

    pub(crate) fn unsubscribes(&mut self, filter: &str) {
        let all = self.session().subscriptions.iter_mut();
        all.filter(|it| it.filter == filter).for_each(|it| it.given_up = true);
    }

    /// SUBACK or UNSUBACK came: it asks for one thing at a time.
    pub(crate) fn answered(&mut self, now: u64) {
        for subscription in &mut self.session().subscriptions {
            subscription.granted.get_or_insert(now);
            if subscription.given_up {
                subscription.gone.get_or_insert(now);
            }
        }
    }

    pub(crate) fn got(&mut self, message: MessageNo) {
        self.session().got.push(message);
    }

    /// Subscriptions that stand, of which not all nodes were seen to know.
    pub(crate) fn unknown(&mut self) -> impl Iterator<Item = &mut Subscription> {
        let all = self.sessions.last_mut().into_iter().flat_map(|it| &mut it.subscriptions);
        all.filter(|it| it.granted.is_some() && !it.given_up && it.known.is_none())
    }

    fn visit(&mut self) -> &mut Visit {
        self.visits.last_mut().expect("it has connected")
    }

    fn session(&mut self) -> &mut Session {
        self.sessions.last_mut().expect("no session is present at first")
    }
}

impl Subscription {
    pub(crate) fn matches(&self, topic: &str) -> bool {
        matches(self.filter.strip_prefix(GROUP).unwrap_or(&self.filter), topic)
    }
}
