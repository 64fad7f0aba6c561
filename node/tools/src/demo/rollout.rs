//! The update of a run: adds its file and job, and counts the result at the regional node.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use verge_connect::web;

use super::cluster::{Cluster, http};
use super::report::{Report, number};
use super::world::World;

/// The file's name, which permissions use.
pub(super) const FILE: &str = "firmware.bin";
const FILE_BYTES: usize = 1_000_000;
const JOB: &str = "firmware";
const VERSION: &str = "2.4.0";
/// Of a larger fleet, the first so many are updated.
const VEHICLES_MAX: usize = 1_000;
/// Requests for ranges at a time, each of which takes a thread.
const REQUESTS_MAX: usize = 16;
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// What the vehicles of a run share.
#[derive(Debug)]
pub(super) struct Rollout {
    /// Where each roadside unit serves files.
    pub(super) sites: Vec<SocketAddr>,
    pub(super) ca: PathBuf,
    pub(super) requests: Semaphore,
    pub(super) finished: AtomicU64,
    pub(super) hashes_wrong: AtomicU64,
    pub(super) resumed: AtomicU64,
    pub(super) downloaded_bytes: AtomicU64,
    backhaul_bytes: AtomicU64,
    vehicles: Vec<String>,
}

/// The update's part of the report.
#[derive(Debug, Default, Serialize)]
pub(super) struct Update {
    vehicles: u64,
    /// Their executions have succeeded, and their shadows have the version.
    vehicles_updated: u64,
    hashes_wrong: u64,
    /// Downloads that went on at another unit.
    resumed_elsewhere: u64,
    file_bytes: usize,
    downloaded_bytes: u64,
    /// What all roadside units fetched from other nodes.
    backhaul_bytes: u64,
}

/// The whole report.
#[derive(Serialize)]
pub(super) struct Outcome {
    #[serde(flatten)]
    pub(super) report: Report,
    pub(super) update: Update,
    pub(super) radios: super::radio::Radios,
}

impl Rollout {
    /// Adds the file and the job. The vehicles are connected, and are notified.
    pub(super) async fn begin<'a>(world: &'a World, cluster: &Cluster) -> Result<&'a Self, String> {
        let names = world.scenario.trace.tracks.iter().map(|it| it.vehicle.clone());
        let this = world.rollout.get_or_init(|| Self {
            sites: cluster.file_servers().to_vec(),
            ca: cluster.ca.clone(),
            requests: Semaphore::new(REQUESTS_MAX),
            finished: 0.into(),
            hashes_wrong: 0.into(),
            resumed: 0.into(),
            downloaded_bytes: 0.into(),
            backhaul_bytes: 0.into(),
            vehicles: names.filter(|it| verge_things::is_thing(it)).take(VEHICLES_MAX).collect(),
        });
        let mut content = vec![0_u8; FILE_BYTES];
        rand_xoshiro::Xoshiro256PlusPlus::seed_from_u64(world.scenario.seed).fill(&mut content[..]);
        let url = format!("http://{}/api/v1/files?name={FILE}", world.edge.admin);
        let added = web::blocking(move || {
            web::body(web::agent(&[], ANSWER_WITHIN, 0).post(url).send(content), 1 << 20)
        })
        .await;
        let added: Value = added
            .and_then(|it| serde_json::from_slice(&it).map_err(|it| it.to_string()))
            .map_err(|it| format!("the update was not added: {it}"))?;
        let job = json!({
            "id": JOB, "things": this.vehicles, "file": added["sha256"],
            "document": {"version": VERSION}, "stop_percent": 20, "stop_after": this.vehicles.len().min(10),
        });
        if !this.vehicles.is_empty() {
            http::send(world.edge.admin, "/api/v1/jobs", job, ANSWER_WITHIN).await?;
        }
        Ok(this)
    }

    /// Adds what a unit's process has fetched. Call it at the end of that process.
    pub(super) async fn count_backhaul(&self, world: &World, site: usize) -> Result<(), String> {
        let site = &world.sites[site];
        let files: Value =
            http::get_json(site.admin, "/api/v1/files?scope=node", ANSWER_WITHIN).await?;
        let bytes = files["items"][0]["nodes"][&site.id]["fetched_bytes"].as_u64();
        self.backhaul_bytes.fetch_add(bytes.unwrap_or(0), Ordering::Relaxed);
        Ok(())
    }

    /// Waits until all vehicles are updated, or the time is over.
    pub(super) async fn finish(&self, world: &World, within: Duration) -> Result<Update, String> {
        let (get, vehicles) =
            (|it: &AtomicU64| it.load(Ordering::Relaxed), self.vehicles.len() as u64);
        let (deadline, mut left) = (Instant::now() + within, self.vehicles.clone());
        loop {
            let is_late = Instant::now() >= deadline;
            if is_late || get(&self.finished) == vehicles {
                left = not_updated(world.edge.admin, left).await?;
            }
            if is_late || left.is_empty() {
                break;
            }
            sleep(Duration::from_millis(200)).await;
        }
        for site in 0..world.sites.len() {
            self.count_backhaul(world, site).await?;
        }
        Ok(Update {
            vehicles,
            vehicles_updated: vehicles - left.len() as u64,
            hashes_wrong: get(&self.hashes_wrong),
            resumed_elsewhere: get(&self.resumed),
            file_bytes: FILE_BYTES,
            downloaded_bytes: get(&self.downloaded_bytes),
            backhaul_bytes: get(&self.backhaul_bytes),
        })
    }
}

async fn not_updated(admin: SocketAddr, vehicles: Vec<String>) -> Result<Vec<String>, String> {
    let mut left = Vec::new();
    for vehicle in vehicles {
        let name = String::from_iter(vehicle.bytes().map(|it| format!("%{it:02X}")));
        let get = async |path: String| http::get_json::<Value>(admin, &path, ANSWER_WITHIN).await;
        let thing = get(format!("/api/v1/things/{name}")).await?;
        let is_updated = thing["executions"][0]["status"] == "SUCCEEDED"
            && thing["shadows"][0].is_object()
            && get(format!("/things/{name}/shadow")).await?["state"]["reported"]["version"]
                == VERSION;
        left.extend((!is_updated).then_some(vehicle));
    }
    Ok(left)
}

impl Update {
    pub(super) fn complaint(&self) -> Option<String> {
        (self.vehicles_updated < self.vehicles || self.hashes_wrong > 0).then(|| self.to_string())
    }
}

impl fmt::Display for Update {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { vehicles, vehicles_updated, hashes_wrong, resumed_elsewhere, .. } = self;
        write!(
            f,
            "update: {vehicles_updated} of {vehicles} vehicles updated, {hashes_wrong} hashes wrong, \
             {resumed_elsewhere} downloads resumed at another unit; {} bytes downloaded, {} over the backhaul",
            number(self.downloaded_bytes),
            number(self.backhaul_bytes)
        )
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report.write_with(f, &format!("{}\n{}\n", self.radios, self.update))
    }
}

#[cfg(test)]
mod tests {
    use super::Update;

    #[test]
    fn a_missing_vehicle_or_a_wrong_hash_fails_the_run() {
        let fails = |(vehicles_updated, hashes_wrong)| {
            Update { vehicles: 2, vehicles_updated, hashes_wrong, ..<_>::default() }
                .complaint()
                .is_some()
        };
        assert_eq!([(2, 0), (1, 0), (2, 1)].map(fails), [false, true, true]);
    }
}
