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
/// are gone. A row is the vehicle's if its username says so, or else its ClientId. A row without
/// either is the vehicle's if it has the name as a value or a topic level. Older rows that arrive
/// later stay out.
#[derive(Debug, clap::Args)]
pub struct EraseArgs {
    /// The vehicle's authenticated name, or its ClientId if it has none
    #[arg(long, visible_alias = "client-id", allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// The user name that the vehicle shares with others; --name is then its ClientId
    #[arg(long, value_name = "USER")]
    shared_login: Option<String>,
    /// Directory of the tables, or s3://bucket/prefix
    #[arg(long, value_name = "DIR")]
    lake: Option<String>,
    /// The vehicle's realm, if several have this name; '' for none
    #[arg(long, value_name = "NAME")]
    realm: Option<String>,
    /// A column of rules' rows that says which vehicle a row is about; repeatable
    #[arg(long, value_name = "NAME")]
    column: Vec<String>,
    /// Also erase the rows of others that have the name as a value or a topic level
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
            name: self.name,
            shared_login: self.shared_login,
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
            Ok(None) => "not a table of verge-cloud, neither checked nor changed".to_owned(),
            Err(error) => {
                gone = None;
                format!("failed: {error}")
            }
        };
        let _ = writeln!(text, "{}: {said}", table.escape_debug());
    }
    let has_others = outcomes.iter().any(|outcome| matches!(outcome.erased, Ok(None)));
    let place = if has_others { "the tables of verge-cloud" } else { "the lake" };
    let counts =
        outcomes.iter().filter_map(|outcome| Some(outcome.erased.as_ref().ok()?.as_ref()?.unnamed));
    let limit = match counts.sum::<u64>() {
        0 => String::new(),
        count => format!(
            " {count} other rows of rules have no username, so only ClientIds and values could tell that they are not its own."
        ),
    };
    let _ = match gone {
        _ if extent == Extent::Count => writeln!(text, "Nothing was changed."),
        None => Ok(()),
        Some(Gone::Now) => writeln!(text, "Its bytes are gone from {place} now.{limit}"),
        Some(Gone::By(time)) => {
            let time =
                humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time.0));
            writeln!(text, "Its bytes are gone from {place} by {time}, if verge-cloud runs.{limit}")
        }
        Some(Gone::Never) => writeln!(
            text,
            "Some of its bytes may stay: in rows of a shared ClientId, or since a table's properties forbid trimming its log, or its directory \
             has files with its name that never were the table's."
        ),
    };
    text
}

fn summary(erased: &Erased, extent: Extent) -> String {
    let Erased { rows, mentions, shared, old_files, .. } = erased;
    let verb = if extent == Extent::Count { "found" } else { "erased" };
    let mut text = format!("{rows} rows {verb}, {old_files} old files had some");
    if *shared > 0 {
        let _ = write!(
            text,
            "; {shared} rows without a username have a ClientId that it shares with others, and stay"
        );
    }
    if *mentions > 0 {
        let _ = write!(text, "; {mentions} rows of others name it, and stay without --mentions");
    }
    text
}
