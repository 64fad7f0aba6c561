//! A server's summary of all routes, which tells what no node but one may want.
//!
//! It only ever widens a filter: by `#` after [`LEVELS_MAX`] levels, and by `+` where a level has more than
//! [`NAMES_MAX`] names. A million vehicles with a topic each thus take a few entries.

use std::collections::BTreeMap;

use verge_model::NodeKey;

const LEVELS_MAX: usize = 6;
const NAMES_MAX: usize = 64;

/// Counts routes, and tells by the sum of their nodes' keys whether all are one node's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Holders {
    count: u64,
    keys: u64,
}

impl Holders {
    fn add(&mut self, other: Self) {
        self.count = self.count.wrapping_add(other.count);
        self.keys = self.keys.wrapping_add(other.keys);
    }

    fn has_other_than(self, one: Self) -> bool {
        self.keys != one.keys.wrapping_mul(self.count)
    }

    /// Keys of similar names are evenly spaced, so their sums would collide.
    fn of(NodeKey(key): NodeKey) -> Self {
        let mixed = (key ^ (key >> 31)).wrapping_mul(0xff51_afd7_ed55_8ccd);
        let mixed = (mixed ^ (mixed >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
        Self { count: 1, keys: mixed ^ (mixed >> 33) }
    }
}

/// The routes that begin with the same levels.
#[derive(Debug, Default)]
pub(super) struct Interest {
    all: Holders,
    /// Those that go on with `#`.
    open: Holders,
    next: BTreeMap<Box<str>, Interest>,
    /// Whether `+` stands for every next level.
    is_widened: bool,
}

impl Interest {
    pub(super) fn add(&mut self, node: NodeKey, filter: &str) {
        self.change(&mut levels(filter), Holders::of(node));
    }

    pub(super) fn remove(&mut self, node: NodeKey, filter: &str) {
        let Holders { count, keys } = Holders::of(node);
        let less = Holders { count: count.wrapping_neg(), keys: keys.wrapping_neg() };
        self.change(&mut levels(filter), less);
    }

    /// A filter that matches `topic`, and nothing that another node than `leaf` wants.
    pub(super) fn unwanted(&self, topic: &str, leaf: NodeKey) -> Option<String> {
        let (mut paths, mut filter, leaf) = (vec![self], String::new(), Holders::of(leaf));
        for level in topic.split('/') {
            if paths.iter().any(|path| path.open.has_other_than(leaf)) {
                return None;
            }
            let has_names = paths.iter().any(|path| path.next.keys().any(|name| &**name != "+"));
            let next = paths.iter().flat_map(|path| [path.next.get(level), path.next.get("+")]);
            paths = next.flatten().filter(|path| path.all.has_other_than(leaf)).collect();
            let is_any = !has_names && !paths.is_empty() && !filter.is_empty();
            filter.extend([if is_any { "+" } else { level }, "/"]);
            if paths.is_empty() {
                return Some(filter + "#");
            }
        }
        None
    }

    fn change<'a>(&mut self, levels: &mut impl Iterator<Item = &'a str>, by: Holders) {
        self.all.add(by);
        let level = match levels.next() {
            None => return,
            Some("#") => return self.open.add(by),
            Some(_) if self.is_widened => "+",
            Some(level) => level,
        };
        let next = self.next.entry(level.into()).or_default();
        next.change(levels, by);
        if next.all.count == 0 {
            self.next.remove(level);
            self.is_widened = false;
        }
        if self.next.len() > NAMES_MAX {
            self.widen();
        }
    }

    fn widen(&mut self) {
        let mut any = Self::default();
        std::mem::take(&mut self.next).into_values().for_each(|next| any.merge(next));
        (self.next, self.is_widened) = ([("+".into(), any)].into(), true);
    }

    fn merge(&mut self, other: Self) {
        self.all.add(other.all);
        self.open.add(other.open);
        for (name, next) in other.next {
            self.next.entry(name).or_default().merge(next);
        }
        if self.is_widened || other.is_widened || self.next.len() > NAMES_MAX {
            self.widen();
        }
    }
}

fn levels(filter: &str) -> impl Iterator<Item = &str> {
    filter.split('/').enumerate().map(|(at, level)| if at < LEVELS_MAX { level } else { "#" })
}

#[cfg(test)]
mod tests {
    use verge_access::readable::filters::overlap;
    use verge_mqtt_proto::matches;

    use super::*;

    const LEAF: NodeKey = NodeKey(2);

    #[test]
    fn one_filter_covers_all_vehicles_and_ignores_the_leafs_own_routes() {
        let mut interest = Interest::default();
        interest.add(LEAF, "cam/#");
        (0..1_000).for_each(|it| interest.add(NodeKey(1), &format!("vehicles/{it}/commands/#")));
        let unwanted = |interest: &Interest, topic| interest.unwanted(topic, LEAF);
        assert_eq!(unwanted(&interest, "cam/7").unwrap(), "cam/#");
        assert_eq!(unwanted(&interest, "vehicles/7/cam/1").unwrap(), "vehicles/+/cam/#");
        assert_eq!(unwanted(&interest, "vehicles/7/commands"), None);
        [1, 3].into_iter().for_each(|node| interest.add(NodeKey(node), "cam/#"));
        assert_eq!(unwanted(&interest, "cam/7"), None);
    }

    #[test]
    fn no_route_of_another_node_is_ever_covered_and_nothing_is_left_in_the_end() {
        let path = |it: u64, any: &str| {
            let name = |at: u64| (it * (2 * at + 7) / (at + 1)) % [5, 150, 4, 90][at as usize % 4];
            let level = |at| if name(at) == 3 { any.to_owned() } else { name(at).to_string() };
            Vec::from_iter((0..=it % 8).map(level)).join("/")
        };
        let route =
            |it: u64| path(it, "+") + if it % 8 > 2 && it.is_multiple_of(3) { "/#" } else { "" };
        let mut routes = Vec::from_iter((0..900).map(|it| (NodeKey(it % 7), route(it))));
        let (mut interest, mut found) = (Interest::default(), 0);
        routes.iter().for_each(|(node, route)| interest.add(*node, route));
        while let Some((node, route)) = routes.pop() {
            interest.remove(node, &route);
            let topic = path(routes.len() as u64 * 13, "3");
            let Some(filter) = interest.unwanted(&topic, LEAF) else { continue };
            assert!(matches(&filter, &topic));
            assert!(routes.iter().all(|(node, route)| *node == LEAF || !overlap(route, &filter)));
            found += 1;
        }
        assert!(found > 0 && interest.next.is_empty() && interest.all == Holders::default());
    }
}
