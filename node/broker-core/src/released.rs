//! The released interface for drivers, as a front of [`mail`](crate::mail).
//!
//! Such a driver carries only [`Mail`] and [`HubMail`]. Other mail waits in the [`Relay`], and the
//! driver carries a notice in its place. Verge's own drivers leave the relay empty.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use verge_mesh_proto::{Channel, ChannelEvent, MeshCore};
use verge_model::{Millis, NodeKey, Now};
use verge_mqtt_proto::TopicFilter;
use verge_queues::{Io, Queues};

use crate::extension::QueueSettings;
use crate::hub::{Hub, HubOutput};
use crate::mail::{HubAction, ShardAction, ToHub, ToShard};
use crate::shard::Shard;
use crate::shard::api::{Command, HubMail, Mail, Output, ShardIndex};
use crate::shared::NodeShared;
use crate::things::ThingDriver;
use crate::work_queues::QueueMail;

/// The hub's notice removes this route, which is never announced. A shard's delivers nothing.
const NOTICE: &str = "$local/$SYS/wake";

/// Each kind of mail is bounded by the component that sends it.
#[derive(Debug, Default)]
pub(crate) struct Relay {
    hub: Mutex<Vec<ToHub>>,
    shards: Mutex<BTreeMap<ShardIndex, Vec<ToShard>>>,
    outputs: Mutex<Option<(usize, usize)>>,
}

impl Relay {
    fn to_hub(&self, mail: ToHub) -> Option<HubMail> {
        self.hub.lock().push(mail);
        TopicFilter::parse(NOTICE).ok().map(HubMail::RemoveRoute)
    }

    #[cold]
    fn to_shard(&self, to: ShardIndex, mail: ToShard) -> Mail {
        // A preview could overtake an earlier delivery here. Without it, its message follows the commit.
        if !matches!(mail, ToShard::Previews(_)) {
            self.shards.lock().entry(to).or_default().push(mail);
        }
        Mail::Deliver(Vec::new())
    }
}

/// Commands that wait. A shard runs its own before it answers the next query, which is their receipt.
#[derive(Debug, Default)]
pub struct Commands(Mutex<Vec<(ShardIndex, Command, Arc<AtomicUsize>)>>);

impl Commands {
    /// Adds a command. `found` rises if there was something to change.
    pub fn push(&self, shard: ShardIndex, command: Command, found: Arc<AtomicUsize>) {
        self.0.lock().push((shard, command, found));
    }
}

impl Shard {
    /// Mail from another shard, the hub or the administrator.
    pub fn handle_mail(&mut self, mail: Mail, now: Now) {
        if matches!(&mail, Mail::Deliver(deliveries) if deliveries.is_empty()) {
            let relayed = self.shared.relay.shards.lock().remove(&self.config.index);
            return relayed.into_iter().flatten().for_each(|mail| self.receive(mail, now));
        }
        if let Mail::Query(..) = mail {
            let is_own = |(shard, ..): &mut (_, _, _)| *shard == self.config.index;
            let own = Vec::from_iter(self.shared.commands.0.lock().extract_if(.., is_own));
            for (_, command, found) in own {
                let count =
                    move |is_found: bool| _ = found.fetch_add(is_found.into(), Ordering::Relaxed);
                self.receive(ToShard::Command(command.into(), Box::new(count)), now);
            }
        }
        self.receive(ToShard::Released(mail), now);
    }

    /// The next thing for the driver to do, in order.
    #[inline]
    pub fn poll_output(&mut self) -> Option<Output> {
        Some(match self.poll_action()? {
            ShardAction::Released(output) => output,
            ShardAction::Mail(to, mail) => {
                Output::Mail { to, mail: self.shared.relay.to_shard(to, mail) }
            }
            ShardAction::Hub(mail) => Output::Hub(self.shared.relay.to_hub(mail)?),
        })
    }

    /// The limits of outputs that were [set](NodeShared::set_queue_limits) since the start.
    #[must_use]
    pub fn reloaded_outputs(&self) -> Option<(usize, usize)> {
        *self.shared.relay.outputs.lock()
    }
}

/// Takes the events of links, and the frames of [`Channel::Files`].
pub type ChannelSink = Box<dyn FnMut(&ChannelEvent, &MeshCore) + Send>;

impl Hub {
    /// The same hub, which passes the frames of files on.
    #[must_use]
    pub fn with_files(mut self, sink: ChannelSink) -> Self {
        self.file_sink = Some(sink);
        self
    }

    /// Mail from a shard.
    pub fn handle_mail(&mut self, mail: HubMail, now: Now) {
        if matches!(&mail, HubMail::RemoveRoute(route) if route.as_str() == NOTICE) {
            let relayed = std::mem::take(&mut *self.shared.relay.hub.lock());
            return relayed.into_iter().for_each(|mail| self.receive(mail, now));
        }
        self.receive(ToHub::Released(mail), now);
    }

    /// The next thing for the driver to do, in order.
    pub fn poll_output(&mut self) -> Option<HubOutput> {
        loop {
            return Some(match self.poll_action()? {
                HubAction::Released(output) => output,
                HubAction::Mail(to, mail) => {
                    HubOutput::Mail { to, mail: self.shared.relay.to_shard(to, mail) }
                }
                HubAction::IndirectLink { .. } | HubAction::Webhooks(..) => continue,
            });
        }
    }
}

impl NodeShared {
    /// The notice that a released driver carries in place of internal mail.
    #[doc(hidden)]
    pub fn relay_to(&self, shard: ShardIndex, mail: ToShard) -> Mail {
        self.relay.to_shard(shard, mail)
    }

    /// Has the hub send a frame for a component on another thread. Send it the mail that this returns.
    #[must_use]
    pub fn send_on(&self, to: NodeKey, channel: Channel, frame: Vec<u8>) -> Option<HubMail> {
        self.relay.to_hub(ToHub::Send(to, channel, frame))
    }

    /// Has the hub call a function with its work queues. Send it the mail that this returns.
    #[must_use]
    pub fn with_work_queues(
        &self,
        call: impl FnOnce(&mut Queues, &mut Io<'_>) + Send + 'static,
    ) -> Option<HubMail> {
        self.relay.to_hub(ToHub::Queues(QueueMail::Call(Box::new(call))))
    }

    /// Replaces the queues' policy and age limit, and the limits of unsent bytes per connection and per shard.
    /// Each shard must be [configured](crate::shard::api::Command::Configure) afterwards.
    pub fn set_queue_limits(&self, queues: QueueSettings, outputs: (usize, usize)) {
        self.set_queues(queues);
        *self.relay.outputs.lock() = Some(outputs);
    }
}

/// What a turn leaves to do.
#[derive(Default)]
#[non_exhaustive]
pub struct ThingMail {
    /// Mail for the hub.
    pub hub: Option<HubMail>,
    /// Mail for the first shard.
    pub shard: Option<Mail>,
    /// When the next turn is due without an input.
    pub due: Option<Millis>,
}

impl ThingDriver {
    /// Takes all inputs and makes one step. It may wait for the disk.
    pub fn turn(&mut self, now: Now) -> ThingMail {
        let (turn, relay) = (self.step(now), &self.shared.relay);
        let hub = turn.hub.into_iter().fold(None, |_, mail| relay.to_hub(mail));
        let shard =
            turn.shard.into_iter().fold(None, |_, mail| Some(relay.to_shard(ShardIndex(0), mail)));
        ThingMail { hub, shard, due: turn.due }
    }
}
