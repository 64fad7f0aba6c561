//! Tells what an ASN.1 object is from its outline.
//!
//! A DER file has no label, and a PEM label can be wrong: Windows exports PKCS #7 bundles as
//! `CERTIFICATE`, and some tools write PKCS #8 as `RSA PRIVATE KEY`.

use std::fmt;

use x509_parser::asn1_rs::{Any, FromBer};

pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
pub(super) const SEQUENCE: u8 = 0x30;
/// `[0]`, constructed.
pub(super) const CONTEXT_0: u8 = 0xA0;

/// Most fields that are read of one element; no structure read here has more than ten.
const FIELDS_MAX: usize = 16;

/// One tag, length and value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Element<'a> {
    pub(super) tag: u8,
    /// The value.
    pub(super) content: &'a [u8],
    /// The value with its tag and length.
    pub(super) raw: &'a [u8],
}

impl<'a> Element<'a> {
    /// The first element of `bytes`, and what follows it.
    pub(super) fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let tag = *bytes.first()?;
        // PKCS #7 and PKCS #12 files may be BER.
        let (rest, any) = <Any<'a> as FromBer<'a>>::from_ber(bytes).ok()?;
        let raw = &bytes[..bytes.len() - rest.len()];
        Some((Self { tag, content: any.data, raw }, rest))
    }

    /// The elements inside this one, up to the first that cannot be parsed.
    pub(super) fn fields(self) -> Vec<Self> {
        let (mut fields, mut rest) = (Vec::new(), self.content);
        while fields.len() < FIELDS_MAX
            && let Some((field, after)) = Self::split(rest)
        {
            fields.push(field);
            rest = after;
        }
        fields
    }
}

/// The fields of the sequence that `der` is; none if it is anything else.
pub(super) fn fields(der: &[u8]) -> Vec<Element<'_>> {
    match Element::split(der) {
        Some((whole, [])) if whole.tag == SEQUENCE => whole.fields(),
        Some(_) | None => Vec::new(),
    }
}

/// Encodes one element.
pub(super) fn encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut der = vec![tag];
    let length = content.len().to_be_bytes();
    let digits: Vec<u8> = length.into_iter().skip_while(|byte| *byte == 0).collect();
    match digits[..] {
        [] => der.push(0),
        [short] if short < 0x80 => der.push(short),
        _ => {
            der.push(0x80 | digits.len() as u8);
            der.extend_from_slice(&digits);
        }
    }
    der.extend_from_slice(content);
    der
}

/// What a PEM section or a DER object is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Kind {
    Certificate,
    Crl,
    Pkcs8,
    Pkcs1,
    Sec1,
    EncryptedPkcs8,
    /// A key with a `Proc-Type: 4,ENCRYPTED` header, and the value of its `DEK-Info` header.
    EncryptedLegacy(String),
    Request,
    PublicKey,
    Pkcs7,
    Pkcs12,
    /// A PEM section that is of no use here, by its label.
    Other(String),
    /// A section that cannot be decoded. The label of a DER file is empty.
    Damaged {
        label: String,
        detail: String,
    },
}

impl Kind {
    /// The kind of one whole DER object, if it is known.
    pub(super) fn of(der: &[u8]) -> Option<Self> {
        let fields = fields(der);
        Some(match tags(&fields)[..] {
            [SEQUENCE, SEQUENCE, BIT_STRING] => return Self::of_signed(fields[0]),
            [INTEGER, SEQUENCE, OCTET_STRING, ..] => Self::Pkcs8,
            [INTEGER, OCTET_STRING, ..] => Self::Sec1,
            [INTEGER, INTEGER, _, _, _, _, _, _, INTEGER, ..] => Self::Pkcs1,
            [SEQUENCE, OCTET_STRING] => Self::EncryptedPkcs8,
            [SEQUENCE, BIT_STRING] | [INTEGER, INTEGER] => Self::PublicKey,
            [INTEGER, SEQUENCE, ..] => Self::Pkcs12,
            [OID, CONTEXT_0, ..] => Self::Pkcs7,
            _ => return None,
        })
    }

    /// Certificates, revocation lists and requests differ in the part that is signed.
    fn of_signed(signed: Element<'_>) -> Option<Self> {
        let tags = tags(&signed.fields());
        if tags.contains(&UTC_TIME) || tags.contains(&GENERALIZED_TIME) {
            return Some(Self::Crl);
        }
        match tags.len() {
            3 | 4 => Some(Self::Request),
            6.. => Some(Self::Certificate),
            _ => None,
        }
    }

    pub(super) fn is_private_key(&self) -> bool {
        matches!(
            self,
            Self::Pkcs8
                | Self::Pkcs1
                | Self::Sec1
                | Self::EncryptedPkcs8
                | Self::EncryptedLegacy(_)
        )
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Certificate => f.write_str("a certificate"),
            Self::Crl => f.write_str("a revocation list"),
            Self::Pkcs8 | Self::Pkcs1 | Self::Sec1 => f.write_str("a private key"),
            Self::EncryptedPkcs8 | Self::EncryptedLegacy(_) => {
                f.write_str("an encrypted private key")
            }
            Self::Request => f.write_str("a certificate signing request (CSR)"),
            Self::PublicKey => f.write_str("a public key"),
            Self::Pkcs7 => f.write_str("a PKCS#7 bundle (.p7b)"),
            Self::Pkcs12 => f.write_str("a PKCS#12 archive (.p12, .pfx)"),
            Self::Other(label) => write!(f, "an unsupported '{label}' section"),
            Self::Damaged { label, .. } => write!(f, "a damaged '{label}' section"),
        }
    }
}

fn tags(fields: &[Element<'_>]) -> Vec<u8> {
    fields.iter().map(|field| field.tag).collect()
}
