//! Mail that the released enums [`Mail`] and [`HubMail`] have no variant for.
//!
//! It waits here. Whoever adds the first piece sends mail without an effect, which wakes the thread.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use verge_mesh_proto::Channel;
use verge_model::NodeKey;
use verge_mqtt_proto::TopicFilter;

use crate::shard::api::{HubMail, Mail, ShardIndex};
use crate::work_queues::QueueMail;

pub(crate) enum ToHub {
    Queues(QueueMail),
    Send(NodeKey, Channel, Vec<u8>),
}

pub(crate) enum ToShard {
    /// A work queue was declared, changed or deleted.
    QueuesChanged,
    Offer(Box<verge_queues::Offer>),
    Things(Box<verge_things::Commit>),
    Answer(crate::things::Requester, verge_things::Answer),
}

/// Each kind of mail is bounded by the component that sends it.
#[derive(Default)]
pub(crate) struct Inboxes {
    hub: Mutex<Vec<ToHub>>,
    has_for_hub: AtomicBool,
    shards: Mutex<BTreeMap<u16, Vec<ToShard>>>,
}

impl Inboxes {
    /// Returns the mail that wakes the hub, if that is needed.
    #[must_use]
    pub(crate) fn to_hub(&self, mail: ToHub) -> Option<HubMail> {
        let mut all = self.hub.lock();
        all.push(mail);
        self.has_for_hub.store(true, Ordering::Release);
        // The hub only compares such a route with the router.
        let route = (all.len() == 1).then(|| TopicFilter::parse("$local/$SYS/wake").ok());
        route.flatten().map(HubMail::RemoveRoute)
    }

    /// Returns the mail that wakes the shard, if that is needed.
    #[must_use]
    pub(crate) fn to_shard(&self, shard: ShardIndex, mail: ToShard) -> Option<Mail> {
        let mut shards = self.shards.lock();
        let all = shards.entry(shard.0).or_default();
        all.push(mail);
        (all.len() == 1).then(|| Mail::Deliver(Vec::new()))
    }

    #[inline]
    pub(crate) fn has_for_hub(&self) -> bool {
        self.has_for_hub.load(Ordering::Acquire)
    }

    pub(crate) fn take_for_hub(&self) -> Vec<ToHub> {
        let mut all = self.hub.lock();
        self.has_for_hub.store(false, Ordering::Release);
        std::mem::take(&mut all)
    }

    pub(crate) fn take_for(&self, shard: ShardIndex) -> Vec<ToShard> {
        self.shards.lock().remove(&shard.0).unwrap_or_default()
    }
}

impl crate::shared::NodeShared {
    /// Has the hub send a frame for a component on another thread. Send it the mail that this returns.
    #[must_use]
    pub fn send_on(&self, to: NodeKey, channel: Channel, frame: Vec<u8>) -> Option<HubMail> {
        self.inboxes.to_hub(ToHub::Send(to, channel, frame))
    }
}

impl fmt::Debug for Inboxes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inboxes")
    }
}
