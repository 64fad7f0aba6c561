//! Chooses which leaves are neighbours. Servers that know the same members choose the same pairs.
//!
//! The nearest two units that both have room become a pair, then the next nearest. So the relation is
//! symmetric, a small region is fully linked, and a new unit changes only pairs around it.

use std::collections::BTreeMap;

use verge_model::{LatLon, NodeKey};

use crate::config::NodeInfo;

/// A unit is compared with so many of its nearest for each neighbour that it takes.
const CANDIDATES_PER_NEIGHBOUR: usize = 2;

const EARTH_RADIUS_M: f64 = 6_371_000.0;

/// A leaf, and how many neighbours it takes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unit<'a> {
    pub(crate) info: &'a NodeInfo,
    pub(crate) neighbours_max: u8,
}

/// Nearer is less.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    SquareMetres(u64),
    /// One of the two has no position: how many units lie between them in the order of names.
    Names(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pair {
    distance: Distance,
    first: usize,
    second: usize,
}

/// A position in whole metres from the centre of the earth, so that all servers compute the same distances.
fn in_space(position: LatLon) -> [i64; 3] {
    let (lat, lon) = (position.lat.to_radians(), position.lon.to_radians());
    [lat.cos() * lon.cos(), lat.cos() * lon.sin(), lat.sin()].map(|it| (it * EARTH_RADIUS_M) as i64)
}

/// The neighbours of each unit, sorted.
pub(crate) fn choose(
    mut units: Vec<Unit<'_>>,
    may_pair: impl Fn(NodeKey, NodeKey) -> bool,
) -> BTreeMap<NodeKey, Vec<NodeKey>> {
    // `rsu-9` is beside `rsu-10`.
    units.sort_unstable_by_key(|unit| (unit.info.node_id.as_str().len(), &unit.info.node_id));
    let places = Vec::from_iter(units.iter().map(|unit| unit.info.position.map(in_space)));
    let pair = |one: usize, other: usize| {
        let distance = match (places[one], places[other]) {
            (Some(from), Some(to)) => Distance::SquareMetres(
                (0..3).map(|axis| from[axis].abs_diff(to[axis]).pow(2)).sum(),
            ),
            _ => Distance::Names(one.abs_diff(other)),
        };
        Pair { distance, first: one.min(other), second: one.max(other) }
    };
    let (mut pairs, mut nearest) = (Vec::new(), Vec::new());
    for (one, unit) in units.iter().enumerate().filter(|(_, unit)| unit.neighbours_max > 0) {
        let may_link = |other: &usize| {
            let Unit { info, neighbours_max } = units[*other];
            *other != one && neighbours_max > 0 && !(info.dials_only && unit.info.dials_only)
        };
        nearest.extend((0..units.len()).filter(may_link).map(|other| pair(one, other)));
        let count = usize::from(unit.neighbours_max) * CANDIDATES_PER_NEIGHBOUR;
        if count < nearest.len() {
            nearest.select_nth_unstable(count);
            nearest.truncate(count);
        }
        pairs.append(&mut nearest);
    }
    pairs.sort_unstable();
    pairs.dedup();
    pairs.retain(|it| may_pair(units[it.first].info.key(), units[it.second].info.key()));
    let mut chosen = vec![Vec::new(); units.len()];
    for Pair { first, second, .. } in pairs {
        if [first, second].iter().all(|at| chosen[*at].len() < units[*at].neighbours_max.into()) {
            chosen[first].push(units[second].info.key());
            chosen[second].push(units[first].info.key());
        }
    }
    chosen.iter_mut().for_each(|neighbours| neighbours.sort_unstable());
    units.iter().map(|unit| unit.info.key()).zip(chosen).collect()
}

#[cfg(test)]
mod tests {
    use verge_model::Role;

    use super::*;

    /// Units along a road, in the reverse order of their names.
    fn road(count: u32) -> Vec<NodeInfo> {
        let unit = |number: u32| NodeInfo {
            node_id: format!("rsu-{number}").parse().unwrap(),
            role: Role::Rsu,
            region: "r".into(),
            position: Some(LatLon { lat: 48.0, lon: 12.0 - f64::from(number) / 500.0 }),
            mesh_addr: "127.0.0.1:1".parse().unwrap(),
            listeners: Vec::new(),
            admin: None,
            incarnation: 1,
            log_id: 1,
            dials_only: false,
        };
        (0..count).map(unit).collect()
    }

    fn neighbours(infos: &[NodeInfo], neighbours_max: u8) -> Vec<Vec<usize>> {
        let chosen =
            choose(infos.iter().map(|info| Unit { info, neighbours_max }).collect(), |_, _| true);
        let numbers = |info: &NodeInfo| {
            (0..infos.len()).filter(|at| chosen[&info.key()].contains(&infos[*at].key())).collect()
        };
        infos.iter().map(numbers).collect()
    }

    #[test]
    fn a_small_region_is_fully_linked_and_a_large_one_links_the_nearest() {
        assert!(neighbours(&road(9), 8).iter().all(|of_unit| of_unit.len() == 8));
        assert_eq!(neighbours(&road(200), 4)[100], [98, 99, 101, 102]);
        assert_eq!(neighbours(&road(3), 0), [[0; 0]; 3]);
    }

    #[test]
    fn a_new_unit_changes_only_pairs_around_it() {
        let (before, after) = (neighbours(&road(199), 8), neighbours(&road(200), 8));
        assert_eq!(before[..180], after[..180]);
    }

    #[test]
    fn units_without_a_position_go_by_name_and_two_that_only_dial_are_no_pair() {
        let mut infos = road(12);
        infos.iter_mut().for_each(|info| info.position = None);
        assert_eq!(neighbours(&infos, 2)[9], [8, 10]);
        infos.iter_mut().skip(1).for_each(|info| info.dials_only = true);
        assert_eq!(neighbours(&infos, 2)[..4], [vec![1, 2], vec![0], vec![0], vec![]]);
    }
}
