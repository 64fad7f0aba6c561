//! Adds the subscribers and nodes of one list to the recipients of a message.

use verge_model::{ClientId, NodeKey};

use super::Subscriber;
use super::matches::{Matches, Origin};
use super::narrow::Narrowed;
use super::shared::Ask;
use super::subscribers::{Selections, Subscribers, who};

/// Adds a list's subscribers but for a publisher that asked to be left out [MQTT-3.8.3-3]; 1 if
/// there was any.
pub(super) fn collect_list(
    list: &[Subscriber],
    selections: Option<&Selections>,
    publisher: &ClientId,
    out: &mut Matches,
) -> usize {
    let before = out.locals.len();
    for subscriber in list {
        out.varies |= subscriber.options.no_local;
        let is_own = subscriber.options.no_local && subscriber.client.as_deref() == Some(publisher);
        if !is_own && out.audience.includes(subscriber) {
            match selections.and_then(|all| all.get(&who(subscriber))) {
                Some(selection) => out.add_selecting(subscriber, selection),
                None => out.add_local(subscriber),
            }
        }
    }
    usize::from(out.locals.len() > before)
}

pub(super) fn collect_all(list: &Subscribers, publisher: &ClientId, out: &mut Matches) -> usize {
    collect_list(list.as_slice(), list.selections(), publisher, out)
}

/// Adds the `$near` subscribers that are near enough, and the nodes where some may be.
pub(super) fn collect_near(
    near: &Narrowed,
    metres: u32,
    origin: Origin<'_>,
    ask: &Ask<'_>,
    out: &mut Matches,
) -> usize {
    let Some((area, places)) = ask.whence.near(metres) else { return 0 };
    for node in near.remotes.iter().filter(|node| places.has_clients_in(**node, area)) {
        out.encircled.push(*node);
        add_remotes(&[*node], origin, ask, out);
    }
    let members = near.subscribers.as_slice().iter().filter(|_| ask.whom.members);
    let inside =
        members.filter(|it| places.of_follower(it.session).is_some_and(|at| area.holds(at)));
    let lists = inside.map(|it| {
        collect_list(std::slice::from_ref(it), near.subscribers.selections(), ask.publisher, out)
    });
    lists.max().unwrap_or(0)
}

/// Adds the nodes and regions that a message of `origin` is sent to for their subscribers.
pub(super) fn add_remotes(
    remotes: &[NodeKey],
    origin: Origin<'_>,
    ask: &Ask<'_>,
    out: &mut Matches,
) {
    let (nodes, regions) = match origin {
        Origin::Here => (true, true),
        Origin::Leaving(targets) => (false, targets.plain),
        Origin::Entering(targets) => (targets.plain, false),
        Origin::Node | Origin::Forwarded(_) => return,
    };
    for node in remotes {
        let is_region = ask.nodes.is_region(*node);
        let wanted = if is_region { regions } else { nodes };
        if wanted {
            out.add_remote(*node, is_region);
        }
    }
}
