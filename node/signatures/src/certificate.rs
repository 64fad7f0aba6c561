//! Explicit certificates of IEEE 1609.2.

use std::ops::Range;

use ring::digest::Digest;
use verge_v2x::{ITS_EPOCH_MS, Signer};

use crate::curve::{Curve, Element, Key};
use crate::oer::Reader;
use crate::permissions::{Grant, Permission};
use crate::region::Region;

/// Largest certificate.
const BYTES_MAX: usize = 4_096;

/// A certificate as it was read.
#[derive(Debug)]
pub(crate) struct Certificate<'a> {
    /// `None` if it is self-signed.
    pub(crate) issuer: Option<Signer>,
    pub(crate) hash: Digest,
    /// In milliseconds since 1970.
    validity: Range<u64>,
    region: Option<Region>,
    permissions: Vec<Permission>,
    grants: Vec<Grant>,
    pub(crate) key: Element<'a>,
    /// `toBeSigned` in canonical form.
    signed: Vec<u8>,
    signature: Element<'a>,
}

/// A certificate whose chain leads to a root, with the limits of that whole chain.
#[derive(Debug)]
pub(crate) struct Trusted {
    pub(crate) issuer: Option<Signer>,
    pub(crate) hash: Digest,
    pub(crate) validity: Range<u64>,
    pub(crate) regions: Vec<Region>,
    pub(crate) permissions: Vec<Permission>,
    /// Of an authority: its own, and those of each above it.
    grants: Vec<Vec<Grant>>,
    curve: Curve,
    key: Key,
}

/// The `HashedId8` of a certificate's hash.
pub(crate) fn id_of(hash: &Digest) -> Signer {
    hash.as_ref().last_chunk().copied().unwrap_or_default()
}

impl<'a> Certificate<'a> {
    pub(crate) fn read(reader: &mut Reader<'a>) -> Option<Self> {
        let start = *reader;
        // It has a signature, version 3, and an explicit key.
        reader.array().filter(|it| *it == [0x80, 3, 0])?;
        let issuer = match reader.choice()? {
            0 => Some(reader.array()?),
            1 => reader.byte().map(|_| None)?,
            2 => Some(reader.sized()?.try_into().ok()?),
            _ => return None,
        };
        let (head, body) = (reader.since(start), *reader);
        let [extended, has_region, has_assurance, may_sign, may_issue, may_request, _, may_decrypt] =
            reader.preamble()?;
        skip_names(reader)?;
        let validity = validity(reader)?;
        let region = reader.optional(has_region, Region::read)?.flatten();
        reader.optional(has_assurance, Reader::byte)?;
        let permissions =
            reader.optional(may_sign, |it| it.list(Permission::read))?.unwrap_or_default();
        let grants = reader.optional(may_issue, Grant::read_all)?.unwrap_or_default();
        reader.optional(may_request, Grant::read_all)?;

        let mut signed = reader.since(body).to_vec();
        if may_decrypt {
            signed.push(reader.byte()?);
            Element::key(reader)?.write_canonical(&mut signed);
        }
        signed.push(reader.byte().filter(|choice| *choice == 0x80)?);
        let key = Element::key(reader)?;
        key.write_canonical(&mut signed);
        let extensions = *reader;
        reader.optional(extended, Reader::extensions)?;
        signed.extend(reader.since(extensions));

        let signature = Element::signature(reader).filter(|_| signed.len() <= BYTES_MAX)?;
        let mut whole = [head, &signed].concat();
        signature.write_canonical(&mut whole);
        let hash = key.curve.hash(&whole);
        Some(Self { issuer, hash, validity, region, permissions, grants, key, signed, signature })
    }

    pub(crate) fn is_authority(&self) -> bool {
        !self.grants.is_empty()
    }

    /// Trusts it as it is. `None` if its key is invalid, or it is self-signed and damaged.
    pub(crate) fn into_root(self) -> Option<Trusted> {
        let Self { issuer, hash, validity, region, permissions, grants, key, signed, signature } =
            self;
        let (curve, key, regions) = (key.curve, Key::of(&key)?, Vec::from_iter(region));
        let is_whole = issuer.is_some() || key.verifies(&signed, &curve.hash(&[]), &signature);
        is_whole.then(|| Trusted {
            issuer,
            hash,
            validity,
            regions,
            permissions,
            grants: vec![grants],
            curve,
            key,
        })
    }

    /// `None` unless `issuer` has signed it.
    pub(crate) fn under(self, issuer: &Trusted) -> Option<Trusted> {
        let is_authority = self.is_authority();
        let mut this =
            Some(self).filter(|it| issuer.has_signed(&it.signed, &it.signature))?.into_root()?;
        this.validity = this.validity.start.max(issuer.validity.start)
            ..this.validity.end.min(issuer.validity.end);
        this.regions.extend_from_slice(&issuer.regions);
        this.permissions.retain(|it| {
            issuer.grants.iter().all(|some| some.iter().any(|grant| grant.covers(it)))
        });
        if is_authority {
            this.grants.extend_from_slice(&issuer.grants);
        }
        Some(this)
    }
}

impl Trusted {
    /// Of one certificate: whether both have it as a root, or both under its issuers.
    pub(crate) fn has_chain_of(&self, other: &Self) -> bool {
        self.grants.len() == other.grants.len()
    }

    pub(crate) fn has_signed(&self, data: &[u8], signature: &Element<'_>) -> bool {
        signature.curve == self.curve && self.key.verifies(data, &self.hash, signature)
    }
}

/// Passes over `id`, `cracaId` and `crlSeries`.
fn skip_names(reader: &mut Reader<'_>) -> Option<()> {
    match reader.choice()? {
        0 => reader
            .preamble()
            .and_then(|[has_group]| reader.take(if has_group { 24 } else { 11 }))?,
        3 => &[],
        _ => reader.sized()?,
    };
    reader.take(5).map(drop)
}

fn validity(reader: &mut Reader<'_>) -> Option<Range<u64>> {
    const SECOND: u64 = 1_000_000;
    const UNITS: [u64; 7] =
        [1, 1_000, SECOND, 60 * SECOND, 3_600 * SECOND, 216_000 * SECOND, 31_556_952 * SECOND];
    let start = ITS_EPOCH_MS + reader.fixed(4)? * 1_000;
    let micros = UNITS.get(usize::from(reader.choice()?))? * reader.fixed(2)?;
    Some(start..start + micros / 1_000)
}
