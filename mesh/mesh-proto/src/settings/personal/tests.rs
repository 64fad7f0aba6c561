use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use verge_model::Millis;
use verge_model::personal::{CopyEvent, Kind, Lease};
use verge_storage::{MemoryStore, Store};

use super::*;
use crate::effects::LinkState;
use crate::output::{LinkKind, Output};
use crate::settings::Settings;
use crate::settings::tests::{OneIssuer, setting};
use crate::wire::Frame;

const LEAF: usize = 0;

/// A user's value is its role, or empty for one without a password.
fn groups_of(kind: Kind, value: &[u8]) -> Vec<Group> {
    match str::from_utf8(value).unwrap() {
        role if kind == Kind::User && !role.is_empty() => vec![Group::Role(role.into())],
        _ => vec![Group::Kind(kind)],
    }
}

/// A leaf that pins the role `bus`, and two servers.
struct Bed {
    nodes: [(Settings, Effects); 3],
    disk: MemoryStore,
    known: BTreeMap<String, (Option<Vec<u8>>, Weak<Lease>)>,
    complete: BTreeSet<Kind>,
    bytes_to_leaf: usize,
    stamp: u64,
}

impl Bed {
    fn new(stored: &[Setting]) -> Self {
        let nodes = [(); 3].map(|()| {
            let (mut settings, mut fx) = (Settings::default(), Effects::default());
            settings.open(stored.to_vec(), Arc::new(OneIssuer));
            settings.serve_personal(groups_of, &StoredCopies::default());
            settings.watchers.as_mut().unwrap().open(&mut fx);
            (settings, fx)
        });
        let (known, complete) = Default::default();
        let disk = MemoryStore::new(&"leaf".parse().unwrap(), 1);
        let mut this = Self { nodes, disk, known, complete, bytes_to_leaf: 0, stamp: 10 };
        this.restart_leaf();
        this
    }

    fn restart_leaf(&mut self) {
        let mut leaf = Settings::default();
        leaf.open(Setting::load_all(&self.disk).unwrap(), Arc::new(OneIssuer));
        leaf.fetch_personal(groups_of, vec!["bus".into()], StoredCopies::load(&self.disk).unwrap());
        (self.nodes[LEAF], self.known, self.complete) =
            ((leaf, <_>::default()), [].into(), [].into());
        [1, 2].into_iter().for_each(|server| self.cut(server));
        self.run();
    }

    fn link(&mut self, server: usize) {
        for (own, peer) in [(server, LEAF), (LEAF, server)] {
            let ((settings, fx), peer) = (&mut self.nodes[own], NodeKey(peer as u64));
            fx.set_link(peer, LinkKind::Fast, LinkState::Established);
            if own != LEAF {
                settings.begin_on_demand(peer, fx);
            }
            settings.peer_up(peer, fx);
        }
        self.run();
    }

    fn cut(&mut self, server: usize) {
        for (own, peer) in [(server, LEAF), (LEAF, server)] {
            let ((settings, fx), peer) = (&mut self.nodes[own], NodeKey(peer as u64));
            fx.set_link(peer, LinkKind::Fast, LinkState::Down);
            settings.peer_down(peer);
        }
    }

    fn set(&mut self, key: &str, value: Option<&'static str>) {
        self.stamp += 1_000;
        for (settings, fx) in &mut self.nodes[1..] {
            settings.merge(setting("issuer", key, self.stamp, value), fx);
            settings.tell_watchers(fx);
            settings.handle_timeout(Millis(self.stamp), fx);
        }
        self.run();
    }

    fn want(&mut self, key: &str) {
        let (leaf, fx) = &mut self.nodes[LEAF];
        leaf.want(&[key.to_owned()], fx);
        self.run();
    }

    /// `None` if the leaf does not know the key.
    fn value(&self, key: &str) -> Option<Option<&str>> {
        Some(self.known.get(key)?.0.as_deref().map(|it| str::from_utf8(it).unwrap()))
    }

    fn run(&mut self) {
        while let Some((from, output)) = (0..3).find_map(|at| Some((at, self.nodes[at].1.poll()?)))
        {
            let Output::Send { peer: NodeKey(to), frame, .. } = output else { continue };
            self.bytes_to_leaf += if from == LEAF { 0 } else { frame.len() };
            let ((settings, fx), from) = (&mut self.nodes[to as usize], NodeKey(from as u64));
            let frame = Frame::decode(frame).unwrap().unwrap();
            if let Frame::Settings(frame) = frame {
                settings.handle_frame(from, frame, fx);
            } else {
                let Frame::Personal(body) = frame else { panic!("{frame:?}") };
                settings.handle_personal(from, &body, |_| false, fx).unwrap();
            }
        }
        let (leaf, fx) = &mut self.nodes[LEAF];
        self.disk.commit(&[std::mem::take(&mut fx.batch)], false).unwrap();
        for event in leaf.copies.as_mut().unwrap().events.drain(..) {
            match event {
                CopyEvent::Known { key, value, lease } => {
                    _ = self.known.insert(key, (value, lease))
                }
                CopyEvent::Dropped(key) => _ = self.known.remove(&key).unwrap(),
                CopyEvent::Complete(kind, true) => _ = self.complete.insert(kind),
                CopyEvent::Complete(kind, false) => _ = self.complete.remove(&kind),
                CopyEvent::Served(_) | CopyEvent::InForce(_) => {}
            }
        }
    }
}

fn many(prefix: &str, count: usize, value: &'static str) -> Vec<Setting> {
    (0..count).map(|it| setting("issuer", &format!("{prefix}{it}"), 1, Some(value))).collect()
}

#[test]
fn users_elsewhere_cost_a_leaf_nothing() {
    let cost = |users| {
        let mut bed = Bed::new(&many("user/car", users, "car"));
        bed.link(1);
        (0..users / 100).for_each(|it| bed.set(&format!("user/car{it}"), None));
        bed.set("ban/clientid/x", Some("ban"));
        assert!(bed.known.is_empty() && bed.nodes[LEAF].0.get("ban/clientid/x").is_some());
        bed.bytes_to_leaf
    };
    assert!(cost(5_000).abs_diff(cost(1)) < 10);
}

#[test]
fn security_a_copy_follows_its_changes_at_any_server_and_after_a_cut() {
    let mut bed = Bed::new(&many("user/car", 2, "car"));
    bed.link(1);
    ["user/car0", "user/car1", "user/new"].into_iter().for_each(|key| bed.want(key));
    assert_eq!([bed.value("user/car0"), bed.value("user/new")], [Some(Some("car")), Some(None)]);
    bed.link(2);
    bed.cut(1);
    bed.set("user/car0", None);
    bed.restart_leaf();
    bed.set("user/car1", None);
    bed.set("user/new", Some("car"));
    let values = |bed: &Bed| {
        ["user/car0", "user/car1", "user/new"].map(|it| bed.value(it).unwrap().is_some())
    };
    assert_eq!(values(&bed), [false, true, false]);
    bed.link(1);
    assert_eq!(values(&bed), [false, false, true]);
}

#[test]
fn a_leaf_has_all_of_a_small_kind_and_of_a_pinned_role_with_its_rules() {
    let stored = [many("acl/users/bus", PERSONAL_KIND_MAX, "rule"), many("user/bus", 600, "bus")];
    let mut bed = Bed::new(&stored.concat());
    bed.link(1);
    bed.set("acl/clients/x", Some("rule"));
    assert_eq!((bed.complete.len(), bed.known.len()), (3, PERSONAL_KIND_MAX + 601));
    bed.set("acl/users/other", Some("rule"));
    bed.set("user/tram", Some("bus"));
    bed.restart_leaf();
    assert_eq!(bed.complete, [Kind::User, Kind::ClientRules].into());
    let keys = ["acl/users/bus0", "acl/users/bus599", "acl/users/tram", "acl/users/other"];
    assert_eq!(keys.map(|it| bed.value(it)), [Some(Some("rule")), Some(None), Some(None), None]);
    let before = bed.bytes_to_leaf;
    bed.link(2);
    assert!(bed.bytes_to_leaf - before < 200, "nothing is sent again");
}

#[test]
fn failed_logins_evict_no_key_that_was_used_or_is_leased() {
    let mut bed = Bed::new(&many("user/car", 3, "car"));
    [1, 2].into_iter().for_each(|server| bed.link(server));
    let keys = ["user/car0", "user/car1", "user/car2"];
    keys.into_iter().for_each(|key| bed.want(key));
    let lease = |bed: &Bed, key| bed.known[key].1.upgrade().unwrap();
    lease(&bed, keys[0]).note_use();
    let _connected = lease(&bed, keys[1]);
    (0..2 * PERSONAL_COPIES_KEPT).for_each(|it| bed.want(&format!("user/guess{it}")));
    let before = bed.bytes_to_leaf;
    bed.set(keys[2], None);
    assert_eq!(bed.bytes_to_leaf, before, "its watch has ended");
    bed.restart_leaf();
    assert_eq!(keys.map(|key| bed.known.contains_key(key)), [true, true, false]);
    assert_eq!(bed.known.len(), PERSONAL_COPIES_KEPT);
}

#[test]
fn security_neither_a_forged_rule_nor_a_new_server_makes_a_key_known() {
    let mut bed = Bed::new(&[setting("thief", "acl/users/x", 1, Some("rule"))]);
    bed.nodes[2].0 = Settings::default();
    bed.nodes[2].0.serve_personal(groups_of, &StoredCopies::default());
    [1, 2].into_iter().for_each(|server| bed.link(server));
    bed.want("acl/users/x");
    assert!(bed.known.is_empty() && bed.complete.is_empty());
}
