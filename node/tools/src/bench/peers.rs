//! Finds or installs the compared brokers, and starts, stops and restarts them.

use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use verge_client::address::Scheme;
use verge_storage::Promise;

use super::interrupt;
use super::net::poll::{MS, SEC, now};
use super::settings::{Wanted, arguments};
use super::workloads::backhaul::Meter;
use crate::demo::cluster::ports::Ports;

/// How long a broker may take to listen.
const START_SECS: u64 = 20;
/// How long one with much to read may take to listen again, or with much to write to end.
const RESTART_SECS: u64 = 300;
/// rumqttd's version.
const RUMQTTD: &str = "0.20.0";
/// rmqttd's version.
const RMQTTD: &str = "0.24.0";

/// A broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Peer {
    /// This broker.
    Verge,
    /// Nothing but reading, acknowledging and forwarding.
    Null,
    /// The null broker with a journal at the workload's durability level; fleet only.
    Floor,
    /// NATS with JetStream, from the distribution; fleet only.
    Nats,
    /// Eclipse Mosquitto, from the distribution.
    Mosquitto,
    /// rumqttd, from crates.io.
    Rumqttd,
    /// rmqttd, from crates.io; slow to compile.
    Rmqttd,
}

impl Peer {
    /// As tables name it.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Verge => "Verge",
            Self::Null => "null",
            Self::Floor => "floor",
            Self::Nats => "NATS",
            Self::Mosquitto => "Mosquitto",
            Self::Rumqttd => "rumqttd",
            Self::Rmqttd => "rmqttd",
        }
    }

    /// Whether it is another project's broker.
    pub(super) const fn is_other(self) -> bool {
        matches!(self, Self::Mosquitto | Self::Nats | Self::Rumqttd | Self::Rmqttd)
    }

    pub(super) const fn is_fleet_only(self) -> bool {
        matches!(self, Self::Floor | Self::Nats)
    }

    /// Whether it can keep sessions over a restart.
    pub(super) const fn is_durable(self) -> bool {
        matches!(self, Self::Verge | Self::Mosquitto | Self::Rmqttd)
    }

    /// Whether it is told how to listen for this, beside TCP and TLS.
    const fn speaks(self, scheme: Scheme) -> bool {
        matches!((self, scheme), (Self::Verge, _) | (Self::Mosquitto | Self::Rumqttd, Scheme::Ws))
    }

    /// Its program, if it is there.
    pub(super) fn program(self) -> Option<PathBuf> {
        let found = match self {
            // The variable lets another version run the same workloads.
            Self::Verge => match std::env::var_os("VERGE_BENCH_PROGRAM") {
                Some(path) => return fs::canonicalize(path).ok(),
                None => return crate::program::verge().ok(),
            },
            Self::Null | Self::Floor => return crate::program::verge().ok(),
            Self::Mosquitto | Self::Nats => {
                let path = std::env::var_os("PATH").unwrap_or_default();
                let system = ["/usr/sbin", "/usr/local/sbin"].map(PathBuf::from);
                std::env::split_paths(&path)
                    .chain(system)
                    .map(|dir| {
                        dir.join(if self == Self::Nats { "nats-server" } else { "mosquitto" })
                    })
                    .collect()
            }
            Self::Rumqttd => vec![cache().join(format!("rumqttd-{RUMQTTD}/bin/rumqttd"))],
            Self::Rmqttd => vec![cache().join(format!("rmqttd-{RMQTTD}/bin/rmqttd"))],
        };
        found.into_iter().find(|path| path.exists())
    }

    /// Its version, as it or its installer says.
    pub(super) fn version(self) -> String {
        match self {
            Self::Verge | Self::Null | Self::Floor => env!("CARGO_PKG_VERSION").to_owned(),
            Self::Rumqttd => RUMQTTD.to_owned(),
            Self::Rmqttd => RMQTTD.to_owned(),
            Self::Mosquitto | Self::Nats => {
                let Some(program) = self.program() else { return "absent".to_owned() };
                let said = Command::new(program)
                    .arg(if self == Self::Nats { "-v" } else { "-h" })
                    .output();
                let text = said.map(|said| String::from_utf8_lossy(&said.stdout).into_owned());
                let text = text.unwrap_or_default();
                let first = text.lines().next().unwrap_or_default();
                first.rsplit(' ').next().unwrap_or_default().to_owned()
            }
        }
    }

    /// Installs it where it is missing.
    ///
    /// # Errors
    /// It cannot be; the message says what was tried.
    pub(super) fn install(self) -> Result<(), String> {
        if self.program().is_some() {
            return Ok(());
        }
        let (what, mut command) = match self {
            Self::Verge | Self::Null | Self::Floor => return Ok(()),
            Self::Mosquitto => ("apt-get install mosquitto", debian("mosquitto")),
            Self::Nats => ("apt-get install nats-server", debian("nats-server")),
            // rumqttd's own lock file holds crates that today's compilers refuse.
            Self::Rumqttd => {
                ("cargo install rumqttd (some minutes)", cargo("rumqttd", RUMQTTD, false))
            }
            Self::Rmqttd => {
                // Its build makes code of protocol buffers. Where it is there already, nothing is done.
                let _ = debian("protobuf-compiler").stdout(Stdio::null()).status();
                ("cargo install rmqttd (half an hour on two cores)", cargo("rmqttd", RMQTTD, true))
            }
        };
        eprintln!("installing {}: {what}", self.name());
        let status = command.stdin(Stdio::null()).stdout(Stdio::null()).status();
        match status {
            Ok(status) if status.success() && self.program().is_some() => Ok(()),
            Ok(status) => Err(format!("{what}: {status}")),
            Err(error) => Err(format!("{what}: {error}")),
        }
    }
}

/// Where peers are built: outside the checkout, so that they are built once.
fn cache() -> PathBuf {
    let named = std::env::var_os("VERGE_BENCH_CACHE").map(PathBuf::from);
    named.unwrap_or_else(|| {
        let home = std::env::var_os("HOME").map_or_else(std::env::temp_dir, PathBuf::from);
        home.join(".cache/verge/peers")
    })
}

/// Installs a package of the distribution.
fn debian(package: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    let script = format!(
        "if [ $(id -u) = 0 ]; then s=; else s=sudo; fi; \
         $s apt-get update -qq && $s apt-get install -y -qq --no-remove --no-install-recommends {package}"
    );
    command.args(["-c", &script]);
    command
}

fn cargo(name: &str, version: &str, locked: bool) -> Command {
    let mut command = Command::new("cargo");
    command.args(["install", "--quiet", "--version", version, "--root"]);
    command.arg(cache().join(format!("{name}-{version}"))).arg(name);
    if locked {
        command.arg("--locked");
    }
    command.env("CARGO_TARGET_DIR", cache().join("build"));
    command
}

/// How a broker is to be, beyond what all are.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Manner {
    /// A listener beside those that every workload has, if it has such.
    pub(super) scheme: Option<Scheme>,
    /// What it promises for what it keeps; none for its usual way.
    pub(super) promise: Option<Promise>,
    /// As many messages under way to a client as it allows by default, instead of 1,000.
    pub(super) modest: bool,
    /// As many bytes under way to a client as an exchange has.
    pub(super) roomy: bool,
    /// Verge keeps its default queue limits.
    pub(super) default_queues: bool,
    /// What it writes is to spare a roadside unit's disk.
    pub(super) flash: bool,
    /// It speaks to another one.
    pub(super) link: Option<Link>,
    /// It sends the fleet's positions to the cloud tier.
    pub(super) uplink: bool,
}

/// How a broker speaks to another one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    /// Where a node of Verge listens for others.
    pub(super) listen: SocketAddr,
    /// The one that it finds: a node's address in the mesh; for a bridge, the one for clients.
    pub(super) other: Option<SocketAddr>,
    /// Set if the link is a backhaul: the first broker is a server, and a bridge has TLS and carries both
    /// directions. It is where a node of Verge has its admin API.
    pub(super) backhaul: Option<SocketAddr>,
}

/// A broker that serves.
pub(super) struct Broker {
    pub(super) peer: Peer,
    pub(super) addr: SocketAddr,
    /// Where it speaks TLS, if it does.
    pub(super) tls: Option<SocketAddr>,
    /// Where it speaks what else was asked for.
    pub(super) held: Option<SocketAddr>,
    program: PathBuf,
    args: Vec<String>,
    child: Child,
    _ports: Ports,
    /// Its files; they go with it.
    dir: tempfile::TempDir,
}

/// Certificate and key of a server on loopback, PEM.
#[derive(Debug, Clone)]
pub(super) struct ServerFiles {
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
}

impl Broker {
    /// Starts it with its files in a folder of its own in `folder`, and waits until it accepts connections.
    ///
    /// # Errors
    /// It is not there, or does not listen in time.
    pub(super) fn start(
        peer: Peer,
        folder: &Path,
        files: Option<&ServerFiles>,
        manner: Manner,
    ) -> Result<Self, String> {
        let failed = |error: io::Error| format!("{}: {error}", peer.name());
        let program = peer.program().ok_or_else(|| format!("{} is not installed", peer.name()))?;
        let dir = tempfile::tempdir_in(folder).map_err(failed)?;
        let mut ports = Ports::new();
        let addr = ports.take().map_err(failed)?;
        let secure = ports.take().map_err(failed)?;
        let tls = files.filter(|_| peer != Peer::Null);
        let Manner { promise, modest, roomy, default_queues, flash, link, scheme, uplink } = manner;
        let held = scheme.filter(|it| peer.speaks(*it)).map(|scheme| Ok((scheme, ports.take()?)));
        let held = held.transpose().map_err(failed)?;
        let wanted = Wanted {
            dir: dir.path(),
            addr,
            secure,
            tls,
            held,
            promise,
            modest,
            roomy,
            default_queues,
            flash,
            link,
        };
        let mut args = arguments(peer, &wanted).map_err(failed)?;
        if uplink && peer == Peer::Verge {
            args.extend([
                "--set".to_owned(),
                format!("uplink.select={}", super::workloads::fleet::POSITIONS),
            ]);
        }
        let held = held.map(|(_, addr)| addr);
        let child = spawn(&program, &args, dir.path()).map_err(failed)?;
        let tls = tls.map(|_| secure);
        let mut broker = Self { peer, addr, tls, held, program, args, child, _ports: ports, dir };
        broker.await_listener(START_SECS)?;
        Ok(broker)
    }

    /// Starts two. What is published at the second reaches subscribers of the first: they are nodes of a mesh,
    /// or have a bridge. None if this broker is not told how to.
    ///
    /// # Errors
    /// As [`Broker::start`].
    pub(super) fn pair(
        peer: Peer,
        folder: &Path,
        promise: Option<Promise>,
    ) -> Result<Option<[Self; 2]>, String> {
        if !matches!(peer, Peer::Verge | Peer::Mosquitto) {
            return Ok(None);
        }
        let manner = Manner { roomy: true, promise, ..Manner::default() };
        Self::linked(peer, folder, manner, &mut Ports::new()).map(|(pair, _)| Some(pair))
    }

    /// Starts a [pair](Self::pair). For Verge the third is `verge-cloud`, if it is installed.
    ///
    /// # Errors
    /// As [`Broker::start`].
    pub(super) fn with_uplink(
        peer: Peer,
        folder: &Path,
        promise: Promise,
    ) -> Result<Vec<Self>, String> {
        let manner = Manner { promise: Some(promise), uplink: true, ..Manner::default() };
        // The nodes may not have bound their mesh ports yet when the cloud tier chooses its own.
        let mut ports = Ports::new();
        let (pair, mesh) = Self::linked(peer, folder, manner, &mut ports)?;
        let program = pair[0].program.with_file_name("verge-cloud");
        let mut all = Vec::from(pair);
        if peer == Peer::Verge && program.is_file() {
            let mut cloud = Self::cloud(program, folder, mesh)
                .map_err(|error| format!("verge-cloud: {error}"))?;
            cloud.await_listener(START_SECS)?;
            all.push(cloud);
        }
        Ok(all)
    }

    /// Starts a unit and its server, each with its usual durability. None if this broker is not told how to.
    ///
    /// # Errors
    /// As [`Broker::start`].
    pub(super) fn across_backhaul(
        peer: Peer,
        folder: &Path,
        files: Option<&ServerFiles>,
    ) -> Result<Option<([Self; 2], Meter)>, String> {
        if !matches!(peer, Peer::Verge | Peer::Mosquitto) || files.is_none() {
            return Ok(None);
        }
        let mut ports = Ports::new();
        let mut start = |other| {
            let mut take = || ports.take().map_err(|error| format!("{}: {error}", peer.name()));
            let link = Link { listen: take()?, other, backhaul: Some(take()?) };
            let manner = Manner { link: Some(link), ..Manner::default() };
            Ok::<_, String>((link, Self::start(peer, folder, files, manner)?))
        };
        let (of_server, server) = start(None)?;
        let other = if peer == Peer::Verge { Some(of_server.listen) } else { server.tls };
        let (of_unit, unit) = start(other)?;
        let meter = match peer == Peer::Verge {
            true => of_unit.backhaul.map(Meter::Metrics),
            false => other.map(Meter::Connection),
        };
        Ok(meter.map(|meter| ([unit, server], meter)))
    }

    /// Two that speak to each other, and the first one's address in the mesh.
    fn linked(
        peer: Peer,
        folder: &Path,
        manner: Manner,
        ports: &mut Ports,
    ) -> Result<([Self; 2], SocketAddr), String> {
        let mut start = |other| {
            let listen = ports.take().map_err(|error| format!("{}: {error}", peer.name()))?;
            let manner = Manner { link: Some(Link { listen, other, backhaul: None }), ..manner };
            Ok::<_, String>((listen, Self::start(peer, folder, None, manner)?))
        };
        let (mesh, first) = start(None)?;
        let other = if peer == Peer::Verge { mesh } else { first.addr };
        let (_, second) = start(Some(other))?;
        Ok(([first, second], mesh))
    }

    /// The cloud tier. Its address is that of its admin API.
    fn cloud(program: PathBuf, folder: &Path, join: SocketAddr) -> io::Result<Self> {
        let (dir, mut ports) = (tempfile::tempdir_in(folder)?, Ports::new());
        let (addr, listen) = (ports.take()?, ports.take()?);
        let line = format!(
            "run --node-id cloud --admin {addr} --mesh-listen {listen} --join {join} --set mesh.dev=true"
        );
        let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let child = spawn(&program, &args, dir.path())?;
        Ok(Self {
            peer: Peer::Verge,
            addr,
            tls: None,
            held: None,
            program,
            args,
            child,
            _ports: ports,
            dir,
        })
    }

    /// Ends it, asked to or as a crash would.
    ///
    /// # Errors
    /// It does not end.
    pub(super) fn stop(&mut self, asked: bool) -> Result<(), String> {
        let pid = rustix::process::Pid::from_child(&self.child);
        let signal = match asked {
            true => rustix::process::Signal::TERM,
            false => rustix::process::Signal::KILL,
        };
        let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", self.peer.name());
        rustix::process::kill_process(pid, signal).map_err(|error| failed(&error))?;
        let end = now() + RESTART_SECS * SEC;
        while now() < end {
            if self.child.try_wait().map_err(|error| failed(&error))?.is_some() {
                interrupt::has_ended(&self.child);
                return Ok(());
            }
            pause(MS);
        }
        Err(failed(&format!("does not end within {RESTART_SECS} s")))
    }

    /// Starts it again on what it has kept. The nanoseconds until it accepts connections; Verge's
    /// until it says that it is ready.
    ///
    /// # Errors
    /// It does not start.
    pub(super) fn resume(&mut self) -> Result<u64, String> {
        let start = now();
        let spawned = spawn(&self.program, &self.args, self.dir.path());
        self.child = spawned.map_err(|error| format!("{}: {error}", self.peer.name()))?;
        self.await_listener(RESTART_SECS)?;
        let log = self.dir.path().join("log");
        while self.peer == Peer::Verge && now() < start + RESTART_SECS * SEC {
            if fs::read_to_string(&log).unwrap_or_default().contains("ready ") {
                break;
            }
            pause(MS / 2);
        }
        Ok(now() - start)
    }

    /// Its processes.
    pub(super) fn pids(&self) -> [u32; 1] {
        [self.child.id()]
    }

    /// Bytes of its files.
    pub(super) fn disk_bytes(&self) -> u64 {
        let mut folders = vec![self.dir.path().to_owned()];
        let mut sum = 0;
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                match entry.metadata() {
                    Ok(about) if about.is_dir() => folders.push(entry.path()),
                    // Space that is taken ahead and not used is not counted.
                    Ok(about) => sum += about.len().min(about.blocks() * 512),
                    Err(_) => {}
                }
            }
        }
        sum
    }

    fn await_listener(&mut self, secs: u64) -> Result<(), String> {
        let end = now() + secs * SEC;
        // Verge has all its listeners when it has one, and QUIC cannot be asked this way.
        let held = self.held.filter(|_| self.peer != Peer::Verge);
        let wanted: Vec<_> = std::iter::once(self.addr).chain(self.tls).chain(held).collect();
        loop {
            if let Ok(Some(status)) = self.child.try_wait() {
                let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
                let tail: Vec<_> = log.lines().rev().take(3).collect();
                return Err(format!("{} ended at start ({status}): {tail:?}", self.peer.name()));
            }
            let one = Duration::from_millis(200);
            if wanted.iter().all(|addr| TcpStream::connect_timeout(addr, one).is_ok()) {
                return Ok(());
            }
            if now() > end {
                return Err(format!("{} does not listen after {secs} s", self.peer.name()));
            }
            pause(MS);
        }
    }
}

/// Starts a program in its folder; its log begins anew.
fn spawn(program: &Path, args: &[String], dir: &Path) -> io::Result<Child> {
    let log = fs::File::create(dir.join("log"))?;
    let mut command = Command::new(program);
    for (key, _) in std::env::vars_os() {
        if key.to_string_lossy().starts_with("VERGE") {
            command.env_remove(key);
        }
    }
    // Nodes of a mesh find the same authority there, and leave nothing in the user's.
    command.env("HOME", dir.parent().unwrap_or(dir));
    let command = command.args(args).current_dir(dir).stdin(Stdio::null());
    interrupt::spawn(command.stdout(log.try_clone()?).stderr(log))
}

impl Drop for Broker {
    fn drop(&mut self) {
        // It has nothing to keep.
        let _ = self.child.kill();
        let _ = self.child.wait();
        interrupt::has_ended(&self.child);
    }
}

/// Does nothing for some nanoseconds.
#[expect(clippy::disallowed_methods, reason = "the benchmark's own thread, which serves nobody")]
pub(super) fn pause(nanos: u64) {
    std::thread::sleep(Duration::from_nanos(nanos));
}
