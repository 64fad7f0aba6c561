//! What must hold. While a run goes on, the world itself watches the acknowledgements to clients
//! ([`honest`](crate::world::honest)) and between nodes (`custody`), the ledgers, the machines' own invariants, and that nothing
//! is invented ([`Oracle`](crate::oracle::Oracle)). At its end, when trouble is over:
//!
//! | file | holds |
//! |---|---|
//! | [`settled`] | liveness: clients are served, nothing waits, nothing is left over |
//! | [`owner`] | one effective owner a session, and its registry replicas know it |
//! | [`routes`] | convergence: routes are the union of the sessions' filters, and equal everywhere |
//! | [`retained`] | the last retained message of a topic stands at every node |
//! | [`readers`] | a subscriber ends with its node's retained value, and gets no older one after a newer |
//! | [`copies`] | a node's buddy has what the node has of its sessions |
//! | [`bounded`] | nothing is left of what is over |
//! | [`delivered`] | no acknowledged message is lost |
//! | [`late_routes`] | nor to a subscription that other nodes heard of late |
//! | [`exactly_once`] | QoS 2 is exactly once |
//! | [`sessions`] | clean starts, ended sessions and changed subscriptions are as at one broker, and lose nothing |
//! | [`groups`] | one member of a group gets each message, wherever it was published |
//! | [`offline_members`] | and that is the connected one, if the others are offline |
//! | [`wills`] | the Will of a client whose node dies comes once, and not if the client is back |
//! | [`due_wills`] | it also comes if all nodes die, and after a takeover before the client's next message |
//! | [`order`] | what one publisher sends to one topic comes in order |
//! | [`prompt`] | and where all is well, nothing waits long for that |

mod bounded;
mod copies;
mod delivered;
mod due_wills;
mod exactly_once;
mod groups;
mod late_routes;
mod offline_members;
mod order;
mod owner;
mod prompt;
mod readers;
mod retained;
mod routes;
mod sessions;
mod settled;
mod wills;

use crate::family::Family;
use crate::power::Power;
use crate::world::World;

/// The failure of a run that did not reach the situation of its family. It has its own name, so that
/// no plan is shrunk to one that shows nothing.
const NOT_EXERCISED: &str = "not exercised";

/// What is not yet as it must be in the end; `None`: the run may be judged.
pub(crate) fn unsettled(world: &mut World) -> Option<String> {
    settled::unsettled(world)
        .or_else(|| owner::unsettled(world))
        .or_else(|| routes::unsettled(world))
        .or_else(|| retained::unsettled(world))
        .or_else(|| readers::unsettled(world))
        .or_else(|| bounded::unsettled(world))
        .or_else(|| copies::unsettled(world))
}

/// Whether every node knows the routes of every other.
pub(crate) fn routes_differ(world: &mut World) -> Option<String> {
    routes::unsettled(world)
}

/// Notes which subscriptions of fickle clients all nodes know.
pub(crate) fn note_known(world: &mut World) {
    sessions::note_known(world);
}

/// Judges what must hold while there is still trouble.
pub(crate) fn judge_before_heal(world: &mut World, family: Family) {
    groups::judge_before_heal(world, family);
    offline_members::judge_before_heal(world, family);
    due_wills::judge_before_heal(world, family);
}

/// Whether sessions that are to have second copies have none yet.
pub(crate) fn copies_lack(world: &World) -> bool {
    copies::lack(world)
}

/// Judges a run.
pub(crate) fn judge(world: &mut World, family: Family) {
    delivered::judge(world, family);
    exactly_once::judge(world, family);
    if world.power() == Power::FailsBuffered {
        // A node that has lost its last moments does again what it did in them.
        return;
    }
    late_routes::judge(world);
    order::judge(world, family);
    prompt::judge(world, family);
    groups::judge(world, family);
    wills::judge(world, family);
    sessions::judge(world, family);
    readers::judge(world, family);
}
