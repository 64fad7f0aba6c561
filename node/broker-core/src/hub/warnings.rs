//! Merges the [records](crate::warnings) of other nodes, and drives their repair and expiry.

use verge_model::{Class, Extent, NodeKey, Now};
use verge_mqtt_proto::message::Message;
use verge_warnings::record::{Record, Subject, encode};
use verge_warnings::repair::Output;
use verge_warnings::{Change, legacy};

use super::Hub;
use crate::origin_check::accepts_record;
use crate::planner::Plan;
use crate::record::{ForwardRecord, message_to_record};
use crate::router::ForwardTargets;

impl Hub {
    pub(super) fn warnings_linked(&mut self, peer: NodeKey, now: Now) {
        if self.shared.extensions.v2x.is_on()
            && self.core.info(peer).is_some_and(|it| it.serves_clients())
        {
            self.warnings.link_up(peer, !self.core.repairs_warnings(peer), &*self.shared, now);
            self.drain_warnings(now);
        }
    }

    pub(super) fn warnings_timeout(&mut self, now: Now) {
        if self.shared.extensions.v2x.is_on() && self.warnings.due <= now.mono {
            self.shared.own_clock.observe(now);
            self.shared.warnings().expire(&*self.shared, now, &mut self.batch);
            self.warnings.tick(&*self.shared, now);
            self.drain_warnings(now);
        }
    }

    pub(super) fn handle_warnings(&mut self, peer: NodeKey, bytes: &[u8], now: Now) {
        match postcard::from_bytes(bytes) {
            Ok(frame) => {
                self.warnings.handle_frame(peer, frame, &*self.shared, now, &mut self.batch)
            }
            Err(error) => {
                self.shared.counters.bad_frame(1);
                tracing::warn!(%peer, %error, "a frame of warnings was skipped");
            }
        }
        self.drain_warnings(now);
    }

    /// Merges the version that a forwarded message carries, or compares a DENM that has none.
    #[inline(never)]
    pub(super) fn merge_forwarded(
        &mut self,
        (from, bytes): (NodeKey, &[u8]),
        message: &Message,
        now: Now,
    ) -> Option<Box<Change>> {
        let (shared, v2x) = (&*self.shared, &self.shared.extensions.v2x);
        let change = match ForwardRecord::warning_in(bytes)
            .and_then(|it| postcard::from_bytes::<Record>(it).ok())
        {
            Some(mut record) => {
                record.current.message = message_to_record(message);
                if !accepts_record(shared, from, &record) {
                    return None;
                }
                v2x.warnings.learn(record.translated(from, shared, now), now.wall, &mut self.batch)
            }
            None if v2x.stores(message.topic.as_str(), Subject::Warning) => {
                let draft =
                    v2x.draft_of(message, now.wall).filter(|it| it.key.subject == Subject::Warning);
                v2x.warnings.compare((&draft?, message), shared, now.wall)
            }
            None => None,
        };
        change.map(Box::new)
    }

    /// Merges a warning from a node of an earlier release, which checks neither topics nor signatures.
    #[cold]
    pub(super) fn merge_legacy(
        &mut self,
        (from, copy): (NodeKey, &Message),
        extent: Extent,
        now: Now,
    ) -> Plan {
        let (v2x, mut plan) = (&self.shared.extensions.v2x, Plan::default());
        let is_allowed = |it: &Record| {
            let topic = &it.current.message.topic;
            v2x.stores(topic, Subject::Warning)
                && !v2x.signed.requires(topic, &copy.payload, false)
                && accepts_record(&self.shared, from, it)
        };
        let record = legacy::import(copy, extent, &*self.shared).filter(is_allowed);
        if let Some(change) =
            record.and_then(|it| v2x.warnings.learn(it, now.wall, &mut self.batch))
        {
            self.planner.announce(&change, now, &mut self.batch, &mut plan);
        }
        plan
    }

    fn drain_warnings(&mut self, now: Now) {
        while let Some(output) = self.warnings.outputs.pop_front() {
            match output {
                Output::Send(peer, frame) => self.core.send_warnings(peer, &encode(&frame)),
                Output::Learnt(change) => {
                    let mut plan = Plan::default();
                    self.planner.announce(&change, now, &mut self.batch, &mut plan);
                    self.deliver_from_afar(plan.deliveries, false);
                }
                Output::Legacy(peer, record, is_recent) => {
                    let Some((copy, extent)) = legacy::export(&record, now.wall) else { continue };
                    // Without `plain` the peer sends the DENM to its subscribers.
                    let targets = ForwardTargets { plain: is_recent, ..ForwardTargets::default() };
                    let copy = ForwardRecord {
                        targets,
                        message: message_to_record(&copy),
                        extent,
                        crosses: false,
                        routes: None,
                    };
                    self.batch.append_forward(peer, Class::Safety, copy.encode());
                }
            }
        }
    }
}
