//! `verge-cloud`: the cloud tier of a mesh of Verge nodes.

use std::io::{self, Write};
use std::mem::ManuallyDrop;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::CommandFactory as _;
use futures::FutureExt as _;
use git_version::git_version;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use verge_cloud::app::App;
use verge_cloud::backup::{self, BackupCommand};
use verge_cloud::cli::{CheckArgs, Cli, Command, FEATURES, QueryArgs, RunArgs, default_lake};
use verge_cloud::reload::Reloader;
use verge_cloud::sinks;
#[cfg(feature = "kafka")]
use verge_cloud::sources::check as check_source;
use verge_config::Config;
use verge_lake::delta::DeltaSink;
use verge_lake::lake::Lake;
use verge_lake::log;
use verge_lake::query::{QueryError, query};
use verge_model::feature::MissingFeature;
use verge_runtime::command::{Failure, environment};
use verge_runtime::private::Readers;
use verge_service::fleet::{Managed, TokenArgs, report_problems};
use verge_service::telemetry;
use verge_service::version::parse_args;

/// Sinks allocate and free many small values, for which glibc takes a third of their time.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const COMMIT: &str =
    git_version!(args = ["--always", "--dirty", "--exclude=*"], fallback = "unknown");

/// The SQL engine plans recursively, with up to 200 kB a level in a quick build. Only the part
/// that a thread uses takes memory.
const STACK_BYTES: usize = 64 << 20;

/// Whether SIGTERM or SIGINT has arrived, which goes before a restart.
static IS_STOPPED: AtomicBool = AtomicBool::new(false);

fn main() -> ExitCode {
    Readers::Group.for_new_files();
    if let Some(code) = verge_cloud::admin::run_query_worker_if_asked() {
        return code;
    }
    let done = perform(parse_args::<Cli>(Cli::command(), COMMIT, FEATURES).command);
    done.map_or_else(|failure| failure.report("verge-cloud"), |()| ExitCode::SUCCESS)
}

fn perform(chosen: Command) -> Result<(), Failure> {
    match chosen {
        Command::Run { args, token } => Managed::supervise(args.sources(token), run),
        Command::Erase(args) => runtime()?.block_on(args.run()),
        Command::Query(args) => on_large_stack(move || ask(&args)),
        Command::Check(args) => check(args),
        Command::Manual(manual) => manual.run(Cli::command()),
        Command::Backup(command) => {
            Readers::Owner.for_new_files();
            back_up(&command)
        }
    }
}

fn run(managed: &Arc<Managed>, config: Config) -> Result<(), Failure> {
    let mut section = config.log.clone();
    section.level = log::with_quiet_libraries(&section.level);
    telemetry::init(&section).map_err(Failure::setup)?;
    log::quiet_caught_panics();
    let runtime = runtime()?;
    runtime.block_on(async {
        let stop = stop_on_signal(Arc::clone(managed)).map_err(Failure::failed)?;
        // Registered before the start, which can take long, so that SIGHUP never ends the process.
        let hangups = signal(SignalKind::hangup()).map_err(Failure::failed)?;
        let app = App::start(Arc::clone(managed), config).await.map_err(Failure::setup)?;
        tokio::spawn(reload_on_signal(hangups, Arc::clone(managed), app.reloader()));
        let mut stdout = io::stdout().lock();
        // A supervisor that does not read is no reason to end.
        let _ = writeln!(stdout, "{}", app.ready_line()).and_then(|()| stdout.flush());
        drop(stdout);
        verge_runtime::systemd::ready();
        let outcome = app.run(stop).await;
        if IS_STOPPED.load(Ordering::Acquire) {
            managed.cancel_restart();
        }
        outcome.map_err(Failure::failed)
    })
}

/// Prints one line for each sink and source.
fn check(options: CheckArgs) -> Result<(), Failure> {
    let CheckArgs { args, file, strict } = options;
    let sources = RunArgs { config: args.config.or(file), ..args }.sources(TokenArgs::default());
    let (loaded, mut problems) =
        Managed::examine(sources, verge_cloud::app::problems).map_err(Failure::setup)?;
    // Those get a line each below.
    problems.retain(|it| !it.starts_with("sinks") && !it.starts_with("sources"));
    report_problems(&problems, strict)?;
    let (config, runtime) = (loaded, runtime()?);
    if config.traces.otlp_url.is_some() && cfg!(not(feature = "otlp")) {
        return Err(Failure::setup(format!("traces.otlp_url: {}", MissingFeature::new("otlp"))));
    }
    let lake = DeltaSink::new(config.lake.dir.parse().map_err(Failure::setup)?);
    let checks = config.sinks.iter().enumerate().map(|(index, sink)| {
        let title = format!("{} ({})", sink.name, sink.kind.as_str());
        let lake = &lake;
        async move { (title, sinks::check(index, sink, lake).await) }.boxed_local()
    });
    let checks = checks.chain(config.sources.iter().enumerate().map(|(index, source)| {
        let title = format!("{} (source)", source.name);
        let outcome = check_source(index, &config);
        outcome.map(|it| (title, it.map_err(|error| error.to_string()))).boxed_local()
    }));
    let outcomes = runtime.block_on(futures::future::join_all(checks));
    for (title, outcome) in &outcomes {
        let said: Vec<&str> =
            outcome.as_ref().map_or_else(String::as_str, |()| "ok").split_whitespace().collect();
        // A reader that has gone is no error.
        let _ = writeln!(io::stdout(), "{title}: {}", said.join(" "));
    }
    match outcomes.iter().filter(|(_, outcome)| outcome.is_err()).count() {
        0 => Ok(()),
        count => Err(Failure::failed(format!(
            "{count} of {} connections cannot be used",
            outcomes.len()
        ))),
    }
}

#[cfg(not(feature = "kafka"))]
async fn check_source(_: usize, _: &Config) -> Result<(), MissingFeature> {
    Err(MissingFeature::new("kafka"))
}

fn on_large_stack(
    command: impl FnOnce() -> Result<(), Failure> + Send + 'static,
) -> Result<(), Failure> {
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(command);
    thread.map_err(Failure::failed)?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn ask(args: &QueryArgs) -> Result<(), Failure> {
    let lake = match &args.lake {
        Some(lake) => lake.clone(),
        None => default_lake(environment()).map_err(Failure::setup)?,
    };
    let lake: Lake = lake.parse().map_err(Failure::setup)?;
    let runtime = runtime()?;
    let mut out = io::BufWriter::new(io::stdout());
    match runtime.block_on(query(&lake, &args.sql, args.format, &mut out)) {
        // A reader that has gone, such as `head`, is no error.
        Err(QueryError::Write(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        done => done.map_err(Failure::setup),
    }
}

/// Backups in an object store.
fn back_up(command: &BackupCommand) -> Result<(), Failure> {
    let runtime = Runtime::new().map_err(Failure::failed)?;
    let said = runtime.block_on(backup::run(command)).map_err(Failure::setup)?;
    // A reader that has gone is no error.
    let _ = io::stdout().lock().write_all(said.as_bytes());
    Ok(())
}

/// A runtime that lasts until the process exits. The Delta kernel blocks threads on tasks of this
/// runtime, and panics if a shutdown cancels those tasks.
fn runtime() -> Result<ManuallyDrop<Runtime>, Failure> {
    Builder::new_multi_thread()
        .enable_all()
        .thread_stack_size(STACK_BYTES)
        .build()
        .map(ManuallyDrop::new)
        .map_err(Failure::failed)
}

async fn reload_on_signal(mut hangups: Signal, managed: Arc<Managed>, reloader: Reloader) {
    while hangups.recv().await.is_some() {
        let (managed, reloader) = (Arc::clone(&managed), reloader.clone());
        // The outcome, or a panic, is in the log.
        let _ = tokio::task::spawn_blocking(move || reloader.reconfigure(managed.configuration()))
            .await;
    }
}

/// Becomes true with the first SIGTERM or SIGINT.
fn stop_on_signal(managed: Arc<Managed>) -> io::Result<watch::Receiver<bool>> {
    let mut term = signal(SignalKind::terminate())?;
    let mut int = signal(SignalKind::interrupt())?;
    let (stop, stopped) = watch::channel(false);
    let restart = stop.clone();
    tokio::spawn(async move {
        managed.restart_wanted().await;
        restart.send_replace(true);
    });
    tokio::spawn(async move {
        tokio::select! {
            _ = term.recv() => {}
            _ = int.recv() => {}
        }
        IS_STOPPED.store(true, Ordering::Release);
        verge_runtime::systemd::stopping();
        stop.send_replace(true);
        // Kept, so that receivers never see it closed without having been told.
        std::future::pending::<()>().await;
    });
    Ok(stopped)
}
