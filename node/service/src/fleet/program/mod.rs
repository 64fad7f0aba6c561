//! Programs that go through the mesh.
//!
//! ```text
//! a revision offers it ─▶ checked ─▶ fetched as a file ─▶ its turn ─▶ trial ─▶ good
//!                                                                      └─▶ back to the last good one
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `release` | the signed file |
//! | `slots` | what a node has stored |
//! | `update` | the steps of a running node |
//! | `launcher` | the choice at each start, and the way back |

pub(super) mod launcher;
mod release;
mod slots;
pub(super) mod update;

use serde::{Deserialize, Serialize};

pub use self::release::{Manifest, PROGRAM_BYTES_MAX, ProgramError, Release, ReleaseKey};
use super::Fleet;

/// The start of the key of an [`Offer`]; the architecture follows. To earlier releases it is a file that nothing names.
pub const OFFER_PREFIX: &str = "files/verge-program-";

/// The program that some nodes are to run, as a value of the mesh's configuration in JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The hash of the signed file.
    pub file: String,
    /// What that ends with.
    pub release: Release,
}

impl Offer {
    /// That of a signed file.
    ///
    /// # Errors
    /// It is not signed, or was changed.
    pub fn of(file: &[u8]) -> Result<Self, ProgramError> {
        Ok(Self { release: Release::of(file)?, file: verge_mesh::enrol::fingerprint(file) })
    }

    /// Reads the value of a key that begins with [`OFFER_PREFIX`], and checks its signature.
    ///
    /// # Errors
    /// It is none, or is under the key of another architecture.
    pub fn parse(key: &str, value: &str) -> Result<(Self, Manifest), ProgramError> {
        let this: Self = serde_json::from_str(value).map_err(|_| ProgramError::Unsigned)?;
        let manifest = this.release.manifest()?;
        match key.strip_prefix(OFFER_PREFIX) == Some(&manifest.architecture) {
            true => Ok((this, manifest)),
            false => Err(ProgramError::Architecture(manifest.architecture)),
        }
    }
}

impl Fleet {
    /// Refuses a release key that is in the certificate of an issuer or of the mesh's CA.
    ///
    /// # Errors
    /// It is.
    pub fn check_release_key(&self, release: &Release) -> Result<(), ProgramError> {
        let key = hex::decode(&release.key).unwrap_or_default();
        let has_key = |der: &[u8]| memchr::memmem::find(der, &key).is_some();
        let own = self.authority.identity();
        let is_known = own
            .is_some_and(|it| it.revocation().authorities().iter().any(|it| has_key(it)))
            || self.issuer_certificates().values().any(|it| has_key(it));
        if is_known { Err(ProgramError::IssuerKey) } else { Ok(()) }
    }
}
