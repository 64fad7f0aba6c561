//! Runs each workload against each freshly started broker, in rounds.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use verge_mqtt_proto::QoS;
use verge_storage::Promise;

use super::flow::{Exchange, Shape};
use super::net::Target;
use super::peers::{Broker, Manner, Peer, ServerFiles};
use super::report::figures::{
    durable_figures, fan_figures, held_figures, idle_figures, kept_figures, restart_figures,
    roam_figures, subscribe_figures, trickle_figures,
};
use super::report::{Figures, Results};
use super::run::Timing;
use super::together::await_link;
use super::work::{Kind, Work};
use super::workloads::backhaul::{self, Direction};
use super::workloads::conns::{self, Security};
use super::workloads::durable::{self, Watched};
use super::workloads::{crowd, fleet, held, overload, roam, store, subs};

/// What is compared, and how.
pub(super) struct Suite {
    pub(super) peers: Vec<Peer>,
    pub(super) works: Vec<Work>,
    pub(super) rounds: usize,
    pub(super) timing: Timing,
    /// Where all files of brokers are, while they run.
    pub(super) folder: PathBuf,
    pub(super) files: Option<ServerFiles>,
    pub(super) tls: Arc<ClientConfig>,
    /// Whether latency is drawn against the offered rate.
    pub(super) sweep: bool,
}

impl Suite {
    /// Does all of it; `so_far` is told after each piece of work.
    pub(super) fn run<E>(&self, so_far: impl Fn(&Results) -> Result<(), E>) -> Result<Results, E> {
        let mut results = Results::new(&self.peers);
        for (at, work) in self.works.iter().enumerate() {
            for round in 0..self.rounds {
                eprintln!("{}/{} {} round {}", at + 1, self.works.len(), work.name, round + 1);
                for (peer, found) in self.round(&work.kind) {
                    match found {
                        Ok(figures) => results.add(&work.name, peer, figures),
                        Err(error) => results.fail(&work.name, peer, error),
                    }
                }
            }
            so_far(&results)?;
        }
        if self.sweep {
            self.sweep(&mut results);
            so_far(&results)?;
        }
        Ok(results)
    }

    /// What each broker that can do this makes of it.
    fn round(&self, kind: &Kind) -> Vec<(Peer, Result<Figures, String>)> {
        match kind {
            Kind::Exchange(exchange, scheme) => self.exchange(exchange, *scheme, kind.manner()),
            Kind::Hop(exchange) => self.hop(exchange),
            Kind::Churn(security) => self.churn(*security),
            Kind::Fleet { promise, vehicles } => {
                let of = |&peer| Some((peer, self.fleet(*promise, *vehicles, peer).transpose()?));
                self.peers.iter().filter_map(of).collect()
            }
            Kind::Roam { .. }
            | Kind::Backhaul(_)
            | Kind::Idle(..)
            | Kind::Held(..)
            | Kind::Subscribe { .. }
            | Kind::Retained { .. }
            | Kind::Offline { .. }
            | Kind::Durable { .. }
            | Kind::Trickle { .. }
            | Kind::Fan { .. }
            | Kind::Restart { .. }
            | Kind::Overload { .. }
            | Kind::Storm { .. } => {
                let alone = |&peer| Some((peer, self.alone(kind, peer).transpose()?));
                self.peers.iter().filter(|it| !it.is_fleet_only()).filter_map(alone).collect()
            }
        }
    }

    /// Work that cannot be interrupted, with no other broker running.
    fn alone(&self, kind: &Kind, peer: Peer) -> Result<Option<Figures>, String> {
        if peer == Peer::Null && !matches!(kind, Kind::Idle(..)) {
            return Ok(None);
        }
        if matches!(kind, Kind::Held(..)) && peer != Peer::Verge {
            return Ok(None);
        }
        if matches!(kind, Kind::Restart { .. }) && !peer.is_durable() {
            return Ok(None);
        }
        if let Kind::Roam { promise, sessions, rate } = *kind {
            return self.roam(promise, sessions, rate, peer);
        }
        if let Kind::Backhaul(direction) = *kind {
            return self.backhaul(direction, peer);
        }
        let broker = Broker::start(peer, &self.folder, self.files.as_ref(), kind.manner())?;
        let (pids, plain) = (broker.pids(), self.plain(&broker));
        let figures = match kind {
            Kind::Exchange(..)
            | Kind::Hop(_)
            | Kind::Backhaul(_)
            | Kind::Churn(_)
            | Kind::Roam { .. }
            | Kind::Fleet { .. } => Ok(None),
            Kind::Idle(security, count) => conns::target(&broker, *security, &self.tls)
                .map(|target| conns::idle(&target, *count, &pids))
                .transpose()
                .map(|found| found.map(|found| idle_figures(&found))),
            Kind::Held(scheme, count) => broker
                .held
                .map(|addr| held::idle(*scheme, addr, &self.tls, *count, &pids))
                .transpose()
                .map(|found| found.map(|found| held_figures(&found))),
            Kind::Subscribe { filters, wildcards } => {
                subs::subscribe(&plain, *filters, *wildcards, &pids)
                    .map(|found| Some(subscribe_figures(&found)))
            }
            Kind::Durable { count, live, .. } => {
                let disk_bytes = || broker.disk_bytes();
                let watched = Watched { target: &plain, pids: &pids, disk_bytes: &disk_bytes };
                match live {
                    true => durable::run_beside_live(&watched, *count),
                    false => durable::run(&watched, *count, self.timing.seconds, None),
                }
                .map(|found| Some(durable_figures(&found)))
            }
            Kind::Trickle { rate, secs } => {
                let disk_bytes = || broker.disk_bytes();
                let watched = Watched { target: &plain, pids: &pids, disk_bytes: &disk_bytes };
                let rate = f64::from(*rate);
                durable::trickle(&watched, rate, f64::from(*secs))
                    .map(|found| Some(trickle_figures(&found, rate)))
            }
            Kind::Overload { vehicles } => conns::target(&broker, Security::Tls, &self.tls)
                .map(|tls| overload::saturate([&plain, &tls], *vehicles, self.timing))
                .transpose(),
            Kind::Storm { vehicles } => conns::target(&broker, Security::Tls, &self.tls)
                .map(|tls| overload::storm([&plain, &tls], *vehicles, &pids))
                .transpose(),
            Kind::Fan { sessions } => {
                crowd::fan(&broker, &plain, *sessions).map(|found| Some(fan_figures(&found)))
            }
            Kind::Restart { sessions } => {
                return crowd::restart(broker, &plain, *sessions)
                    .map(|found| Some(restart_figures(&found)));
            }
            Kind::Retained { count } => {
                store::retained(&plain, *count, 256, &pids).map(|found| Some(kept_figures(&found)))
            }
            Kind::Offline { sessions, count } => {
                store::offline(&plain, *sessions, *count, 256, &pids)
                    .map(|found| Some(kept_figures(&found)))
            }
        };
        figures.map_err(|error| error.to_string())
    }

    pub(super) fn plain(&self, broker: &Broker) -> Target {
        conns::target(broker, Security::Plain, &self.tls).expect("every broker speaks TCP")
    }

    /// Commands cross a mesh link or a bridge; the null broker is one process and has no hop. Only
    /// Verge has an uplink, whose receiver is not counted.
    fn fleet(
        &self,
        promise: Promise,
        vehicles: usize,
        peer: Peer,
    ) -> Result<Option<Figures>, String> {
        let brokers: Vec<Broker> = match peer {
            Peer::Null | Peer::Floor | Peer::Nats => {
                let manner = Manner { promise: Some(promise), ..Manner::default() };
                vec![Broker::start(peer, &self.folder, None, manner)?]
            }
            Peer::Verge | Peer::Mosquitto => Broker::with_uplink(peer, &self.folder, promise)?,
            Peer::Rumqttd | Peer::Rmqttd => return Ok(None),
        };
        let (near, far) = (&brokers[0], brokers.get(1).unwrap_or(&brokers[0]));
        let pids: Vec<u32> = brokers.iter().take(2).flat_map(Broker::pids).collect();
        let targets = [self.plain(near), self.plain(far)];
        // Debian 12 has NATS 2.9, which refuses QoS 2.
        let commands = if peer == Peer::Nats { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
        let found = await_link(far.addr, &targets[0]).and_then(|()| {
            fleet::run([&targets[0], &targets[1]], (vehicles, commands), self.timing, &pids)
        });
        let mut figures = found.map_err(|error| error.to_string())?;
        if peer == Peer::Verge && brokers.len() == 2 {
            figures
                .notes
                .push("verge-cloud is not beside verge, so the outbox was not sent".into());
        }
        Ok(Some(figures))
    }

    fn backhaul(&self, direction: Direction, peer: Peer) -> Result<Option<Figures>, String> {
        let pair = Broker::across_backhaul(peer, &self.folder, self.files.as_ref())?;
        let Some(([unit, server], meter)) = pair else { return Ok(None) };
        let targets = [self.plain(&unit), self.plain(&server)];
        let found = await_link(unit.addr, &targets[1]).and_then(|()| {
            let pids = [unit.pids(), server.pids()].concat();
            backhaul::run(targets.each_ref(), direction, meter, self.timing, &pids)
        });
        found.map(Some).map_err(|error| error.to_string())
    }

    /// Sessions go from one node to the other: no other broker's do.
    fn roam(
        &self,
        promise: Promise,
        sessions: usize,
        rate: u32,
        peer: Peer,
    ) -> Result<Option<Figures>, String> {
        if peer != Peer::Verge {
            return Ok(None);
        }
        let pair = Broker::pair(peer, &self.folder, Some(promise))?;
        let Some([near, far]) = pair else { return Ok(None) };
        let targets = [self.plain(&near), self.plain(&far)];
        let found = await_link(far.addr, &targets[0]).and_then(|()| {
            let pids = [near.pids(), far.pids()].concat();
            roam::roam([&targets[0], &targets[1]], sessions, rate, &pids)
        });
        found.map(|found| Some(roam_figures(&found))).map_err(|error| error.to_string())
    }

    /// Latency against offered rate, pairs at QoS 1.
    fn sweep(&self, results: &mut Results) {
        let exchange = Exchange {
            shape: Shape::Pairs,
            publishers: 50,
            subscribers: 50,
            qos: QoS::AtLeastOnce,
            payload_bytes: 64,
            rate: None,
            window: 16,
            publish_at: None,
        };
        eprintln!("latency against offered rate");
        for (peer, points) in self.curves(&exchange) {
            match points {
                Ok(points) => results.curves.push((peer, points)),
                Err(error) => results.fail("latency against offered rate", peer, error),
            }
        }
    }
}
