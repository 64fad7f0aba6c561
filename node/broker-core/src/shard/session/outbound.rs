//! A session's pending deliveries, in a box that is allocated with the first one. Most idle
//! sessions never have any.

use std::ops::{Deref, DerefMut};

use verge_model::{Epoch, Millis};
use verge_mqtt_proto::PacketId;
use verge_mqtt_proto::session::{Hold, Outbound, OutboundLimits};

/// The outbound half of a session. To be read as an [`Outbound`], which is empty if nothing is owed.
#[derive(Debug)]
pub(crate) struct Owed {
    outbound: Option<Box<Outbound>>,
    limits: OutboundLimits,
    /// What packet ids depend on of the owner's epoch.
    band: u8,
    /// Where they begin in that band.
    place: u16,
    /// How many sent, unacknowledged messages the client takes; 0 while there is none.
    receive_maximum: u16,
    held: Hold,
    /// Whether all of it is to be in memory.
    near: bool,
}

/// Bands of packet ids; which one is the epoch's remainder.
const BANDS: Epoch = 4;

/// How much later in its band each fourth owner begins: more than a client has in flight, and no part of
/// a band. What an owner sent that is out of reach may still be there when its band is used again.
const LATER: u16 = 4_099;

/// Where the ids of the owner with this epoch begin in their band.
fn place_of(epoch: Epoch) -> u16 {
    ((epoch / BANDS) as u16).wrapping_mul(LATER)
}

/// The epoch of the owner that has given a packet id, which the segment of the epoch `segment` holds: the
/// latest with that band.
pub(in crate::shard) fn sender_of(id: PacketId, segment: Epoch) -> Epoch {
    let band = Epoch::from(id.get()) * BANDS / (Epoch::from(u16::MAX) + 1);
    segment.saturating_sub((segment % BANDS + BANDS - band) % BANDS)
}

/// What a session has that owes nothing.
static NOTHING: Outbound = Outbound::new(0, OutboundLimits { messages_max: 0, bytes_max: 0 });

impl Owed {
    /// Nothing, of the owner with this epoch.
    pub(crate) fn new(epoch: Epoch, limits: OutboundLimits) -> Self {
        let (band, place) = ((epoch % BANDS) as u8, place_of(epoch));
        let held = Hold::None;
        Self { outbound: None, limits, band, place, receive_maximum: 0, held, near: false }
    }

    pub(crate) fn set_limits(&mut self, limits: OutboundLimits) {
        self.limits = limits;
        if let Some(outbound) = &mut self.outbound {
            outbound.set_limits(limits);
        }
    }

    /// See [`Outbound::connected`].
    pub(crate) fn connected(&mut self, receive_maximum: u16) {
        self.receive_maximum = receive_maximum;
        self.tidy();
        if let Some(outbound) = &mut self.outbound {
            outbound.connected(receive_maximum);
        }
    }

    /// See [`Outbound::disconnected`].
    pub(crate) fn disconnected(&mut self) {
        self.receive_maximum = 0;
        self.tidy();
        if let Some(outbound) = &mut self.outbound {
            outbound.disconnected();
        }
    }

    /// As [`Outbound::is_clear`], but also before the first delivery.
    pub(crate) fn would_send(&self) -> bool {
        let unused = self.receive_maximum > 0 && self.held == Hold::None;
        self.outbound.as_deref().map_or(unused, Outbound::is_clear)
    }

    /// See [`Outbound::tell_time`].
    #[inline]
    pub(crate) fn tell_time(&mut self, now: Millis) {
        if let Some(outbound) = &mut self.outbound {
            outbound.tell_time(now);
        }
    }

    /// See [`Outbound::set_thrifty`].
    #[inline]
    pub(crate) fn set_thrifty(&mut self, is_thrifty: bool) {
        if let Some(outbound) = &mut self.outbound {
            outbound.set_thrifty(is_thrifty);
        }
    }

    /// See [`Outbound::hold`].
    pub(crate) fn hold(&mut self, held: Hold) {
        self.held = held;
        if let Some(outbound) = &mut self.outbound {
            outbound.hold(held);
        }
    }

    /// See [`Outbound::keep_near`].
    pub(crate) fn keep_near(&mut self) {
        self.near = true;
        if let Some(outbound) = &mut self.outbound {
            outbound.keep_near();
        }
    }

    /// See [`Outbound::put_away`].
    pub(crate) fn put_away(&mut self) {
        self.near = false;
        if let Some(outbound) = &mut self.outbound {
            outbound.put_away();
        }
    }

    /// See [`Outbound::set_ids`]; `place` is counted from where this owner's ids begin.
    pub(crate) fn set_ids(&mut self, epoch: Epoch, place: u16) {
        let place = place.wrapping_add(place_of(epoch));
        (self.band, self.place) = ((epoch % BANDS) as u8, place);
        if let Some(outbound) = &mut self.outbound {
            outbound.set_ids(epoch, place);
        }
    }

    /// Unlike `deref_mut`, this allocates no queue for a session that has none.
    pub(crate) fn if_made(&mut self) -> Option<&mut Outbound> {
        self.outbound.as_deref_mut()
    }

    /// Gives the box back, if nothing is owed any more.
    fn tidy(&mut self) {
        if self.outbound.as_deref().is_some_and(Outbound::is_empty) {
            self.outbound = None;
        }
    }

    #[cold]
    fn make(&self) -> Box<Outbound> {
        let mut outbound = Box::new(Outbound::new(Epoch::from(self.band), self.limits));
        outbound.set_ids(Epoch::from(self.band), self.place);
        outbound.connected(self.receive_maximum);
        outbound.hold(self.held);
        if self.near {
            outbound.keep_near();
        }
        outbound
    }
}

impl Deref for Owed {
    type Target = Outbound;

    fn deref(&self) -> &Outbound {
        self.outbound.as_deref().unwrap_or(&NOTHING)
    }
}

impl DerefMut for Owed {
    fn deref_mut(&mut self) -> &mut Outbound {
        if self.outbound.is_none() {
            self.outbound = Some(self.make());
        }
        self.outbound.as_deref_mut().expect("it was there or has just been made")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_said_before_the_first_debt_holds_for_it() {
        let limits = OutboundLimits { messages_max: 1, bytes_max: 100 };
        let mut owed = Owed::new(7, limits);
        owed.connected(5);
        owed.hold(Hold::Own);
        assert!(owed.is_empty() && !owed.may_send() && owed.outbound.is_none());
        let mut made = Outbound::new(7, limits);
        // The second owner with this band.
        made.set_ids(7, LATER);
        made.connected(5);
        made.hold(Hold::Own);
        assert_eq!(format!("{:?}", owed.deref_mut()), format!("{made:?}"));
        owed.set_ids(2, 9);
        made.set_ids(2, 9);
        assert_eq!(format!("{:?}", *owed), format!("{made:?}"));
        owed.disconnected();
        assert!(owed.outbound.is_none(), "nothing is owed");
    }

    #[test]
    fn a_packet_id_names_the_latest_owner_with_its_band() {
        let senders =
            [1, 16_385, 32_852, 59_248].map(|id| sender_of(PacketId::new(id).unwrap(), 6));
        assert_eq!(senders, [4, 5, 6, 3]);
    }
}
