//! Splits a file into PEM sections (RFC 7468) or DER objects.
//!
//! The PEM parser of `rustls-pki-types` is not used: it rejects indentation and encryption headers,
//! and skips the sections that tell what a wrong file is.

use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use super::asn1::{self, CONTEXT_0, Element, Kind, SEQUENCE};
use super::printable;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// Most sections that are read of one file. A system's bundle of authorities has about 150.
const SECTIONS_MAX: usize = 100_000;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// One object of a file. It has no `Debug`, since it may be a key.
pub(super) struct Section {
    pub(super) kind: Kind,
    pub(super) der: Vec<u8>,
}

impl Section {
    fn damaged(label: &str, detail: String) -> Self {
        Self { kind: Kind::Damaged { label: printable(label), detail }, der: Vec::new() }
    }

    fn other(label: &str) -> Self {
        Self { kind: Kind::Other(printable(label)), der: Vec::new() }
    }
}

/// Whether a file has only white space and byte order marks.
pub(super) fn is_blank(bytes: &[u8]) -> bool {
    let is_mark = |byte: u8| matches!(byte, 0 | 0xEF | 0xBB | 0xBF | 0xFE | 0xFF);
    bytes.iter().all(|byte| byte.is_ascii_whitespace() || is_mark(*byte))
}

/// The objects of a file, in its order.
pub(super) fn parse(bytes: &[u8]) -> Vec<Section> {
    if let Some(objects) = der_objects(bytes) {
        return objects;
    }
    // PEM is ASCII, so removing NUL bytes decodes UTF-16. Unlike decoding by the byte order mark,
    // this also reads files of different encodings that were concatenated.
    let ascii: Vec<u8> =
        bytes.iter().copied().filter(|byte| *byte != 0 && byte.is_ascii()).collect();
    // JSON and environment variables escape line ends. CR keeps the line numbers right.
    let text = String::from_utf8_lossy(&ascii).replace("\\r", "\r").replace("\\n", "\r");
    if text.contains(BEGIN) {
        return pem_sections(&text);
    }
    if matches!(bytes, [SEQUENCE, 0x80..=0x84, ..]) {
        let detail = "it begins as DER but is truncated or of an unknown type".to_owned();
        return vec![Section::damaged("", detail)];
    }
    // Some consoles show the base64 text without its BEGIN and END lines.
    decode(&text).and_then(|der| der_objects(&der)).unwrap_or_default()
}

/// The objects of a file that is one or more known DER objects and nothing else.
fn der_objects(mut bytes: &[u8]) -> Option<Vec<Section>> {
    let mut objects = Vec::new();
    while !is_blank(bytes) {
        if objects.len() == SECTIONS_MAX {
            return Some(vec![too_many()]);
        }
        let (object, rest) = Element::split(bytes)?;
        objects.push(Section { kind: Kind::of(object.raw)?, der: object.raw.to_vec() });
        bytes = rest;
    }
    Some(objects)
}

fn pem_sections(text: &str) -> Vec<Section> {
    let mut sections = Vec::new();
    let mut pieces = text.split(BEGIN);
    let mut before = pieces.next().unwrap_or_default();
    let mut line = 1;
    for piece in pieces {
        if sections.len() == SECTIONS_MAX {
            return vec![too_many()];
        }
        line += before.matches('\n').count();
        if begins_section(before) {
            sections.push(pem_section(piece, line));
        }
        before = piece;
    }
    sections
}

/// Whether a BEGIN marker after this text starts a section, unlike one in a comment or prose.
fn begins_section(before: &str) -> bool {
    let line = before.rsplit(['\n', '\r']).next().unwrap_or_default();
    let line = line.trim_end_matches(|c: char| c.is_whitespace() || c == '"' || c == '\'');
    // Files without a final line end were concatenated, or all line ends were lost.
    line.is_empty() || (line.contains(END) && line.ends_with(DASHES))
}

/// Decodes the text between one BEGIN marker and the next.
fn pem_section(piece: &str, line: usize) -> Section {
    let label = piece.split(['-', '\n', '\r']).next().unwrap_or_default().trim();
    let damaged = |what: &str| {
        Section::damaged(label, format!("the {} at line {line} {what}", printable(label)))
    };
    let Some((body, _)) = piece.split_once(DASHES).and_then(|(_, rest)| rest.split_once(END))
    else {
        return damaged("has no END line; was the file cut off?");
    };
    let is_foreign = ["OPENSSH ", "PGP ", "DSA ", "TSS2 "].iter().any(|it| label.starts_with(it));
    if is_foreign || label.ends_with("PARAMETERS") {
        return Section::other(label);
    }
    let (headers, data): (Vec<&str>, Vec<&str>) =
        body.split(['\n', '\r']).partition(|line| line.contains(':'));
    let Some(mut der) = decode(&data.concat()) else { return damaged("is not valid base64") };
    if let Some(info) = headers.iter().find_map(|line| line.trim().strip_prefix("DEK-Info:")) {
        return Section { kind: Kind::EncryptedLegacy(printable(info.trim())), der };
    }
    if label == "TRUSTED CERTIFICATE" {
        // OpenSSL appends trust settings; `[0]` lists the uses that are rejected.
        let Some((cert, settings)) = Element::split(&der) else { return damaged("is incomplete") };
        if asn1::fields(settings).iter().any(|field| field.tag == CONTEXT_0) {
            return Section::other(label);
        }
        let length = cert.raw.len();
        der.truncate(length);
    }
    match Kind::of(&der) {
        Some(kind) => Section { kind, der },
        None => damaged("is incomplete or altered"),
    }
}

fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text.split_whitespace().collect::<String>()).ok()
}

fn too_many() -> Section {
    Section::damaged("", format!("it has more than {SECTIONS_MAX} sections"))
}
