//! Leases: which of the processes that share a lake writes the table `messages`, and which each sink.
//!
//! They are files in the lake's directory `_leases`:
//!
//! | file | content |
//! |---|---|
//! | `process/NAME` | a number that changes every second, the leases that the process can hold, and those at whose work it fails |
//! | `owner/LEASE/EPOCH` | the name of its holder; created only if absent, and the highest counts |
//!
//! A lease only keeps processes from competing. The fence is the progress that each store commits with
//! the rows: a write that does not continue it fails, whoever believes that it holds the lease.

mod decide;
mod fitness;
mod gate;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::TryStreamExt as _;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use verge_lake::tables::Tables;
use verge_runtime::clock::instant;
use verge_service::admin::metrics::family;

use self::decide::{Beat, Decider, Owner, Step};
use self::fitness::{Fitness, Health};
pub(crate) use self::gate::Gate;
use crate::status::Status;

/// The lease of the rows of `uplink.select`.
pub(crate) const LAKE: &str = "lake";

const DIRECTORY: &str = "_leases";

/// The pause between rounds. A process that is alone waits twice as long, and writes nothing.
const ROUND_EVERY: Duration = Duration::from_secs(1);
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);

/// Epochs of a lease that are kept, so that a process which was paused cannot create an old one.
const EPOCHS_KEPT: u64 = 16;

/// Whether this process holds each lease.
#[derive(Clone, Default)]
pub(crate) struct Held(Arc<BTreeMap<String, Lease>>);

#[derive(Default)]
struct Lease {
    is_held: watch::Sender<bool>,
    health: Arc<Mutex<Health>>,
}

/// Takes, keeps and gives up this process's leases.
pub(crate) struct Keeper {
    name: String,
    store: Arc<dyn ObjectStore>,
    tables: Arc<Tables>,
    status: watch::Receiver<Status>,
    held: Held,
    decider: Decider,
    owners: BTreeMap<String, Owner>,
    is_alone: bool,
}

/// The name of a sink's lease.
pub(crate) fn of_sink(name: &str) -> String {
    format!("sink-{name}")
}

impl Held {
    pub(crate) fn new(leases: impl Iterator<Item = String>) -> Self {
        Self(Arc::new(leases.map(|lease| (lease, Lease::default())).collect()))
    }

    /// The gate of a lease. That of an unknown one is always open.
    pub(crate) fn gate(&self, lease: &str) -> Gate {
        match self.0.get(lease) {
            Some(Lease { is_held, health }) => Gate::new(is_held.subscribe(), Arc::clone(health)),
            None => Gate::new(watch::channel(true).1, Arc::default()),
        }
    }

    pub(crate) fn holds(&self, lease: &str) -> bool {
        self.0.get(lease).is_none_or(|it| *it.is_held.borrow())
    }

    /// The leases for which this process is not fit.
    fn unfit(&self) -> BTreeMap<String, Fitness> {
        let all = self.0.iter().map(|(name, Lease { is_held, health })| {
            let health = health.lock().unwrap_or_else(PoisonError::into_inner);
            (name.clone(), health.fitness(*is_held.borrow(), instant()))
        });
        all.filter(|(_, fitness)| *fitness != Fitness::Fit).collect()
    }

    pub(crate) fn metrics(&self) -> String {
        let samples = self.0.keys().map(|it| (vec![("lease", it.as_str())], self.holds(it).into()));
        family("cloud_lease_held", "Whether this process writes the lake, or a sink", samples)
    }
}

impl Keeper {
    /// Makes the first round, so that a process which is alone begins with all its leases.
    pub(crate) async fn open(
        name: String,
        (tables, held): (Arc<Tables>, Held),
        status: watch::Receiver<Status>,
    ) -> Result<Self, String> {
        let store = tables.lake().files(DIRECTORY).map_err(|error| error.to_string())?;
        let (decider, owners) = (Decider::new(name.clone()), BTreeMap::new());
        let mut this = Self { name, store, tables, status, held, decider, owners, is_alone: false };
        match timeout(ROUND_TIMEOUT, this.round()).await {
            Ok(outcome) => outcome.map(|()| this).map_err(|error| error.to_string()),
            Err(_) => Err("no answer in time".to_owned()),
        }
    }

    /// While the lake does not answer, it keeps what it holds. After `stop`, others take over at once.
    pub(crate) async fn run(mut self, mut stop: watch::Receiver<bool>) {
        let mut failures = 0_u32;
        let rounds = async {
            loop {
                sleep(ROUND_EVERY * (1 + u32::from(self.is_alone))).await;
                let error = match timeout(ROUND_TIMEOUT, self.round()).await {
                    Ok(outcome) => outcome.err().map(|error| error.to_string()),
                    Err(_) => Some("no answer in time".to_owned()),
                };
                failures = if error.is_some() { failures.saturating_add(1) } else { 0 };
                if failures.is_power_of_two() {
                    tracing::warn!(error, "leases cannot be read or renewed");
                }
            }
        };
        tokio::select! {
            () = rounds => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
        // Otherwise it expires.
        let _ = self.store.delete(&process(&self.name)).await;
    }

    async fn round(&mut self) -> Result<(), Error> {
        let beats = self.read().await?;
        let up: BTreeSet<String> = {
            let status = self.status.borrow();
            status
                .members
                .iter()
                .filter(|it| it.state == "up")
                .map(|it| it.node_id.clone())
                .collect()
        };
        let unfit = self.held.unfit();
        let is_outdone = |lease: &&String| {
            unfit.get(*lease).is_some_and(|own| self.decider.has_fitter(lease, *own, &up))
        };
        let leases = BTreeSet::from_iter(self.held.0.keys().filter(|it| !is_outdone(it)).cloned());
        self.held.0.keys().filter(is_outdone).for_each(|lease| self.set(lease, false));
        let is_known = beats.get(&self.name).is_some_and(|own| own.leases == leases);
        self.is_alone = is_known && beats.len() == 1;
        if !self.is_alone {
            let beat =
                serde_json::json!(Beat { number: rand::random(), leases: leases.clone(), unfit });
            self.store.put(&process(&self.name), beat.to_string().into()).await?;
        }
        for dead in self.decider.observe(beats) {
            tracing::warn!(
                process = dead,
                "a process of the cloud tier no longer renews its leases"
            );
            ignoring_absence(self.store.delete(&process(&dead)).await)?;
        }
        for lease in &leases {
            let owner = self.owners.get(lease);
            match self.decider.step((lease, self.held.holds(lease)), owner, &up) {
                Step::Work(works) => self.set(lease, works),
                Step::Assign(to) => {
                    let epoch = owner.map_or(1, |it| it.epoch + 1);
                    let is_won = self.assign(lease, Owner { epoch, name: to.clone() }).await?;
                    self.set(lease, is_won && to == self.name);
                }
            }
        }
        Ok(())
    }

    /// Renews `owners`, and returns the beats of all processes.
    async fn read(&mut self) -> Result<BTreeMap<String, Beat>, Error> {
        let (mut names, mut epochs) = (BTreeSet::new(), BTreeMap::<String, u64>::new());
        for file in self.store.list(None).try_collect::<Vec<_>>().await? {
            match file.location.as_ref().split('/').collect::<Vec<_>>()[..] {
                ["process", name] if !name.starts_with('.') => drop(names.insert(name.to_owned())),
                ["owner", lease, epoch] if self.held.0.contains_key(lease) => {
                    if let Ok(epoch) = epoch.parse::<u64>() {
                        let last = epochs.entry(lease.to_owned()).or_default();
                        *last = epoch.max(*last);
                    }
                }
                _ => {}
            }
        }
        self.owners.retain(|lease, owner| epochs.get(lease) == Some(&owner.epoch));
        epochs.retain(|lease, _| !self.owners.contains_key(lease));
        for (lease, epoch) in epochs {
            let name = self.store.get(&owner(&lease, epoch)).await?.bytes().await?;
            self.owners.insert(lease, Owner { epoch, name: String::from_utf8_lossy(&name).into() });
        }
        // A list is no snapshot, and may lack the process that has just taken a lease.
        names.extend(self.owners.values().map(|owner| owner.name.clone()));
        let mut beats = BTreeMap::new();
        for name in names {
            if let Some(file) = ignoring_absence(self.store.get(&process(&name)).await)? {
                beats
                    .insert(name, serde_json::from_slice(&file.bytes().await?).unwrap_or_default());
            }
        }
        Ok(beats)
    }

    /// Returns false if another process has created that epoch first.
    async fn assign(&mut self, lease: &str, next: Owner) -> Result<bool, Error> {
        let (path, name) = (owner(lease, next.epoch), next.name.clone().into());
        match self.store.put_opts(&path, name, PutMode::Create.into()).await {
            Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => return Ok(false),
            outcome => outcome?,
        };
        if let Some(old) = next.epoch.checked_sub(EPOCHS_KEPT) {
            ignoring_absence(self.store.delete(&owner(lease, old)).await)?;
        }
        self.owners.insert(lease.to_owned(), next);
        Ok(true)
    }

    fn set(&self, lease: &str, works: bool) {
        let Some(held) =
            self.held.0.get(lease).map(|it| &it.is_held).filter(|held| *held.borrow() != works)
        else {
            return;
        };
        if works {
            // The last holder has moved their watermarks.
            self.tables.close(|_| true);
        }
        tracing::info!(lease, "{}", if works { "lease taken" } else { "lease given up" });
        held.send_replace(works);
    }
}

fn process(name: &str) -> Path {
    Path::from_iter(["process", name])
}

fn owner(lease: &str, epoch: u64) -> Path {
    Path::from_iter(["owner", lease, &format!("{epoch:020}")])
}

fn ignoring_absence<T>(outcome: Result<T, Error>) -> Result<Option<T>, Error> {
    match outcome {
        Err(Error::NotFound { .. }) => Ok(None),
        outcome => outcome.map(Some),
    }
}
