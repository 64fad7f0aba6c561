//! A file as a stream of lines: decompressed, without a byte order mark, UTF-16 converted to UTF-8,
//! and every line ended by LF. A trace can be larger than memory, so it is never read whole.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use encoding_rs::{Decoder, Encoding};
use flate2::bufread::MultiGzDecoder;

/// Bytes read from the file at once. The header must be within the first chunk.
const CHUNK_BYTES: usize = 64 * 1024;

/// Most bytes read for one row. This bounds the memory that an unclosed quote can take.
const ROW_BYTES_MAX: usize = 1 << 20;

/// The first two bytes of every gzip file. (RFC 1952, 2.3.1)
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The first bytes of `.xlsx` and `.ods` files, and of `.xls` files.
const WORKBOOK_MAGICS: [&[u8]; 2] = [b"PK\x03\x04", b"\xd0\xcf\x11\xe0"];

/// The stream. Bytes of a file without a byte order mark pass unchanged.
pub(super) struct Text {
    source: Box<dyn Read>,
    /// The decoder that the byte order mark selects.
    decoder: Option<Decoder>,
    chunk: Vec<u8>,
    /// How much of `chunk` has been consumed.
    at: usize,
    /// The last byte before line endings were converted.
    previous: u8,
    is_last_chunk: bool,
    /// Bytes consumed since [`start_row`](Self::start_row).
    row_bytes: usize,
    is_exhausted: bool,
}

impl Text {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let mut file = BufReader::new(File::open(path)?);
        let is_gzip = file.fill_buf()?.starts_with(&GZIP_MAGIC);
        let mut source: Box<dyn Read> =
            if is_gzip { Box::new(MultiGzDecoder::new(file)) } else { Box::new(file) };
        let first = read_chunk(&mut source)?;
        if WORKBOOK_MAGICS.iter().any(|magic| first.starts_with(magic)) {
            return Err(io::Error::other("it is a workbook or zip archive: save the table as CSV"));
        }
        let encoding = Encoding::for_bom(&first);
        let mut text = Self {
            source,
            decoder: encoding.map(|(encoding, _)| encoding.new_decoder_with_bom_removal()),
            chunk: Vec::new(),
            at: 0,
            previous: b'\n',
            is_last_chunk: false,
            row_bytes: 0,
            is_exhausted: false,
        };
        text.convert(first);
        Ok(text)
    }

    /// Skips bytes of [`head`](Self::head).
    pub(super) fn skip_head(&mut self, bytes: usize) {
        self.at = bytes;
    }

    /// Restarts the count towards the limit of a row.
    pub(super) fn start_row(&mut self) {
        self.row_bytes = 0;
    }

    /// The start of the text, until the first read.
    pub(super) fn head(&self) -> &[u8] {
        &self.chunk
    }

    /// Whether a read has reported the end of the text.
    pub(super) fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    fn convert(&mut self, mut bytes: Vec<u8>) {
        self.is_last_chunk = bytes.len() < CHUNK_BYTES;
        if let Some(decoder) = &mut self.decoder {
            let size = decoder.max_utf8_buffer_length(bytes.len()).expect("a chunk is small");
            let mut utf8 = vec![0; size];
            let (_, _, written, _) = decoder.decode_to_utf8(&bytes, &mut utf8, self.is_last_chunk);
            utf8.truncate(written);
            bytes = utf8;
        }
        self.chunk.clear();
        self.at = 0;
        for byte in bytes {
            match (self.previous, byte) {
                (b'\r', b'\n') => {}
                (_, b'\r') => self.chunk.push(b'\n'),
                _ => self.chunk.push(byte),
            }
            self.previous = byte;
        }
        if self.is_last_chunk && !matches!(self.previous, b'\n' | b'\r') {
            self.chunk.push(b'\n');
        }
    }
}

impl Read for Text {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.row_bytes > ROW_BYTES_MAX {
            let detail = format!("a row exceeds {ROW_BYTES_MAX} bytes: look for an unclosed quote");
            return Err(io::Error::other(detail));
        }
        while self.at == self.chunk.len() && !self.is_last_chunk {
            let bytes = read_chunk(&mut self.source)?;
            self.convert(bytes);
        }
        let mut rest = &self.chunk[self.at..];
        self.is_exhausted = rest.is_empty();
        let count = rest.read(out)?;
        self.at += count;
        self.row_bytes += count;
        Ok(count)
    }
}

fn read_chunk(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(CHUNK_BYTES);
    source.take(CHUNK_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}
