//! The `verge-tools` program: `verge demo` and `verge bench` for the roadside build.

use std::process::ExitCode;

use clap::Parser;
use verge_runtime::command::Failure;
use verge_tools::{bench, demo};

/// That of `verge`, so that the benchmark's clients and null broker cost the same in both builds.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The demo and the benchmark of Verge's roadside build, which runs this program for them.
#[derive(Debug, Parser)]
#[command(name = "verge-tools", version)]
enum Command {
    /// Replay vehicle traffic against a local mesh and report on every message
    Demo(Box<demo::DemoArgs>),
    /// Benchmark Verge and other brokers with the same workloads
    Bench(Box<bench::BenchArgs>),
}

fn main() -> ExitCode {
    let outcome = match Command::parse() {
        Command::Bench(args) => bench::run(&args).map(|()| ExitCode::SUCCESS),
        Command::Demo(args) => tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map(|runtime| runtime.block_on(demo::run(*args)))
            .map_err(|error| Failure::setup(format!("cannot start the async runtime: {error}"))),
    };
    outcome.unwrap_or_else(|it| it.report("verge"))
}
