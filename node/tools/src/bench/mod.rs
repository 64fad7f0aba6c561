//! `verge bench`: runs the same workloads against Verge and other brokers in turn, and checks every
//! delivery.
//!
//! ```text
//!  suite ─▶ peers: Verge, null, Mosquitto, rumqttd, rmqttd        started and stopped here
//!    │
//!    └─▶ run (exchanges) · conns · subs · store · durable · crowd ─▶ flow on net:
//!                                                   │      one thread, epoll, decoded in place
//!                                                   │
//!                        table · JSON · SVG · page ◀─┘
//! ```
//!
//! | file | purpose |
//! |---|---|
//! | `net` | tens of thousands of connections on one thread |
//! | `message`, `histogram`, `procfs`, `syscalls` | delivery records, latencies, resource usage |
//! | `flow`, `run` | publishers and subscribers, closed and open loop |
//! | `workloads` | connections, subscriptions, disk queues, roaming, overload, and a fleet of vehicles |
//! | `null` | a minimal broker, as the upper bound |
//! | `peers`, `settings`, `work`, `suite` | brokers, their settings, workloads, run order |
//! | `together`, `turns` | workloads for which all brokers run at once and alternate |
//! | `interrupt` | cleanup after an interruption |
//! | `report` | results |

mod flow;
mod histogram;
mod interrupt;
mod message;
mod net;
mod null;
mod peers;
mod procfs;
mod report;
mod run;
mod settings;
mod suite;
mod syscalls;
mod together;
mod turns;
mod work;
mod workloads;

use std::net::{Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use verge_client::quic::client_config;
use verge_client::tls::TlsOptions;
use verge_mqtt_proto::{ProtocolVersion, QoS};
use verge_runtime::command::{Failure, print_ignoring_closed_pipe};
use verge_runtime::descriptors;

use self::flow::{Exchange, Shape};
use self::net::Target;
use self::net::wire::Over;
use self::peers::{Peer, ServerFiles};
use self::report::page::Page;
use self::report::svg;
use self::run::{Outcome, Timing};
use self::suite::Suite;

/// Clients that any work has at once, with room.
const CLIENTS_MAX: usize = 32_000;

/// Arguments of `verge bench`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BenchArgs {
    #[command(subcommand)]
    command: Option<BenchCommand>,
    #[command(flatten)]
    suite: SuiteArgs,
}

/// Arguments of the comparison.
#[derive(Debug, Args)]
struct SuiteArgs {
    /// The brokers; those that are missing are installed
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_values_t = [Peer::Verge, Peer::Null, Peer::Mosquitto, Peer::Rumqttd]
    )]
    peers: Vec<Peer>,
    /// Only workloads whose name contains one of these
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    only: Vec<String>,
    /// Run for minutes instead of hours
    #[arg(long)]
    quick: bool,
    /// Rounds over all brokers; medians are reported
    #[arg(long, value_name = "N")]
    rounds: Option<usize>,
    /// Seconds of each measurement
    #[arg(long, value_name = "S")]
    seconds: Option<f64>,
    /// Write everything to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Draw latency against offered rate into this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Write the results page to this file; its tables of other workloads are kept
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
    /// List the workloads and exit
    #[arg(long)]
    list: bool,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    /// Run one workload against a running broker
    Run(RunArgs),
    /// The null broker: reads, acknowledges, forwards, on one thread, and nothing else
    Null {
        /// Where it listens; port 0 takes a free one
        #[arg(long, value_name = "A:P", default_value = "127.0.0.1:0")]
        listen: SocketAddr,
        /// Append every QoS 1 and 2 message to this new file before acknowledging it
        #[arg(long, value_name = "FILE")]
        journal: Option<PathBuf>,
        /// Also wait for the disk
        #[arg(long, requires = "journal")]
        sync: bool,
    },
}

/// Arguments of `verge bench run`.
#[derive(Debug, Args)]
struct RunArgs {
    /// Which subscribers receive which messages
    #[arg(long, value_enum, default_value_t = Shape::Pairs)]
    shape: Shape,
    /// The broker
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:1883")]
    target: String,
    /// Where publishers connect, if that is another node
    #[arg(long, value_name = "HOST:PORT")]
    publish_at: Option<String>,
    /// A broker process whose CPU time is counted; repeatable
    #[arg(long, value_name = "PID")]
    pid: Vec<u32>,
    /// Publishers
    #[arg(long, value_name = "N", default_value_t = 50)]
    publishers: usize,
    /// Subscribers; as many as publishers for pairs
    #[arg(long, value_name = "N")]
    subscribers: Option<usize>,
    /// QoS of publications and subscriptions
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: u8,
    /// Payload bytes, 24 at least
    #[arg(long, value_name = "BYTES", default_value_t = 64)]
    payload: usize,
    /// Messages a second of all publishers together; without it, as fast as the broker can
    #[arg(long, value_name = "PER_SEC")]
    rate: Option<f64>,
    /// Maximum in-flight messages per publisher
    #[arg(long, value_name = "N", default_value_t = 16)]
    window: u64,
    /// Seconds before the measurement
    #[arg(long, value_name = "S", default_value_t = 1.0)]
    warmup: f64,
    /// Seconds of the measurement
    #[arg(long, value_name = "S", default_value_t = 5.0)]
    seconds: f64,
    /// Speak MQTT 5.0
    #[arg(long)]
    v5: bool,
    /// Speak TLS; the broker's certificate is not checked
    #[arg(long, group = "over")]
    tls: bool,
    /// Speak WebSocket, at /mqtt
    #[arg(long, group = "over")]
    ws: bool,
    /// Speak QUIC, on one stream; the broker's certificate is not checked
    #[arg(long, group = "over")]
    quic: bool,
    /// Write the outcome as JSON
    #[arg(long)]
    json: bool,
}

/// `verge bench`.
///
/// # Errors
/// Something cannot be done as asked, or a message was lost, doubled or changed.
pub fn run(args: &BenchArgs) -> Result<(), Failure> {
    // Before the first broker is measured: those after it would find the table long already.
    descriptors::prepare(CLIENTS_MAX);
    match &args.command {
        None => suite(&args.suite),
        Some(BenchCommand::Run(args)) => one(args),
        Some(BenchCommand::Null { listen, journal, sync }) => {
            let create = |path: &Path| {
                std::fs::File::create_new(path)
                    .map_err(|error| Failure::setup(format!("{}: {error}", path.display())))
            };
            let journal = journal.as_deref().map(create).transpose()?;
            let listener = TcpListener::bind(listen)
                .map_err(|error| Failure::setup(format!("{listen}: {error}")))?;
            let addr = listener.local_addr().map_err(Failure::setup)?;
            print_ignoring_closed_pipe(&format!("ready null={addr}\n"));
            null::serve(listener, journal, *sync).map_err(Failure::failed)
        }
    }
}

fn suite(args: &SuiteArgs) -> Result<(), Failure> {
    let mut works = work::list(args.quick);
    if !args.only.is_empty() {
        works.retain(|work| args.only.iter().any(|only| work.name.contains(only)));
    }
    if args.list {
        let names: String = works.iter().map(|work| format!("{}\n", work.name)).collect();
        print_ignoring_closed_pipe(&names);
        return Ok(());
    }
    let mut peers = args.peers.clone();
    peers.retain(|peer| match peer.install() {
        Ok(()) => true,
        Err(error) => {
            eprintln!("{} is left out: {error}", peer.name());
            false
        }
    });
    let dir = tempfile::tempdir().map_err(Failure::setup)?;
    interrupt::clean_up_after(dir.path().to_owned()).map_err(Failure::setup)?;
    let seconds = args.seconds.unwrap_or(if args.quick { 1.0 } else { 3.0 }).max(0.1);
    let suite = Suite {
        folder: dir.path().to_owned(),
        works,
        rounds: args.rounds.unwrap_or(if args.quick { 1 } else { 3 }).max(1),
        timing: Timing { warmup: (seconds / 3.0).clamp(0.3, 1.0), seconds },
        files: Some(server_files(dir.path())?),
        tls: any_server()?,
        sweep: args.svg.is_some(),
        peers,
    };
    let mut words: Vec<String> =
        std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    if let Some(at) = words.iter().position(|word| word == "--json") {
        // Where that was written is nothing to readers.
        words.drain(at..words.len().min(at + 2));
    }
    let before = args.page.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
    let command = format!("verge {}", words.join(" "));
    let page = Page::new(&before.unwrap_or_default(), &suite.peers, command);
    let write = |file: &Option<PathBuf>, text: &dyn Fn() -> String| match file {
        None => Ok(()),
        Some(file) => std::fs::write(file, text())
            .map_err(|error| Failure::setup(format!("{}: {error}", file.display()))),
    };
    let results = suite.run(|results| {
        let all = || serde_json::json!({ "machine": page.machine, "results": results });
        write(&args.json, &|| format!("{:#}\n", all()))?;
        write(&args.page, &|| page.text(results))
    })?;
    print_ignoring_closed_pipe(&results.tables());
    let title = "Latency against offered rate: 50 pairs, QoS 1, 64 bytes";
    write(&args.svg, &|| svg::draw(title, &results.curves))?;
    if results.verge_is_at_fault() {
        return Err(Failure::failed("Verge lost, doubled or changed something; see the faults"));
    }
    Ok(())
}

/// A certificate for loopback that lives as long as the run.
fn server_files(dir: &Path) -> Result<ServerFiles, Failure> {
    let names = vec!["localhost".to_owned(), Ipv4Addr::LOCALHOST.to_string()];
    let key =
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(Failure::setup)?;
    let cert = rcgen::CertificateParams::new(names)
        .and_then(|params| params.self_signed(&key))
        .map_err(Failure::setup)?;
    let files = ServerFiles { cert: dir.join("cert.pem"), key: dir.join("key.pem") };
    std::fs::write(&files.cert, cert.pem()).map_err(Failure::setup)?;
    std::fs::write(&files.key, key.serialize_pem()).map_err(Failure::setup)?;
    Ok(files)
}

fn one(args: &RunArgs) -> Result<(), Failure> {
    let exchange = Exchange {
        shape: args.shape,
        publishers: args.publishers.max(1),
        subscribers: match args.shape {
            Shape::Pairs => args.publishers.max(1),
            Shape::FanIn | Shape::FanOut | Shape::Shared => args.subscribers.unwrap_or(1).max(1),
        },
        qos: QoS::from_bits(args.qos).unwrap_or_default(),
        payload_bytes: args.payload.max(message::HEADER_BYTES),
        rate: args.rate.filter(|rate| *rate > 0.0),
        window: args.window.max(1),
        publish_at: args.publish_at.as_ref().map(|at| resolve("--publish-at", at)).transpose()?,
    };
    let timing = Timing { warmup: args.warmup, seconds: args.seconds.max(0.1) };
    let target = Target {
        addr: resolve("--target", &args.target)?,
        version: if args.v5 { ProtocolVersion::V5 } else { ProtocolVersion::V4 },
        over: match args {
            RunArgs { tls: true, .. } => Over::Tls(any_server()?),
            RunArgs { ws: true, .. } => Over::Ws,
            RunArgs { quic: true, .. } => {
                Over::Quic(client_config(&any_server()?).map_err(Failure::setup)?)
            }
            RunArgs { .. } => Over::Tcp,
        },
    };
    let outcome = run::exchange(&exchange, timing, &target, &args.pid)
        .map_err(|error| Failure::failed(format!("{}: {error}", args.target)))?;
    let text = if args.json {
        serde_json::to_string_pretty(&outcome).map_err(Failure::failed)?
    } else {
        outcome.text()
    };
    print_ignoring_closed_pipe(&format!("{text}\n"));
    if outcome.counts.is_clean() { Ok(()) } else { Err(Failure::failed(outcome.notes.join("; "))) }
}

fn resolve(option: &str, text: &str) -> Result<SocketAddr, Failure> {
    let found = text.to_socket_addrs().map(|mut found| found.next());
    found
        .map_err(|error| Failure::setup(format!("{option} {text}: {error}")))?
        .ok_or_else(|| Failure::setup(format!("{option} {text}: no such host")))
}

/// TLS towards a server whose certificate nobody checks: this measures, it does not protect.
fn any_server() -> Result<std::sync::Arc<rustls::ClientConfig>, Failure> {
    let options = TlsOptions { insecure: true, ..TlsOptions::default() };
    options.client_config().map_err(Failure::setup)
}

impl Outcome {
    /// For people.
    fn text(&self) -> String {
        let number =
            |value: Option<f64>| value.map_or("-".to_owned(), |value| format!("{value:.3}"));
        let counts = &self.counts;
        let mut text = format!(
            "delivered/s {:.0}   CPU s per million delivered {}   p50 {} ms   p99 {} ms\n\
             sent {}   delivered {}   lost {}   doubled {}   reordered {}   corrupt {}\n\
             generator {:.0} % of a core, waited {:.0} %; broker waited {:.0} %; others {:.0} %",
            self.rate,
            number(self.cpu),
            number(self.p50_ms),
            number(self.p99_ms),
            counts.sent,
            counts.delivered,
            counts.lost,
            counts.doubled,
            counts.reordered,
            counts.corrupt,
            self.generator_share * 100.0,
            self.generator_wait * 100.0,
            self.broker_wait * 100.0,
            self.others_share * 100.0,
        );
        for note in &self.notes {
            text += &format!("\nnote: {note}");
        }
        text
    }
}
