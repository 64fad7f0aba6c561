//! Links between nodes and connections of clients: in order, late, and sometimes gone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use verge_mesh_proto::{Lane, LinkKind};

use super::MS;

/// The links of a pair, and what keeps them from each other.
#[derive(Debug, Default)]
pub(crate) struct Network {
    /// Links that stand, by pair, with the number that tells one from its successors.
    links: BTreeMap<(usize, usize, LinkKind), u64>,
    next: u64,
    /// When the fast link of a pair last came to be.
    joined_at: BTreeMap<(usize, usize), u64>,
    /// The last link of each direction on which a greeting was sent.
    greeted: BTreeMap<(usize, usize, LinkKind), u64>,
    /// Kinds of links that cannot stand, by pair.
    cut: BTreeSet<(usize, usize, LinkKind)>,
    /// Two nodes that never have a link.
    pub(crate) apart: Option<(usize, usize)>,
    /// What travels in order arrives in order: the last arrival of each lane of each direction.
    busy_until: BTreeMap<(usize, usize, u8), u64>,
    /// Until when what one node says does not reach another: frames wait, datagrams are lost.
    deaf_until: BTreeMap<(usize, usize), u64>,
    /// Nodes, each with a peer that it has found silent.
    pub(super) watched: BTreeSet<(usize, usize)>,
    /// Share of datagrams that are lost.
    pub(crate) datagram_loss: f64,
    /// Share of frames that have to be sent again.
    pub(crate) frame_loss: f64,
    /// Share of the frames that a busy lane may leave out which never arrive.
    pub(crate) left_out: f64,
    /// How long a frame takes.
    pub(crate) latency: Range<u64>,
}

/// Number of the lane on which a greeting travels, before all others.
const LANES: [Lane; 4] = Lane::ALL;

fn pair(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}

impl Network {
    /// A network that loses this share of datagrams.
    pub(crate) fn losing(datagram_loss: f64) -> Self {
        Self { datagram_loss, latency: MS..15 * MS, ..Self::default() }
    }

    /// The same, in which two nodes never have a link.
    pub(crate) fn with_apart(self, apart: Option<(usize, usize)>) -> Self {
        Self { apart, ..self }
    }

    /// From now on a packet takes about so many milliseconds, and this share of them is lost.
    pub(crate) fn move_apart(&mut self, latency: u64, loss: f64) {
        (self.datagram_loss, self.frame_loss) = (loss, loss);
        self.latency = (latency - 5) * MS..(latency + 5) * MS;
    }

    /// From now on all nodes are in one rack.
    pub(crate) fn move_together(&mut self) {
        self.latency = 50..300;
    }

    /// What `from` says does not reach `to` until then.
    pub(crate) fn deafen(&mut self, from: usize, to: usize, until: u64) {
        let known = self.deaf_until.entry((from, to)).or_default();
        *known = until.max(*known);
    }

    /// Whether what `from` says does not reach `to`.
    pub(crate) fn is_deaf(&self, from: usize, to: usize, now: u64) -> bool {
        self.deaf_until.get(&(from, to)).is_some_and(|until| *until > now)
    }

    /// Everybody hears everybody.
    pub(crate) fn end_faults(&mut self) {
        self.deaf_until.clear();
        self.left_out = 0.0;
    }

    /// The link between two nodes, if it stands.
    pub(crate) fn link(&self, a: usize, b: usize, kind: LinkKind) -> Option<u64> {
        let (a, b) = pair(a, b);
        self.links.get(&(a, b, kind)).copied()
    }

    /// Whether one fast link has stood between two nodes from then until now.
    pub(crate) fn is_linked_since(&self, a: usize, b: usize, since: u64) -> bool {
        self.link(a, b, LinkKind::Fast).is_some() && self.joined_at[&pair(a, b)] <= since
    }

    /// Whether a link may come to be.
    pub(crate) fn is_cut(&self, a: usize, b: usize, kind: LinkKind) -> bool {
        let (a, b) = pair(a, b);
        self.apart == Some((a, b)) || self.cut.contains(&(a, b, kind))
    }

    /// A link comes to be.
    pub(crate) fn join(&mut self, a: usize, b: usize, kind: LinkKind, now: u64) -> u64 {
        let (a, b) = pair(a, b);
        if kind == LinkKind::Fast {
            self.joined_at.insert((a, b), now);
        }
        self.next += 1;
        self.links.insert((a, b, kind), self.next);
        self.next
    }

    /// A link ends; false if there was none.
    pub(crate) fn part(&mut self, a: usize, b: usize, kind: LinkKind) -> bool {
        let (a, b) = pair(a, b);
        self.links.remove(&(a, b, kind)).is_some()
    }

    /// No link of this kind until [`Network::heal`].
    pub(crate) fn cut(&mut self, a: usize, b: usize, kind: LinkKind) {
        let (a, b) = pair(a, b);
        self.cut.insert((a, b, kind));
    }

    /// Links may come to be again.
    pub(crate) fn heal(&mut self, a: usize, b: usize) {
        let (a, b) = pair(a, b);
        for kind in LinkKind::ALL {
            self.cut.remove(&(a, b, kind));
        }
    }

    /// The links of a node.
    pub(crate) fn links_of(&self, node: usize) -> Vec<(usize, LinkKind)> {
        let of = |(a, b, kind): &(usize, usize, LinkKind)| {
            if *a == node { Some((*b, *kind)) } else { (*b == node).then_some((*a, *kind)) }
        };
        self.links.keys().filter_map(of).collect()
    }

    /// When what is sent now on a lane arrives.
    pub(crate) fn arrival(&mut self, from: usize, to: usize, lane: Lane, at: u64) -> u64 {
        let heard = self.deaf_until.get(&(from, to)).copied().unwrap_or_default();
        let busy = self.busy_until.entry((from, to, lane as u8)).or_default();
        *busy = (*busy).max(at).max(heard);
        *busy
    }

    /// Whether this greeting is the link's first. A node that stood still greets on the successor of
    /// a link it had not heard the end of, and then on that link itself.
    pub(crate) fn is_first_greeting(
        &mut self,
        from: usize,
        to: usize,
        kind: LinkKind,
        link: u64,
    ) -> bool {
        self.greeted.insert((from, to, kind), link) < Some(link)
    }

    /// A greeting arrives before anything on the link's lanes.
    pub(crate) fn greeting(&mut self, from: usize, to: usize, kind: LinkKind, at: u64) {
        for lane in LANES.into_iter().filter(|lane| lane.link() == kind) {
            self.arrival(from, to, lane, at);
        }
    }
}
