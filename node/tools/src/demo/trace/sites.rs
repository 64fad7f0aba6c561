//! Reads a list of roadside units.
//!
//! Columns are found by name if the header names latitude and longitude. Otherwise the first three
//! columns are id, latitude and longitude, and the header is optional.

use std::path::Path;

use verge_model::{LatLon, NodeId};

use super::table::{Candidate, Head, Table, number, shown};
use super::{EXTRA_CELLS, LAT, LON, RSUS_MAX, Site, TraceError};

/// Names of the id column, in order of preference.
const ID: &[&str] = &["id", "rsu", "name", "node", "edge"];

/// The columns of a list.
#[derive(Clone, Copy)]
struct Columns {
    id: usize,
    lat: usize,
    lon: usize,
    has_header: bool,
}

/// Reads a list of roadside units.
///
/// # Errors
/// The file cannot be read, a line is invalid, or an id occurs twice.
pub fn load_sites(path: &Path) -> Result<Vec<Site>, TraceError> {
    let content = |detail: &str| TraceError::Content { path: path.into(), detail: detail.into() };
    let head = Head::open(path)?;
    let candidates = head.candidates();
    let find = |columns: fn(&Candidate) -> Option<Columns>| {
        candidates.iter().find_map(|first| Some((first, columns(first)?)))
    };
    let found = match find(by_name) {
        Some(found) => Some(found),
        None if candidates.iter().any(has_misplaced_name) => None,
        None => find(by_position),
    };
    let (first, columns) =
        found.ok_or_else(|| content("no roadside units: expected the columns id,lat,lon"))?;
    if columns.has_header && [columns.lat, columns.lon].iter().any(|at| first.is_repeated(*at)) {
        return Err(content("latitude and longitude need one column each, with different names"));
    }
    let mut table = head.table(first);
    if columns.has_header {
        table.advance()?;
    }
    let width = if columns.has_header { table.width() } else { columns.lon + 1 };
    let mut sites: Vec<Site> = Vec::new();
    while table.advance()? {
        let site = read_site(&table, columns, width).map_err(|detail| table.error(detail))?;
        if sites.iter().any(|earlier| earlier.id == site.id) {
            return Err(table.error(format!("duplicate id '{}'", site.id)));
        }
        if sites.len() == RSUS_MAX {
            return Err(table.error(format!("more than {RSUS_MAX} roadside units")));
        }
        sites.push(site);
    }
    if sites.is_empty() {
        return Err(content("no roadside units below the header"));
    }
    Ok(sites)
}

fn by_name(header: &Candidate) -> Option<Columns> {
    let (lat, lon) = (header.column(LAT)?, header.column(LON)?);
    let is_other = |at: &usize| ![lat, lon].contains(at) && !header.cells[*at].is_empty();
    let first_other = (0..header.cells.len()).find(is_other);
    let id = if (lat, lon) == (1, 2) { 0 } else { header.column(ID).or(first_other)? };
    Some(Columns { id, lat, lon, has_header: true })
}

/// Whether a line names latitude or longitude in a column where position would give another value.
fn has_misplaced_name(line: &Candidate) -> bool {
    let id = line.cells.iter().take_while(|cell| cell.is_empty()).count();
    line.column(LAT).is_some_and(|at| at != id + 1)
        || line.column(LON).is_some_and(|at| at != id + 2)
}

fn by_position(first: &Candidate) -> Option<Columns> {
    let id = first.cells.iter().position(|cell| !cell.is_empty())?;
    let [name, lat, lon, ..] = &first.cells[id..] else { return None };
    if name.starts_with('#') || lat.is_empty() || lon.is_empty() {
        return None;
    }
    let has_header = number(lat).is_none() && number(lon).is_none();
    Some(Columns { id, lat: id + 1, lon: id + 2, has_header })
}

fn read_site(row: &Table, columns: Columns, width: usize) -> Result<Site, String> {
    let is_fraction = |at: usize| row.cell(at).contains(['.', ',']);
    // Unquoted decimal commas split each coordinate into two whole numbers.
    if row.has_cells_from(width) && !is_fraction(columns.lat) && !is_fraction(columns.lon) {
        return Err(EXTRA_CELLS.to_owned());
    }
    let id = row.cell(columns.id);
    let id = id.parse::<NodeId>().map_err(|error| format!("id {}: {error}", shown(&id)))?;
    let position = LatLon::new(row.number(columns.lat, "lat")?, row.number(columns.lon, "lon")?)?;
    Ok(Site { id, position })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_layout_gives_the_same_units() {
        let wanted = [("a", 48.1, 11.5), ("b", -3.25, 7.0)]
            .map(|(id, lat, lon)| Site { id: id.parse().unwrap(), position: LatLon { lat, lon } });
        let files: [&[u8]; 7] = [
            b"edge,lat,lon\na,48.1,11.5,extra\nb,-3.25,7",
            b"a,48.1,11.5\nb,-3.25,7\n",
            b"a;48,1;11,5\rb;-3,25;7\r",
            b"Stra\xdfe;;\r\n;;\r\nName;Breite;L\xe4nge\r\na;48,1;11,5\r\nb;-3,25;7\r\n;;\r\n",
            b"Units, north, 2024\nedge,Longitude ,LAT,rsu\ne,11.5,48.1,a\n\ne,7,-3.25,b\n",
            b"\tid\tlat\tlon\t\n\ta\t48,1\t11,5\t\n\tb\t-3,25\t7\t\n",
            b"\"id\", \"lat\", \"lon\"\n\"a\",\"48,1\", \"11.5\"\nb, -3.25, 7e0\n",
        ];
        for file in files {
            assert_eq!(load(file).unwrap(), wanted, "{}", file.escape_ascii());
        }
    }

    #[test]
    fn what_is_invalid_or_ambiguous_is_named_with_its_line() {
        for (text, wanted) in [
            ("", "expected the columns id,lat,lon"),
            ("id,lon,height\na,11.5,3\n", "expected the columns id,lat,lon"),
            ("id,lat,lon\n", "no roadside units below"),
            ("id,lat,lon\na,48,1,11,5\n", "line 2: the row has more cells"),
            ("id;lat;lon\r\n\r\na;48.106.737;11\r\n", "line 3: lat '48.106.737' is not a number"),
            ("id,lat,lon\na,1,2\na,3,4\n", "line 3: duplicate id 'a'"),
            ("id,lat,lon,note\na,1,2,\"x\nb,3,4,y\n", "line 2: a quote is not closed"),
            ("PK\u{3}\u{4}", "save the table as CSV"),
        ] {
            let error = load(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(wanted), "{text:?} gives {error:?}, not {wanted:?}");
        }
    }

    fn load(bytes: &[u8]) -> Result<Vec<Site>, TraceError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        load_sites(file.path())
    }
}
