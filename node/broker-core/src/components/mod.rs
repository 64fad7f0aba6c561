//! The contract of replicated components, and the four that the hub hosts.
//!
//! Each has a core with its own protocol, in a crate of its own. The files here adapt those cores to
//! [`Component`]. A new one adds a field to [`Components`], and the compiler then asks for the rest.

mod contract;
mod files;
pub(crate) mod queues;
pub(crate) mod things;
mod warnings;

use verge_mesh_proto::LinkKind;
use verge_mesh_proto::settings::Setting;
use verge_model::component::Status;
use verge_model::{Millis, NodeKey, Role};
use verge_storage::meta::Rows;

pub(crate) use self::contract::{Carrier, Component, Context, Effect, Inbound, NEVER, Peer};
pub use self::files::FileHost;
use crate::custody::Holdings;
use crate::shared::NodeShared;

pub(crate) struct Components {
    pub(crate) warnings: warnings::Warnings,
    pub(crate) queues: queues::WorkQueues,
    pub(crate) files: files::Files,
    pub(crate) things: things::Things,
}

/// An array of the expression's value for each component.
macro_rules! each {
    ($all:expr, |$one:ident| $value:expr) => {{
        let Components { warnings, queues, files, things } = $all;
        each!(@[warnings queues files things] $one $value)
    }};
    (@[$($field:ident)*] $one:ident $value:expr) => {
        [$({ let $one = $field; $value }),*]
    };
}

/// One component at one node.
#[derive(Debug, Clone, Copy)]
pub struct Report {
    /// Its name.
    pub name: &'static str,
    /// Its rows in the family `meta`.
    pub rows: &'static [Rows],
    /// What it holds for others, and whether it has caught up.
    pub status: Status,
}

impl Components {
    pub(crate) fn new(shared: &NodeShared) -> Self {
        Self {
            warnings: warnings::Warnings::new(shared),
            queues: queues::WorkQueues::new(shared),
            files: files::Files::default(),
            things: things::Things::new(shared),
        }
    }

    pub(crate) fn handle_link_up(&mut self, node: NodeKey, link: LinkKind, cx: &mut Context<'_>) {
        let info = cx.core.info(node);
        let peer = Peer {
            node,
            is_regional: info.is_some_and(|info| info.role == Role::Regional),
            is_in_region: info.is_some_and(|info| info.region == cx.core.own().region),
        };
        each!(self, |one| (one.carrier().link() == link).then(|| one.handle_link_up(peer, cx)));
    }

    pub(crate) fn handle_link_down(&mut self, peer: NodeKey, link: LinkKind, cx: &mut Context<'_>) {
        each!(self, |one| (one.carrier().link() == link).then(|| one.handle_link_down(peer, cx)));
    }

    pub(crate) fn handle_frame(&mut self, carrier: Carrier, frame: &Inbound, cx: &mut Context<'_>) {
        each!(self, |one| (one.carrier() == carrier).then(|| one.handle_frame(frame, cx)));
    }

    pub(crate) fn handle_setting(&mut self, setting: &Setting, shared: &NodeShared) {
        each!(self, |one| one.handle_setting(setting, shared));
    }

    pub(crate) fn handle_timeout(&mut self, cx: &mut Context<'_>) {
        each!(self, |one| (one.poll_timeout() <= cx.now.mono).then(|| one.handle_timeout(cx)));
    }

    #[inline]
    pub(crate) fn poll_timeout(&self) -> Millis {
        each!(self, |one| one.poll_timeout()).into_iter().fold(NEVER, Millis::min)
    }

    pub(crate) fn holdings(&self, shared: &NodeShared) -> Holdings {
        fn add<C: Component>(component: &C, shared: &NodeShared, held: &mut Holdings) {
            if let Some(part) = C::PART {
                held[part] += component.status(shared).held;
            }
        }
        let mut held = Holdings::default();
        each!(self, |one| add(one, shared, &mut held));
        held
    }

    pub(crate) fn reports(&self, shared: &NodeShared) -> Vec<Report> {
        fn report<C: Component>(component: &C, shared: &NodeShared) -> Report {
            Report { name: C::NAME, rows: C::ROWS, status: component.status(shared) }
        }
        each!(self, |one| report(one, shared)).into()
    }
}
