//! Reads the incidents of a trace: a CSV of `vehicle,t_stop,t_go,lat,lon`.

use std::path::Path;

use verge_model::LatLon;

use super::table::{Candidate, Head, Table};
use super::{LAT, LON, TraceError, VEHICLES_MAX};

const COLUMNS: [&[&str]; 5] = [&["vehicle"], &["t_stop"], &["t_go"], LAT, LON];

/// A vehicle that breaks down for a while.
#[derive(Debug, Clone, PartialEq)]
pub struct Incident {
    /// Its name.
    pub vehicle: String,
    /// When it stops, in seconds of the trace.
    pub stops_at: f64,
    /// When it moves on.
    pub goes_at: f64,
    /// Where it stands.
    pub position: LatLon,
}

/// Reads a list of incidents.
///
/// # Errors
/// The file cannot be read, or a line is invalid.
pub fn load_incidents(path: &Path) -> Result<Vec<Incident>, TraceError> {
    let head = Head::open(path)?;
    let candidates = head.candidates();
    let columns_of = |first: &Candidate| {
        COLUMNS.iter().map(|names| first.column(names)).collect::<Option<Vec<_>>>()
    };
    let (first, columns) = candidates
        .iter()
        .find_map(|first| Some((first, columns_of(first)?)))
        .ok_or_else(|| TraceError::Content {
            path: path.into(),
            detail: "expected the columns vehicle,t_stop,t_go,lat,lon".into(),
        })?;
    let (mut table, mut incidents) = (head.table(first), Vec::new());
    table.advance()?;
    while table.advance()? {
        if incidents.len() == VEHICLES_MAX {
            return Err(table.error(format!("more than {VEHICLES_MAX} incidents")));
        }
        incidents.push(read_incident(&table, &columns).map_err(|detail| table.error(detail))?);
    }
    Ok(incidents)
}

fn read_incident(table: &Table, columns: &[usize]) -> Result<Incident, String> {
    let number = |place: usize| table.number(columns[place], COLUMNS[place][0]);
    Ok(Incident {
        vehicle: table.cell(columns[0]).into_owned(),
        stops_at: number(1)?,
        goes_at: number(2)?,
        position: LatLon::new(number(3)?, number(4)?)?,
    })
}
