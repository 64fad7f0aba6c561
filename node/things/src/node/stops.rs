//! Stops jobs that fail too often, and takes over the [stops](crate::jobs::stop) of other nodes.
//!
//! Every node stores the stops that it knows, and names them in its `Hello`. A replica that was
//! restored from a backup therefore gets them back, from the units if it is the only one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use verge_model::Millis;
use verge_storage::StoreError;

use super::absent::Absent;
use super::mesh::Mesh;
use crate::Job;
use crate::jobs::Jobs;
use crate::jobs::stop::{Baseline, Stop, StopNames};
use crate::peer::Peer;
use crate::table::{Table, baseline_key};

/// For so long after its start, a replica takes a stop from a unit. Otherwise no unit can stop a job.
const RECOVERY: Duration = Duration::from_secs(600);

/// A stop becomes firm when it has held so long with no peer lost. That is longer than a link takes to fail.
const CONFIRMATION: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Stops {
    /// By job: since when its counts have been complete, and have called for a firm stop.
    failing_since: BTreeMap<String, Millis>,
    recovers_until: Option<Millis>,
    /// The firm names of the stops that this process has had. Units only repeat those.
    seen: BTreeSet<String>,
}

impl Stops {
    /// Returns whether any job has stopped or goes on.
    pub(super) fn review(
        &mut self,
        (jobs, mesh, absent): (&Jobs, &Mesh, &Absent),
        table: &mut Table,
        now: Millis,
    ) -> Result<bool, StoreError> {
        let is_recovering =
            mesh.is_replica && now < *self.recovers_until.get_or_insert(now + RECOVERY);
        let is_in_force = |name: &String| {
            let key = StopNames::key_in(name);
            let is_of_round = |job: &Job| job.stop.find(|it| it == name).is_some();
            !jobs.deleted.contains(key) && jobs.all.get(key).is_none_or(|it| is_of_round(it))
        };
        table.head.stopped.retain(is_in_force);
        self.seen.retain(is_in_force);
        let (mut has_changed, mut failing_since) = (false, std::mem::take(&mut self.failing_since));
        for job in jobs.all.values().filter(|it| it.spec.stop_percent.is_some()) {
            if mesh.is_current || !mesh.is_replica {
                keep_baseline(job, mesh.is_replica, table)?;
            }
            let was_stopped = table.head.is_stopped(job);
            if was_stopped && !self.seen.contains(&job.stop.firm) {
                self.seen.insert(job.stop.firm.clone());
            }
            if job.spec.is_canceled || table.head.stopped.contains(&job.stop.firm) {
                continue;
            }
            let is_lost = is_recovering
                && !self.seen.contains(&job.stop.firm)
                && mesh.peers.values().any(|it| !it.is_replica && told_by(it, job).is_some());
            let homes = || mesh.homes.iter().filter_map(|it| told_by(mesh.peers.get(it)?, job));
            let stop = if is_lost || homes().any(|it| it == Stop::Firm) {
                Some(Stop::Firm)
            } else if mesh.is_current {
                let stop = by_counts(job, table);
                let since = (stop == Some(Stop::Firm) && absent.is_empty())
                    .then(|| failing_since.remove(&job.key).unwrap_or(now));
                self.failing_since.extend(since.map(|it| (job.key.clone(), it)));
                let is_confirmed = since.is_some_and(|it| it + CONFIRMATION <= now);
                // After an absence, this node may not know which of the failures are new.
                let followed = homes().any(|it| it == Stop::Provisional).then_some(Stop::Followed);
                stop.map(|_| if is_confirmed { Stop::Firm } else { Stop::Provisional }).or(followed)
            } else if mesh.homes.is_empty() {
                was_stopped.then_some(Stop::Provisional)
            } else {
                homes().next().map(|_| Stop::Followed)
            };
            table.head.stopped.remove(&job.stop.provisional);
            table.head.stopped.remove(&job.stop.followed);
            table.head.stopped.extend(stop.map(|it| job.stop.of(it).clone()));
            match (was_stopped, stop.is_some()) {
                (false, true) => tracing::warn!(
                    job = job.id(),
                    "a job has stopped because too many executions failed"
                ),
                (true, false) => tracing::info!(
                    job = job.id(),
                    "a job goes on, since late reports have lowered its failure rate"
                ),
                _ => continue,
            }
            has_changed = true;
        }
        Ok(has_changed)
    }
}

/// What this node's own counts say of a job.
pub(super) fn by_counts(job: &Job, table: &Table) -> Option<Stop> {
    let tally = table.head.tallies.get(&job.key)?;
    let baseline = match job.spec.resumption.round {
        0 => Baseline::default(),
        round => {
            table.get(&baseline_key(&job.key)).ok()?.filter(|it: &Baseline| it.round == round)?
        }
    };
    baseline.judge(&job.spec, tally)
}

/// Each node notes the counts that it has when it learns that a job was resumed.
fn keep_baseline(job: &Job, is_replica: bool, table: &mut Table) -> Result<(), StoreError> {
    let resumption = job.spec.resumption;
    if resumption.round == 0 {
        return Ok(());
    }
    // The entry also has the baseline removed with its job.
    let tally = *table.head.tallies.entry(job.key.clone()).or_default();
    let stored = table.get::<Baseline>(&baseline_key(&job.key))?;
    let wanted = match stored.filter(|it| it.round == resumption.round) {
        Some(baseline) => baseline.following(&tally),
        None => Baseline::new(resumption, &tally, is_replica),
    };
    if stored != Some(wanted) {
        table.set(baseline_key(&job.key), &wanted);
    }
    Ok(())
}

fn told_by(peer: &Peer, job: &Job) -> Option<Stop> {
    let stopped = &peer.hello.as_ref()?.stopped;
    job.stop.find(|it| stopped.contains(it))
}
