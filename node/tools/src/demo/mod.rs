//! `verge demo`: drives the vehicles of a traffic trace past real nodes and checks that no message
//! is lost.
//!
//! The command starts a mesh on loopback with one process per node, replays a trace with a real
//! client per vehicle, and injects faults midway. At the end it compares sent with received
//! messages, the nodes' guarantees with their behaviour, and both with what the positions alone
//! predict. Every client has a certificate, and one vehicle tries to read and command the others.
//!
//! ```text
//!  fleet operator ──QoS 2 commands──► regional ═══ edge-sw ◄──positions, QoS 1── vehicles
//!                                        ║    ═══ edge-se ──► V2X application     │ drive from
//!                                        ║    ═══ edge-nw ──warnings, QoS 1──►    │ unit to unit
//!                                        ║    ═══ edge-ne ◄───────────────────────┘
//!                                   (relay, cut)
//!                                        ║
//!                                      cloud ──► Delta table ──► SQL at the end
//! ```
//!
//! | what | module |
//! |---|---|
//! | options, traces, plan | [`args`], [`trace`], [`attach`], [`scenario`], [`dice`] |
//! | processes and links | [`cluster`], [`process`], [`ports`], [`relay`], [`http`] |
//! | clients | [`fleet`], [`operator`], [`application`], [`courier`], [`nearest`], [`message`] |
//! | security | `credentials`, `intruder` |
//! | accounting | [`world`], [`book`], [`moves`], [`tally`], [`histogram`] |
//! | SQL rule | `windows` |
//! | CAMs, DENMs and a function | `detector`, `hazards` |
//! | vehicles that only radios hear | `radio` |
//! | the update | `rollout`, `updater` |
//! | `--watch` | `watch` |
//! | results | [`check`], [`report`], [`progress`] |

pub mod args;
pub mod book;
pub mod check;
mod clients;
pub mod cluster;
mod detector;
pub mod dice;
mod hazards;
pub mod histogram;
pub mod moves;
pub mod progress;
mod radio;
pub mod report;
mod rollout;
pub mod scenario;
pub mod tally;
pub mod trace;
pub mod traffic;
mod watch;
mod windows;
pub mod world;

use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use verge_client::net::ConnectOptions;
use verge_client::tls::TlsOptions;
use verge_runtime::command::interrupted;

pub use self::args::DemoArgs;
use self::clients::intruder;
pub use self::clients::{application, courier, fleet, message, nearest, operator};
use self::cluster::{Cluster, Programs, credentials};
pub use self::cluster::{http, ports, process, relay};
use self::progress::Progress;
use self::report::{
    Faults, Handovers, Intruder, NamedFlow, NamedTimes, Report, Run, Windows, number,
};
use self::rollout::{Outcome, Rollout};
use self::scenario::Scenario;
use self::trace::Trace;
pub use self::trace::attach;
use self::world::{Phase, World};

/// How long a node may take to accept a client.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// How long clients may take for their goodbyes.
const GOODBYES_WITHIN: Duration = Duration::from_secs(10);
/// Most messages of a kind that a report names: those that are missing, those that came twice.
const NAMED_MAX: usize = 12;

/// Why there is no report.
enum Failure {
    /// The command line, or what it names, does not allow a run: exit status 2.
    Setup(String),
    /// The run broke off: exit status 1.
    BrokeOff(String),
}

/// Runs `verge demo`: exit status 0 if the run kept every promise, 1 if not, 2 if it cannot be
/// run as asked.
pub async fn run(args: DemoArgs) -> ExitCode {
    let outcome = tokio::select! {
        outcome = demo(&args) => outcome,
        // What was started is dropped with the run, and so ended.
        () = interrupted() => match args.watch {
            true => Ok(true),
            false => Err(Failure::BrokeOff("interrupted".to_owned())),
        },
    };
    let (line, status) = match outcome {
        Ok(true) => return ExitCode::SUCCESS,
        Ok(false) => return ExitCode::from(1),
        Err(Failure::Setup(line)) => (line, 2),
        Err(Failure::BrokeOff(line)) => (line, 1),
    };
    // Standard error may be closed, and then there is nobody to tell.
    let _ = writeln!(std::io::stderr(), "\nverge demo: {line}");
    ExitCode::from(status)
}

/// The run from its files to its report; whether it passed.
async fn demo(args: &DemoArgs) -> Result<bool, Failure> {
    let setup = |error: &dyn std::fmt::Display| Failure::Setup(error.to_string());
    let programs = Programs::find().map_err(Failure::Setup)?;
    let dir = TempDir::with_prefix("verge-demo-").map_err(|error| setup(&error))?;
    let [trace_path, rsus_path] = args.files(dir.path()).map_err(Failure::Setup)?;
    let vehicles = args.vehicles.unwrap_or(usize::MAX);
    let trace =
        Trace::load(&trace_path, vehicles, args.until_ms()).map_err(|error| setup(&error))?;
    let sites = trace::load_sites(&rsus_path).map_err(|error| setup(&error))?;
    let incidents = args.incidents_path(&trace_path).map(|path| trace::load_incidents(&path));
    let incidents = incidents.transpose().map_err(|error| setup(&error))?;
    let scenario = Scenario::plan(trace, sites, args.speed, args.seed, args.calm);
    let mut run = describe(args, &scenario, &args.trace_name());

    let mut cluster = Cluster::prepare(dir.path(), &scenario.sites, programs, &args.log)
        .await
        .map_err(Failure::Setup)?;
    cluster.write_rules(args.kafka.as_deref(), args.watch).map_err(Failure::Setup)?;
    if args.watch {
        return watch::run(scenario, &mut cluster, detector::IS_BUILT && !args.no_hazards)
            .await
            .map_err(Failure::BrokeOff);
    }
    let outcome = play(args, (scenario, incidents), &mut cluster, &mut run).await;
    let failed = !matches!(&outcome, Ok(it) if it.report.passed);
    if args.keep || failed {
        let _ = writeln!(std::io::stderr(), "data and logs are in {}", dir.keep().display());
    }
    let report = outcome.map_err(Failure::BrokeOff)?;
    let text = if args.json {
        serde_json::to_string_pretty(&report).map_err(|error| setup(&error))? + "\n"
    } else {
        report.to_string()
    };
    // A reader that has gone has seen what it wanted.
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
    Ok(!failed)
}

fn describe(args: &DemoArgs, scenario: &Scenario, trace: &str) -> Run {
    let vehicles = scenario.trace.tracks.len();
    Run {
        trace: trace.to_owned(),
        rsus: scenario.sites.len(),
        vehicles,
        vehicles_tls: (0..vehicles).filter(|track| scenario.character(*track).tls).count(),
        trace_secs: f64::from(scenario.trace.end_ms()) / 1000.0,
        speed: args.speed,
        seed: args.seed,
        ..Run::default()
    }
}

/// Everything that happens while nodes run.
async fn play(
    args: &DemoArgs,
    (scenario, incidents): (Scenario, Option<Vec<trace::Incident>>),
    cluster: &mut Cluster,
    run: &mut Run,
) -> Result<Outcome, String> {
    let mut progress = Progress::new();
    let began = Instant::now();
    progress.tell(&format!(
        "starting {} roadside units, a regional node and the cloud tier",
        scenario.sites.len()
    ));
    cluster.start().await?;
    let (connect, credentials) = issue_credentials(cluster, &scenario)?;
    let (sites, edge) = (cluster.sites.clone(), cluster.edge.clone());
    let world = Arc::new(World::new(scenario, sites, edge, connect).with_credentials(credentials));
    let has_detector = detector::IS_BUILT && !args.no_hazards;
    *world.hazards.lock() = hazards::Observations::new(has_detector, incidents);
    let mut clients = spawn_clients(&world);
    traffic::greet(&world, &mut progress).await?;
    if has_detector {
        progress.tell("deploying the stopped-vehicle detector at the regional node");
        detector::deploy(world.edge.admin, world.sites.len() + 1, detector::STANDS_SECS).await?;
    }
    progress.tell("adding an update and its job at the regional node");
    let rollout = Rollout::begin(&world, cluster).await?;
    run.greeting_secs = began.elapsed().as_secs_f64();

    let began = Instant::now();
    let faults = traffic::run(&world, cluster, &mut progress).await?;
    run.traffic_secs = began.elapsed().as_secs_f64();

    let began = Instant::now();
    world.enter(Phase::Draining);
    let update = rollout.finish(&world, args.drain()).await?;
    let owed = check::drain(&world, args.drain(), |owed| {
        progress.show(&format!("traffic is over; {} messages are pending", number(owed.total())));
    })
    .await;
    run.drain_secs = began.elapsed().as_secs_f64();
    progress.tell("asking nodes and tables what they have");
    world.enter(Phase::Over);
    let goodbyes = async { while clients.join_next().await.is_some() {} };
    let _ = timeout(GOODBYES_WITHIN, goodbyes).await;
    clients.abort_all();

    if let Some(casualty) = cluster.casualty() {
        return Err(casualty);
    }
    let nodes = check::facts(&world, cluster).await?;
    let cloud = cluster.cloud_usage();
    let unsent = if args.kafka.is_some() { windows::await_kafka(cluster).await } else { None };
    let mut complaints = cluster.stop().await;
    complaints.extend(unsent);
    if owed.total() > 0 {
        complaints.push(format!(
            "after {} s still pending: {} commands, {} positions, {} warnings",
            args.drain, owed.commands, owed.cams, owed.denms
        ));
        complaints.extend(world.missing(NAMED_MAX));
    }
    complaints.extend(world.doubled(NAMED_MAX));
    let radios = radio::Radios::of(&world);
    complaints.extend(update.complaint().into_iter().chain(radios.complaint()));
    Ok(Outcome {
        report: report(&world, run.clone(), faults, nodes, cloud, complaints).judged(),
        update,
        radios,
    })
}

/// How a client without a certificate connects, and how each client of the run does.
fn issue_credentials(
    cluster: &Cluster,
    scenario: &Scenario,
) -> Result<(ConnectOptions, credentials::Credentials), String> {
    let tls = TlsOptions { ca: Some(cluster.ca.clone()), ..TlsOptions::default() };
    let connect = ConnectOptions { timeout: CONNECT_WITHIN, tls: Some(tls.client_config()?) };
    let folders = (cluster.ca.as_path(), cluster.client_certificates());
    let credentials =
        credentials::issue(folders, &scenario.trace.tracks, &scenario.sites, &connect)?;
    Ok((connect, credentials))
}

fn spawn_clients(world: &Arc<World>) -> JoinSet<()> {
    let mut clients = JoinSet::new();
    for site in 0..world.sites.len() {
        clients.spawn(application::run(Arc::clone(world), site));
    }
    clients.spawn(operator::operate(Arc::clone(world)));
    clients.spawn(intruder::run(Arc::clone(world)));
    for track in 0..world.vehicles() {
        clients.spawn(fleet::drive(Arc::clone(world), track));
    }
    for track in 0..radio::vehicles(world) {
        clients.spawn(radio::drive(Arc::clone(world), track));
    }
    clients
}

fn report(
    world: &World,
    run: Run,
    faults: Faults,
    nodes: Vec<check::NodeFacts>,
    cloud: process::Usage,
    complaints: Vec<String>,
) -> Report {
    let (flows, times, counts) = (world.flows(), world.latencies(), &world.counts);
    let get = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
    Report {
        passed: false,
        complaints,
        run,
        faults,
        flows: vec![
            NamedFlow { name: "commands, operator to vehicle", qos: 2, flow: flows.commands },
            NamedFlow { name: "positions, vehicle to application", qos: 1, flow: flows.cams },
            NamedFlow { name: "warnings, application to vehicle", qos: 1, flow: flows.denms },
        ],
        handovers: Handovers {
            planned: world.scenario.attachments.handovers() as u64,
            moves: world.moves(),
            connects_failed: get(&counts.connects_failed),
            other_sessions_lost: get(&counts.sessions_lost),
            nearest_asked: get(&counts.nearest_asked),
            nearest_agreed: get(&counts.nearest_agreed),
            nearest_failed: get(&counts.nearest_failed),
            refused: get(&counts.refused),
        },
        intruder: Intruder {
            attempts: get(&counts.intruder_attempts),
            got_through: get(&counts.intruder_successes),
        },
        windows: Windows {
            checked: get(&counts.windows_checked),
            wrong: get(&counts.windows_wrong),
        },
        hazards: world.hazards.lock().judge(&world.scenario.trace),
        latencies: vec![
            NamedTimes::new("handover, CONNECT to CONNACK", &times.handover),
            NamedTimes::new("handover from a dead node", &times.handover_from_dead),
            NamedTimes::new("position, vehicle to application", &times.cam),
            NamedTimes::new("command, to a connected vehicle", &times.command),
            NamedTimes::new("warning, to a connected vehicle", &times.denm),
        ],
        nodes,
        cloud,
    }
}
