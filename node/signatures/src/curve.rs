//! Public keys and ECDSA signatures, on the curves of ETSI TS 103 097.

use bp256::BrainpoolP256r1;
use bp384::BrainpoolP384r1;
use ecdsa::elliptic_curve::PublicKey;
use ecdsa::elliptic_curve::sec1::ToSec1Point as _;
use ecdsa::hazmat::verify_prehashed;
use ring::digest::{self, Digest, digest};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, EcdsaVerificationAlgorithm, UnparsedPublicKey,
};

use crate::oer::Reader;

/// In the order of the alternatives of `PublicVerificationKey` and `Signature`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Curve {
    NistP256,
    BrainpoolP256,
    BrainpoolP384,
    NistP384,
}

impl Curve {
    pub(crate) fn is_wide(self) -> bool {
        matches!(self, Self::BrainpoolP384 | Self::NistP384)
    }

    pub(crate) fn hash(self, data: &[u8]) -> Digest {
        digest(if self.is_wide() { &digest::SHA384 } else { &digest::SHA256 }, data)
    }
}

/// A public key, or a signature: a point, followed by `s`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Element<'a> {
    pub(crate) curve: Curve,
    /// The point's alternative in canonical form (IEEE 1609.2, 6.1.2): compressed, or for a signature only x.
    form: u8,
    x: &'a [u8],
    s: &'a [u8],
}

impl<'a> Element<'a> {
    pub(crate) fn key(reader: &mut Reader<'a>) -> Option<Self> {
        Self::read(reader, false)
    }

    pub(crate) fn signature(reader: &mut Reader<'a>) -> Option<Self> {
        Self::read(reader, true).map(|it| Self { form: 0, ..it })
    }

    fn read(reader: &mut Reader<'a>, has_s: bool) -> Option<Self> {
        let curves = [Curve::NistP256, Curve::BrainpoolP256, Curve::BrainpoolP384, Curve::NistP384];
        let curve = *curves.get(usize::from(reader.choice()?))?;
        // The wide curves are extensions, which have a length.
        let (reader, size) =
            if curve.is_wide() { (&mut Reader(reader.sized()?), 48) } else { (reader, 32) };
        let (form, x) = (reader.choice()?, reader.take(size)?);
        let form = match form {
            0 | 2 | 3 => form,
            4 => 2 + reader.take(size)?.last()? % 2,
            _ => return None,
        };
        Some(Self { curve, form, x, s: reader.take(if has_s { size } else { 0 })? })
    }

    pub(crate) fn write_canonical(&self, out: &mut Vec<u8>) {
        out.push(0x80 | self.curve as u8);
        out.extend(self.curve.is_wide().then_some((1 + self.x.len() + self.s.len()) as u8));
        out.push(0x80 | self.form);
        out.extend(self.x.iter().chain(self.s));
    }
}

/// A public key that is on its curve. `ring` verifies faster, but has only NIST's curves.
#[derive(Debug)]
pub(crate) enum Key {
    Nist(&'static EcdsaVerificationAlgorithm, Vec<u8>),
    BrainpoolP256(PublicKey<BrainpoolP256r1>),
    BrainpoolP384(PublicKey<BrainpoolP384r1>),
}

impl Key {
    pub(crate) fn of(key: &Element<'_>) -> Option<Self> {
        let sec1 = [&[key.form], key.x].concat();
        Some(match key.curve {
            Curve::NistP256 => {
                let point = p256::PublicKey::from_sec1_bytes(&sec1).ok()?.to_sec1_point(false);
                Self::Nist(&ECDSA_P256_SHA256_FIXED, point.as_bytes().into())
            }
            Curve::NistP384 => {
                let point = p384::PublicKey::from_sec1_bytes(&sec1).ok()?.to_sec1_point(false);
                Self::Nist(&ECDSA_P384_SHA384_FIXED, point.as_bytes().into())
            }
            Curve::BrainpoolP256 => Self::BrainpoolP256(PublicKey::from_sec1_bytes(&sec1).ok()?),
            Curve::BrainpoolP384 => Self::BrainpoolP384(PublicKey::from_sec1_bytes(&sec1).ok()?),
        })
    }

    /// IEEE 1609.2, 5.3.1: what is signed is the hash of the data, and that of the signer's certificate.
    pub(crate) fn verifies(&self, data: &[u8], signer: &Digest, signature: &Element<'_>) -> bool {
        let Element { curve, x, s, .. } = *signature;
        let (input, signature) =
            ([curve.hash(data).as_ref(), signer.as_ref()].concat(), [x, s].concat());
        match self {
            Self::Nist(algorithm, point) => {
                UnparsedPublicKey::new(*algorithm, point).verify(&input, &signature).is_ok()
            }
            Self::BrainpoolP256(key) => ecdsa::Signature::<BrainpoolP256r1>::from_slice(&signature)
                .and_then(|it| {
                    verify_prehashed(&key.to_projective(), curve.hash(&input).as_ref(), &it)
                })
                .is_ok(),
            Self::BrainpoolP384(key) => ecdsa::Signature::<BrainpoolP384r1>::from_slice(&signature)
                .and_then(|it| {
                    verify_prehashed(&key.to_projective(), curve.hash(&input).as_ref(), &it)
                })
                .is_ok(),
        }
    }
}
