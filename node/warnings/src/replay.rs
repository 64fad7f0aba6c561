//! Which records a session is due when it subscribes, resumes or moves.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use verge_broker_types::filter::{Prefixed, Within};
use verge_broker_types::ids::SessionNo;
use verge_broker_types::message::message_from_record;
use verge_model::{Circle, Now, Point, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::topic::matching::matches;
use verge_mqtt_proto::{QoS, TopicFilter};
use verge_storage::record::MessageRecord;

use super::holders::Mark;
use super::record::{Id, Record, Subject};
use super::table::Entry;
use super::{Event, Warnings};
use crate::Host;
use crate::v2x::with_area;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    Subscribed,
    Resumed,
    /// The session's marks have changed: by a handover, a gap or a dropped message.
    Corrected,
    /// The client was at `from`. If it has resumed its session, it may hold any warning.
    Moved {
        from: Option<Point>,
        has_resumed: bool,
    },
}

/// Searches for the subscriptions of one session.
pub struct Search<'a> {
    host: &'a dyn Host,
    session: SessionNo,
    occasion: Occasion,
    now: Now,
    /// What earlier subscriptions got.
    found: BTreeSet<Id>,
}

impl<'a> Search<'a> {
    pub fn new(host: &'a dyn Host, session: SessionNo, occasion: Occasion, now: Now) -> Self {
        Self { host, session, occasion, now, found: BTreeSet::new() }
    }

    /// The records for one more subscription, the first to be sent last. Without `wants_stored` it
    /// gets only changes of what it was sent.
    pub fn due(&mut self, filter: &TopicFilter, wants_stored: bool) -> Vec<Id> {
        let (host, parts) = (self.host, Prefixed::of(filter.as_str()));
        if !host.v2x().may_read(parts.filter) {
            return Vec::new();
        }
        let (table, at) = (host.warnings().table.read(), host.position_of_session(self.session));
        let mut due = BTreeMap::new();
        let mut take = |id: Id, entry: &Entry| {
            if entry.record.topics().any(|it| matches(parts.filter, it))
                && !self.found.contains(&id)
            {
                due.insert(Reverse((entry.record.key.subject, entry.seq)), id);
            }
        };
        let visit = |(id, entry): (Id, &Entry)| {
            if self.is_due(id, &entry.record, parts.within, at) {
                take(id, entry);
            }
        };
        match (parts.within, at) {
            _ if !wants_stored || self.occasion == Occasion::Corrected => {}
            (Within::Near(_), None) => {}
            (Within::Near(metres), Some(at)) => {
                table.around(Circle::around(at, metres)).for_each(visit)
            }
            (Within::Circle(circle), _) => table.around(circle).for_each(visit),
            (Within::Anywhere | Within::Node | Within::Region, _) => table.active().for_each(visit),
        }
        // Until its first position, no announcement reaches a `$near` subscription.
        if matches!(
            self.occasion,
            Occasion::Resumed | Occasion::Corrected | Occasion::Moved { from: None, .. }
        ) {
            let holders = host.warnings().holders.lock();
            let (marks, gap) =
                (Vec::from_iter(holders.of(self.session)), holders.gap(self.session));
            drop(holders);
            if let Some(gap) = gap {
                let marked = BTreeSet::from_iter(marks.iter().map(|it| it.id));
                (table.cut_short())
                    .filter(|(id, it)| gap.hides(&it.record, self.now) && !marked.contains(id))
                    .for_each(|(id, entry)| take(id, entry));
            }
            for (mark, entry) in marks.into_iter().filter_map(|it| Some((it, table.get(it.id)?))) {
                let record = &entry.record;
                let is_other = mark.tag != Some(record.current.tag());
                let has_changed = match record.is_in_force(self.now.wall) {
                    true if record.is_cut_short() => {
                        is_other || self.occasion == Occasion::Resumed && !mark.is_queued
                    }
                    true => {
                        is_other
                            && record.key.subject == Subject::Warning
                            && record.concerns(host.node(), host)
                    }
                    false => {
                        self.now.wall < record.until
                            && (is_other || !mark.is_queued && self.occasion == Occasion::Resumed)
                    }
                };
                if has_changed {
                    take(mark.id, entry);
                }
            }
        }
        self.found.extend(due.values());
        due.into_values().collect()
    }

    fn is_due(&self, id: Id, record: &Record, within: Within, at: Option<Point>) -> bool {
        let (from, has_resumed) = match self.occasion {
            Occasion::Subscribed => (None, false),
            Occasion::Resumed | Occasion::Corrected => (None, true),
            Occasion::Moved { from, has_resumed } => (from, has_resumed),
        };
        let is_in_force = record.is_in_force(self.now.wall);
        let enters = |area: Option<Circle>| {
            area.is_some_and(|it| self.enters(record, it, within, (from, at)))
        };
        let may_hold_another = || match self.host.warnings().holders.lock().get(self.session, id) {
            Some(mark) => mark.tag != Some(record.current.tag()) || has_resumed && !mark.is_queued,
            None => has_resumed,
        };
        let has_changed =
            self.now.wall < record.until && (!is_in_force || record.covered != record.current.area);
        is_in_force && enters(record.current.area)
            || has_changed && enters(record.covered) && may_hold_another()
    }

    /// Whether a subscription wants a record of this area, and did not at its client's last position.
    fn enters(
        &self,
        record: &Record,
        area: Circle,
        within: Within,
        (from, at): (Option<Point>, Option<Point>),
    ) -> bool {
        let (host, origin) = (self.host, record.current.message.id.node);
        let is_served = || origin == host.node() || host.serves(host.node(), area);
        match within {
            Within::Near(metres) => {
                let holds = |at: Option<Point>| at.is_some_and(|at| area.widened(metres).holds(at));
                // A SUBSCRIBE gets a retained message as such, if it is near that one's position.
                let comes_as_retained = || {
                    let point = host.retained_area(&record.current.message.topic);
                    self.occasion == Occasion::Subscribed
                        && point.zip(at).is_some_and(|(it, at)| it.widened(metres).holds(at))
                };
                holds(at)
                    && !holds(from)
                    && record.is_retained(host).is_none_or(|it| it && !comes_as_retained())
            }
            _ if record.key.subject != Subject::Warning => false,
            Within::Circle(circle) => circle.touches(&area),
            Within::Anywhere => is_served(),
            Within::Region => is_served() && (origin == host.node() || host.in_region(origin)),
            Within::Node => origin == host.node(),
        }
    }
}

impl Warnings {
    /// Two lists of due records as one, which is no longer than the table.
    pub fn joined(&self, mut earlier: Vec<Id>, later: &[Id]) -> Vec<Id> {
        let (table, again) = (self.table.read(), BTreeSet::from_iter(later));
        earlier.retain(|id| !again.contains(id) && table.get(*id).is_some());
        earlier.extend(later);
        earlier
    }

    /// The current version of a record that was due. `is_stored`: the subscription has a stored queue.
    pub fn replay(
        &self,
        id: Id,
        filter: &TopicFilter,
        (session, is_stored): (SessionNo, bool),
        now: Now,
    ) -> Option<Arc<Message>> {
        let (record, fresher) = {
            let table = self.table.read();
            let entry = table.get(id).filter(|it| now.wall < it.record.until)?;
            (Arc::clone(&entry.record), entry.fresher.clone())
        };
        let filter = Prefixed::of(filter.as_str()).filter;
        let mut message =
            record.message(record.topics().find(|it| matches(filter, it))?, now.wall)?;
        if let Some(fresher) = fresher {
            message.payload = fresher.payload;
        }
        let is_queued = is_stored && message.qos != QoS::AtMostOnce;
        let mut holders = self.holders.lock();
        if holders.get(session, id).is_some_and(|it| it.rejects(&record, now.wall)) {
            return None;
        }
        holders.note(session, Mark::of(id, &record, is_queued), now);
        if record.key.subject == Subject::Warning {
            self.note(Event::Replayed);
        }
        Some(Arc::new(message))
    }
}

impl Record {
    /// The current version under one of its topics. It is no retained message of that topic.
    pub fn message(&self, topic: &Arc<str>, now: UnixMillis) -> Option<Message> {
        let expires_at = self.is_in_force(now).then_some(self.current.valid_until);
        let record = MessageRecord {
            topic: Arc::clone(topic),
            expires_at,
            retain: false,
            ..self.current.message.clone()
        };
        let mut message = message_from_record(record).ok()?;
        if let Some(area) = self.current.area.filter(|_| self.key.subject == Subject::Warning) {
            message.properties = with_area(&message.properties, area).into();
        }
        Some(message)
    }
}
