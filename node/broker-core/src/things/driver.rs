//! Turns inputs into steps, and outputs into mail.

use std::sync::Arc;

use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_mesh_proto::Channel;
use verge_mesh_proto::settings::Setting;
use verge_model::{Millis, Now};
use verge_storage::StoreError;
use verge_things::{Output, Things};

use super::{Input, Running, ThingSettings};
use crate::components::things::{self as component, Change};
use crate::mail::{HubMail, Mail};
use crate::shard::api::ConnId;
use crate::shared::NodeShared;

/// The client that waits for an answer.
#[derive(Debug, Clone, Copy)]
pub struct Requester {
    pub(crate) shard: ShardIndex,
    pub(crate) conn: ConnId,
    pub(crate) bytes: usize,
    /// Its session, for a request about jobs.
    pub(crate) session: Option<SessionNo>,
    /// It is the thing itself, and its session keeps such answers also at another node.
    pub(crate) is_followed: bool,
}

/// Runs the shadows and jobs of a node.
pub struct ThingDriver {
    core: Things,
    pub(crate) shared: Arc<NodeShared>,
    next_ticket: u64,
    /// Until then it is not known whether the node is a replica.
    has_members: bool,
}

/// What a turn leaves to do.
#[derive(Default)]
pub struct ThingTurn {
    /// Mail for the hub.
    pub hub: Vec<HubMail>,
    /// Mail for the first shard.
    pub shard: Vec<Mail>,
    /// When the next turn is due without an input.
    pub due: Option<Millis>,
}

impl ThingDriver {
    /// Turns shadows and jobs on, before any shard or hub is made. `run` is random, and `wake` asks for a turn.
    ///
    /// # Errors
    /// The store's.
    pub fn open(
        shared: &Arc<NodeShared>,
        (settings, stored): (ThingSettings, &[Setting]),
        run: u64,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> Result<Self, StoreError> {
        let mut core = Things::open(shared.store_handle(), run, settings.documents_max)?;
        let node = Arc::clone(shared);
        core.screen_readers(Box::new(move |peer, thing| node.shows_thing(peer, thing)));
        shared.things.on.get_or_init(|| Running { settings, wake: Box::new(wake) });
        *shared.things.overview.lock() = core.overview().into();
        stored.iter().for_each(|it| shared.things.apply_setting(it));
        Ok(Self { core, shared: Arc::clone(shared), next_ticket: 0, has_members: false })
    }

    /// Takes all inputs and makes one step. It may wait for the disk.
    pub fn step(&mut self, now: Now) -> ThingTurn {
        let inputs = std::mem::take(&mut *self.shared.things.inputs.lock());
        inputs.into_iter().for_each(|it| self.take(it, now.mono));
        let Self { core, shared, has_members: true, .. } = self else {
            return ThingTurn::default();
        };
        let offset = core.clock_source().and_then(|it| shared.peer_clocks.offset(it));
        core.set_clock_offset(offset.unwrap_or(0));
        let mut mail =
            ThingTurn { due: core.step(now, shared.storage.is_refusing()), ..<_>::default() };
        *shared.things.overview.lock() = core.overview().into();
        while let Some(output) = core.poll_output() {
            match output {
                Output::Send(to, frame) => mail.hub.push(HubMail::Send(to, Channel::Things, frame)),
                Output::Commit(step) => mail.shard.push(Mail::Things(step.into())),
            }
        }
        mail
    }

    fn take(&mut self, input: Input, now: Millis) {
        let Self { core, shared, next_ticket, has_members } = self;
        match input {
            Input::Request(mut request, waiter) => {
                *next_ticket += 1;
                request.ticket = waiter.is_some().then_some(*next_ticket);
                shared.things.waiters.lock().extend(request.ticket.zip(waiter));
                core.request(*request, now);
            }
            Input::Client(thing, session, roles) => core.set_client(&thing, session, roles),
            Input::Setting(key, json) => core.apply_setting(&key, json.as_deref()),
            Input::Members(members) => {
                *has_members = true;
                core.set_members(members);
            }
            Input::LinkUp(peer) => {
                core.handle_link_up(peer.node, (peer.is_regional, peer.is_in_region), now)
            }
            Input::LinkDown(peer) => core.handle_link_down(peer),
            Input::Widened(peer) => core.offer_withheld(peer),
            Input::Frame(frame) => frame.read::<component::Things>(shared, |body, is_granted| {
                core.handle_frame(frame.from, body, |thing, is_own| {
                    is_granted(Change { thing, is_own })
                })
            }),
            Input::Committed(is_stored) => core.handle_commit(is_stored, now),
            Input::Overview(answer) => answer(core.overview()),
        }
    }
}
