//! `verge ctl warnings`

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use verge_config::text::Span;
use verge_model::LatLon;
use verge_runtime::command::Failure;

use super::api::{Api, escaped};
use super::ctl::{Columns, cell};

const COLUMNS: Columns = &[
    ("ID", "id"),
    ("STATION", "station_id"),
    ("SEQUENCE", "sequence_number"),
    ("CAUSE", "cause"),
    ("LAT", "lat"),
    ("LON", "lon"),
    ("RADIUS", "radius_m"),
    ("UNTIL", "valid_until"),
    ("NODE", "node"),
    ("TOPIC", "topic"),
];

const SITE_COLUMNS: Columns = &[
    ("TYPE", "type"),
    ("LAT", "lat"),
    ("LON", "lon"),
    ("UNTIL", "valid_until"),
    ("REALM", "realm"),
    ("USER", "username"),
    ("NODE", "node"),
    ("TOPIC", "topic"),
];

/// Options of `verge ctl warnings`.
#[derive(Debug, Args)]
pub(super) struct WarningsArgs {
    /// List those of all mesh nodes that respond
    #[arg(long)]
    mesh: bool,
    #[command(subcommand)]
    change: Option<Change>,
}

#[derive(Debug, Subcommand)]
enum Change {
    /// Publish a DENM
    Raise(Raise),
    /// List the intersections and road signs that this node keeps
    Sites,
    /// End a warning, whoever has raised it
    Withdraw {
        /// Its id in the list
        id: String,
    },
}

#[derive(Debug, Args)]
struct Raise {
    /// The DENM's topic, with any mountpoint
    topic: String,
    /// The event's position in degrees
    #[arg(long, value_name = "LAT,LON", allow_hyphen_values = true)]
    position: LatLon,
    /// ETSI's cause code, such as 1 for traffic, 2 for an accident or 3 for roadworks
    #[arg(long, value_name = "CODE")]
    cause: u8,
    /// ETSI's sub-cause code
    #[arg(long, value_name = "CODE")]
    sub_cause: Option<u8>,
    /// Relevance distance, rounded up to one of ETSI's [default: v2x.relevance_default_m]
    #[arg(long, value_name = "METRES")]
    radius: Option<u32>,
    /// How long it lasts, up to 24h [default: 10m]
    #[arg(long, value_name = "DURATION")]
    validity: Option<Span>,
    /// With --sequence, the action id of a warning to update [default: random]
    #[arg(long, value_name = "ID", requires = "sequence")]
    station: Option<u32>,
    /// The sequence number [default: random]
    #[arg(long, value_name = "N", requires = "station")]
    sequence: Option<u16>,
    /// The realm that an authentication link names
    #[arg(long, value_name = "NAME")]
    realm: Option<String>,
    /// its-client's JSON, or UPER
    #[arg(long, default_value = "json", value_parser = ["json", "uper"])]
    format: String,
}

pub(super) fn ctl(api: &Api, args: &WarningsArgs, page: &str) -> Result<(Value, Columns), Failure> {
    const PATH: &str = "/api/v1/warnings";
    Ok(match &args.change {
        None => {
            let scope = if args.mesh { "&scope=mesh" } else { "" };
            let list = api.call(Method::GET, &format!("{PATH}{page}{scope}"), None)?;
            for node in list["unanswered"].as_array().into_iter().flatten() {
                eprintln!(
                    "verge: no answer from {}: {}",
                    cell(&node["node_id"]),
                    cell(&node["reason"])
                );
            }
            (list, COLUMNS)
        }
        Some(Change::Sites) => {
            (api.call(Method::GET, &format!("/api/v1/sites{page}"), None)?, SITE_COLUMNS)
        }
        Some(Change::Withdraw { id }) => {
            (api.call(Method::DELETE, &format!("{PATH}/{}", escaped(id)), None)?, &[])
        }
        Some(Change::Raise(it)) => {
            let body = json!({
                "topic": it.topic, "lat": it.position.lat, "lon": it.position.lon,
                "cause": it.cause, "sub_cause": it.sub_cause, "radius_m": it.radius,
                "validity_secs": it.validity.map(|it| it.0.as_secs()),
                "station_id": it.station, "sequence_number": it.sequence,
                "realm": it.realm, "format": it.format,
            });
            (api.call(Method::POST, PATH, Some(&body))?, &[])
        }
    })
}
