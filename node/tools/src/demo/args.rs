//! The options of `verge demo`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

/// Where the traces are in a checkout.
const TRACES: &str = "edge-configs/traces";
/// The trace of the main job.
const TRACE: &str = "grid-200x300.csv.gz";
/// The roadside units of the main job.
const RSUS: &str = "edges-4.csv";

/// The incidents of that trace.
const INCIDENTS: &str = "grid-200x300-incidents.csv";

/// All three are part of the program.
const BUILT_IN: [(&str, &[u8]); 3] = [
    (TRACE, include_bytes!("../../../../edge-configs/traces/grid-200x300.csv.gz")),
    (RSUS, include_bytes!("../../../../edge-configs/traces/edges-4.csv")),
    (INCIDENTS, include_bytes!("../../../../edge-configs/traces/grid-200x300-incidents.csv")),
];

/// Options of `verge demo`.
#[derive(Debug, Clone, Args)]
pub struct DemoArgs {
    /// Traffic to replay: a CSV of t,vehicle,lat,lon,speed,heading, plain or gzip
    /// [default: built in, 200 vehicles for 300 s]
    #[arg(long, value_name = "FILE")]
    pub trace: Option<PathBuf>,
    /// Roadside units to start: a CSV of id,lat,lon [default: built in, four units]
    #[arg(long, value_name = "FILE")]
    pub rsus: Option<PathBuf>,
    /// Vehicles that break down: a CSV of vehicle,t_stop,t_go,lat,lon
    /// [default: NAME-incidents.csv beside the trace NAME.csv, if it exists]
    #[arg(long, value_name = "FILE")]
    pub incidents: Option<PathBuf>,
    /// Send no CAMs in UPER, and deploy no stopped-vehicle detector
    #[arg(long, conflicts_with = "incidents")]
    pub no_hazards: bool,
    /// Replay only the first N vehicles
    #[arg(long, value_name = "N")]
    pub vehicles: Option<usize>,
    /// Replay only the first S seconds of the trace
    #[arg(long, value_name = "S")]
    pub seconds: Option<u32>,
    /// Seconds of the trace replayed in one second
    #[arg(long, value_name = "X", default_value_t = 5.0, value_parser = parse_speed)]
    pub speed: f64,
    /// Random seed: decides which roadside unit is killed and when, and which vehicles park
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
    /// Kill and stall no roadside unit, and cut no link
    #[arg(long)]
    pub calm: bool,
    /// Longest wait for pending messages when the traffic ends, in seconds
    #[arg(long, value_name = "S", default_value_t = 120)]
    pub drain: u64,
    /// Also send the rows of the windowed rule to the topic verge-demo of this Kafka server
    #[arg(long, value_name = "HOST:PORT")]
    pub kafka: Option<String>,
    /// Print the dashboard's address and keep the vehicles driving until interrupted; no report
    #[arg(long, conflicts_with = "json")]
    pub watch: bool,
    /// Report as JSON on standard output
    #[arg(long)]
    pub json: bool,
    /// Keep the nodes' data and logs, and say where they are
    #[arg(long)]
    pub keep: bool,
    /// What the nodes log, as their log.level
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    pub log: String,
}

impl DemoArgs {
    /// The trace and the list of roadside units. Those that are built in are written into `dir`.
    pub(super) fn files(&self, dir: &Path) -> Result<[PathBuf; 2], String> {
        let one = |named: &Option<PathBuf>, (name, content): (&str, &[u8])| {
            let Some(path) = named else {
                let path = dir.join(name);
                std::fs::write(&path, content)
                    .map_err(|error| format!("{}: {error}", path.display()))?;
                return Ok::<_, String>(path);
            };
            Ok(path.clone())
        };
        if self.trace.is_none() {
            one(&None, BUILT_IN[2])?;
        }
        Ok([one(&self.trace, BUILT_IN[0])?, one(&self.rsus, BUILT_IN[1])?])
    }

    /// The list of incidents for the trace in this file, if there is one.
    pub(super) fn incidents_path(&self, trace: &Path) -> Option<PathBuf> {
        self.incidents.clone().or_else(|| {
            let name =
                trace.file_name()?.to_str()?.trim_end_matches(".gz").trim_end_matches(".csv");
            Some(trace.with_file_name(format!("{name}-incidents.csv")))
                .filter(|path| path.is_file())
        })
    }

    /// The trace's name in the report.
    pub(super) fn trace_name(&self) -> String {
        self.trace.as_ref().map_or(format!("{TRACES}/{TRACE}"), |path| path.display().to_string())
    }

    /// The last millisecond of the trace to replay.
    #[must_use]
    pub(crate) fn until_ms(&self) -> u32 {
        self.seconds.map_or(u32::MAX, |seconds| seconds.saturating_mul(1000).saturating_sub(1))
    }

    /// Longest wait for pending messages.
    #[must_use]
    pub fn drain(&self) -> Duration {
        Duration::from_secs(self.drain)
    }
}

fn parse_speed(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(speed) if (0.1..=100.0).contains(&speed) => Ok(speed),
        Ok(_) | Err(_) => Err("a speed is a number from 0.1 to 100".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Command {
        #[command(flatten)]
        demo: DemoArgs,
    }

    #[test]
    fn defaults_are_those_of_the_main_job() {
        let args = Command::parse_from(["demo"]).demo;
        assert_eq!((args.speed, args.seed, args.until_ms()), (5.0, 1, u32::MAX));
        let args = Command::parse_from(["demo", "--seconds", "60", "--trace", "x"]).demo;
        assert_eq!(args.until_ms(), 59_999);
        assert_eq!(args.trace, Some("x".into()));
    }

    #[test]
    fn a_speed_that_is_none_is_refused() {
        for speed in ["0", "-1", "NaN", "fast", "1000"] {
            assert!(Command::try_parse_from(["demo", "--speed", speed]).is_err(), "{speed}");
        }
    }
}
