//! Has a leaf probe a connection that keeps its client out of a far leaf.
//!
//! A vehicle that drives out of range leaves its connection half-open. Then the probe ends it, and the far leaf
//! is not to blame. If the connection holds, one of the two leaves lies.

use std::time::Duration;

use verge_broker_types::report::logged;
use verge_mesh_proto::grants::Violation;
use verge_model::{ClientKey, Millis, NodeKey};

use super::frame::LeaseFrame;
use super::holders::Identity;
use super::table::{Output, Table};
use crate::shared::NodeShared;

/// How long a probe runs. TCP notices a loss with its next retransmission, which may be 120 s away.
pub(super) const PROBE_TIME: Duration = Duration::from_secs(130);

/// The far leaf at which a claimed client is connected.
#[derive(Debug, Clone, Copy)]
pub(super) struct Occupant {
    pub(super) leaf: NodeKey,
    /// What it shares with the claim.
    pub(super) identity: Identity,
}

/// A probe at an occupant.
#[derive(Debug)]
pub(super) struct Doubt {
    claimant: NodeKey,
    claimed: ClientKey,
    since: Millis,
    probed: Vec<ClientKey>,
}

impl Table {
    pub(super) fn doubt(&mut self, occupant: Occupant, claimant: NodeKey, claimed: &ClientKey) {
        let unit = self.units.get_mut(&occupant.leaf);
        let Some(unit) = unit.filter(|it| !it.doubts.contains_key(&occupant.identity)) else {
            return;
        };
        let connected = unit.leases.iter().filter(|(_, lease)| {
            lease.connected_since.is_some() && lease.identities.contains(&occupant.identity)
        });
        let probed = Vec::from_iter(connected.map(|(client, _)| client.clone()));
        self.outputs.extend(probes(occupant.leaf, &probed, true));
        let doubt = Doubt { claimant, claimed: claimed.clone(), since: self.now.mono, probed };
        unit.doubts.insert(occupant.identity, doubt);
        self.schedule(occupant.leaf, PROBE_TIME);
    }

    /// Ends a leaf's probes that have had their time.
    pub(super) fn settle_doubts(&mut self, leaf: NodeKey, shared: &NodeShared) {
        let (Some(unit), now) = (self.units.get_mut(&leaf), self.now.mono) else { return };
        let is_present = unit.is_present();
        for (identity, doubt) in unit.doubts.extract_if(.., |_, it| it.since + PROBE_TIME <= now) {
            let connected = self.holders.get(identity, leaf).and_then(|it| it.connected_since);
            if is_present && connected.is_some_and(|since| since <= doubt.since) {
                self.outputs.extend(probes(leaf, &doubt.probed, false));
                blame(doubt.claimant, &doubt.claimed, leaf, shared);
            }
        }
        if let Some(due) = unit.doubts.values().map(|it| it.since + PROBE_TIME).min() {
            self.schedule(leaf, Duration::from_millis(due.0 - now.0));
        }
    }
}

/// Raises the alarm for a claim to a client that is connected at `occupant`.
pub(super) fn blame(claimant: NodeKey, client: &ClientKey, occupant: NodeKey, shared: &NodeShared) {
    let (name, at) =
        (logged(client.name().unwrap_or(&client.client_id)), shared.grants.name(occupant));
    let what = format_args!("it claimed {name:?}, which is connected at {at}");
    shared.grants.refuses(claimant, Violation::Claim, what);
}

fn probes(leaf: NodeKey, clients: &[ClientKey], is_on: bool) -> impl Iterator<Item = Output> {
    clients
        .iter()
        .map(move |it| Output::Send(leaf, LeaseFrame::Probe { client: it.clone(), is_on }))
}
