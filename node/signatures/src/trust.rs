//! The roots and authorities that an operator names.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use verge_v2x::Signer;

use crate::certificate::{Certificate, Trusted, id_of};
use crate::oer::Reader;

/// Why a file is not used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TrustError {
    /// It holds something else.
    #[error(
        "expected one explicit certificate of IEEE 1609.2 in OER: binary, hexadecimal or base64"
    )]
    Unreadable,
    /// It is that of a station or of an enrolment authority.
    #[error("the certificate may not issue authorisation tickets")]
    NoAuthority,
    /// Its signature or its key is invalid.
    #[error("the certificate's signature or key is invalid")]
    Invalid,
    /// It is no root, though self-signed.
    #[error("the certificate is self-signed, so it can only be a root")]
    SelfSigned,
    /// Its chain leads to no root.
    #[error("its issuer {} is no root, and no authority before it", hex::encode(.0))]
    UnknownIssuer(Signer),
}

/// The certificates that may issue those of stations.
#[derive(Debug, Default)]
pub struct Trust(BTreeMap<Signer, Trusted>);

impl Trust {
    /// Trusts the certificate in a file.
    ///
    /// # Errors
    /// It is no valid certificate of an authority.
    pub fn add_root(&mut self, file: &[u8]) -> Result<(), TrustError> {
        self.insert(read(&decoded(file))?.into_root())
    }

    /// Trusts the certificate in a file within the limits of its issuer.
    ///
    /// # Errors
    /// As [`Self::add_root`], or its issuer has not been added.
    pub fn add_authority(&mut self, file: &[u8]) -> Result<(), TrustError> {
        let bytes = decoded(file);
        let certificate = read(&bytes)?;
        let issuer = certificate.issuer.ok_or(TrustError::SelfSigned)?;
        self.insert(
            certificate.under(self.0.get(&issuer).ok_or(TrustError::UnknownIssuer(issuer))?),
        )
    }

    /// The id of each certificate, and when its chain expires, in milliseconds since 1970.
    pub fn expiries(&self) -> impl Iterator<Item = (Signer, u64)> {
        self.0.iter().map(|(id, it)| (*id, it.validity.end))
    }

    /// Whether another trusts a station as these do.
    pub(crate) fn agrees_on(&self, station: &Trusted, other: &Self) -> bool {
        let issuers = station.issuer.and_then(|id| self.0.get(&id).zip(other.0.get(&id)));
        issuers.is_some_and(|(own, same)| same.has_chain_of(own))
    }

    /// The certificate of a station, if one of these has issued it.
    pub(crate) fn admit(&self, certificate: Certificate<'_>) -> Option<Trusted> {
        let issuer = self.0.get(&certificate.issuer?).filter(|_| !certificate.is_authority())?;
        certificate.under(issuer)
    }

    fn insert(&mut self, trusted: Option<Trusted>) -> Result<(), TrustError> {
        let trusted = trusted.ok_or(TrustError::Invalid)?;
        self.0.insert(id_of(&trusted.hash), trusted);
        Ok(())
    }
}

fn read(bytes: &[u8]) -> Result<Certificate<'_>, TrustError> {
    let mut reader = Reader(bytes);
    let certificate = Certificate::read(&mut reader).filter(|_| reader.0.trim_ascii().is_empty());
    Some(certificate.ok_or(TrustError::Unreadable)?)
        .filter(Certificate::is_authority)
        .ok_or(TrustError::NoAuthority)
}

/// The bytes that a text stands for. Without its zeros and its byte order mark, UTF-16 is ASCII too.
fn decoded(file: &[u8]) -> Vec<u8> {
    if file.starts_with(&[0x80]) {
        return file.to_vec();
    }
    let lines = file.split(|it| b"\r\n".contains(it)).filter(|line| !line.contains(&b'-'));
    let text = Vec::from_iter(lines.flatten().copied().filter(u8::is_ascii_graphic));
    hex::decode(&text).or_else(|_| BASE64.decode(&text)).unwrap_or_default()
}
