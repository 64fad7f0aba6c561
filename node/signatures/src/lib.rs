//! Verifies V2X messages that are signed by ETSI TS 103 097 V1.3.1 or later. The crate does no I/O.
//!
//! The chain of a station's certificate is verified once. A cache then holds its key, for later
//! messages with the certificate or only its digest.

mod certificate;
mod curve;
mod oer;
mod permissions;
mod region;
mod signed;
#[cfg(test)]
mod tests;
mod trust;

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use lru::LruCache;
use parking_lot::{Mutex, RwLock};
use verge_model::LatLon;
use verge_v2x::{Frame, Kind, PAYLOAD_BYTES_MAX, Signer, Unverified, Verdict};

use self::certificate::{Trusted, id_of};
use self::permissions::{DENM, IVIM, MAPEM, application_of};
use self::signed::{Signatory, Signed};
pub use self::trust::{Trust, TrustError};

/// Verifies messages, on any number of threads.
#[derive(Debug)]
pub struct Verifier {
    trust: RwLock<Trust>,
    age_max: Duration,
    repeated_age_max: Duration,
    stations: Mutex<LruCache<Signer, Arc<Trusted>>>,
}

impl Verifier {
    /// A message may be `age_max` old or ahead. A DENM, MAPEM or IVIM, which stations repeat and
    /// forward, may be `repeated_age_max` old.
    #[must_use]
    pub fn new(
        trust: Trust,
        age_max: Duration,
        repeated_age_max: Duration,
        cache_max: NonZeroUsize,
    ) -> Self {
        let (trust, stations) = (trust.into(), LruCache::new(cache_max).into());
        Self { trust, age_max, repeated_age_max, stations }
    }

    /// Trusts other certificates from now on. The stations of an issuer that has lost trust are forgotten.
    pub fn set_trust(&self, next: Trust) {
        let (mut trust, mut stations) = (self.trust.write(), self.stations.lock());
        let lost = stations.iter().filter(|(_, it)| !trust.agrees_on(it, &next));
        Vec::from_iter(lost.map(|(id, _)| *id)).iter().for_each(|id| _ = stations.pop(id));
        *trust = next;
    }

    /// Verifies a payload at `now`, in milliseconds since 1970.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn verify(&self, payload: &[u8], now: u64) -> Verdict {
        let frame = Frame::of(payload).unwrap_or_default();
        let bytes = frame.secured.strip_prefix(&[3, 0x81]).ok_or(Unverified::Unsigned)?;
        let signed = (payload.len() <= PAYLOAD_BYTES_MAX).then_some(bytes).and_then(Signed::read);
        let signed = signed.ok_or(Unverified::Malformed)?;
        let is_fresh = self.is_fresh(&signed, now);
        let station = self.station(signed.signatory)?;
        if !station.has_signed(signed.data, &signed.signature) {
            return Err(Unverified::BadSignature);
        }
        if !station.validity.contains(&signed.generated) || station.validity.end <= now {
            return Err(Unverified::Expired);
        }
        if !permits(&station, (signed.application, signed.location), (payload, frame.message), now)
        {
            return Err(Unverified::NotPermitted);
        }
        if is_fresh { Ok(id_of(&station.hash)) } else { Err(Unverified::Stale) }
    }

    fn station(&self, signatory: Signatory<'_>) -> Result<Arc<Trusted>, Unverified> {
        let known = |id: &Signer| self.stations.lock().get(id).cloned();
        let certificate = match signatory {
            Signatory::Digest(id) => return known(&id).ok_or(Unverified::UnknownSigner),
            Signatory::Certificate(certificate) => *certificate,
        };
        let id = id_of(&certificate.hash);
        if let Some(station) = known(&id).filter(|it| it.hash.as_ref() == certificate.hash.as_ref())
        {
            return Ok(station);
        }
        // The lock keeps a station of an authority that has just lost trust out of the cache.
        let trust = self.trust.read();
        let station = Arc::new(trust.admit(certificate).ok_or(Unverified::Untrusted)?);
        self.stations.lock().put(id, Arc::clone(&station));
        Ok(station)
    }

    fn is_fresh(&self, signed: &Signed<'_>, now: u64) -> bool {
        let is_repeated =
            signed.generated < now && [DENM, MAPEM, IVIM].contains(&signed.application);
        let limit = if is_repeated { self.repeated_age_max } else { self.age_max };
        Duration::from_millis(now.abs_diff(signed.generated)) <= limit
            && signed.expires.is_none_or(|at| now < at)
    }
}

/// The message is decoded only if the certificate limits its cause, its provider or its region.
fn permits(
    station: &Trusted,
    (application, location): (u64, Option<LatLon>),
    (payload, message): (&[u8], &[u8]),
    now: u64,
) -> bool {
    let permission = station.permissions.iter().find(|it| it.application == application);
    let Some(permission) = permission.filter(|_| application_of(message) == Some(application))
    else {
        return false;
    };
    let provider = permission.provider();
    if !permission.limits_causes() && provider.is_none() && station.regions.is_empty() {
        return true;
    }
    // As the broker reads it. The message alone could pass for the headers of another.
    let decoded = verge_v2x::decode(payload, now).ok();
    let summary = decoded.as_ref().map(|it| it.summary);
    let allows_cause = match summary.and_then(|it| it.warning) {
        Some(warning) => warning.cause.is_none_or(|it| permission.allows_cause(it)),
        None => application != DENM,
    };
    let is_of_provider =
        provider.is_none() || provider == decoded.and_then(|it| it.site).map(|it| it.provider());
    // The region limits where the sender is (IEEE 1609.2, 5.2.3.2.2), and a CAM says that as well.
    let location = location.and_then(|it| LatLon::new(it.lat, it.lon).ok());
    let stated = summary.filter(|it| location.is_none() || it.kind == Kind::Cam);
    let mut places = location.into_iter().chain(stated.and_then(|it| it.position));
    allows_cause && is_of_provider && places.all(|at| station.regions.iter().all(|it| it.holds(at)))
}
