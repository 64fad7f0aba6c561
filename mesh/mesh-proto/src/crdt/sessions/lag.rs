//! Reports how far the registry replicas lag, for operators.

use std::collections::BTreeMap;

use verge_model::NodeKey;

use super::registry::Registry;

impl Registry {
    /// How many entries each home has not acknowledged yet; homes that have all are not there.
    pub(crate) fn lacking(&self) -> BTreeMap<NodeKey, u64> {
        let mut lacking = BTreeMap::new();
        for (client, acked) in self.dirty() {
            let homes = self.homes_of(client).iter();
            for home in homes.filter(|home| **home != self.own && !acked.contains(home)) {
                *lacking.entry(*home).or_default() += 1;
            }
        }
        lacking
    }
}
