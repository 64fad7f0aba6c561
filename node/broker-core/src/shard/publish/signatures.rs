//! Lets a publication wait while another thread verifies its signature.
//!
//! The connection is not read meanwhile, and its PUBLISH is read again when the verdict is there.
//! So messages keep their order, and no client has more than one place in the queue.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use verge_broker_types::ids::SessionNo;
use verge_model::Now;
use verge_mqtt_proto::InboundPublish;
use verge_v2x::{Unverified, Verdict};
use verge_warnings::v2x::Verification;

use crate::rules::Ingress;
use crate::shard::Shard;
use crate::shard::access::authorize::Check;
use crate::shard::api::{ConnId, StreamNo};
use crate::shard::connection::streams::api::Via;

/// Most bytes of a connection's verified payloads that are kept: what a handover sets aside.
const ASIDE_BYTES_MAX: usize = 512 << 10;

/// The verifications of one shard.
#[derive(Default)]
pub(in crate::shard) struct Verifications {
    conns: BTreeMap<ConnId, OfConnection>,
    /// The connections that are paused.
    paused: Vec<(ConnId, Arc<Verification>)>,
    /// Messages of bridges, and the verification of the first.
    bridged: VecDeque<Box<Ingress>>,
    of_bridge: Option<Arc<Verification>>,
}

#[derive(Default)]
struct OfConnection {
    /// For the next packet of each stream.
    next: BTreeMap<StreamNo, Arc<Verification>>,
    /// For packets that were read, and wait for a handover.
    aside: VecDeque<Arc<Verification>>,
    aside_bytes: usize,
}

impl Verifications {
    pub(in crate::shard) fn forget(&mut self, id: ConnId) {
        self.conns.remove(&id);
    }

    fn set_aside(&mut self, via: Via) {
        let Some(conn) = self.conns.get_mut(&via.conn) else { return };
        let Some(job) = conn.next.remove(&via.stream) else { return };
        conn.aside_bytes += size(&job);
        conn.aside.push_back(job);
        while conn.aside_bytes > ASIDE_BYTES_MAX
            && let Some(oldest) = conn.aside.pop_front()
        {
            conn.aside_bytes -= size(&oldest);
        }
    }

    pub(in crate::shard) fn take(&mut self, via: Via, payload: &[u8]) -> Option<Verdict> {
        let conn = self.conns.get_mut(&via.conn)?;
        let fits = |job: &Arc<Verification>| job.payload == payload && job.verdict.get().is_some();
        let job = match conn.next.get(&via.stream).is_some_and(fits) {
            true => conn.next.remove(&via.stream),
            false => conn
                .aside
                .remove(conn.aside.iter().rposition(fits)?)
                .inspect(|it| conn.aside_bytes -= size(it)),
        };
        job?.verdict.get().copied()
    }
}

fn size(job: &Verification) -> usize {
    size_of::<Verification>() + job.payload.len()
}

impl Shard {
    /// As `handle_publish`, on a node that verifies signatures.
    #[inline(never)]
    pub(super) fn handle_signed(
        &mut self,
        via: Via,
        no: SessionNo,
        publish: &InboundPublish<'_>,
        now: Now,
    ) -> bool {
        if self.is_verified(via.conn, publish)
            && let Some(all) = &mut self.verifications
        {
            let next = &mut all.conns.entry(via.conn).or_default().next;
            let submit = || {
                self.shared
                    .extensions
                    .v2x
                    .signed
                    .submit(Bytes::copy_from_slice(publish.payload), self.config.index)
            };
            let job = next.entry(via.stream).or_insert_with(submit);
            if job.verdict.get().is_none()
                && let Some(conn) = self.conns.get_mut(&via.conn)
            {
                all.paused.push((via.conn, Arc::clone(job)));
                conn.replay.paused = true;
                return false;
            }
        }
        let is_read = self.handle_checked(via, no, publish, now);
        self.verifications.iter_mut().filter(|_| is_read).for_each(|it| it.set_aside(via));
        is_read
    }

    /// Whether a PUBLISH may go to a topic whose signatures are verified.
    fn is_verified(&mut self, id: ConnId, publish: &InboundPublish<'_>) -> bool {
        let rewritten = self.rewritten_topic(id, publish.topic.to_name());
        let topic = rewritten.as_str();
        self.shared
            .extensions
            .v2x
            .signed
            .verifies(&[self.mountpoint(id).unwrap_or_default(), topic].concat())
            && (!self.authz.is_active() || self.may_publish(id, topic, publish) == Check::Allow)
    }

    /// Takes a message of a bridge. It does not pass one that is being verified.
    pub(in crate::shard) fn handle_ingress(&mut self, ingress: Box<Ingress>, now: Now) {
        match &mut self.verifications {
            None => self.take_ingress(*ingress, None, now),
            // Each bridge limits the messages that wait for custody.
            Some(all) => {
                all.bridged.push_back(ingress);
                self.take_verdicts(now);
            }
        }
    }

    /// Goes on with whatever has its verdict.
    #[inline(never)]
    pub(in crate::shard) fn take_verdicts(&mut self, now: Now) {
        let Some(all) = &mut self.verifications else { return };
        for (id, _) in
            Vec::from_iter(all.paused.extract_if(.., |(_, job)| job.verdict.get().is_some()))
        {
            self.replay_timeout(id);
        }
        while let Some(all) = &mut self.verifications
            && let Some(ingress) = all.bridged.pop_front()
        {
            let (signed, publication, mut verdict) =
                (&self.shared.extensions.v2x.signed, &ingress.publication, None);
            if signed.verifies(publication.topic.as_str()) {
                let job = all.of_bridge.get_or_insert_with(|| {
                    signed.submit(publication.payload.clone(), self.config.index)
                });
                let Some(&found) = job.verdict.get() else {
                    return all.bridged.push_front(ingress);
                };
                signed.count(found);
                (all.of_bridge, verdict) = (None, Some(found));
            }
            match verdict {
                Some(Err(Unverified::Overloaded)) => ingress.custody.0(false),
                _ => self.take_ingress(*ingress, verdict, now),
            }
        }
    }
}
