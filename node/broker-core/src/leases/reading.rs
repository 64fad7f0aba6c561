//! Decides whether a leaf is sent a message, a retained value, a document or a user.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_broker_types::report::logged;
use verge_mesh_proto::grants::Violation;
use verge_mesh_proto::grants::confinement::{LogRow, Passage};
use verge_model::{Millis, NodeKey};
use verge_warnings::record::Subject;

use super::index::{Answer, Reading, is_after};
use super::review::PAUSE_MIN;
use super::rights::{Rights, granted};
use super::table::{Output, Table};
use super::unit::{Phase, Unit};
use crate::record::{ForwardRecord, Heading};
use crate::router::parts::FilterParts;
use crate::shared::NodeShared;

/// How long a leaf's leases count after its link has ended. They cannot end while it names none.
const ABSENCE_MAX: Duration = Duration::from_secs(10);

impl Unit {
    pub(super) fn covers(&self, parts: FilterParts<'_>, rights: &Rights) -> bool {
        let is_of_things = rights.is_of_things(parts.filter);
        [&rights.common, &self.index]
            .iter()
            .any(|it| it.covers(parts.filter, parts.shared, is_of_things))
    }

    fn answer(&self, asked: &Reading<'_>, rights: &Rights, now: Millis) -> Answer {
        let counts = match self.phase {
            Phase::Present => true,
            Phase::Absent(since) | Phase::Presenting { absent_since: since, .. } => {
                since.is_some_and(|since| now < since + ABSENCE_MAX)
            }
        };
        match rights.common.answer(asked) {
            common if common == Answer::Open || !counts => common,
            common => common.max(self.index.answer(asked)),
        }
    }
}

impl Table {
    pub(super) fn passage(
        &mut self,
        leaf: NodeKey,
        row: Option<LogRow>,
        record: &Bytes,
        shared: &NodeShared,
    ) -> Passage {
        let Some(Heading { topic, stamp, is_plain, groups }) = ForwardRecord::heading(record)
        else {
            return Passage::Send;
        };
        let rights = self.rights.current(shared);
        let is_of_thing = rights.is_of_things(topic);
        let asked = Reading { topic, is_of_thing, row, published: Some(stamp.wall()) };
        let judge = |table: &mut Self| {
            let unit = table.units.entry(leaf).or_default();
            let mut answer = unit.answer(&asked, &rights, table.now.mono);
            if answer != Answer::Open && is_public(topic, shared) {
                answer = Answer::Open;
            }
            let is_lost =
                |it: &&&str| answer != Answer::Open || !unit.covers(FilterParts::of(it), &rights);
            (answer, Vec::from_iter(groups.iter().filter(is_lost).map(|it| Arc::<str>::from(*it))))
        };
        let (mut answer, mut lost) = judge(self);
        if answer == Answer::Open && lost.is_empty() {
            return Passage::Send;
        }
        if self.refresh(leaf, &rights, shared) {
            (answer, lost) = judge(self);
        }
        let (Some(unit), is_enforced) =
            (self.units.get_mut(&leaf), shared.grants.enforces_leases())
        else {
            return Passage::Send;
        };
        let is_settled =
            unit.is_present() && unit.is_indexed_by(&rights) && answer != Answer::Awaited;
        if answer == Answer::Open && lost.is_empty() || !is_settled && !is_enforced {
            return Passage::Send;
        } else if !is_settled && row.is_some() {
            unit.is_waiting = true;
            return Passage::Wait;
        }
        // What was routed before it named its clients may be for sessions that have ended.
        let is_wanted = row.zip(unit.presented_at).is_none_or(|(row, ends)| is_after(row, &ends));
        // Under such permissions every client has filters beyond its rights.
        let is_expected = rights.survey.filters_at_delivery && !unit.has_partial;
        let is_routed = is_settled && is_plain && is_wanted && !is_expected;
        note_withheld(leaf, &asked, is_routed && answer == Answer::Foreign, shared);
        if !is_enforced {
            return Passage::Send;
        }
        unit.has_missed = true;
        let is_sent = answer == Answer::Open && (is_plain || lost.len() < groups.len());
        if !lost.is_empty() && row.is_none_or(|row| is_after(row, &unit.reassigned)) {
            row.into_iter().for_each(|row| unit.reassigned[row.class as usize] = row.seq);
            self.outputs.push_back(Output::Reassign { leaf, record: record.clone(), groups: lost });
        }
        if is_sent { Passage::Send } else { Passage::Withhold }
    }

    /// Whether a confined leaf may be told of a topic's retained value. `is_asked`: it has asked for it.
    pub(crate) fn shows_retained(
        &mut self,
        leaf: NodeKey,
        topic: &str,
        is_asked: bool,
        shared: &NodeShared,
    ) -> bool {
        let rights = self.rights.current(shared);
        let asked =
            Reading { topic, is_of_thing: rights.is_of_things(topic), row: None, published: None };
        let answer = |table: &mut Self| {
            table.units.entry(leaf).or_default().answer(&asked, &rights, table.now.mono)
        };
        let mut found = answer(self);
        if found != Answer::Open && self.refresh(leaf, &rights, shared) {
            found = answer(self);
        }
        let Some(unit) = self.units.get_mut(&leaf) else { return false };
        if found == Answer::Open || is_public(topic, shared) {
            return true;
        }
        if is_asked && unit.is_present() {
            // It also compares the values that former clients have left there.
            shared.grants.count_unleased(leaf, Violation::Read);
        }
        unit.has_missed |= shared.grants.enforces_leases();
        !shared.grants.enforces_leases()
    }

    /// Whether a confined leaf may take the messages of a group.
    pub(crate) fn shows_group(&mut self, leaf: NodeKey, group: &str, shared: &NodeShared) -> bool {
        let rights = self.rights.current(shared);
        self.units.entry(leaf).or_default().covers(FilterParts::of(group), &rights)
    }

    pub(super) fn shows_thing(&mut self, peer: NodeKey, thing: &str, shared: &NodeShared) -> bool {
        let rights = self.rights.current(shared);
        let (mountpoint, name) = thing.split_at(thing.rfind('/').map_or(0, |at| at + 1));
        let topic = &format!("{mountpoint}$aws/things/{name}/shadow");
        let asked = Reading { topic, is_of_thing: true, row: None, published: None };
        // Only leaves have an entry.
        let is_shown = |unit: &Unit| unit.answer(&asked, &rights, self.now.mono) == Answer::Open;
        !shared.grants.enforces_leases()
            || !shared.grants.confines(peer)
            || !rights.is_of_things(topic)
            || self.units.get(&peer).is_none_or(is_shown)
    }

    pub(super) fn withholds_user(
        &mut self,
        leaf: NodeKey,
        name: &str,
        shared: &NodeShared,
    ) -> bool {
        if !self.rights.current(shared).hides_user(name, &granted(shared, leaf)) {
            return false;
        }
        // Anybody can type that name at an honest unit.
        shared.grants.count_unleased(leaf, Violation::Read);
        let (unit, refused) = (shared.grants.name(leaf), shared.grants.enforces_leases());
        tracing::info!(unit, user = logged(name), refused, "a unit asked for a back-office user");
        refused
    }

    /// Makes an outdated index anew, unless that was just done. Returns whether it did.
    fn refresh(&mut self, leaf: NodeKey, rights: &Arc<Rights>, shared: &NodeShared) -> bool {
        let outdated =
            self.units.get(&leaf).filter(|it| it.is_present() && !it.is_indexed_by(rights));
        match outdated.map(|unit| unit.indexed_at + PAUSE_MIN <= self.now.mono) {
            Some(true) => self.reindex(leaf, shared),
            Some(false) => self.schedule(leaf, Duration::ZERO),
            None => {}
        }
        self.units.get(&leaf).is_some_and(|unit| unit.is_indexed_by(rights))
    }
}

/// Warnings, signs and intersections go to every unit in their area, with or without a subscriber.
pub(super) fn is_public(topic: &str, shared: &NodeShared) -> bool {
    let v2x = &shared.extensions.v2x;
    let subjects = [Subject::Warning, Subject::Sign, Subject::Map, Subject::Signal];
    v2x.reserves(topic) || v2x.reads(topic) && subjects.into_iter().any(|it| v2x.stores(topic, it))
}

/// Counts a message. `is_foreign`: the leaf has a route for it that nothing covers.
fn note_withheld(leaf: NodeKey, asked: &Reading<'_>, is_foreign: bool, shared: &NodeShared) {
    // The unit is stolen, or a client of it misses messages.
    if is_foreign && !asked.is_of_thing && !shared.grants.is_offender(leaf) {
        let what = format_args!(
            "it subscribed to {:?}, which neither its leases nor its grant's --subscribe cover",
            logged(asked.topic)
        );
        shared.grants.refuses(leaf, Violation::Read, what);
    } else {
        shared.grants.count_unleased(leaf, Violation::Read);
    }
}
