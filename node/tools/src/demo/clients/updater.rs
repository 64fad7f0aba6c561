//! A vehicle's update client: starts its job, downloads the file in ranges at whichever unit it is,
//! and reports the version and the result.

use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use ureq::Agent;
use ureq::tls::{Certificate, ClientCert, PrivateKey, TlsConfig};
use verge_client::{Incoming, Publication};
use verge_mqtt_proto::QoS;

use crate::demo::dice::Dice;
use crate::demo::rollout::Rollout;
use crate::demo::world::{Phase, World, count};

/// They are spread over the first two thirds of the traffic, in which a unit is killed.
const RANGES: u64 = 4;
/// When a request without an answer is made again.
const RETRY: Duration = Duration::from_secs(2);
const START: &str = "jobs/start-next";

type Failure = Box<dyn Error + Send + Sync>;

pub(super) struct Updater {
    world: Arc<World>,
    track: usize,
    /// What its topics begin with.
    root: String,
    /// The unit that the vehicle is connected to.
    site: watch::Sender<Option<usize>>,
    /// Topics and payloads. The first is repeated until it is accepted.
    requests: VecDeque<(String, Value)>,
    due: Instant,
    execution: Option<Value>,
    download: JoinSet<Result<bool, Failure>>,
}

impl Updater {
    pub(super) fn new(world: Arc<World>, track: usize) -> Self {
        let root = format!("$aws/things/{}/", world.scenario.trace.tracks[track].vehicle);
        let (site, requests, execution, download) = <_>::default();
        Self { world, track, root, site, requests, due: Instant::now(), execution, download }
    }

    /// Answers about jobs need no subscription.
    pub(super) fn filters(&self) -> Vec<String> {
        let is_thing =
            verge_things::is_thing(&self.world.scenario.trace.tracks[self.track].vehicle);
        ["jobs/notify-next", "shadow/update/accepted"]
            .iter()
            .filter(|_| is_thing)
            .map(|it| self.root.clone() + it)
            .collect()
    }

    pub(super) fn set_site(&self, site: Option<usize>) {
        self.site.send_replace(site);
    }

    /// The next request, when it is due. It may be cancelled.
    pub(super) async fn next(&mut self) -> Publication {
        if let Some((result, execution)) =
            self.download.join_next().await.zip(self.execution.as_ref())
        {
            let is_genuine = matches!(result, Ok(Ok(true)));
            let shadow =
                json!({"state": {"reported": {"version": execution["jobDocument"]["version"]}}});
            self.requests.extend(is_genuine.then(|| ("shadow/update".into(), shadow)));
            let status = match is_genuine {
                true => json!({"status": "SUCCEEDED"}),
                false => {
                    json!({"status": "FAILED", "statusDetails": {"download": format!("{result:?}")}})
                }
            };
            self.requests.push_back((
                format!("jobs/{}/update", execution["jobId"].as_str().unwrap_or_default()),
                status,
            ));
        }
        let Some((topic, body)) = self.requests.front() else {
            return std::future::pending().await;
        };
        sleep_until(self.due).await;
        self.due = Instant::now() + RETRY;
        Publication {
            topic: self.root.clone() + topic,
            payload: body.to_string().into(),
            qos: QoS::AtLeastOnce,
            retain: false,
        }
    }

    pub(super) fn take(&mut self, message: &Incoming) {
        let Some(topic) = message.topic.strip_prefix(&self.root) else { return };
        let body: Value = serde_json::from_slice(&message.payload).unwrap_or_default();
        let offered = body.get("execution").filter(|_| self.execution.is_none());
        let Some((asked, _)) = self.requests.front() else {
            return self.requests.extend(offered.map(|_| (START.into(), json!({}))));
        };
        match (topic.strip_prefix(asked), offered) {
            (Some("/accepted"), Some(execution)) => {
                let file = execution["jobDocument"]["file"].clone();
                self.download.spawn(download(
                    Arc::clone(&self.world),
                    self.track,
                    file,
                    self.site.subscribe(),
                ));
                self.execution = Some(execution.clone());
            }
            (Some("/accepted"), None) if asked != START => {}
            // The answer to its first attempt was lost.
            (Some("/rejected"), _) if body["code"] == "InvalidStateTransition" => {}
            _ => return,
        }
        self.due = Instant::now();
        if self.requests.pop_front().is_some_and(|it| it.1.get("status").is_some()) {
            self.world.rollout.get().into_iter().for_each(|it| count(&it.finished));
        }
    }
}

/// Returns whether the file has the hash that the job names.
async fn download(
    world: Arc<World>,
    track: usize,
    file: Value,
    mut site: watch::Receiver<Option<usize>>,
) -> Result<bool, Failure> {
    let rollout = world.rollout.get().ok_or("no rollout has begun")?;
    let (path, size) =
        file["path"].as_str().zip(file["bytes"].as_u64()).ok_or("the job names no file")?;
    let agent = agent(rollout, &world.scenario.trace.tracks[track].vehicle)?;
    let pause = world.scenario.length() * 2 / 3 / RANGES as u32;
    let start =
        Instant::now() + Dice::new(world.scenario.seed, "update", track as u64).up_to(pause);
    let (mut hash, mut sites, mut number, mut phase) =
        (Sha256::new(), BTreeSet::new(), 0, world.phase());
    while number < RANGES {
        let _ =
            timeout_at(start + pause * number as u32, phase.wait_for(|it| *it == Phase::Draining))
                .await;
        let at = site.wait_for(Option::is_some).await?.unwrap_or_default();
        let range =
            format!("bytes={}-{}", size * number / RANGES, size * (number + 1) / RANGES - 1);
        let request =
            agent.get(format!("https://{}{path}", rollout.sites[at])).header("range", range);
        let place = rollout.requests.acquire().await?;
        let answer =
            tokio::task::spawn_blocking(move || request.call()?.body_mut().read_to_vec()).await?;
        drop(place);
        let Ok(bytes) = answer.inspect_err(
            |error| tracing::debug!(vehicle = track, %error, "a range is tried again"),
        ) else {
            sleep(RETRY / 4).await;
            continue;
        };
        rollout.downloaded_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        hash.update(bytes);
        sites.insert(at);
        number += 1;
    }
    let is_genuine =
        file["sha256"] == String::from_iter(hash.finalize().iter().map(|it| format!("{it:02x}")));
    rollout.resumed.fetch_add((sites.len() > 1).into(), Ordering::Relaxed);
    rollout.hashes_wrong.fetch_add((!is_genuine).into(), Ordering::Relaxed);
    Ok(is_genuine)
}

/// An HTTPS client with a certificate of the vehicle.
fn agent(rollout: &Rollout, vehicle: &str) -> Result<Agent, Failure> {
    let pem = verge_mesh::pki::unlisted_client(&rollout.ca.with_file_name(""), vehicle)?;
    let own = ClientCert::new_with_certs(
        &[Certificate::from_pem(pem.as_bytes())?],
        PrivateKey::from_pem(pem.as_bytes())?,
    );
    let tls = TlsConfig::builder()
        .root_certs([Certificate::from_pem(&std::fs::read(&rollout.ca)?)?].into())
        .client_cert(Some(own))
        .unversioned_rustls_crypto_provider(verge_mesh::provider());
    let config =
        Agent::config_builder().tls_config(tls.build()).proxy(None).max_idle_connections(0);
    Ok(config.timeout_global(Some(5 * RETRY)).build().into())
}
