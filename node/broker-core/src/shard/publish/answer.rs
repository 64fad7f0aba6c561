//! Acknowledges or refuses a PUBLISH, and hands out the deliveries of its plan.

use verge_broker_types::ids::SessionNo;
use verge_model::{Mutation, Now};
use verge_mqtt_proto::{AckKind, InboundPublish, QoS, ReasonCode};
use verge_storage::Promise;

use super::{Source, early};
use crate::mail::HubMail;
use crate::planner::Plan;
use crate::shard::Shard;
use crate::shard::api::Output;
use crate::shard::connection::streams::api::Via;
use crate::shard::turn::Effect;
use crate::shard::turn::publish_order::Behind;

impl Shard {
    /// Hands out what a PUBLISH caused, and acknowledges it.
    pub(super) fn answer_publish(
        &mut self,
        via: Via,
        no: SessionNo,
        publish: &InboundPublish<'_>,
        plan: Plan,
        (reason, promise): (ReasonCode, Option<Promise>),
        now: Now,
    ) {
        match (publish.qos, publish.packet_id) {
            (QoS::AtLeastOnce, Some(packet_id)) => {
                let kind = AckKind::Puback;
                self.accept(plan, Source::Asks(via, kind, packet_id, reason), false, now);
            }
            (QoS::ExactlyOnce, Some(packet_id)) => {
                let durable = self.sessions.get(&no).is_some_and(|session| session.is_durable());
                if durable {
                    self.store_received(via, no, packet_id);
                    self.turn.promise(promise.unwrap_or_default());
                }
                let kind = AckKind::Pubrec;
                self.accept(plan, Source::Asks(via, kind, packet_id, reason), durable, now);
            }
            (QoS::AtMostOnce | QoS::AtLeastOnce | QoS::ExactlyOnce, _) => {
                self.accept(plan, Source::Client(via.conn), false, now);
            }
        }
    }

    /// Refuses a PUBLISH for what it names. MQTT 3.1.1 knows no such answer: "It MUST either make a
    /// positive acknowledgement, according to the normal QoS rules, or close the Network
    /// Connection" [MQTT-3.3.5-2].
    pub(in crate::shard) fn refuse_publish(
        &mut self,
        via: Via,
        no: SessionNo,
        publish: &InboundPublish<'_>,
        reason: ReasonCode,
        now: Now,
    ) {
        let told = self.conns.get(&via.conn).is_some_and(|conn| conn.version().is_v5());
        if !told {
            let promise = self.conns.get(&via.conn).map(|conn| conn.listener.promise);
            let answer = (ReasonCode::Success, promise);
            return self.answer_publish(via, no, publish, Plan::default(), answer, now);
        }
        let Some(packet_id) = publish.packet_id else { return };
        let kind = match publish.qos {
            QoS::AtMostOnce => return,
            QoS::AtLeastOnce => AckKind::Puback,
            QoS::ExactlyOnce => AckKind::Pubrec,
        };
        if let Some(session) = self.sessions.get_mut(&no).filter(|_| kind == AckKind::Pubrec) {
            session.forget_received(via.stream, packet_id);
            if session.entry.is_some() {
                // The id may have had the row of a receipt that another owner had passed on.
                self.store_released(via, no, packet_id);
            }
        }
        self.accept(Plan::default(), Source::Asks(via, kind, packet_id, reason), false, now);
    }

    /// Acknowledges the PUBLISH and hands out its plan's deliveries: at once if nothing about it is
    /// stored and nothing before it waits, else when the batch is durable, or [`early`]. A publication
    /// above QoS 0 never passes an earlier one of [its publisher](crate::shard::turn::publish_order).
    pub(super) fn accept(&mut self, plan: Plan, source: Source, stored: bool, now: Now) {
        let Plan { deliveries, stored: rows, .. } = plan;
        let (ack, behind) = match source {
            Source::Asks(via, kind, packet_id, reason) => {
                (Some((via, kind, packet_id, reason)), Behind::Publisher(via.conn))
            }
            Source::Client(conn) => (None, Behind::Publisher(conn)),
            Source::Node => (None, Behind::All),
        };
        let waits =
            rows || stored || ack.is_some_and(|(via, ..)| self.turn.is_order_held(via.conn));
        if !waits {
            if let Some((via, kind, packet_id, reason)) = ack {
                self.acknowledge(via, kind, packet_id, reason);
            }
            self.hand_out(deliveries, now);
            return;
        }
        if let Some((via, kind, packet_id, reason)) = ack
            && Mutation::AckBeforeCommit.is_on()
        {
            self.acknowledge(via, kind, packet_id, reason);
        } else if let Some((via, kind, packet_id, reason)) = ack {
            self.turn.when_durable(Effect::Acknowledge { via, kind, packet_id, reason });
        }
        match behind {
            _ if deliveries.is_empty() => {}
            Behind::Publisher(conn) => early::hand_out(self, conn, deliveries, now),
            Behind::All => self.turn.when_durable(Effect::Deliver(behind, deliveries)),
        }
    }

    pub(super) fn send_transients(&mut self, plan: &Plan) {
        for (to, class, record) in &plan.transients {
            let mail = HubMail::Transient { to: *to, class: *class, record: record.clone() };
            self.turn.outputs.push_back(Output::Hub(mail));
        }
    }
}
