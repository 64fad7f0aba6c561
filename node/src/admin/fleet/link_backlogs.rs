//! The backlog of each link: how long it is, when it will be through, and whether it keeps growing.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::timeout;
use verge_broker_core::topic_policy::UPLINK_STREAM;
use verge_mesh_proto::CustodySnapshot;
use verge_model::{NodeKey, Role};
use verge_runtime::clock::instant;
use verge_service::fleet::status::{Alarm, LinkBacklog};
use verge_storage::LogKey;

use crate::admin::Admin;
use crate::mesh::view::MeshView;

/// Fewer messages are just under way.
const MESSAGES_MIN: u64 = 100;

/// The links with the longest backlogs that a status or its alarms name.
const LINKS_NAMED: usize = 10;

/// A backlog keeps growing if it has done so between all of so many samples.
const SAMPLES: usize = 4;

/// It grows if it gains this part of what has passed. What is under way on a busy link varies by less.
const GROWTH_PART: u64 = 50;

/// A rate is measured over at least this time.
const RATE_OVER: Duration = Duration::from_secs(3);

/// A mesh thread that is busy for longer gives no sample.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

const CLOUD_TIER: &str = "the cloud tier";

/// One link's logs at a moment.
#[derive(Debug, Clone, Copy, Default)]
struct Level {
    messages: u64,
    /// The messages and the first position of the longest log.
    longest: u64,
    passed: u64,
    is_linked: bool,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    at: Instant,
    level: Level,
}

/// The last samples of each link that has a backlog, by where it leads.
#[derive(Default)]
pub(in crate::admin) struct Trends(Mutex<BTreeMap<String, VecDeque<Sample>>>);

impl Trends {
    fn note(&self, levels: BTreeMap<String, Level>, at: Instant) {
        let mut all = self.0.lock();
        all.retain(|to, _| levels.contains_key(to));
        for (to, level) in levels {
            let samples = all.entry(to).or_default();
            samples.drain(..(samples.len() + 1).saturating_sub(SAMPLES));
            samples.push_back(Sample { at, level });
        }
    }

    fn describe(&self, levels: BTreeMap<String, Level>, now: Instant) -> Vec<LinkBacklog> {
        let all = self.0.lock();
        let describe = |(to, level): (String, Level)| {
            let samples = all.get(&to);
            let before = samples.and_then(|it| it.iter().rfind(|it| now >= it.at + RATE_OVER));
            let through_in_secs = before.filter(|_| level.is_linked).and_then(|before| {
                let gone =
                    before.level.messages.checked_sub(level.messages).filter(|it| *it > 0)?;
                Some((level.messages as f64 / gone as f64 * (now - before.at).as_secs_f64()) as u64)
            });
            LinkBacklog::new(
                to,
                level.messages,
                through_in_secs,
                samples.is_some_and(keeps_growing),
            )
        };
        let mut backlogs = Vec::from_iter(levels.into_iter().map(describe));
        backlogs.sort_by_key(|it| std::cmp::Reverse(it.messages));
        backlogs.truncate(LINKS_NAMED);
        backlogs
    }

    /// One for each link that is up and does not keep up.
    pub(super) fn alarms(&self) -> Vec<Alarm> {
        let all = self.0.lock();
        let growing = all.iter().filter(|(_, samples)| keeps_growing(samples));
        let alarm = |(to, samples): (&String, &VecDeque<Sample>)| {
            let (first, last) = (samples.front()?, samples.back()?);
            let (from, messages) = (first.level.messages, last.level.messages);
            let secs = (last.at - first.at).as_secs_f64();
            let message = format!(
                "the backlog for {to} keeps growing: from {from} to {messages} messages in {secs:.0} s"
            );
            Some(Alarm::new("backlog", message))
        };
        growing.filter_map(alarm).take(LINKS_NAMED).collect()
    }
}

fn keeps_growing(samples: &VecDeque<Sample>) -> bool {
    let levels = || samples.iter().map(|sample| sample.level);
    samples.len() == SAMPLES
        && levels().zip(levels().skip(1)).all(|(before, after)| {
            let passed = after.passed.saturating_sub(before.passed);
            after.is_linked && after.messages > before.messages + passed / GROWTH_PART
        })
}

fn levels_of_peers(custody: &[CustodySnapshot], mesh: &MeshView) -> BTreeMap<String, Level> {
    let mut levels = BTreeMap::<String, Level>::new();
    for log in custody {
        let name = mesh.name_of(log.peer);
        let member = mesh.members.binary_search_by(|it| it.node_id.cmp(&name)).ok();
        let level = levels.entry(name).or_default();
        level.is_linked = member.is_some_and(|at| mesh.members[at].linked);
        level.messages += log.messages;
        if log.messages > level.longest {
            (level.longest, level.passed) = (log.messages, log.acked);
        }
    }
    levels
}

impl Admin {
    /// Takes a sample. An idle node's mesh thread is not woken for it.
    pub(in crate::admin) async fn sample_link_backlogs(&self) {
        let is_idle = self.outbound_backlog() == 0;
        let levels = if is_idle { Some(BTreeMap::new()) } else { self.link_levels().await };
        levels.into_iter().for_each(|levels| self.dashboard.backlogs.note(levels, instant()));
    }

    pub(super) async fn link_backlogs(&self) -> Vec<LinkBacklog> {
        let levels = self.link_levels().await.unwrap_or_default();
        self.dashboard.backlogs.describe(levels, instant())
    }

    async fn link_levels(&self) -> Option<BTreeMap<String, Level>> {
        let custody = self.mailboxes.hub.inspect(|hub| {
            // A region's log waits for the link to its relay.
            let relayed = |(log, via): (CustodySnapshot, Option<NodeKey>)| CustodySnapshot {
                peer: via.unwrap_or(log.peer),
                ..log
            };
            let mut logs = hub.core().held_for_peers();
            logs.extend(hub.core().region_logs().into_iter().map(relayed));
            logs
        });
        let custody = timeout(ANSWER_WITHIN, custody).await.ok()?.ok()?;
        let mesh = self.mesh.load();
        let mut levels = levels_of_peers(&custody, &mesh);
        let is_linked = (mesh.members.iter())
            .any(|it| it.linked && it.role.as_deref() == Some(Role::Cloud.as_str()));
        let lake = (UPLINK_STREAM, CLOUD_TIER.to_owned());
        for (stream, to) in self.rules.waiting_sinks().into_iter().chain([lake]) {
            let Ok(log) = self.store.log_bounds(LogKey::Outbox { stream }) else { continue };
            let level =
                Level { messages: log.len(), longest: log.len(), passed: log.first, is_linked };
            levels.insert(to, level);
        }
        levels.retain(|_, level| level.messages >= MESSAGES_MIN);
        Some(levels)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_secs(20);

    fn levels(messages: u64, passed: u64, is_linked: bool) -> BTreeMap<String, Level> {
        [("desk".to_owned(), Level { messages, longest: messages, passed, is_linked })].into()
    }

    fn sampled(start: Instant, messages: &[u64], passing: u64, is_linked: bool) -> Trends {
        let trends = Trends::default();
        for (step, messages) in (0..).zip(messages) {
            trends
                .note(levels(*messages, u64::from(step) * passing, is_linked), start + STEP * step);
        }
        trends
    }

    #[test]
    fn a_backlog_that_shrinks_is_through_at_its_present_rate() {
        let start = instant();
        let trends = sampled(start, &[1_000, 9_000], 100, true);
        let through = |messages, is_linked, secs| {
            let now = start + STEP + Duration::from_secs(secs);
            trends.describe(levels(messages, 0, is_linked), now)[0].through_in_secs
        };
        assert_eq!(through(8_000, true, 10), Some(80));
        assert_eq!([through(9_000, true, 10), through(8_000, false, 10)], [None; 2]);
    }

    #[test]
    fn only_lasting_growth_on_a_link_that_is_up_raises_the_alarm() {
        let alarms = |messages: &[u64], passing, is_linked| {
            sampled(instant(), messages, passing, is_linked).alarms()
        };
        let raised = alarms(&[900, 200, 400, 600, 800], 1_000, true);
        assert_eq!(
            raised[0].message,
            "the backlog for desk keeps growing: from 200 to 800 messages in 60 s"
        );
        assert!(alarms(&[200, 400, 600], 1_000, true).is_empty());
        assert!(alarms(&[200, 400, 600, 800, 700], 1_000, true).is_empty());
        assert!(alarms(&[200, 400, 600, 800], 1_000_000, true).is_empty());
        assert!(alarms(&[200, 400, 600, 800], 0, false).is_empty());
    }

    #[test]
    fn a_backlog_that_is_through_is_forgotten() {
        let trends = sampled(instant(), &[200, 400, 600, 800], 0, true);
        trends.note(BTreeMap::new(), instant());
        assert!(trends.0.lock().is_empty());
    }
}
