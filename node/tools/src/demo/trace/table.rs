//! Reads CSV as spreadsheets save it.
//!
//! The caller recognises the header among the first lines, which determines the separator and
//! skips titles and `sep=` lines. Empty rows are skipped, cells are trimmed, and a cell that is not
//! UTF-8 is read as Windows-1252.

use std::borrow::Cow;
use std::path::{Path, PathBuf};

use csv::{ByteRecord, Reader, ReaderBuilder};
use encoding_rs::WINDOWS_1252;

use super::TraceError;
use super::text::Text;

/// Separators in the order they are tried. The comma is last, since it may be a decimal mark.
const SEPARATORS: [u8; 4] = *b";\t|,";

/// Most lines searched for the header.
const HEAD_LINES_MAX: usize = 50;

/// Most characters of a value that a message shows.
const SHOWN_CHARS_MAX: usize = 40;

/// A file whose header has not been chosen yet.
pub(super) struct Head {
    path: PathBuf,
    text: Text,
}

/// One of the first lines, split at one of the separators.
pub(super) struct Candidate {
    pub(super) cells: Vec<String>,
    separator: u8,
    lines_before: u64,
    bytes_before: usize,
}

/// The rows of a file.
pub(super) struct Table {
    path: PathBuf,
    reader: Reader<Text>,
    record: ByteRecord,
    lines_before: u64,
    /// The line on which `record` starts.
    line: u64,
}

impl Head {
    pub(super) fn open(path: &Path) -> Result<Self, TraceError> {
        let text = Text::open(path)
            .map_err(|source| TraceError::Read { path: path.to_owned(), source })?;
        Ok(Self { path: path.to_owned(), text })
    }

    /// Each of the first lines with each separator, from the top.
    pub(super) fn candidates(&self) -> Vec<Candidate> {
        let mut separators = SEPARATORS.to_vec();
        if let [b's', b'e', b'p', b'=', declared, b'\n', ..] = self.text.head() {
            separators.insert(0, *declared);
        }
        let (mut candidates, mut bytes_before) = (Vec::new(), 0);
        let lines = self.text.head().split_inclusive(|byte| *byte == b'\n');
        for (lines_before, line) in (0..).zip(lines.take(HEAD_LINES_MAX)) {
            for &separator in separators.iter().filter(|separator| line.contains(separator)) {
                let mut record = ByteRecord::new();
                let read = builder(separator).from_reader(line).read_byte_record(&mut record);
                if matches!(read, Ok(true)) {
                    let cells = record.iter().map(|bytes| cell(bytes).into_owned()).collect();
                    candidates.push(Candidate { cells, separator, lines_before, bytes_before });
                }
            }
            bytes_before += line.len();
        }
        candidates
    }

    /// The table whose first row is `first`.
    pub(super) fn table(mut self, first: &Candidate) -> Table {
        self.text.skip_head(first.bytes_before);
        Table {
            path: self.path,
            reader: builder(first.separator).from_reader(self.text),
            record: ByteRecord::new(),
            lines_before: first.lines_before,
            line: first.lines_before,
        }
    }
}

impl Candidate {
    /// The column with the first of `names` that occurs, in any letter case.
    pub(super) fn column(&self, names: &[&str]) -> Option<usize> {
        let find = |name: &&str| {
            let exact = self.cells.iter().position(|cell| cell == name);
            exact.or_else(|| self.cells.iter().position(|cell| cell.eq_ignore_ascii_case(name)))
        };
        names.iter().find_map(find)
    }

    /// Whether another column has the same name as `column`.
    pub(super) fn is_repeated(&self, column: usize) -> bool {
        self.cells.iter().filter(|cell| **cell == self.cells[column]).count() > 1
    }
}

impl Table {
    /// Moves to the next row that is neither empty nor a `# ` comment. False at the end.
    pub(super) fn advance(&mut self) -> Result<bool, TraceError> {
        loop {
            self.reader.get_mut().start_row();
            self.line = self.lines_before + self.reader.position().line();
            match self.reader.read_byte_record(&mut self.record) {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(error) => return Err(self.error(error.to_string())),
            }
            // Every line ends with LF, so only an open quote carries a row to the end of the text.
            let is_unclosed = self.reader.get_ref().is_exhausted();
            // Counted back from the row's end, because the reader skips empty lines silently.
            let inner = self.record.as_slice().iter().filter(|byte| **byte == b'\n').count() as u64;
            let end = self.lines_before + self.reader.position().line();
            self.line = end.saturating_sub(inner + u64::from(!is_unclosed));
            if is_unclosed {
                return Err(self.error("a quote is not closed".to_owned()));
            }
            if self.has_cells_from(0) && !self.cell(0).starts_with("# ") {
                return Ok(true);
            }
        }
    }

    /// The number of cells in the row.
    pub(super) fn width(&self) -> usize {
        self.record.len()
    }

    /// Whether the row has text in `column` or to the right of it.
    pub(super) fn has_cells_from(&self, column: usize) -> bool {
        self.record.iter().skip(column).any(|bytes| !cell(bytes).is_empty())
    }

    /// A cell of the row; empty if the row is shorter.
    pub(super) fn cell(&self, column: usize) -> Cow<'_, str> {
        cell(self.record.get(column).unwrap_or_default())
    }

    /// The number in a cell, or a message that calls the cell `name`.
    pub(super) fn number(&self, column: usize, name: &str) -> Result<f64, String> {
        let text = self.cell(column);
        number(&text).ok_or_else(|| {
            let advice = "write it like 48.1, without a unit or thousands separators";
            format!("{name} {} is not a number: {advice}", shown(&text))
        })
    }

    /// An error at the row.
    pub(super) fn error(&self, detail: String) -> TraceError {
        TraceError::Line { path: self.path.clone(), line: self.line, detail }
    }
}

/// A finite number with a decimal point or a decimal comma.
pub(super) fn number(text: &str) -> Option<f64> {
    let parsed = text.parse::<f64>();
    let parsed = parsed.or_else(|_| text.replace(',', ".").replace('\u{2212}', "-").parse::<f64>());
    parsed.ok().filter(|number| number.is_finite())
}

/// A value for a message: quoted, shortened, and without control characters.
pub(super) fn shown(text: &str) -> String {
    let short: String = text.chars().take(SHOWN_CHARS_MAX).collect();
    format!("'{}{}'", short.escape_debug(), if short.len() < text.len() { "…" } else { "" })
}

fn builder(separator: u8) -> ReaderBuilder {
    let mut builder = ReaderBuilder::new();
    builder.has_headers(false).flexible(true).delimiter(separator);
    builder
}

fn cell(bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) => Cow::Borrowed(trim(text)),
        Err(_) => Cow::Owned(trim(&WINDOWS_1252.decode_without_bom_handling(bytes).0).to_owned()),
    }
}

/// Removes padding, and the quotes that the CSV parser leaves when a space precedes them.
fn trim(text: &str) -> &str {
    let text = text.trim();
    text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).map_or(text, str::trim)
}
