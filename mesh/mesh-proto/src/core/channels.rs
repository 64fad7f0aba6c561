//! Carries the frames of components that have protocols of their own, on the bulk link.

use bytes::Bytes;
use verge_model::NodeKey;

use super::MeshCore;
use crate::output::{Lane, LinkKind};
use crate::wire::{Features, Frame};

/// A component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channel {
    /// Work queues.
    Queues = 0,
    /// Chunks of files.
    Files = 1,
    /// Shadows and jobs.
    Things = 2,
    /// What a node holds for others.
    Custody = 3,
    /// Where clients reach a node, and where they are. It takes the fast link.
    Directory = 4,
    /// Changes of the Keep Alive. They take the fast link.
    KeepAlive = 5,
    /// Who may have an exclusive subscription. It takes the fast link.
    Exclusive = 6,
}

/// What happens on channels. Between `Up` and `Down`, each channel's frames arrive in order.
#[derive(Debug)]
pub enum ChannelEvent {
    /// A peer that has channels is linked.
    Up(NodeKey),
    /// Its link has ended.
    Down(NodeKey),
    /// It has sent a frame.
    Frame(NodeKey, Channel, Bytes),
}

impl Channel {
    const ALL: [Self; 7] = [
        Self::Queues,
        Self::Files,
        Self::Things,
        Self::Custody,
        Self::Directory,
        Self::KeepAlive,
        Self::Exclusive,
    ];

    fn lane(self) -> Lane {
        match self {
            Self::Queues | Self::Things | Self::Custody => Lane::Telemetry,
            Self::Files => Lane::Bulk,
            Self::Directory | Self::KeepAlive | Self::Exclusive => Lane::Control,
        }
    }
}

impl MeshCore {
    /// Tells peers that this node polls channels. Call it before the first link is up.
    pub fn open_channels(&mut self) {
        self.features = self.features.with(Features::CHANNELS);
    }

    /// Whether the addresses to join are all this node's own.
    #[must_use]
    pub fn is_only_seed(&self) -> bool {
        self.membership.is_only_seed
    }

    /// Sends a frame. It arrives, or the link ends.
    pub fn send_on(&mut self, to: NodeKey, channel: Channel, body: &[u8]) {
        self.fx.send_encoded(
            to,
            channel.lane(),
            Frame::Channel(channel as u8, Bytes::copy_from_slice(body)).encode(),
        );
    }

    /// The next event.
    #[inline]
    pub fn poll_channel(&mut self) -> Option<ChannelEvent> {
        self.channels.pop_front()
    }

    pub(super) fn take_on_channel(&mut self, peer: NodeKey, number: u8, body: Bytes) {
        match Channel::ALL.get(usize::from(number)) {
            Some(Channel::Queues | Channel::Things | Channel::KeepAlive | Channel::Exclusive)
                if self.is_stranger(peer) =>
            {
                self.counters.frames_stray += 1;
            }
            Some(channel) if self.has_channels(peer) => {
                self.channels.push_back(ChannelEvent::Frame(peer, *channel, body));
            }
            Some(_) | None => self.counters.frames_unknown += 1,
        }
    }

    pub(super) fn note_channel_link(&mut self, peer: NodeKey, kind: LinkKind, is_up: bool) {
        if kind == LinkKind::Bulk && self.has_channels(peer) {
            let event = if is_up { ChannelEvent::Up(peer) } else { ChannelEvent::Down(peer) };
            self.channels.push_back(event);
        }
    }

    fn has_channels(&self, peer: NodeKey) -> bool {
        self.features.has(Features::CHANNELS)
            && self.peer_features.get(&peer).is_some_and(|it| it.has(Features::CHANNELS))
    }
}
