//! The process that runs one query: this program, started with [`ARGUMENT`] and the lake.
//!
//! It reads the question on standard input, and writes the HTTP status and the answer or the cause.

use std::io::{self, Write as _};
use std::process::{ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::StatusCode;
use rustix::process::{Resource, Rlimit, Signal};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::runtime::Builder;
use tokio::sync::Semaphore;

use super::{Queries, Question};

const ARGUMENT: &str = "--query-worker";

/// The program that runs, even if its file was replaced.
const PROGRAM: &str = "/proc/self/exe";

/// The threads of a worker, and the stack of each.
const THREADS: (usize, usize) = (2, 12);
const STACK_BYTES: usize = 64 << 20;

/// Most memory that a worker maps for writing, its stacks included.
const DATA_BYTES_MAX: u64 = 2 << 30;

static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// Runs a query if the process was started as a worker. Otherwise it returns `None`, and queries of the
/// API start this program as their workers. Call it first in `main`.
#[must_use]
pub fn run_if_asked() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_none_or(|first| first != ARGUMENT) {
        IS_AVAILABLE.store(std::path::Path::new(PROGRAM).exists(), Ordering::Relaxed);
        return None;
    }
    let outcome = work(&arguments.next().unwrap_or_default().to_string_lossy());
    let (status, body) = match outcome {
        Ok(body) => (StatusCode::OK, body),
        Err((status, cause)) => (status, cause.into()),
    };
    let mut out = io::stdout().lock();
    let written =
        out.write_all(status.as_str().as_bytes()).and(out.write_all(&body)).and(out.flush());
    Some(if written.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

pub(super) fn is_available() -> bool {
    IS_AVAILABLE.load(Ordering::Relaxed)
}

fn work(lake: &str) -> Result<Vec<u8>, (StatusCode, String)> {
    let limit = rustix::process::getrlimit(Resource::Data)
        .current
        .map_or(DATA_BYTES_MAX, |it| it.min(DATA_BYTES_MAX));
    for (resource, limit) in [(Resource::Data, limit), (Resource::Core, 0)] {
        rustix::process::setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) })
            .map_err(unavailable)?;
    }
    // Ingestion comes first, for the CPU and for memory. A sandbox may forbid any of these.
    let _ = rustix::process::nice(10);
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    let question: Question = serde_json::from_reader(io::stdin().lock()).map_err(unavailable)?;
    let queries = Queries {
        lake: lake.parse().map_err(unavailable)?,
        for_workers: None,
        places: Semaphore::new(0),
    };
    let mut builder = Builder::new_multi_thread();
    builder
        .enable_all()
        .worker_threads(THREADS.0)
        .max_blocking_threads(THREADS.1)
        .thread_stack_size(STACK_BYTES);
    // The Delta kernel panics if a shutdown cancels its tasks.
    let runtime = std::mem::ManuallyDrop::new(builder.build().map_err(unavailable)?);
    runtime
        .block_on(runtime.spawn(async move { queries.respond(question).await }))
        .map_err(unavailable)?
}

/// Dropping the future kills the worker.
pub(super) async fn ask(lake: &str, question: &Question) -> Result<Vec<u8>, (StatusCode, String)> {
    let mut command = Command::new(PROGRAM);
    command
        .args([ARGUMENT, lake])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut worker = command.kill_on_drop(true).spawn().map_err(unavailable)?;
    if let Some(mut input) = worker.stdin.take() {
        input
            .write_all(&serde_json::to_vec(question).map_err(unavailable)?)
            .await
            .map_err(unavailable)?;
    }
    let output = worker.wait_with_output().await.map_err(unavailable)?;
    let said = output.stdout.split_first_chunk::<3>().filter(|_| output.status.success());
    match said.and_then(|(status, body)| Some((StatusCode::from_bytes(status).ok()?, body))) {
        Some((StatusCode::OK, body)) => Ok(body.to_vec()),
        Some((status, cause)) => Err((status, String::from_utf8_lossy(cause).into_owned())),
        None => Err((
            StatusCode::BAD_REQUEST,
            "the query is nested too deep or needs too much memory".to_owned(),
        )),
    }
}

fn unavailable(error: impl ToString) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
