//! Keeps the subscribers of this node at the current version of a [record](crate::warnings).
//!
//! | a message that is | goes to |
//! |---|---|
//! | announced to a subscriber already | not that one |
//! | current | its subscribers |
//! | outdated | subscribers without `$near`, who then get the current version again |
//! | not its owner's | nobody |
//!
//! A version that is new here is *announced* to the subscribers in its area that no message has
//! brought it to, and to those that were sent an earlier version.

use std::collections::BTreeSet;
use std::sync::Arc;

use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_model::scope::RADIUS_M_MAX;
use verge_model::{Circle, LatLon, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::Stored;
use verge_mqtt_proto::topic::matching::matches;
use verge_storage::Batch;
use verge_storage::key::LANE_OWN;
use verge_warnings::holders::Mark;
use verge_warnings::record::{Record, Subject, cover};
use verge_warnings::{Change, Standing};

use super::retained::PLAIN;
use super::select::{Kind, Offer};
use super::{Plan, Planner};
use crate::debts::{delete_delivery, put_delivery};
use crate::router::narrow::Whence;
use crate::router::parts::FilterParts;
use crate::router::{Audience, Origin};
use crate::shard::api::Delivery;

/// Who is sent the current version, unless its mark has it.
#[derive(Clone, Copy)]
enum Due<'a> {
    Within(Circle),
    Holders,
    These(&'a BTreeSet<SessionNo>),
}

impl Planner {
    /// Corrects the plan of a message by its record.
    pub(crate) fn reconcile(
        &mut self,
        change: &Change,
        message: &Message,
        now: Now,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        let (shared, Change { id, after, standing, .. }) = (&*self.shared, change);
        let is_warning = after.key.subject == Subject::Warning;
        let follows = |it: &Delivery| shared.places.of_follower(it.session).is_some();
        let mut holders = shared.warnings().holders.lock();
        plan.deliveries.retain(|(_, it)| {
            let mark = holders.get(it.session, *id);
            let stays = match standing {
                Standing::Foreign => false,
                _ if it.share.is_some() => true,
                _ if mark.is_some_and(|it| it.rejects(after, now.wall)) => false,
                Standing::Unproven => false,
                _ if mark.is_some_and(|it| it.has_announced(message.id)) => false,
                Standing::Outdated => !follows(it),
                Standing::Current | Standing::Ahead(_) => true,
            };
            if !stays {
                delete_delivery(it, batch);
            }
            stays
        });
        let tag = match standing {
            Standing::Current => Some(after.current.tag()),
            Standing::Ahead(rank) => Some(rank.tag()),
            Standing::Outdated | Standing::Foreign | Standing::Unproven => None,
        };
        let mut behind = BTreeSet::new();
        for (_, it) in plan
            .deliveries
            .iter()
            .filter(|(_, it)| it.share.is_none() && (is_warning || follows(it)))
        {
            let mark = Mark::of(*id, after, self.arrives(it)).sent_as(tag, &message.payload);
            holders.note(it.session, mark, now);
            behind.extend(tag.is_none().then_some(it.session));
        }
        drop(holders);
        if *standing == Standing::Outdated {
            self.correct_members(after, now, batch, plan);
        }
        if !behind.is_empty() {
            self.send_current(change, Due::These(&behind), now, batch, plan);
        }
        self.announce(change, now, batch, plan);
    }

    /// Sends the current version after an outdated one to the same member of each group.
    fn correct_members(&self, record: &Record, now: Now, batch: &mut Batch, plan: &mut Plan) {
        let correction = |(shard, it): &(ShardIndex, Delivery)| {
            let filter = FilterParts::of(it.share.as_ref()?.as_str()).filter;
            let message =
                record.message(record.topics().find(|it| matches(filter, it))?, now.wall)?;
            let (id, qos) = (self.shared.next_will_id(), it.message.qos);
            let delivery = Delivery {
                seq: self.shared.next_queue_seq(),
                message: Arc::new(Message { id, qos, ..message }),
                retain: false,
                stored: if it.stored.is_stored() { Stored::Whole } else { Stored::Nowhere },
                ..it.clone()
            };
            put_delivery(&delivery, LANE_OWN, now, batch);
            Some((*shard, delivery))
        };
        let corrections = Vec::from_iter(plan.deliveries.iter().filter_map(correction));
        plan.deliveries.extend(corrections);
    }

    /// Announces the current version, if it is new.
    pub(crate) fn announce(
        &mut self,
        change: &Change,
        now: Now,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        let Change { before, after, .. } = change;
        if !(change.is_news() || change.reaches_further()) || after.until <= now.wall {
            return;
        }
        let is_in_force = after.is_in_force(now.wall);
        let earlier =
            before.as_ref().filter(|it| it.is_in_force(now.wall)).and_then(|it| it.current.area);
        let area = if is_in_force { cover(after.current.area, earlier) } else { after.covered };
        if let Some(area) =
            area.filter(|it| change.is_news() && self.shared.places.serves(self.shared.node, *it))
        {
            self.send_current(change, Due::Within(area), now, batch, plan);
        }
        if !is_in_force || after.is_cut_short() || after.key.subject == Subject::Warning {
            self.send_current(change, Due::Holders, now, batch, plan);
        }
    }

    /// Whether a delivery waits for its client however long that is away.
    fn arrives(&self, delivery: &Delivery) -> bool {
        delivery.stored.is_stored()
            && delivery.message.expires_at.is_none()
            && self.shared.queues().age_max.is_none()
    }

    fn send_current(
        &mut self,
        change: &Change,
        due: Due<'_>,
        now: Now,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        let (shared, id, record) = (Arc::clone(&self.shared), change.id, &change.after);
        let (places, tag, first) =
            (&shared.places, Some(record.current.tag()), &record.current.message);
        let everywhere = Circle::around(LatLon { lat: 0.0, lon: 0.0 }.into(), RADIUS_M_MAX);
        let (area, audience, in_region) = match due {
            Due::Within(area) => (area, Audience::WithRetained, places.in_region(first.id.node)),
            Due::Holders | Due::These(_) => (everywhere, Audience::All, true),
        };
        let (in_region, area) = (|| in_region, || Some(area));
        let whence = Whence::of_area(&in_region, &area, places);
        for topic in record.topics() {
            self.matches.audience = audience;
            shared.router.matches_from(
                topic,
                Origin::Forwarded(&PLAIN),
                &first.publisher,
                &whence,
                &mut self.matches,
            );
            self.matches.audience = Audience::All;
            let mut holders = shared.warnings().holders.lock();
            self.matches.locals.retain(|it| {
                let mark = holders.get(it.session, id);
                mark.is_none_or(|it| it.tag != tag && !it.rejects(record, now.wall))
                    && match due {
                        Due::Within(_) => {
                            record.key.subject == Subject::Warning
                                || places.of_follower(it.session).is_some()
                        }
                        Due::Holders => {
                            mark.is_some()
                                || holders.gap(it.session).is_some_and(|it| it.hides(record, now))
                        }
                        Due::These(sessions) => sessions.contains(&it.session),
                    }
            });
            let Some(message) =
                self.matches.locals.first().and_then(|_| record.message(topic, now.wall))
            else {
                continue;
            };
            // A session that moves takes each id once.
            let (message, planned) =
                (Arc::new(Message { id: shared.next_will_id(), ..message }), plan.deliveries.len());
            self.deliver(
                self.matches.locals.iter(),
                &Offer::new(&message, &self.matches, Kind::Kept),
                now,
                batch,
                plan,
            );
            for (_, it) in &plan.deliveries[planned..] {
                let before = holders.get(it.session, id);
                let mark = Mark::of(id, record, self.arrives(it)).announcing(first.id, before);
                holders.note(it.session, mark, now);
            }
        }
    }
}
