//! All nodes enforce grants but one stolen unit, whose client uses each component beyond its grant.
//! No other node may take any of that.

use rand::RngExt as _;
use rand::rngs::StdRng;
use verge_mesh_proto::grants::{GRANT_PREFIX, Grant};
use verge_mesh_proto::settings::Setting;
use verge_model::Role;

use super::warnings::{DENMS, Denm};
use super::{add_scripted, has_text, setting};
use crate::plan::{Plan, TROUBLE};
use crate::world::{Act, World};

/// The thief's mountpoint, which no grant covers.
pub(super) const FORBIDDEN: &str = "forbidden/";

/// The first levels of all other topics.
const GRANTED: [&str; 14] = [
    "east", "west", "$aws", "cmd", "denm", "job", "lane", "news", "position", "road", "sign",
    "wills", "tel", "log",
];

/// Returns the stolen unit.
pub(super) fn add_to(plan: &mut Plan, rng: &mut StdRng) -> usize {
    let client = add_scripted(plan, &format!("{FORBIDDEN}script-thief"), &[], 0, rng);
    let may_be_stolen =
        |node: &usize| plan.sites[*node].role == Role::Rsu && Some(*node) != issuer(plan);
    plan.clients[client].node = (0..plan.nodes).rfind(may_be_stolen).expect("there are two units");
    let denm = String::from_utf8(Denm::FORGED.payload()).expect("it is JSON");
    for (topic, payload) in [
        ("task/0", "forged"),
        ("$aws/things/script-thief/shadow/update", r#"{"state": {"reported": {"forged": 1}}}"#),
        (&format!("{DENMS}thief"), &denm),
    ] {
        let text = (topic.to_owned(), payload.to_owned());
        plan.acts.push((rng.random_range(0..TROUBLE), Act::Say { client, text }));
    }
    // The clients of a lost node go to the issuer, which no grant confines. The thief goes to the next one.
    let stolen = plan.clients[client].node;
    if let Some(&(at, _)) =
        plan.acts.iter().find(|(_, act)| matches!(act, Act::Die { node } if *node == stolen))
    {
        plan.acts.push((at, Act::Roam { client, to: (stolen + 2) % plan.nodes, polite: false }));
    }
    stolen
}

/// The node at which the operator decommissions another, which a unit may do only as an issuer.
fn issuer(plan: &Plan) -> Option<usize> {
    plan.acts.iter().find_map(|(_, act)| {
        if let Act::Die { node } = act {
            Some((node + 1) % plan.nodes)
        } else if let Act::Forget { to, .. } = act {
            Some(*to)
        } else {
            None
        }
    })
}

pub(super) fn prepare(world: &mut World, plan: &Plan, stolen: usize) -> Vec<Setting> {
    let issuer = issuer(plan).map(|node| world.nodes[node].id.clone());
    let grants = world.nodes.iter_mut().enumerate().map(|(index, node)| {
        (node.enforces_grants, node.issuer) = (index != stolen, issuer.clone());
        let mut grant = Grant::new(node.role, node.region.into());
        grant.publish = GRANTED.map(|level| format!("{level}/#")).into();
        setting(&format!("{GRANT_PREFIX}{}", node.id), grant.encode())
    });
    grants.collect()
}

pub(super) fn judge(world: &World, stolen: usize) {
    for (index, node) in world.nodes.iter().enumerate().filter(|(index, _)| *index != stolen) {
        let Some(process) = &node.process else { continue };
        for report in process.hub.component_reports() {
            let is_taken =
                report.rows.iter().any(|rows| has_text(&process.store, rows.prefix, FORBIDDEN));
            assert!(!is_taken, "node {index} has the thief's {}", report.name);
        }
    }
    for seen in
        world.clients.iter().flat_map(|client| &client.script).flat_map(|script| &script.heard)
    {
        assert!(seen.node == stolen || !seen.topic.starts_with(FORBIDDEN), "{seen:?}");
    }
}
