//! `verge-cloud erase`. Internal.

use std::fmt::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use clap::builder::NonEmptyStringValueParser;
use verge_lake::lake::Lake;
use verge_lake::upkeep::erase::{Erased, Extent, Gone, Outcome, Subject, erase};
use verge_runtime::command::{Failure, environment, print_ignoring_closed_pipe};

use crate::cli::default_lake;

/// Remove one vehicle from every table of a lake, with its dead letters and old files
///
/// Works beside a running verge-cloud. Prints a line for each table, and when the vehicle's bytes
/// are gone. A row is the vehicle's if its column client_id or clientid says so. A row without
/// such a column is the vehicle's if it has the ClientId as a value or a topic level.
#[derive(Debug, clap::Parser)]
#[command(name = "erase")]
pub struct EraseArgs {
    /// The vehicle's ClientId
    #[arg(long, value_name = "ID", allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
    client_id: String,
    /// Directory of the tables, or s3://bucket/prefix
    #[arg(long, value_name = "DIR")]
    lake: Option<String>,
    /// The vehicle's realm, if several have this ClientId; '' for none
    #[arg(long, value_name = "NAME")]
    realm: Option<String>,
    /// A column of rules' rows that says which vehicle a row is about; repeatable
    #[arg(long, value_name = "NAME")]
    column: Vec<String>,
    /// Also erase the rows of others that have the ClientId as a value or a topic level
    #[arg(long)]
    mentions: bool,
    /// Leave old files and log entries to upkeep, for time travel and streaming readers
    #[arg(long)]
    keep_history: bool,
    /// Count the rows, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl EraseArgs {
    /// Erases, and prints the outcome.
    ///
    /// # Errors
    /// A table may still have rows of the vehicle.
    pub async fn run(self) -> Result<(), Failure> {
        let lake = match self.lake {
            Some(lake) => lake,
            None => default_lake(environment()).map_err(Failure::setup)?,
        };
        let lake: Lake = lake.parse().map_err(Failure::setup)?;
        let subject = Subject {
            client_id: self.client_id,
            realm: self.realm,
            columns: self.column,
            with_mentions: self.mentions,
        };
        let extent = match (self.dry_run, self.keep_history) {
            (true, _) => Extent::Count,
            (false, true) => Extent::Rows,
            (false, false) => Extent::History,
        };
        let outcomes = erase(lake, &subject, extent).await.map_err(Failure::setup)?;
        print_ignoring_closed_pipe(&report(&outcomes, extent));
        match outcomes.iter().filter(|it| it.erased.is_err()).count() {
            0 => Ok(()),
            count => Err(Failure::failed(format!(
                "{count} of {} tables may still have rows of the vehicle",
                outcomes.len()
            ))),
        }
    }
}

fn report(outcomes: &[Outcome], extent: Extent) -> String {
    let mut text = String::new();
    let mut gone = Some(Gone::Now);
    for Outcome { table, erased } in outcomes {
        let said = match erased {
            Ok(Some(erased)) => {
                gone = gone.map(|it| it.max(erased.gone));
                summary(erased, extent)
            }
            Ok(None) => "not a table of verge-cloud, left alone".to_owned(),
            Err(error) => {
                gone = None;
                format!("failed: {error}")
            }
        };
        let _ = writeln!(text, "{}: {said}", table.escape_debug());
    }
    let _ = match gone {
        _ if extent == Extent::Count => writeln!(text, "Nothing was changed."),
        None => Ok(()),
        Some(Gone::Now) => writeln!(text, "Its bytes are gone from the lake now."),
        Some(Gone::By(time)) => {
            let time =
                humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time.0));
            writeln!(text, "Its bytes are gone from the lake by {time}, if verge-cloud runs.")
        }
        Some(Gone::Never) => writeln!(
            text,
            "Some of its bytes stay: a table's properties forbid trimming its log, or its directory \
             has Parquet files that never were the table's."
        ),
    };
    text
}

fn summary(erased: &Erased, extent: Extent) -> String {
    let Erased { rows, mentions, old_files, .. } = erased;
    let verb = if extent == Extent::Count { "found" } else { "erased" };
    let mut text = format!("{rows} rows {verb}, {old_files} old files had some");
    if *mentions > 0 {
        let _ = write!(text, "; {mentions} rows of others name it, and stay without --mentions");
    }
    text
}
