//! Hosts the [replicated components](crate::components).

use std::sync::Arc;

use verge_broker_types::ids::ShardIndex;
use verge_mesh_proto::settings::Setting;
use verge_mesh_proto::{Channel, ChannelEvent, LinkKind};
use verge_model::Now;
use verge_mqtt_proto::message::Message;
use verge_storage::Promise;

use super::Hub;
use crate::components::queues::QueueRows;
use crate::components::{Carrier, Components, Context, Effect, FileHost, Inbound, Report};
use crate::hub::HubOutput;
use crate::planner::Plan;
use crate::router::ForwardTargets;
use crate::work_queues::groups_of;

impl Hub {
    /// The same hub, with files for updates.
    #[must_use]
    pub fn with_file_host(mut self, host: Arc<dyn FileHost>) -> Self {
        self.components.files.host = Some(host);
        self
    }

    /// What each component holds for others, and whether it has caught up.
    #[must_use]
    pub fn component_reports(&self) -> Vec<Report> {
        self.components.reports(&self.shared)
    }

    /// The next replicated setting that has changed.
    pub fn poll_setting(&mut self) -> Option<Setting> {
        self.core
            .poll_setting()
            .inspect(|setting| self.components.handle_setting(setting, &self.shared))
    }

    /// The next change in what this leaf knows of users and their rules.
    pub fn poll_copy(&mut self) -> Option<verge_model::personal::CopyEvent> {
        self.core.poll_copy()
    }

    /// Makes a call, and carries out its effects.
    pub(super) fn with_components(
        &mut self,
        now: Now,
        call: impl FnOnce(&mut Components, &mut Context<'_>),
    ) {
        let Self { components, shared, core, batch, .. } = self;
        let mut cx = Context { shared, core, batch, now, effects: Vec::new() };
        call(components, &mut cx);
        cx.effects.into_iter().for_each(|effect| self.carry_out(effect, now));
    }

    #[inline(never)]
    pub(super) fn take_channel_event(&mut self, event: ChannelEvent, now: Now) {
        if let ChannelEvent::Up(peer) | ChannelEvent::Down(peer) = event {
            self.review_reports_to(peer, now);
        } else if let ChannelEvent::Frame(peer, Channel::Custody, body) = &event {
            return self.take_report(*peer, body, now);
        } else if let ChannelEvent::Frame(peer, Channel::Directory, body) = &event {
            return self.take_directory_frame(*peer, body, now);
        } else if let ChannelEvent::Frame(peer, Channel::KeepAlive, body) = &event {
            return self.take_keep_alive_frame(*peer, body);
        } else if let ChannelEvent::Frame(peer, Channel::Exclusive, body) = &event {
            return super::exclusive::take_frame(self, *peer, body, now);
        }
        self.with_components(now, |all, cx| match event {
            ChannelEvent::Up(peer) => all.handle_link_up(peer, LinkKind::Bulk, cx),
            ChannelEvent::Down(peer) => all.handle_link_down(peer, LinkKind::Bulk, cx),
            ChannelEvent::Frame(peer, channel, body) => {
                all.handle_frame(Carrier::Channel(channel), &Inbound::new(peer, body), cx)
            }
        });
    }

    /// Collects what a node that does not know a queue has sent to its shared subscription, and takes
    /// that out of the message's targets.
    #[inline(never)]
    pub(super) fn collect_forwarded(
        &mut self,
        message: &Message,
        to: &mut ForwardTargets,
        now: Now,
    ) {
        let mut queues = self.shared.work.of_topic(message.topic.as_str());
        queues.retain(|queue| {
            let joins =
                |group: &mut Arc<str>| groups_of(queue).iter().any(|it| it.as_str() == &**group);
            to.groups.extract_if(.., joins).count() > 0
        });
        let (collector, mut plan) = (&mut self.planner.collector, Plan::default());
        collector.collect((message, &queues), (&self.shared, now), &mut self.batch, &mut plan);
        if plan.stored {
            let rows = QueueRows::Collected(std::mem::take(&mut collector.collected));
            self.carry_out(Effect::Store(rows), now);
        }
    }

    fn carry_out(&mut self, effect: Effect, now: Now) {
        match effect {
            Effect::Mail(to, mail) => self.outputs.push_back(HubOutput::Mail { to, mail }),
            Effect::MailAll(mail) => self.outputs.extend(
                (0..self.config.shards)
                    .map(|to| HubOutput::Mail { to: ShardIndex(to), mail: mail() }),
            ),
            Effect::Route(filter) => self.announce_route(&filter, now),
            Effect::Announce(change) => {
                let mut plan = Plan::default();
                self.planner.announce(&change, now, &mut self.batch, &mut plan);
                self.deliver_from_afar(plan.deliveries, false);
            }
            Effect::Store(rows) => {
                self.promise = Promise::Synced;
                self.durable.queues.push(rows);
            }
        }
    }
}
