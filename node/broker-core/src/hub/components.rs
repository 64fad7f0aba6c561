//! Routes channel events and settings to the components that the hub drives.

use verge_mesh_proto::settings::Setting;
use verge_mesh_proto::{Channel, ChannelEvent, MeshCore};
use verge_model::{Millis, Now};
use verge_mqtt_proto::TopicFilter;

use super::{Hub, things};
use crate::mail::{HubAction, ToShard};
use crate::router::presence::Presence;
use crate::shard::api::ShardIndex;

const MEMBERS_PERIOD: std::time::Duration = std::time::Duration::from_millis(250);

/// Takes the events of links, and the frames of [`Channel::Files`].
pub type ChannelSink = Box<dyn FnMut(&ChannelEvent, &MeshCore) + Send>;

impl Hub {
    /// The same hub, which passes the frames of files on.
    #[must_use]
    pub fn with_files(self, sink: ChannelSink) -> Self {
        Self { files: Some(sink), ..self }
    }

    /// The next replicated setting that has changed.
    pub fn poll_setting(&mut self) -> Option<Setting> {
        self.core.poll_setting().inspect(|it| {
            self.shared.apply_queue_setting(it);
            self.work.due = Millis(0);
            self.shared.things.apply_setting(it);
        })
    }

    /// When [`Self::step_components`] has work.
    #[inline]
    pub(super) fn components_due(&self) -> Millis {
        self.work.due.min(self.members_due)
    }

    #[inline(never)]
    pub(super) fn step_components(&mut self, now: Now) {
        if self.work.due <= now.mono {
            self.step_queues(now);
        }
        self.drain(now);
        if self.members_due <= now.mono {
            self.members_due = now.mono + MEMBERS_PERIOD;
            things::pass_members(&self.shared.things, &self.core);
        }
    }

    #[inline(never)]
    pub(super) fn take_channel_event(&mut self, event: ChannelEvent, now: Now) {
        if !matches!(event, ChannelEvent::Frame(_, channel, _) if channel != Channel::Files) {
            self.files.iter_mut().for_each(|sink| sink(&event, &self.core));
        }
        things::pass_event(&self.shared.things, &mut self.core, &event);
        if self.shared.things.is_on() && !matches!(event, ChannelEvent::Frame(..)) {
            self.members_due = now.mono;
        }
        match event {
            ChannelEvent::Up(peer) => {
                self.with_queues(now, |queues, _, io| queues.handle_link_up(peer, io));
            }
            ChannelEvent::Down(peer) => {
                self.with_queues(now, |queues, _, _| queues.handle_link_down(peer));
            }
            ChannelEvent::Frame(peer, Channel::Queues, bytes) => {
                self.take_queue_frame(peer, &bytes, now)
            }
            ChannelEvent::Frame(..) | _ => {}
        }
    }

    pub(super) fn post(&mut self, to: ShardIndex, mail: ToShard) {
        self.outputs.push_back(HubAction::Mail(to, mail));
    }

    /// Tells peers whether this node wants a route now.
    ///
    /// A work queue is announced as its `$share` group, so that a node that does not know it sends
    /// each message once.
    pub(super) fn announce_route(&mut self, filter: &TopicFilter, now: Now) {
        let queue = filter.share().and_then(|_| self.shared.work.of_group(filter.as_str()));
        if queue
            .map_or_else(|| self.shared.router.advertises(filter), |it| it.share_group == *filter)
        {
            self.core.add_route(filter.shared_text(), now);
        } else {
            self.core.remove_route(filter.as_str());
        }
        if filter.share().is_some() {
            self.announce_presence(filter.as_str(), now);
        }
    }

    /// Brings a group's [marker](crate::router::presence) up to date.
    pub(super) fn announce_presence(&mut self, group: &str, now: Now) {
        let is_plain = self.shared.work.of_group(group).is_none();
        let presence = self.shared.router.presence(group).filter(|_| is_plain);
        if let Some(marker) = presence.and_then(|presence| presence.marker(group)) {
            self.core.add_route(marker, now);
        }
        let outdated = Presence::ALL.into_iter().filter(|other| Some(*other) != presence);
        for marker in outdated.filter_map(|other| other.marker(group)) {
            self.core.remove_route(&marker);
        }
    }
}
