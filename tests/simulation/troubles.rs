//! What each kind of trouble is made of.

use std::ops::Range;

use rand::RngExt as _;
use rand::seq::IteratorRandom as _;
use verge_mesh_proto::LinkKind;
use verge_mqtt_proto::QoS;

use crate::family::Family;
use crate::plan::{Maker, OPERATOR, SIGN, TROUBLE};
use crate::world::{Act, MS, SECOND};

/// How long a pair that is cut off cannot talk, in milliseconds.
pub(crate) const SHORT: Range<u64> = 100..4_000;
const LONG: Range<u64> = 6_000..20_000;
const BLINK: Range<u64> = 20..300;

/// How long a pair does not hear each other in a storm: less than its links take to notice.
const SILENT: Range<u64> = 50..1_500;

/// Messages that a storm's publishers send to one topic, one every few milliseconds.
const BURST: Range<usize> = 200..500;

impl Maker {
    /// What each vehicle leaves for whoever comes later, and for a watcher at each node.
    fn signs(&mut self) {
        for node in 0..self.plan.nodes {
            // At one QoS, because MQTT keeps the order only within one.
            self.add(format!("watcher-{node}"), vec![(format!("{SIGN}#"), QoS::AtLeastOnce)], node);
        }
        for vehicle in self.vehicles.clone() {
            let topic = format!("{SIGN}{}", self.plan.clients[vehicle].name);
            for _ in 0..self.rng.random_range(5..20) {
                let at = self.at();
                let qos = if self.rng.random() { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
                self.put(at, Act::Publish { client: vehicle, topic: topic.clone(), qos });
            }
        }
    }

    /// Vehicles subscribe to news of their own and to those for all, in the time of the trouble.
    fn news(&mut self) {
        for client in self.vehicles.clone() {
            let own = format!("news/{}", self.plan.clients[client].name);
            let all = ["news/all", "news/all/#"][self.rng.random_range(0..2)];
            for (filter, topic) in [(own.as_str(), own.as_str()), (all, "news/all")] {
                let at = self.at();
                self.put(at, Act::Subscribe { client, filter: filter.into() });
                for _ in 0..self.rng.random_range(10..25) {
                    let (at, qos) = (self.at(), QoS::ExactlyOnce);
                    self.put(at, Act::Publish { client: OPERATOR, topic: topic.into(), qos });
                }
            }
        }
    }

    fn news_amid_cuts(&mut self) {
        self.news();
        let long = if self.rng.random() { SHORT } else { LONG };
        self.cuts(2..=8, long);
        if self.rng.random() {
            self.deafness();
        }
        self.clocks();
    }

    /// The operator's node is cut off from all, and crashes when it has noticed.
    fn news_amid_restarts(&mut self) {
        self.news();
        let node = self.plan.clients[OPERATOR].node;
        let (at, down) = (self.rng.random_range(0..2 * SECOND), 14 * SECOND);
        for b in (0..self.plan.nodes).filter(|other| *other != node) {
            self.put(at, Act::Cut { a: node, b, kinds: LinkKind::ALL.to_vec(), down });
        }
        let crash = at + self.rng.random_range(3 * SECOND..12 * SECOND);
        let away = self.rng.random_range(BLINK) * MS;
        // A QoS 2 message in flight would be in doubt until the cut heals, which other families cover.
        let is_in_flight = |at: u64| (crash - 500 * MS..crash + away).contains(&at);
        self.plan
            .acts
            .retain(|(at, act)| !matches!(act, Act::Publish { .. }) || !is_in_flight(*at));
        self.put(crash, Act::Crash { node, down: away });
    }

    /// Puts what the family of the plan wants.
    pub(crate) fn trouble(&mut self) {
        match self.plan.family {
            Family::Talkers => {
                self.publishers_roam();
                self.talk_around_moves();
            }
            Family::TalkersAbroad => {
                self.publishers_roam();
                self.talk_around_moves();
                self.clocks();
            }
            Family::Listeners => {
                self.roam(100..4_000);
                self.talk_around_moves();
            }
            Family::Hasty => {
                self.roam(20..3_000);
                self.publishers_roam();
                self.talk();
            }
            Family::Convoy => {
                self.roam(100..4_000);
                self.publishers_roam();
                self.talk_around_moves();
            }
            Family::Rush
            | Family::RushCrash
            | Family::RushCut
            | Family::RushHard
            | Family::RushCopies
            | Family::RushAbroad
            | Family::RushAbroadHard
            | Family::RushSent
            | Family::RushSentHard
            | Family::RushGroups
            | Family::RushGroupsHard
            | Family::RushStrict
            | Family::RushLost
            | Family::RushMachines
            | Family::RushRelayed
            | Family::RushAbroadSent
            | Family::RushAbroadGroups
            | Family::RushSentCopies
            | Family::RushAbroadCopies => self.rush(),
            Family::Fickle
            | Family::FickleAbroad
            | Family::FickleCrash
            | Family::FickleCut
            | Family::FickleAlone
            | Family::FickleCopies
            | Family::FickleMachines
            | Family::FickleDrained
            | Family::FickleAbroadHard => self.fickle(),
            Family::Readers | Family::ReadersCut | Family::ReadersCrash => self.readers(),
            Family::ReadersRoaming => {
                self.readers();
                self.roam(1_000..5_000);
            }
            Family::GroupsOffline => self.offline_members(),
            Family::WillsOutage => self.all_nodes_die(),
            Family::WillsTakenOver => self.takeovers(),
            Family::Overlap
            | Family::OverlapStrict
            | Family::OverlapAbroad
            | Family::OverlapAbroadStrict => self.overlap(),
            Family::News => self.news_amid_cuts(),
            Family::NewsRestart => self.news_amid_restarts(),
            Family::NewsRoaming => {
                self.news_amid_cuts();
                self.roam(2_000..8_000);
            }
            Family::Signs => {
                self.signs();
                self.roam(1_000..5_000);
            }
            Family::Skewed | Family::SkewedCut => {
                self.roam(1_000..5_000);
                self.skews();
                match self.plan.family == Family::SkewedCut {
                    true => self.cuts(2..=8, SHORT),
                    // Across a cut nothing but the clocks can order two retained values.
                    false => self.signs(),
                }
            }
            Family::SignsCrash => {
                self.signs();
                self.roam(1_000..5_000);
                self.crashes(1..=5);
            }
            Family::SignsCut => {
                self.signs();
                self.roam(1_000..5_000);
                let long = if self.rng.random() { SHORT } else { LONG };
                self.cuts(2..=8, long);
            }
            Family::Wide | Family::WideAbroad => {
                self.roam(1_000..5_000);
                self.crashes_under_vehicles(10..=30);
                self.cuts(20..=60, SHORT);
            }
            Family::Alive | Family::Regions | Family::Relayed | Family::Migrants => {
                self.roam(2_000..6_000);
            }
            Family::Groups => {}
            Family::GroupsCrash => self.crashes(1..=5),
            Family::GroupsDead => {
                let node = self.rng.random_range(1..self.plan.nodes);
                let at = self.rng.random_range(2_000..6_000) * MS;
                self.put(at, Act::Crash { node, down: 2 * self.plan.family.trouble() });
                self.last_jobs(at);
            }
            Family::GroupsCut => self.cuts_amid_commands(),
            Family::PingPong => self.roam(20..900),
            Family::Crash | Family::RegionsCrash | Family::RelayedCrash => {
                self.roam(1_000..5_000);
                self.crashes(1..=5);
            }
            Family::Cut | Family::RegionsCut => {
                self.roam(1_000..5_000);
                self.cuts(2..=8, SHORT);
            }
            Family::Severed => {
                self.roam(1_000..5_000);
                self.cuts(2..=8, LONG);
            }
            Family::Forward => {
                self.crashes(1..=5);
                self.cuts(2..=8, SHORT);
            }
            Family::Publisher => {
                self.roam(3_000..8_000);
                self.publishers_roam();
            }
            Family::Disk => {
                self.roam(1_000..5_000);
                self.slow_disks();
                self.crashes(2..=6);
            }
            Family::Clocks => {
                self.roam(1_000..5_000);
                self.clocks();
            }
            Family::Flapping => {
                self.roam(1_000..5_000);
                self.cuts(20..=60, BLINK);
            }
            Family::OneWay => {
                self.roam(1_000..5_000);
                self.deafness();
            }
            Family::Far => self.roam(2_000..6_000),
            Family::Restarts => {
                self.roam(1_000..5_000);
                self.restarts();
            }
            Family::Paused => {
                self.roam(1_000..5_000);
                self.pauses(2..=6);
            }
            Family::Copies => {
                self.roam(1_000..5_000);
                self.crashes(1..=4);
                self.cuts(1..=4, SHORT);
            }
            Family::Lost => {
                self.roam(1_000..5_000);
                self.a_node_is_lost();
            }
            Family::Wills => self.a_node_dies(),
            Family::WillsCut => {
                self.a_node_dies();
                self.cuts(2..=8, LONG);
            }
            Family::Storm => {
                self.roam(1_000..4_000);
                self.silences();
                self.bursts();
            }
            Family::Drained => {
                self.roam(2_000..8_000);
                self.drains();
            }
            Family::DrainedHard => {
                self.roam(1_000..5_000);
                self.drains();
                self.crashes(0..=3);
                self.cuts(0..=5, SHORT);
            }
            Family::Steered => self.drives(),
            Family::SteeredHard => {
                self.drives();
                self.drains();
                self.crashes(0..=3);
                self.cuts(0..=5, SHORT);
            }
            Family::Forgotten => self.a_node_is_forgotten(),
            Family::Slow => {
                self.every_disk_is_slow();
                self.roam(1_000..5_000);
                self.crashes(0..=4);
                let long = if self.rng.random() { SHORT } else { LONG };
                self.cuts(0..=4, long);
            }
            Family::SlowForgotten => {
                self.every_disk_is_slow();
                self.a_node_is_forgotten();
            }
            Family::Fetched => self.a_queue_is_fetched(),
            Family::Straight => self.the_old_way_is_slow(),
            Family::Late => self.copies_come_late(),
            Family::Mixed => {
                self.roam(1_000..5_000);
                self.publishers_roam();
                self.crashes(0..=2);
                self.cuts(0..=4, SHORT);
                self.slow_disks();
                self.clocks();
                self.deafness();
                self.pauses(0..=2);
            }
        }
    }

    /// Every vehicle moves every so many milliseconds, sometimes by way of nowhere.
    fn roam(&mut self, every: Range<u64>) {
        for client in self.vehicles.clone() {
            let mut at = 0;
            loop {
                at += self.rng.random_range(every.clone()) * MS;
                if at > TROUBLE {
                    break;
                }
                let polite = self.rng.random_bool(0.3);
                let to = self.node_near(client);
                if self.rng.random_bool(0.15) {
                    self.put(at, Act::Park { client, polite });
                } else {
                    self.put(at, Act::Roam { client, to, polite });
                }
            }
        }
    }

    /// A node of the region in which a client begins, or any if it crosses borders.
    fn node_near(&mut self, client: usize) -> usize {
        let (sites, from) = (&self.plan.sites, self.plan.clients[client].node);
        let all = self.plan.family == Family::Migrants || self.plan.family.is_wide();
        let near = |node: &usize| all || sites[*node].region == sites[from].region;
        let near: Vec<usize> = (0..sites.len()).filter(near).collect();
        near[self.rng.random_range(0..near.len())]
    }

    /// A roadside unit dies. Of the vehicles some find another node soon, some are gone.
    fn a_node_dies(&mut self) {
        let node = self.rng.random_range(1..self.plan.nodes);
        let at = self.rng.random_range(2_000..6_000) * MS;
        self.put(at, Act::Crash { node, down: 2 * self.plan.family.trouble() });
        for client in self.vehicles.clone() {
            let back = at + self.rng.random_range(200..4_000) * MS;
            let to = (node + self.rng.random_range(1..self.plan.nodes)) % self.plan.nodes;
            if self.rng.random() {
                self.put(back, Act::Roam { client, to, polite: false });
            } else {
                self.put(at, Act::Park { client, polite: false });
            }
        }
    }

    /// A roadside unit dies, and its operator gives it up; then it is there again.
    fn a_node_is_forgotten(&mut self) {
        let node = self.rng.random_range(1..self.plan.nodes);
        self.roam(1_000..5_000);
        let at = self.rng.random_range(2_000..6_000) * MS;
        let down = self.rng.random_range(28_000..60_000) * MS;
        self.put(at, Act::Crash { node, down });
        for _ in 0..self.rng.random_range(1..=2) {
            let to = (node + self.rng.random_range(1..self.plan.nodes)) % self.plan.nodes;
            let said = at + self.rng.random_range(14_000..26_000) * MS;
            self.put(said, Act::Forget { node, to });
        }
        self.cuts(0..=2, SHORT);
    }

    /// A node is lost for good.
    pub(crate) fn a_node_is_lost(&mut self) {
        let (at, node) = (self.rng.random_range(3_000..15_000) * MS, self.node());
        self.put(at, Act::Die { node });
    }

    /// Much is published just before a node dies, so that some of it is there, and nobody heard so.
    fn last_jobs(&mut self, died: u64) {
        for number in 0..20 {
            let at = died - self.rng.random_range(0..50) * MS;
            let (topic, qos) = (format!("job/last/{number}"), QoS::ExactlyOnce);
            self.put(at, Act::Publish { client: OPERATOR, topic, qos });
        }
    }

    fn publishers_roam(&mut self) {
        for client in self.others.clone().into_iter().chain([OPERATOR]) {
            let mut at = 0;
            loop {
                at += self.rng.random_range(500..4_000) * MS;
                if at > TROUBLE {
                    break;
                }
                let polite = self.rng.random_bool(0.3);
                let to = self.rng.random_range(0..self.plan.nodes);
                self.put(at, Act::Roam { client, to, polite });
            }
        }
    }

    pub(crate) fn node(&mut self) -> usize {
        self.rng.random_range(0..self.plan.nodes)
    }

    pub(crate) fn pair(&mut self) -> (usize, usize) {
        let nodes = self.plan.nodes;
        let a = self.rng.random_range(0..nodes);
        (a, (a + self.rng.random_range(1..nodes)) % nodes)
    }

    fn crashes(&mut self, count: std::ops::RangeInclusive<usize>) {
        for _ in 0..self.rng.random_range(count) {
            let (at, node) = (self.at(), self.node());
            let down = self.rng.random_range(50..6_000) * MS;
            self.put(at, Act::Crash { node, down });
        }
    }

    /// Nodes crash soon after a vehicle came: among hundreds, others would hardly matter.
    pub(crate) fn crashes_under_vehicles(&mut self, count: std::ops::RangeInclusive<usize>) {
        let came = |(at, act): &(u64, Act)| {
            if let Act::Roam { to, .. } = act { Some((*at, *to)) } else { None }
        };
        let arrivals: Vec<_> = self.plan.acts.iter().filter_map(came).collect();
        for _ in 0..self.rng.random_range(count) {
            let (at, node) = arrivals[self.rng.random_range(0..arrivals.len())];
            let at = at + self.rng.random_range(10..2_000) * MS;
            let down = self.rng.random_range(50..6_000) * MS;
            self.put(at, Act::Crash { node, down });
        }
    }

    pub(crate) fn cuts(&mut self, count: std::ops::RangeInclusive<usize>, lengths: Range<u64>) {
        for _ in 0..self.rng.random_range(count) {
            let (at, (a, b)) = (self.at(), self.pair());
            let kind = LinkKind::ALL[self.rng.random_range(0..2)];
            if self.rng.random_bool(0.4) {
                self.put(at, Act::Break { a, b, kind });
                continue;
            }
            let both = self.rng.random_bool(0.7);
            let kinds = if both { LinkKind::ALL.to_vec() } else { vec![kind] };
            let down = self.rng.random_range(lengths.clone()) * MS;
            self.put(at, Act::Cut { a, b, kinds, down });
        }
    }

    /// Cuts, with commands on their way at each, and more right behind.
    fn cuts_amid_commands(&mut self) {
        let before = self.plan.acts.len();
        self.cuts(2..=8, SHORT);
        for cut in Vec::from_iter(self.plan.acts[before..].iter().map(|(at, _)| *at)) {
            for vehicle in self.vehicles.clone() {
                let topic = format!("cmd/{}", self.plan.clients[vehicle].name);
                for _ in 0..4 {
                    let at = (cut + self.rng.random_range(0..60 * MS)).saturating_sub(40 * MS);
                    let (topic, qos) = (topic.clone(), QoS::ExactlyOnce);
                    self.put(at, Act::Publish { client: OPERATOR, topic, qos });
                }
            }
        }
    }

    fn every_disk_is_slow(&mut self) {
        for node in 0..self.plan.nodes {
            let commit = self.rng.random_range(20..150) * MS;
            self.put(0, Act::Slow { node, commit, down: self.plan.family.trouble() });
        }
    }

    pub(crate) fn slow_disks(&mut self) {
        for _ in 0..self.rng.random_range(1..=4) {
            let (at, node) = (self.at(), self.node());
            let down = self.rng.random_range(500..6_000) * MS;
            let commit = self.rng.random_range(20..800) * MS;
            self.put(at, Act::Slow { node, commit, down });
        }
    }

    /// Clocks differ by up to five minutes from the beginning, and leap as far.
    pub(crate) fn clocks(&mut self) {
        for node in 0..self.plan.nodes {
            let by = self.rng.random_range(-300_000..300_000);
            self.put(0, Act::Leap { node, by });
        }
        for _ in 0..self.rng.random_range(1..=3) {
            let (at, node) = (self.at(), self.node());
            let by = self.rng.random_range(-300_000..300_000);
            self.put(at, Act::Leap { node, by });
        }
    }

    /// Clocks are wrong by up to two hours, or a year, from the beginning.
    fn skews(&mut self) {
        for node in 0..self.plan.nodes {
            let most = if self.rng.random() { 2 } else { 365 * 24 } * 3_600_000;
            let by = self.rng.random_range(-most..most);
            self.put(0, Act::Leap { node, by });
        }
    }

    fn deafness(&mut self) {
        for _ in 0..self.rng.random_range(1..=4) {
            let (at, (from, to)) = (self.at(), self.pair());
            let down = self.rng.random_range(300..15_000) * MS;
            self.put(at, Act::Deaf { from, to, down });
        }
    }

    /// Pairs do not hear each other, three times in a row.
    fn silences(&mut self) {
        let mut at = 0;
        while at < TROUBLE {
            at += self.rng.random_range(500..2_500) * MS;
            let (a, b) = self.pair();
            for _ in 0..3 {
                let down = self.rng.random_range(SILENT) * MS;
                self.put(at, Act::Deaf { from: a, to: b, down });
                self.put(at, Act::Deaf { from: b, to: a, down });
                at += down + self.rng.random_range(50..500) * MS;
            }
        }
    }

    /// Both publishers send without a pause, for the time that is returned.
    fn talk(&mut self) -> Range<u64> {
        let begins = self.at() / 2;
        let ends = begins + 6 * SECOND;
        let command = format!("cmd/{}", self.plan.clients[self.vehicles[0]].name);
        for (client, topic) in [(OPERATOR, command), (self.others[0], "denm/0".into())] {
            let qos = if self.rng.random() { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
            let mut at = begins;
            while at < ends {
                self.put(at, Act::Publish { client, topic: topic.clone(), qos });
                at += self.rng.random_range(5..100) * MS;
            }
        }
        begins..ends
    }

    /// The same, and for some who move meanwhile a way that matters stands still, for less than a handover
    /// waits.
    fn talk_around_moves(&mut self) {
        let Range { start: begins, end: ends } = self.talk();
        let mut acts = self.plan.acts.clone();
        acts.sort_by_key(|(at, _)| *at);
        let mut places: Vec<usize> = self.plan.clients.iter().map(|part| part.node).collect();
        let mut free = begins;
        for (at, act) in acts {
            let Act::Roam { client, to: next, .. } = act else { continue };
            let left = std::mem::replace(&mut places[client], next);
            let third = (0..self.plan.nodes).filter(|node| ![left, next].contains(node));
            let third = third.choose(&mut self.rng).expect("there are three nodes or more");
            let (from, to) = match self.rng.random_range(0..4) {
                0 => self.pair(),
                // It does not hear where the client is now.
                1 => (next, third),
                _ if self.vehicles.contains(&client) => (third, left),
                _ => (left, third),
            };
            if (free..ends).contains(&at) {
                let down = self.rng.random_range(600..1_400) * MS;
                self.put(at.saturating_sub(200 * MS), Act::Deaf { from, to, down });
                free = at + down + 700 * MS;
            }
        }
    }

    /// Many messages in a short time, for one vehicle, and for all.
    fn bursts(&mut self) {
        let vehicle = self.vehicles[0];
        let topic = format!("cmd/{}", self.plan.clients[vehicle].name);
        let warner = self.others[0];
        for (client, topic) in [(OPERATOR, topic), (warner, "denm/0".into())] {
            let mut at = self.at() / 2;
            for _ in 0..self.rng.random_range(BURST) {
                at += self.rng.random_range(2..10) * MS;
                let qos = QoS::ExactlyOnce;
                self.put(at, Act::Publish { client, topic: topic.clone(), qos });
            }
        }
    }

    /// Two nodes, or all, within some milliseconds.
    pub(crate) fn restarts(&mut self) {
        for _ in 0..self.rng.random_range(1..=3) {
            let (at, first) = (self.at(), self.node());
            let count = if self.rng.random() { 2 } else { self.plan.nodes };
            for node in 0..count {
                let node = (first + node) % self.plan.nodes;
                let at = at + self.rng.random_range(0..50) * MS;
                let down = self.rng.random_range(50..3_000) * MS;
                self.put(at, Act::Crash { node, down });
            }
        }
    }

    pub(crate) fn pauses(&mut self, count: std::ops::RangeInclusive<usize>) {
        for _ in 0..self.rng.random_range(count) {
            let (at, node) = (self.at(), self.node());
            let down = self.rng.random_range(200..9_000) * MS;
            self.put(at, Act::Pause { node, down });
        }
    }
}
