//! Decides whether the units of a mesh are leaves.
//!
//! Each node that is no leaf has links to all others of its kind, and so knows their [`Stance`]. Servers tell
//! their units the [`Verdict`], and each unit [changes](crate::core::change) by itself.

use serde::{Deserialize, Serialize};
use verge_model::NodeKey;

/// What a node has to say about the topology.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stance {
    /// It has not been linked since this node could ask.
    #[default]
    Unknown,
    /// Only in rows that `742e8a18` has stored, for a member of an older release. It counts as unknown.
    Outdated,
    /// Its operator has chosen the full mesh.
    Full,
    /// Its operator has chosen leaves.
    Leaves,
    /// Nothing is chosen, and it has been a member under an earlier release.
    Upgraded,
    /// Nothing is chosen.
    Open,
}

/// Why a unit is not what the mesh would otherwise make it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The operator has chosen the full mesh at this node.
    Key(NodeKey),
    /// This member was upgraded, and the operator has not chosen leaves.
    Upgrade(NodeKey),
    /// This member must be linked first.
    Away(NodeKey),
    /// This regional node has not agreed.
    Server(NodeKey),
    /// The unit has too many messages for this node, or has some and no link.
    Backlog(NodeKey),
    /// The region has no regional node.
    NoServer,
    /// This node has not caught up with its mesh.
    Behind,
}

/// What a server wants of its units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// Each stays what it is.
    #[default]
    Unchanged,
    /// They become leaves.
    Leaves,
    /// They become peers.
    Full,
}

impl Verdict {
    pub(crate) fn of(obstacle: Option<Obstacle>) -> Self {
        match obstacle {
            None => Self::Leaves,
            Some(Obstacle::Key(_)) => Self::Full,
            Some(_) => Self::Unchanged,
        }
    }
}

/// A member, or this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Voter {
    pub(crate) node: NodeKey,
    pub(crate) is_regional: bool,
    pub(crate) is_leaf: bool,
    pub(crate) stance: Stance,
}

/// What keeps a mesh from having leaves. Once it has one, only a key ends that.
pub(crate) fn obstacle(voters: &[Voter], is_joining: bool) -> Option<Obstacle> {
    let with = |stance| voters.iter().filter(move |voter| voter.stance == stance);
    let chooses = |stance| with(stance).find(|voter| voter.is_regional).map(|voter| voter.node);
    let any = |stance| with(stance).next().map(|voter| voter.node);
    let veto = chooses(Stance::Full).map(Obstacle::Key);
    if veto.is_some() || voters.iter().any(|voter| voter.is_leaf) {
        return veto;
    }
    let upgraded = any(Stance::Upgraded).filter(|_| chooses(Stance::Leaves).is_none());
    upgraded
        .map(Obstacle::Upgrade)
        .or(any(Stance::Unknown).or(any(Stance::Outdated)).map(Obstacle::Away))
        .or(is_joining.then_some(Obstacle::Behind))
}

#[cfg(test)]
mod tests {
    use super::Stance::{Full, Leaves, Open, Outdated, Unknown, Upgraded};
    use super::*;

    #[test]
    fn an_upgraded_mesh_waits_for_the_key_and_one_with_leaves_yields_only_to_a_veto() {
        let [server, unit, other] = [1, 2, 3].map(NodeKey);
        for (of_server, of_unit, has_leaf, expected) in [
            (Open, Open, false, None),
            (Open, Full, false, None),
            (Open, Upgraded, false, Some(Obstacle::Upgrade(unit))),
            (Upgraded, Leaves, false, Some(Obstacle::Upgrade(server))),
            (Leaves, Upgraded, false, None),
            (Leaves, Unknown, false, Some(Obstacle::Away(unit))),
            (Upgraded, Unknown, true, None),
            (Leaves, Outdated, false, Some(Obstacle::Away(unit))),
            (Full, Open, true, Some(Obstacle::Key(server))),
        ] {
            let voters = [
                Voter { node: server, is_regional: true, is_leaf: false, stance: of_server },
                Voter { node: unit, is_regional: false, is_leaf: false, stance: of_unit },
                Voter { node: other, is_regional: false, is_leaf: has_leaf, stance: Open },
            ];
            assert_eq!(obstacle(&voters, false), expected, "{voters:?}");
        }
        assert_eq!(Verdict::of(obstacle(&[], true)), Verdict::Unchanged);
    }
}
