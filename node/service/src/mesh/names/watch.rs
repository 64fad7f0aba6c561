//! Keeps the addresses of `mesh.join` and `mesh.advertise` current.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::Builder;
use std::time::Duration;

use tokio::sync::watch;
use verge_config::endpoint::HostName;
use verge_config::sections::MeshSection;
use verge_mesh_proto::Addresses;

use super::{RETRY_MIN, Socket, lookup, pause};

/// Interval between lookups of a name that resolves.
const PERIOD: Duration = Duration::from_secs(15);

/// Shortest interval between lookups of such a name, however many dials fail.
const INTERVAL_MIN: Duration = Duration::from_secs(2);

/// Longest pause before a failed lookup is repeated.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// Failed lookups between two warnings: about a minute.
const FAILURES_PER_WARNING: u32 = 12;

/// A resolver. Tests replace the system's.
type Lookup = Arc<dyn Fn(&HostName) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

/// The last good addresses of each name: the seeds in order, then `mesh.advertise`.
type Records = Vec<Vec<SocketAddr>>;

/// Watches a node's host names in the background. The threads end after it is dropped.
///
/// The default watches nothing.
#[derive(Debug, Default)]
pub struct NameWatch {
    /// Seeds that are given by IP address.
    fixed: Vec<SocketAddr>,
    /// How many of the records belong to seeds.
    seed_names: usize,
    records: Option<watch::Receiver<Records>>,
    wakes: Vec<SyncSender<()>>,
}

impl NameWatch {
    /// Starts to resolve the names of `section`, for a mesh socket that is bound to `bound`.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn start(section: &MeshSection, bound: SocketAddr) -> io::Result<Self> {
        let system: Lookup = Arc::new(lookup);
        Self::with_lookup(section, bound, &system)
    }

    fn with_lookup(section: &MeshSection, bound: SocketAddr, lookup: &Lookup) -> io::Result<Self> {
        let seed_names = section.join.names.len();
        let names: Vec<&HostName> =
            section.join.names.iter().chain(&section.advertise.name).collect();
        let mut initial: Records = vec![Vec::new(); names.len()];
        if let Some(own) = initial.get_mut(seed_names) {
            own.extend(section.advertise.addr);
        }
        let (sender, records) = watch::channel(initial);
        let mut wakes = Vec::with_capacity(names.len());
        for (index, name) in names.into_iter().enumerate() {
            let (wake, woken) = sync_channel(1);
            let resolver = Resolver {
                name: name.clone(),
                index,
                is_seed: index < seed_names,
                socket: Socket { bound, dev: section.dev },
                lookup: Arc::clone(lookup),
                records: sender.clone(),
            };
            Builder::new().name("resolve".into()).spawn(move || resolver.run(&woken))?;
            wakes.push(wake);
        }
        let records = if wakes.is_empty() { None } else { Some(records) };
        Ok(Self { fixed: section.join.addrs.clone(), seed_names, records, wakes })
    }

    /// Waits until a name resolves differently, and returns all current addresses. Cancel-safe.
    pub async fn changed(&mut self) -> Addresses {
        let Some(records) = &mut self.records else { return pending().await };
        if records.changed().await.is_err() {
            return pending().await;
        }
        let records = records.borrow_and_update();
        let (seeds, own) = records.split_at(self.seed_names);
        Addresses {
            join: self.fixed.iter().chain(seeds.iter().flatten()).copied().collect(),
            advertise: own.iter().flatten().next().copied(),
        }
    }

    /// Resolves every name again soon, because a dial failed. Never blocks.
    pub fn refresh(&self) {
        for wake in &self.wakes {
            // A full channel already holds a request.
            let _ = wake.try_send(());
        }
    }
}

/// The thread of one name.
struct Resolver {
    name: HostName,
    /// The name's place in the records.
    index: usize,
    is_seed: bool,
    socket: Socket,
    lookup: Lookup,
    records: watch::Sender<Records>,
}

impl Resolver {
    /// A failed lookup leaves the last good addresses in use.
    fn run(&self, woken: &Receiver<()>) {
        let key = if self.is_seed { "mesh.join" } else { "mesh.advertise" };
        let (mut failures, mut retry) = (0_u32, RETRY_MIN);
        while !self.records.is_closed() {
            let current = self.records.borrow()[self.index].clone();
            match self.resolve(&current) {
                Ok(addrs) => {
                    if addrs != current || failures > 0 {
                        tracing::info!(key, name = %self.name, ?addrs, "host name resolved");
                        self.records.send_modify(|records| records[self.index] = addrs);
                    }
                    (failures, retry) = (0, RETRY_MIN);
                    pause(INTERVAL_MIN);
                    let woke = woken.recv_timeout(PERIOD - INTERVAL_MIN);
                    if woke == Err(RecvTimeoutError::Disconnected) {
                        return;
                    }
                }
                Err(error) => {
                    if failures.is_multiple_of(FAILURES_PER_WARNING) {
                        tracing::warn!(
                            key, name = %self.name, %error,
                            "host name does not resolve; retrying"
                        );
                    }
                    failures = failures.wrapping_add(1);
                    pause(retry);
                    retry = (retry * 2).min(RETRY_MAX);
                }
            }
        }
    }

    /// The addresses to use; at least one.
    fn resolve(&self, current: &[SocketAddr]) -> io::Result<Vec<SocketAddr>> {
        let records = (self.lookup)(&self.name)?;
        let addrs: Vec<SocketAddr> = if self.is_seed {
            self.socket.seeds(records)
        } else {
            self.socket.advertised(&records, current.first().copied()).into_iter().collect()
        };
        if addrs.is_empty() {
            let Socket { bound, dev } = self.socket;
            let note = if dev { " (mesh.dev allows loopback only)" } else { "" };
            let text = format!("it has no address that the mesh socket {bound} can use{note}");
            return Err(io::Error::other(text));
        }
        Ok(addrs)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use parking_lot::Mutex;
    use verge_model::Role;

    use super::*;
    use verge_config::Loader;

    /// An imitation of DNS: the last byte of each loopback address of a name.
    type Zone = Arc<Mutex<BTreeMap<&'static str, Vec<u8>>>>;

    fn addr(host: u8) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, host], 7))
    }

    fn watching(setting: &str, zone: &Zone) -> NameWatch {
        let mut loader = Loader::new();
        loader.set(setting).unwrap();
        let section = loader.resolve(Role::Rsu).unwrap().mesh;
        let zone = Arc::clone(zone);
        let lookup: Lookup = Arc::new(move |name: &HostName| {
            // A DNS server that does not answer.
            if name.host == "stuck" {
                loop {
                    std::thread::park();
                }
            }
            let hosts = zone.lock().get(name.host.as_str()).cloned();
            let hosts = hosts.ok_or_else(|| io::Error::other("no such name"))?;
            Ok(hosts.into_iter().map(addr).collect())
        });
        NameWatch::with_lookup(&section, addr(1), &lookup).unwrap()
    }

    async fn next(names: &mut NameWatch) -> Addresses {
        tokio::time::timeout(Duration::from_secs(60), names.changed()).await.unwrap()
    }

    #[tokio::test]
    async fn a_seed_name_is_retried_until_it_resolves_while_another_lookup_hangs() {
        let zone = Zone::default();
        let mut names = watching("mesh.join=stuck:7,seeds:7,127.0.0.9:7", &zone);
        assert!(tokio::time::timeout(Duration::from_millis(200), names.changed()).await.is_err());
        zone.lock().insert("seeds", vec![3, 2]);
        assert_eq!(next(&mut names).await.join, [addr(9), addr(2), addr(3)]);
    }

    #[tokio::test]
    async fn the_advertised_address_follows_its_name() {
        let zone = Zone::default();
        zone.lock().insert("me", vec![2]);
        let mut names = watching("mesh.advertise=me:7", &zone);
        assert_eq!(next(&mut names).await.advertise, Some(addr(2)));
        zone.lock().insert("me", vec![3]);
        names.refresh();
        assert_eq!(next(&mut names).await.advertise, Some(addr(3)));
    }
}
