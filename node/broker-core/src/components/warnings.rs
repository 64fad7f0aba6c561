//! The repair and expiry of [warnings](verge_warnings).

use verge_mesh_proto::settings::Setting;
use verge_model::component::Status;
use verge_model::{Circle, Millis, NodeKey};
use verge_storage::meta::{self, Rows};
use verge_warnings::record::{Record, encode};
use verge_warnings::repair::{Output, Repair};

use super::{Carrier, Component, Context, Effect, Inbound, NEVER, Peer};
use crate::custody::Part;
use crate::shared::NodeShared;

pub(crate) struct Warnings {
    repair: Repair,
    is_on: bool,
}

impl Warnings {
    pub(super) fn new(shared: &NodeShared) -> Self {
        Self { repair: Repair::default(), is_on: shared.extensions.v2x.is_on() }
    }

    /// A peer has announced more circles, whose records it has not been offered.
    pub(crate) fn offer_again(&mut self, peer: NodeKey, circles: &[Circle], cx: &mut Context<'_>) {
        self.repair.offer_again(peer, circles, cx.shared, cx.now);
        self.act(cx);
    }

    fn act(&mut self, cx: &mut Context<'_>) {
        while let Some(output) = self.repair.outputs.pop_front() {
            match output {
                Output::Send(peer, frame) => cx.core.send_warnings(peer, &encode(&frame)),
                Output::Learnt(change) => cx.effects.push(Effect::Announce(change)),
            }
        }
    }
}

impl Component for Warnings {
    const NAME: &'static str = "warnings";
    const ROWS: &'static [Rows] = &[meta::WARNINGS];
    const PART: Option<Part> = None;

    type Item<'a> = &'a Record;

    fn is_granted(shared: &NodeShared, from: NodeKey, record: &Record) -> bool {
        crate::origin_check::accepts_record(shared, from, record)
    }

    fn carrier(&self) -> Carrier {
        Carrier::Warnings
    }

    fn handle_link_up(&mut self, Peer { node, .. }: Peer, cx: &mut Context<'_>) {
        if self.is_on && cx.core.info(node).is_some_and(|info| info.serves_clients()) {
            self.repair.link_up(node, cx.shared, cx.now);
            self.act(cx);
        }
    }

    fn handle_link_down(&mut self, peer: NodeKey, _: &mut Context<'_>) {
        self.repair.link_down(peer);
    }

    fn handle_frame(&mut self, frame: &Inbound, cx: &mut Context<'_>) {
        frame.read::<Self>(cx.shared, |body, is_granted| {
            let body = postcard::from_bytes(body)?;
            self.repair.handle_frame(frame.from, body, is_granted, cx.shared, cx.now, cx.batch);
            Ok(())
        });
        self.act(cx);
    }

    fn handle_setting(&mut self, _: &Setting, _: &NodeShared) {}

    fn handle_timeout(&mut self, cx: &mut Context<'_>) {
        cx.shared.own_clock.observe(cx.now);
        cx.shared.warnings().expire(cx.shared, cx.now, cx.batch);
        self.repair.tick(cx.shared, cx.now);
        self.act(cx);
    }

    fn poll_timeout(&self) -> Millis {
        if self.is_on { self.repair.due } else { NEVER }
    }

    fn status(&self, shared: &NodeShared) -> Status {
        self.repair.status(shared)
    }
}
