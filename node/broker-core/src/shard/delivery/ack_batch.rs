//! Handles consecutive acknowledgements of [transient messages](crate::shard::publish::fast_acked)
//! as one run.
//!
//! At QoS 2, three packets in four are four-byte acknowledgements, and busy clients send them back
//! to back. For each run the shard looks up the connection and session once, and sends the messages
//! that waited for room once.

use verge_model::Now;
use verge_mqtt_proto::{AckKind, BareAck};

use crate::ledger::Settled;
use crate::shard::Shard;
use crate::shard::api::{ConnId, StreamNo};

impl Shard {
    /// Takes those at the front of `input` that are due, and says how many bytes they are; whatever else comes is
    /// left to [`next_event`](Self::next_event). `None` if this connection is not one that has such runs.
    pub(in crate::shard) fn take_acks(
        &mut self,
        id: ConnId,
        input: &[u8],
        now: Now,
    ) -> Option<usize> {
        let Self { conns, sessions, turn, tally, spare, shared, .. } = self;
        let conn =
            conns.get_mut(&id).filter(|conn| conn.wants_bytes() && conn.streams.is_none())?;
        let session = sessions.get_mut(&conn.session()?)?;
        if session.is_durable() || session.streams.is_some() || turn.is_full() {
            return None;
        }
        conn.machine.on_packet(now.mono);
        session.outbound.tell_time(now.mono);
        let (mut used, mut owes_less) = (0, false);
        while let Some(BareAck { kind, packet_id }) = BareAck::at_front(&input[used..]) {
            let answer = match kind {
                AckKind::Puback | AckKind::Pubcomp => {
                    let Some(class) = session.outbound.passed(packet_id, kind) else { break };
                    tally.settled_class(Settled::Delivered, class, shared);
                    owes_less = true;
                    None
                }
                AckKind::Pubrec if session.outbound.passed_half(packet_id) => Some(AckKind::Pubrel),
                AckKind::Pubrel if session.released(StreamNo::CONTROL, packet_id) => {
                    conn.machine.on_pubcomp_sent(packet_id);
                    Some(AckKind::Pubcomp)
                }
                AckKind::Pubrec | AckKind::Pubrel => break,
            };
            if let Some(kind) = answer {
                spare.lend(&mut conn.out);
                conn.write_bare(BareAck { kind, packet_id });
                turn.mark_dirty(conn);
            }
            used += BareAck::BYTES;
        }
        conn.count(|traffic| traffic.bytes_in += used as u64);
        if owes_less {
            let (no, more) = (session.no, session.outbound.may_send());
            self.owes_less(no, more, now);
        }
        Some(used)
    }
}
