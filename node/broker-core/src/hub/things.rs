//! Tells [shadows and jobs](crate::things) of members, links and frames.

use verge_mesh_proto::{Channel, ChannelEvent, LinkKind, MeshCore};
use verge_model::Role;
use verge_things::Members;

use crate::things::{Input, ThingService};

pub(super) fn pass_event(things: &ThingService, core: &mut MeshCore, event: &ChannelEvent) {
    let (peer, kind) = match *event {
        ChannelEvent::Up(peer) => {
            let kind = core
                .info(peer)
                .map(|it| (it.role == Role::Regional, it.region == core.own().region));
            (peer, Some(kind.unwrap_or_default()))
        }
        ChannelEvent::Down(peer) => (peer, None),
        // An empty frame says that a node takes no part.
        ChannelEvent::Frame(peer, Channel::Things, ref bytes) if bytes.is_empty() => (peer, None),
        ChannelEvent::Frame(peer, Channel::Things, _) if !things.is_on() => {
            return core.send_on(peer, Channel::Things, &[]);
        }
        ChannelEvent::Frame(peer, Channel::Things, ref bytes) => {
            return things.push(Input::Frame(peer, bytes.clone()));
        }
        ChannelEvent::Frame(..) | _ => return,
    };
    things.push(Input::Link(peer, kind));
}

/// Call it when all channel events are passed, or a linked replica would count as one that takes no part.
pub(super) fn pass_members(things: &ThingService, core: &MeshCore) {
    let (all, mut members) = (core.members(), Members::default());
    let (mut linked, mut missing) = (0, 0);
    for member in &all {
        let is_linked = core.is_linked(member.node_id.key(), LinkKind::Bulk);
        match member.info.as_ref().map(|it| it.role) {
            Some(Role::Regional) => {
                members.has_regional = true;
                members.misses_regional |= !is_linked;
            }
            Some(Role::Cloud) => {}
            Some(_) => *if is_linked { &mut linked } else { &mut missing } += 1,
            None => members.misses_replica |= member.up,
        }
    }
    members.is_regional = core.own().role == Role::Regional;
    members.has_joined =
        !all.is_empty() || core.is_only_seed() || things.settings().is_some_and(|it| !it.has_seeds);
    // Among units alone, a majority may begin without the others. A regional node hears at least one.
    members.misses_replica |=
        members.misses_regional || missing > linked && (!members.is_regional || linked == 0);
    things.push(Input::Members(members));
}
