//! Reads traffic traces and lists of roadside units.
//!
//! A trace is a CSV of `t,vehicle,lat,lon,speed,heading` ordered by `t`; a list of roadside units
//! is a CSV of `id,lat,lon`. Both may be gzipped, and are read as spreadsheets save them.

pub mod attach;
mod incidents;
mod sites;
mod table;
mod text;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use verge_model::{LatLon, NodeId};

pub use self::incidents::{Incident, load_incidents};
pub use self::sites::load_sites;
use self::table::{Candidate, Head, Table, shown};

/// Most vehicles of one trace: each is a client with a socket of its own.
pub const VEHICLES_MAX: usize = 100_000;
/// Most rows of one trace; about 2 GB of memory.
pub const ROWS_MAX: usize = 50_000_000;
/// Most roadside units of one list: each is a process on this machine.
pub const RSUS_MAX: usize = 250;

/// Names of the latitude and longitude columns.
const LAT: &[&str] = &["lat", "latitude"];
const LON: &[&str] = &["lon", "longitude", "lng", "long"];

/// The columns of a trace, each with its names.
const COLUMNS: [&[&str]; 6] = [&["t"], &["vehicle"], LAT, LON, &["speed"], &["heading"]];

/// The message for a row that is wider than the header.
const EXTRA_CELLS: &str = "the row has more cells than the header: if its numbers have decimal \
                           commas, quote them or separate the columns with semicolons";

/// Where a vehicle is at one moment.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Row {
    /// Milliseconds since the start of the trace.
    pub at_ms: u32,
    /// The front bumper.
    pub position: LatLon,
    /// Metres a second.
    pub speed: f32,
    /// Degrees clockwise from north.
    pub heading: f32,
}

/// A vehicle and its way: at least one row, ordered by time.
#[derive(Debug, Clone, PartialEq)]
pub struct Track {
    /// Its name, also its MQTT Client Identifier.
    pub vehicle: String,
    /// Where it is when.
    pub rows: Vec<Row>,
}

/// A traffic trace.
#[derive(Debug, Clone, PartialEq)]
pub struct Trace {
    /// Vehicles in the order in which they first appear.
    pub tracks: Vec<Track>,
}

/// A roadside unit of a list.
#[derive(Debug, Clone, PartialEq)]
pub struct Site {
    /// Its name.
    pub id: NodeId,
    /// Where it stands.
    pub position: LatLon,
}

/// A file could not be used; names it, and the line if there is one.
#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    /// The file cannot be opened or read.
    #[error("{}: cannot be read: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// A line is not what the file's columns promise.
    #[error("{}: line {line}: {detail}", path.display())]
    Line {
        /// The file.
        path: PathBuf,
        /// Line, from 1.
        line: u64,
        /// What is wrong with it.
        detail: String,
    },
    /// The file holds nothing, or too much.
    #[error("{}: {detail}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        detail: String,
    },
}

impl Trace {
    /// Reads a trace: rows up to `until_ms`, of the first `vehicles_max` vehicles.
    ///
    /// # Errors
    /// The file cannot be read, or a line is wrong.
    pub fn load(path: &Path, vehicles_max: usize, until_ms: u32) -> Result<Self, TraceError> {
        let content = |detail: String| TraceError::Content { path: path.to_owned(), detail };
        let head = Head::open(path)?;
        let candidates = head.candidates();
        let (header, columns) = find_header(&candidates).map_err(content)?;
        let mut table = head.table(header);
        table.advance()?;
        let width = table.width();
        let mut tracks: Vec<Track> = Vec::new();
        let mut index: BTreeMap<String, usize> = BTreeMap::new();
        let mut rows = 0;
        let (mut previous_ms, vehicles_max) = (0, vehicles_max.min(VEHICLES_MAX));
        while table.advance()? {
            if table.has_cells_from(width) {
                return Err(table.error(EXTRA_CELLS.to_owned()));
            }
            let row = read_row(&table, columns).map_err(|detail| table.error(detail))?;
            let vehicle = table.cell(columns[1]);
            check_vehicle(&vehicle).map_err(|detail| table.error(detail))?;
            if row.at_ms < previous_ms {
                return Err(table.error("t decreases: sort the rows by t".to_owned()));
            }
            previous_ms = row.at_ms;
            if row.at_ms > until_ms {
                break;
            }
            let track = match index.get(&*vehicle) {
                Some(&track) => track,
                None if tracks.len() == vehicles_max => continue,
                None => {
                    index.insert(vehicle.to_string(), tracks.len());
                    tracks.push(Track { vehicle: vehicle.into_owned(), rows: Vec::new() });
                    tracks.len() - 1
                }
            };
            rows += 1;
            if rows > ROWS_MAX {
                let detail = format!("more than {ROWS_MAX} rows: replay fewer with --seconds");
                return Err(table.error(detail));
            }
            tracks[track].rows.push(row);
        }
        if tracks.is_empty() {
            return Err(content("no vehicles below the header".to_owned()));
        }
        Ok(Self { tracks })
    }

    /// The time of the last row.
    #[must_use]
    pub fn end_ms(&self) -> u32 {
        self.tracks
            .iter()
            .filter_map(|track| track.rows.last())
            .map(|row| row.at_ms)
            .max()
            .unwrap_or(0)
    }
}

/// The first line that names the most of [`COLUMNS`], and where each of them is.
fn find_header(candidates: &[Candidate]) -> Result<(&Candidate, [usize; 6]), String> {
    let missing =
        |name: &str| format!("no column '{name}'; a trace has t,vehicle,lat,lon,speed,heading");
    let unnamed = |line: &&Candidate| {
        COLUMNS.into_iter().filter(|names| line.column(names).is_none()).count()
    };
    let header = candidates.iter().min_by_key(unnamed).ok_or_else(|| missing("t"))?;
    let mut columns = [0; 6];
    for (column, names) in columns.iter_mut().zip(COLUMNS) {
        *column = header.column(names).ok_or_else(|| missing(names[0]))?;
        if header.is_repeated(*column) {
            return Err(format!("two columns are named '{}': remove one", names[0]));
        }
    }
    Ok((header, columns))
}

fn read_row(row: &Table, [t, _, lat, lon, speed, heading]: [usize; 6]) -> Result<Row, String> {
    let secs = row.number(t, "t")?;
    check_grouping(&row.cell(t), |mark| [lat, lon].iter().any(|at| row.cell(*at).contains(mark)))?;
    let at_ms = (secs * 1000.0).round();
    if !(0.0..=f64::from(u32::MAX)).contains(&at_ms) {
        return Err(format!("t {secs} is out of range: count seconds from the start of the trace"));
    }
    Ok(Row {
        at_ms: at_ms as u32,
        position: LatLon::new(row.number(lat, "lat")?, row.number(lon, "lon")?)?,
        speed: row.number(speed, "speed")? as f32,
        heading: row.number(heading, "heading")? as f32,
    })
}

/// Refuses a time such as `1,234` unless the row's position shows that its mark is the decimal
/// mark. The other columns never reach a thousand, so they are not ambiguous.
fn check_grouping(t: &str, position_has: impl Fn(char) -> bool) -> Result<(), String> {
    let Some((whole, rest)) = t.split_once(['.', ',']) else { return Ok(()) };
    let is_group = rest.len() == 3 && rest.bytes().all(|byte| byte.is_ascii_digit());
    if !is_group || !(1..=3).contains(&whole.len()) || whole.starts_with('0') {
        return Ok(());
    }
    let (mark, other) = if t.contains(',') { (',', '.') } else { ('.', ',') };
    if position_has(mark) || (mark == '.' && !position_has(other)) {
        return Ok(());
    }
    Err(format!("t '{t}' is ambiguous: write {whole}{rest} or {whole}{other}{rest}"))
}

fn check_vehicle(name: &str) -> Result<(), String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    if (1..=23).contains(&name.len()) && name.chars().all(fits) {
        return Ok(());
    }
    let rule = "1 to 23 ASCII letters, digits, '.', '_', '-'";
    Err(format!("vehicle {} cannot be a client id ({rule})", shown(name)))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const HEAD: &str = "t,vehicle,lat,lon,speed,heading\n";

    #[test]
    fn the_trace_of_the_repository_has_200_vehicles_of_300_rows() {
        let trace = Trace::load(&file("grid-200x300.csv.gz"), usize::MAX, u32::MAX).unwrap();
        assert_eq!(trace.tracks.len(), 200);
        assert!(trace.tracks.iter().all(|track| track.rows.len() == 300));
        assert_eq!(trace.end_ms(), 299_000);
        let first = &trace.tracks[0];
        assert_eq!(first.vehicle, "v0");
        assert_eq!(first.rows[0].position, LatLon { lat: 48.105433, lon: 11.510914 });
        assert_eq!((first.rows[0].speed, first.rows[0].heading), (0.0, 270.0));
    }

    #[test]
    fn vehicles_and_seconds_can_be_fewer() {
        let trace = Trace::load(&file("grid-200x300.csv.gz"), 10, 59_000).unwrap();
        assert_eq!(trace.tracks.len(), 10);
        assert!(trace.tracks.iter().all(|track| track.rows.len() == 60));
    }

    #[test]
    fn lists_with_and_without_an_edge_column_are_read() {
        assert_eq!(load_sites(&file("edges-4.csv")).unwrap().len(), 4);
        let sites = load_sites(&file("rsus-16.csv")).unwrap();
        assert_eq!(sites.len(), 16);
        assert_eq!(sites[1].id.as_str(), "rsu-01");
    }

    #[test]
    fn decimal_seconds_and_plain_text_are_read() {
        let text =
            format!("{HEAD}0,a,48.1,11.5,1,90\n0.1,a,48.1,11.5,1,90\n0.1,b,48.1,11.5,1,90\n");
        let trace = load(&text).unwrap();
        assert_eq!(trace.tracks[0].rows[1].at_ms, 100);
        assert_eq!(trace.tracks[1].vehicle, "b");
    }

    #[test]
    fn a_trace_is_read_as_spreadsheets_save_it() {
        // Longer than one chunk of the file.
        let rows: String = (1..3_000).map(|t| format!("{t}.125,a,48.105,11.5,1.5,90\n")).collect();
        let plain = format!("{HEAD}{rows}");
        let wanted = load(&plain).unwrap();
        assert_eq!(wanted.end_ms(), 2_999_125);
        let german = plain.replace(',', ";").replace('.', ",").replace('\n', "\r\n");
        for text in [
            format!("\u{feff}{german}"),
            format!("sep=;\r\nFahrten März;;\r\n;;\r\n{german};;;;;\r\n"),
            plain.replace(',', "\t").replace('\n', "\t\r"),
            plain.replace(',', " , ").replace("lat", "Latitude").replace("speed", "SPEED"),
        ] {
            assert!(load(&text).unwrap() == wanted, "{}", &text[..60]);
        }
        let utf16 = format!("\u{feff}{german}");
        let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(load(utf16).unwrap() == wanted);
    }

    #[test]
    fn what_is_wrong_is_named_with_its_line() {
        let cases = [
            ("", "no column 't'"),
            (HEAD, "no vehicles"),
            ("t,vehicle,lat,lon,speed\n", "no column 'heading'"),
            (&format!("{HEAD}0,a,98.1,11.5,1,90\n"), "line 2: latitude 98.1"),
            (&format!("{HEAD}0,a b,48.1,11.5,1,90\n"), "line 2: vehicle 'a b'"),
            (&format!("{HEAD}-1,a,48.1,11.5,1,90\n"), "line 2: t -1"),
            (&format!("{HEAD}1,a,48,11,1,90\n0,a,48,11,1,90\n"), "line 3: t decreases"),
            (&format!("{HEAD}0,a,48,11,1,90\n1,a,48\n"), "line 3"),
            (&format!("{HEAD}0,a,north,11,1,90\n"), "line 2: lat 'north' is not a number"),
            (&format!("{HEAD}0,a,48,11,NaN,90\n"), "line 2: speed 'NaN'"),
            (&format!("{HEAD}0,a,48,1,11,5,1,90\n"), "line 2: the row has more cells"),
            (&format!("{HEAD}\"1,234\",a,48.1,11,1,90\n"), "ambiguous: write 1234 or 1.234"),
            (&format!("{HEAD}1.234,a,\"48,1\",11,1,90\n"), "ambiguous: write 1234 or 1,234"),
            (&format!("Title\r\n{HEAD}\r\n,,\r\n#N/A,a,48,11,1,90"), "line 5: t '#N/A'"),
        ];
        for (text, wanted) in cases {
            let error = load(text).unwrap_err().to_string();
            assert!(error.contains(wanted), "{text:?} gives {error:?}, not {wanted:?}");
        }
    }

    fn file(name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../edge-configs/traces").join(name)
    }

    fn load(bytes: impl AsRef<[u8]>) -> Result<Trace, TraceError> {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(bytes.as_ref()).unwrap();
        Trace::load(file.path(), usize::MAX, u32::MAX)
    }
}
