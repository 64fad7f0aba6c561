//! Passes members, links and frames to the thread of [shadows and jobs](crate::things).

use std::sync::atomic::Ordering;
use std::time::Duration;

use verge_mesh_proto::grants::Violation;
use verge_mesh_proto::settings::Setting;
use verge_mesh_proto::{Channel, LinkKind, MeshCore};
use verge_model::component::Status;
use verge_model::{Millis, NodeKey, Role};
use verge_storage::meta::{self, Rows};
use verge_things::{Members, grant_topic};

use super::{Carrier, Component, Context, Inbound, NEVER, Peer};
use crate::catch_up::Freshness;
use crate::custody::Part;
use crate::shared::NodeShared;
use crate::things::{Input, ThingService};

const MEMBERS_PERIOD: Duration = Duration::from_millis(250);

pub(crate) struct Things {
    members_due: Millis,
}

/// A peer's version of a thing's document.
pub(crate) struct Change<'a> {
    pub(crate) thing: &'a str,
    /// False for a copy from its cache.
    pub(crate) is_own: bool,
}

impl Things {
    pub(super) fn new(shared: &NodeShared) -> Self {
        Self { members_due: if shared.things.is_on() { Millis(0) } else { NEVER } }
    }

    pub(crate) fn review_members(&mut self) {
        if self.members_due != NEVER {
            self.members_due = Millis(0);
        }
    }

    fn pass_link(&mut self, input: Input, cx: &Context<'_>) {
        if cx.shared.things.is_on() {
            cx.shared.things.push(input);
            self.members_due = cx.now.mono;
        }
    }
}

impl Component for Things {
    const NAME: &'static str = "shadows and jobs";
    const ROWS: &'static [Rows] = &[meta::THINGS];
    const PART: Option<Part> = Some(Part::Shadows);

    type Item<'a> = Change<'a>;

    /// A unit also offers copies from its cache. That is no violation, but they are not taken either.
    fn is_granted(
        shared: &NodeShared,
        peer: NodeKey,
        Change { thing, is_own }: Change<'_>,
    ) -> bool {
        let grants = &shared.grants;
        match !grants.is_active()
            || grants.is_regional(peer)
            || grants.accepts(peer, None, &grant_topic(thing))
        {
            true => true,
            false if is_own => !grants.refuses(
                peer,
                Violation::Message,
                format_args!("it changed the thing {thing:?}"),
            ),
            false => !grants.is_enforced(),
        }
    }

    fn carrier(&self) -> Carrier {
        Carrier::Channel(Channel::Things)
    }

    fn handle_link_up(&mut self, peer: Peer, cx: &mut Context<'_>) {
        if cx.shared.leaves.is_server() && cx.core.is_leaf(peer.node) {
            cx.shared.leases.table().note_leaf(peer.node);
        }
        self.pass_link(Input::LinkUp(peer), cx);
    }

    fn handle_link_down(&mut self, peer: NodeKey, cx: &mut Context<'_>) {
        self.pass_link(Input::LinkDown(peer), cx);
    }

    /// An empty frame says that a node takes no part.
    fn handle_frame(&mut self, frame: &Inbound, cx: &mut Context<'_>) {
        if frame.is_empty() {
            cx.shared.things.push(Input::LinkDown(frame.from));
        } else if cx.shared.things.is_on() {
            cx.shared.things.push(Input::Frame(frame.clone()));
        } else {
            cx.core.send_on(frame.from, Channel::Things, &[]);
        }
    }

    fn handle_setting(&mut self, setting: &Setting, shared: &NodeShared) {
        shared.things.apply_setting(setting);
    }

    fn handle_timeout(&mut self, cx: &mut Context<'_>) {
        self.members_due = cx.now.mono + MEMBERS_PERIOD;
        pass_members(&cx.shared.things, cx.core, cx.shared.catch_up().settings, cx.now.mono);
    }

    fn poll_timeout(&self) -> Millis {
        self.members_due
    }

    /// Holds unconfirmed changes, or all documents if no other replica is linked. Open requests count as one.
    fn status(&self, NodeShared { things, .. }: &NodeShared) -> Status {
        if !things.is_on() {
            return Status::UNUSED;
        }
        let overview = things.last_overview();
        let is_alone = overview.replicas.is_empty();
        let changes =
            if overview.is_replica && is_alone { overview.documents } else { overview.unsent };
        let has_requests =
            things.owed_bytes.load(Ordering::Relaxed) > 0 || !things.unattended.is_empty();
        let has_documents = if overview.is_replica { overview.is_complete } else { !is_alone };
        Status {
            held: changes + u64::from(has_requests),
            is_caught_up: has_documents && !overview.is_settling,
        }
    }
}

/// Call it when all channel events are passed, or a linked replica would count as one that takes no part.
fn pass_members(things: &ThingService, core: &MeshCore, settings: Freshness, now: Millis) {
    let (all, mut members) = (core.members(), Members::default());
    let (mut linked, mut missing) = (0, 0);
    for member in &all {
        if !core.keeps_link_to(member.node_id.key()) {
            continue;
        }
        let is_linked = core.is_linked(member.node_id.key(), LinkKind::Bulk);
        match member.info.as_ref().map(|it| it.role) {
            Some(Role::Regional) => {
                members.has_regional = true;
                members.misses_regional |= !is_linked;
            }
            Some(Role::Cloud) => {}
            // The arrival of a regional node makes units leaves, and they link again with their documents.
            Some(_)
                if !is_linked
                    && core.own().role == Role::Regional
                    && core.is_away_for_change(member.node_id.key(), now) =>
            {
                members.misses_replica = true;
            }
            Some(_) => *if is_linked { &mut linked } else { &mut missing } += 1,
            None => members.misses_replica |= member.up,
        }
    }
    members.has_outdated_jobs = settings == Freshness::Behind;
    members.may_lack_jobs = settings != Freshness::Current;
    members.is_regional = core.own().role == Role::Regional;
    members.has_joined =
        !all.is_empty() || core.is_only_seed() || things.settings().is_some_and(|it| !it.has_seeds);
    // Among units alone, a majority may begin without the others. A regional node hears at least one.
    members.misses_replica |=
        members.misses_regional || missing > linked && (!members.is_regional || linked == 0);
    things.push(Input::Members(members));
}
