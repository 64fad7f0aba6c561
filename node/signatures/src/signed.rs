//! `SignedData` of IEEE 1609.2, as ETSI TS 103 097, 5.2 restricts it.

use verge_model::LatLon;
use verge_v2x::{ITS_EPOCH_MS, Signer};

use crate::certificate::Certificate;
use crate::curve::Element;
use crate::oer::Reader;
use crate::region::location;

/// Most bytes behind the signature: the check sequence of a frame.
const TRAILER_BYTES_MAX: usize = 4;

#[derive(Debug)]
pub(crate) enum Signatory<'a> {
    Digest(Signer),
    Certificate(Box<Certificate<'a>>),
}

#[derive(Debug)]
pub(crate) struct Signed<'a> {
    /// `tbsData`.
    pub(crate) data: &'a [u8],
    pub(crate) application: u64,
    /// In milliseconds since 1970.
    pub(crate) generated: u64,
    pub(crate) expires: Option<u64>,
    pub(crate) location: Option<LatLon>,
    pub(crate) signatory: Signatory<'a>,
    pub(crate) signature: Element<'a>,
}

impl<'a> Signed<'a> {
    pub(crate) fn read(bytes: &'a [u8]) -> Option<Self> {
        let reader = &mut Reader(bytes);
        let (hash, start) = (reader.byte()?, *reader);
        // The payload is unsecured data of version 3.
        reader.array().filter(|it| *it == [0x40, 3, 0x80])?;
        reader.sized()?;
        let [extended, true, has_expiry, has_location, false, false, has_key] =
            reader.preamble()?
        else {
            return None;
        };
        let time = |it: &mut Reader<'_>| Some(ITS_EPOCH_MS + it.fixed(8)? / 1_000);
        let (application, generated) = (reader.integer()?, time(reader)?);
        let expires = reader.optional(has_expiry, time)?;
        let location = reader.optional(has_location, |it| location(&mut Reader(it.take(10)?)))?;
        reader.optional(has_key, |it| match (it.choice()?, it.byte()?) {
            (0, _) => Element::key(it).map(drop),
            _ => it.take(16).map(drop),
        })?;
        reader.optional(extended, Reader::extensions)?;
        let data = reader.since(start);
        let signatory = match reader.choice()? {
            0 => Signatory::Digest(reader.array()?),
            1 => Signatory::Certificate(Box::new(
                reader.list(Certificate::read)?.into_iter().next()?,
            )),
            _ => return None,
        };
        let signature =
            Element::signature(reader).filter(|it| hash == u8::from(it.curve.is_wide()))?;
        let this = Self { data, application, generated, expires, location, signatory, signature };
        (reader.0.len() <= TRAILER_BYTES_MAX).then_some(this)
    }
}
