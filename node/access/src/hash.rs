//! The password hashes of Mosquitto and EMQX.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use md5::Md5;
use serde::{Deserialize, Serialize};
use sha1::Sha1;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};
use subtle::ConstantTimeEq;

use crate::mark::Stamp;

/// Most PBKDF2 iterations: about a second of work.
pub const ITERATIONS_MAX: u32 = 2_000_000;

/// Highest bcrypt cost: about a second of work.
const BCRYPT_COST_MAX: u32 = 14;

/// Shortest and longest PBKDF2 output, in bytes.
const DERIVED_BYTES: std::ops::RangeInclusive<usize> = 8..=256;

/// PBKDF2 iterations of the hashes that Verge makes.
const ITERATIONS_NEW: u32 = 20_000;

/// How a stored password was hashed. The names are EMQX's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Algorithm {
    /// Not hashed.
    Plain,
    /// MD5.
    Md5,
    /// SHA-1.
    Sha,
    /// SHA-224.
    Sha224,
    /// SHA-256.
    #[default]
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
    /// PBKDF2 with an HMAC.
    Pbkdf2,
    Bcrypt,
}

/// Where the salt goes, relative to the password.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SaltPosition {
    /// Before it.
    #[default]
    Prefix,
    /// After it.
    Suffix,
    /// No salt is used.
    Disable,
}

/// An algorithm and its parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Scheme {
    pub algorithm: Algorithm,
    /// For plain digests.
    pub salt_position: SaltPosition,
    /// The digest of PBKDF2.
    pub mac_fun: Algorithm,
    /// The iterations of PBKDF2.
    pub iterations: u32,
}

/// A stored password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash {
    scheme: Scheme,
    salt: Vec<u8>,
    hash: Vec<u8>,
}

impl Default for Scheme {
    fn default() -> Self {
        Self {
            algorithm: Algorithm::Sha256,
            salt_position: SaltPosition::Prefix,
            mac_fun: Algorithm::Sha256,
            iterations: 4_096,
        }
    }
}

impl PasswordHash {
    /// Hashes a new password. `salt` comes from the system's randomness.
    #[must_use]
    pub fn new(password: &[u8], salt: [u8; 16]) -> Self {
        let scheme = Scheme {
            algorithm: Algorithm::Pbkdf2,
            iterations: ITERATIONS_NEW,
            ..Scheme::default()
        };
        let mut this = Self { scheme, salt: salt.into(), hash: vec![0; 32] };
        this.hash = this.derive(password).unwrap_or_default();
        this
    }

    /// Changes with the salt or the hash.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        Stamp::of(&[&self.salt, &self.hash])
    }

    /// A hash as EMQX stores it: in hexadecimal, with a salt that is used as text.
    ///
    /// # Errors
    /// The hash does not fit the scheme.
    pub fn of_emqx(scheme: Scheme, hash: &str, salt: &str) -> Result<Self, String> {
        let hash = if matches!(scheme.algorithm, Algorithm::Plain | Algorithm::Bcrypt) {
            hash.into()
        } else {
            hex::decode(hash.trim())
                .map_err(|_| "the hash is not hexadecimal: check the algorithm")?
        };
        Self { scheme, salt: salt.into(), hash }.checked()
    }

    /// A hash from Mosquitto's password file: `$6$salt$hash`, `$7$rounds$salt$hash`, or bcrypt.
    ///
    /// # Errors
    /// It is none of these.
    pub(crate) fn of_mosquitto(text: &str) -> Result<Self, String> {
        let mut scheme = Scheme { mac_fun: Algorithm::Sha512, ..Scheme::default() };
        let (salt, hash) = match text.split('$').collect::<Vec<_>>()[..] {
            ["", "6", salt, hash] => {
                (scheme.algorithm, scheme.salt_position) =
                    (Algorithm::Sha512, SaltPosition::Suffix);
                (salt, hash)
            }
            ["", "7", rounds, salt, hash] => {
                (scheme.algorithm, scheme.iterations) =
                    (Algorithm::Pbkdf2, rounds.parse().unwrap_or(0));
                (salt, hash)
            }
            ["", "2a" | "2b" | "2y", _, _] => {
                return Self::of_emqx(Scheme { algorithm: Algorithm::Bcrypt, ..scheme }, text, "");
            }
            _ => return Err("expected a $6$, $7$ or bcrypt hash".to_owned()),
        };
        let decode = |text| BASE64.decode(text).map_err(|_| "the hash is not base64".to_owned());
        let this = Self { scheme, salt: decode(salt)?, hash: decode(hash)? };
        // A truncated line would otherwise be a valid, shorter PBKDF2 output.
        let is_whole = scheme.algorithm == Algorithm::Sha512 || this.hash.len() == 64;
        if is_whole { this.checked() } else { Err("the hash is truncated".to_owned()) }
    }

    /// Whether this is the password. It may take up to a second.
    #[must_use]
    pub fn verify(&self, password: &[u8]) -> bool {
        if self.scheme.algorithm == Algorithm::Bcrypt {
            return bcrypt::verify(password, &String::from_utf8_lossy(&self.hash)).unwrap_or(false);
        }
        self.derive(password).is_some_and(|derived| derived.ct_eq(&self.hash).into())
    }

    fn checked(self) -> Result<Self, String> {
        let Scheme { algorithm, iterations, .. } = self.scheme;
        let fits = if algorithm == Algorithm::Bcrypt {
            let parts = String::from_utf8_lossy(&self.hash).parse::<bcrypt::HashParts>();
            parts.is_ok_and(|parts| parts.get_cost() <= BCRYPT_COST_MAX)
        } else if algorithm == Algorithm::Pbkdf2 {
            (1..=ITERATIONS_MAX).contains(&iterations) && DERIVED_BYTES.contains(&self.hash.len())
        } else if algorithm == Algorithm::Plain {
            !self.hash.is_empty()
        } else {
            self.derive(b"").is_some_and(|derived| derived.len() == self.hash.len())
        };
        let name = format!("{algorithm:?}").to_lowercase();
        if fits { Ok(self) } else { Err(format!("not a {name} hash within the limits")) }
    }

    fn derive(&self, password: &[u8]) -> Option<Vec<u8>> {
        let salted = match self.scheme.salt_position {
            SaltPosition::Prefix => [&self.salt[..], password].concat(),
            SaltPosition::Suffix => [password, &self.salt[..]].concat(),
            SaltPosition::Disable => password.to_vec(),
        };
        Some(match self.scheme.algorithm {
            Algorithm::Plain => salted,
            Algorithm::Md5 => Md5::digest(salted).to_vec(),
            Algorithm::Sha => Sha1::digest(salted).to_vec(),
            Algorithm::Sha224 => Sha224::digest(salted).to_vec(),
            Algorithm::Sha256 => Sha256::digest(salted).to_vec(),
            Algorithm::Sha384 => Sha384::digest(salted).to_vec(),
            Algorithm::Sha512 => Sha512::digest(salted).to_vec(),
            Algorithm::Pbkdf2 => return self.pbkdf2(password),
            Algorithm::Bcrypt => return None,
        })
    }

    fn pbkdf2(&self, password: &[u8]) -> Option<Vec<u8>> {
        let derive = match self.scheme.mac_fun {
            Algorithm::Md5 => pbkdf2::pbkdf2_hmac::<Md5>,
            Algorithm::Sha => pbkdf2::pbkdf2_hmac::<Sha1>,
            Algorithm::Sha224 => pbkdf2::pbkdf2_hmac::<Sha224>,
            Algorithm::Sha256 => pbkdf2::pbkdf2_hmac::<Sha256>,
            Algorithm::Sha384 => pbkdf2::pbkdf2_hmac::<Sha384>,
            Algorithm::Sha512 => pbkdf2::pbkdf2_hmac::<Sha512>,
            Algorithm::Plain | Algorithm::Pbkdf2 | Algorithm::Bcrypt => return None,
        };
        let mut out = vec![0; self.hash.len()];
        derive(password, &self.salt, self.scheme.iterations, &mut out);
        Some(out)
    }
}

impl fmt::Debug for PasswordHash {
    /// Omits the salt and the hash.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordHash").field("scheme", &self.scheme).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_vectors_verify() {
        let scheme = |algorithm, salt_position| Scheme {
            algorithm,
            salt_position,
            mac_fun: Algorithm::Sha,
            iterations: 2,
        };
        // The digests are those of "abc". PBKDF2 is from RFC 6070, bcrypt from OpenWall's vectors.
        let sha256 = "BA7816BF8F01CFEA414140DE5DAE2223B00361A396177A9CB410FF61F20015AD";
        let bcrypt = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
        let pbkdf2 = "ea6c014dc72d6f8ccd1ed92ace1d41f0d8de8957";
        for (algorithm, position, hash, salt, password) in [
            (Algorithm::Sha256, SaltPosition::Prefix, sha256, "a", "bc"),
            (Algorithm::Md5, SaltPosition::Suffix, "900150983cd24fb0d6963f7d28e17f72", "c", "ab"),
            (Algorithm::Plain, SaltPosition::Disable, "abc", "x", "abc"),
            (Algorithm::Pbkdf2, SaltPosition::Prefix, pbkdf2, "salt", "password"),
            (Algorithm::Bcrypt, SaltPosition::Prefix, bcrypt, "", "U*U"),
        ] {
            let hash = PasswordHash::of_emqx(scheme(algorithm, position), hash, salt).unwrap();
            assert!(hash.verify(password.as_bytes()) && !hash.verify(b""), "{algorithm:?}");
        }
        assert!(PasswordHash::new(b"x", [1; 16]).verify(b"x"));
    }

    #[test]
    fn security_an_empty_or_short_hash_is_refused() {
        for algorithm in [Algorithm::Plain, Algorithm::Sha, Algorithm::Pbkdf2, Algorithm::Bcrypt] {
            let scheme = Scheme { algorithm, ..Scheme::default() };
            assert!(PasswordHash::of_emqx(scheme, "", "").is_err(), "{algorithm:?}");
        }
        assert!(PasswordHash::of_mosquitto("$7$101$AAAA$AAAAAAAAAAAA").is_err());
    }
}
