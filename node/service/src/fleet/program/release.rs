//! A signed program: an ELF file, followed by its [`Release`] in JSON, the length of that, and a mark.

use std::io::{self, Read};

use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use semver::Version;
use serde::{Deserialize, Serialize};
use verge_mesh::enrol::fingerprint;
use verge_model::UnixMillis;

/// Largest program.
pub const PROGRAM_BYTES_MAX: u64 = 1 << 30;

const TRAILER_MARK: &[u8] = b"verge-release-1\n";
const SIGNED_PREFIX: &[u8] = b"verge program 1\0";

/// What every build says of itself, where a machine of another architecture can read it.
static BUILD_MARK: &str = concat!("\0verge-build ", env!("CARGO_PKG_VERSION"), " store 3\0");
const _: () = assert!(verge_storage::identity::FORMAT == 3, "BUILD_MARK names the format");

/// ELF's machine numbers, with Rust's names.
const ARCHITECTURES: [(u16, &str); 5] =
    [(3, "x86"), (40, "arm"), (62, "x86_64"), (183, "aarch64"), (243, "riscv64")];

/// What a release key signs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The hash of the ELF file.
    pub sha256: String,
    /// Its size.
    pub bytes: u64,
    pub architecture: String,
    pub version: String,
    /// The format of the data directories that it writes.
    pub store_format: u32,
    /// Orders the programs of one version, and keeps an old permission from being used again.
    pub signed_at: UnixMillis,
    /// Whether it may replace a later version.
    pub allows_downgrade: bool,
}

/// A manifest with its signature.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// In JSON, as it was signed.
    manifest: String,
    /// The public key, in hexadecimal.
    pub key: String,
    signature: String,
}

/// Why a program is not signed, added or run.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProgramError {
    /// The file is something else.
    #[error("it is no ELF program of at most 1 GiB for x86, Arm or RISC-V")]
    NotElf,
    /// It has no mark of a build.
    #[error(
        "it does not name its version, as `verge` does since it takes programs through the mesh: give --program-version"
    )]
    NoVersion,
    /// The version is malformed.
    #[error("{0:?} is not a version such as 1.2.3")]
    Version(String),
    /// The key file is something else.
    #[error("it is no Ed25519 private key in PEM; make one with `verge program key`")]
    Key,
    /// It has no trailer.
    #[error("it is not signed: use `verge program sign`")]
    Unsigned,
    /// The signature or the hash is wrong.
    #[error("it was changed after it was signed")]
    Altered,
    /// The node does not trust the key.
    #[error("its key {0} is not in fleet.release_keys")]
    UnknownKey(String),
    /// One key would be enough to order a program and to sign it.
    #[error("it is signed with the key of an issuer or of the mesh's CA; use a key of its own")]
    IssuerKey,
    /// It is for other machines.
    #[error("it is for {0}")]
    Architecture(String),
    /// The present program could not open the data again.
    #[error("it writes store format {0}, so there would be no way back: install it as a package")]
    StoreFormat(u32),
    #[error("version {0} is older than the running one: sign it with --allow-downgrade")]
    Older(String),
    /// A later signature has been in force.
    #[error("it was signed before the last program that ran here: sign it again")]
    Superseded,
}

/// The private key that signs programs.
pub struct ReleaseKey(Ed25519KeyPair);

impl ReleaseKey {
    /// A new key in PEM.
    ///
    /// # Errors
    /// The system gives no random bytes.
    pub fn generate() -> Result<String, ProgramError> {
        // RFC 8410's form, which OpenSSL reads too.
        const PKCS8_START: &[u8] =
            b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
        let seed: [u8; 32] = ring::rand::generate(&ring::rand::SystemRandom::new())
            .map_err(|_| ProgramError::Key)?
            .expose();
        Ok(verge_mesh::pki::to_pem_of("PRIVATE KEY", &[PKCS8_START, &seed].concat()))
    }

    /// Reads one.
    ///
    /// # Errors
    /// The text is none.
    pub fn parse(pem: &str) -> Result<Self, ProgramError> {
        use rustls::pki_types::pem::PemObject as _;

        let text = Vec::from_iter(pem.lines().map(str::trim)).join("\n");
        let der = rustls::pki_types::PrivatePkcs8KeyDer::from_pem_slice(text.as_bytes())
            .map_err(|_| ProgramError::Key)?;
        Ed25519KeyPair::from_pkcs8_maybe_unchecked(der.secret_pkcs8_der())
            .map(Self)
            .map_err(|_| ProgramError::Key)
    }

    /// As `fleet.release_keys` takes it.
    #[must_use]
    pub fn public(&self) -> String {
        hex::encode(self.0.public_key())
    }

    /// The signed file, which can still be run. An earlier signature is replaced.
    #[must_use]
    pub fn sign(&self, file: &[u8], manifest: &Manifest) -> Vec<u8> {
        let manifest = serde_json::to_string(manifest).expect("it has text keys only");
        let signature = hex::encode(self.0.sign(&[SIGNED_PREFIX, manifest.as_bytes()].concat()));
        let json = serde_json::to_vec(&Release { manifest, key: self.public(), signature })
            .expect("it has text keys only");
        [
            split(file).map_or(file, |(program, _)| program),
            &json,
            &(json.len() as u32).to_be_bytes(),
            TRAILER_MARK,
        ]
        .concat()
    }
}

impl Manifest {
    /// That of a file, which may be signed already. `version` is for a program that names none.
    ///
    /// # Errors
    /// It is no program.
    pub fn of(
        file: &[u8],
        version: Option<&str>,
        signed_at: UnixMillis,
    ) -> Result<Self, ProgramError> {
        let program = split(file).map_or(file, |(program, _)| program);
        let machine = program
            .strip_prefix(b"\x7fELF")
            .and_then(|it| it.get(14..)?.first_chunk())
            .map(|it| u16::from_le_bytes(*it));
        let known = ARCHITECTURES.iter().find(|(number, _)| {
            Some(*number) == machine && program.len() as u64 <= PROGRAM_BYTES_MAX
        });
        let (_, architecture) = known.ok_or(ProgramError::NotElf)?;
        let given = version.map(|it| (it, verge_storage::identity::FORMAT));
        let (version, store_format) = build_in(program).or(given).ok_or(ProgramError::NoVersion)?;
        parse_version(version)?;
        Ok(Self {
            sha256: fingerprint(program),
            bytes: program.len() as u64,
            architecture: (*architecture).to_owned(),
            version: version.to_owned(),
            store_format,
            signed_at,
            allows_downgrade: false,
        })
    }

    /// Whether this program may replace the running one. `last_signed` is of the last that came through the mesh.
    pub(super) fn check_succession(
        &self,
        last_signed: Option<UnixMillis>,
    ) -> Result<(), ProgramError> {
        let (running, format) =
            build_in(std::hint::black_box(BUILD_MARK).as_bytes()).ok_or(ProgramError::NoVersion)?;
        if self.architecture != std::env::consts::ARCH {
            Err(ProgramError::Architecture(self.architecture.clone()))
        } else if self.store_format != format {
            Err(ProgramError::StoreFormat(self.store_format))
        } else if last_signed >= Some(self.signed_at) {
            Err(ProgramError::Superseded)
        } else if parse_version(&self.version)? < parse_version(running)? && !self.allows_downgrade
        {
            Err(ProgramError::Older(self.version.clone()))
        } else {
            Ok(())
        }
    }
}

impl Release {
    /// That of a signed file, whose content it checks.
    ///
    /// # Errors
    /// The file is not signed, or was changed.
    pub fn of(file: &[u8]) -> Result<Self, ProgramError> {
        let (program, this) = split(file).ok_or(ProgramError::Unsigned)?;
        (this.manifest()?.sha256 == fingerprint(program))
            .then_some(this)
            .ok_or(ProgramError::Altered)
    }

    /// What its own key has signed.
    ///
    /// # Errors
    /// The signature is wrong.
    pub fn manifest(&self) -> Result<Manifest, ProgramError> {
        let [key, signature] =
            [&self.key, &self.signature].map(|it| hex::decode(it).unwrap_or_default());
        let signed = [SIGNED_PREFIX, self.manifest.as_bytes()].concat();
        UnparsedPublicKey::new(&ED25519, key)
            .verify(&signed, &signature)
            .map_err(|_| ProgramError::Altered)?;
        serde_json::from_str(&self.manifest).map_err(|_| ProgramError::Altered)
    }

    /// The same, provided that its key is one of these.
    pub(super) fn trusted(&self, keys: &[String]) -> Result<Manifest, ProgramError> {
        let manifest = self.manifest()?;
        let is_known = keys.iter().any(|it| it.eq_ignore_ascii_case(&self.key));
        is_known.then_some(manifest).ok_or_else(|| ProgramError::UnknownKey(self.key.clone()))
    }
}

/// The SHA-256 of a file, without holding it in memory.
pub(super) fn hash(mut file: impl Read) -> io::Result<String> {
    let (mut context, mut part) =
        (ring::digest::Context::new(&ring::digest::SHA256), vec![0; 64 << 10]);
    while let length @ 1.. = file.read(&mut part)? {
        context.update(&part[..length]);
    }
    Ok(hex::encode(context.finish()))
}

fn split(file: &[u8]) -> Option<(&[u8], Release)> {
    let (rest, length) = file.strip_suffix(TRAILER_MARK)?.split_last_chunk()?;
    let (program, json) =
        rest.split_at(rest.len().checked_sub(u32::from_be_bytes(*length) as usize)?);
    Some((program, serde_json::from_slice(json).ok()?))
}

/// The version and the store format in a [`BUILD_MARK`].
fn build_in(program: &[u8]) -> Option<(&str, u32)> {
    const START: &[u8] = b"\0verge-build ";
    memchr::memmem::find_iter(program, START).find_map(|at| {
        let text = program[at + START.len()..].split(|byte| *byte == 0).next()?;
        let (version, format) = str::from_utf8(text).ok()?.split_once(" store ")?;
        parse_version(version).ok().and(Some((version, format.parse().ok()?)))
    })
}

fn parse_version(text: &str) -> Result<Version, ProgramError> {
    text.parse().map_err(|_| ProgramError::Version(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> ReleaseKey {
        ReleaseKey::parse(&ReleaseKey::generate().unwrap()).unwrap()
    }

    fn program(mark: &str) -> Vec<u8> {
        let (machine, _) = ARCHITECTURES.iter().find(|it| it.1 == std::env::consts::ARCH).unwrap();
        [b"\x7fELF".as_slice(), &[0; 14], &machine.to_le_bytes(), mark.as_bytes()].concat()
    }

    #[test]
    fn security_only_an_unchanged_program_of_a_known_key_is_trusted() {
        let (key, other, program) = (key(), key(), program(BUILD_MARK));
        let manifest = Manifest::of(&program, None, UnixMillis(1)).unwrap();
        let signed = key.sign(&other.sign(&program, &manifest), &manifest);
        let release = Release::of(&signed).unwrap();
        assert_eq!(release.trusted(&[key.public().to_uppercase()]), Ok(manifest));
        assert!(matches!(release.trusted(&[other.public()]), Err(ProgramError::UnknownKey(_))));
        for at in 0..signed.len() {
            let mut changed = signed.clone();
            changed[at] ^= 1;
            assert!(Release::of(&changed).is_err() && Release::of(&signed[..at]).is_err(), "{at}");
        }
    }

    #[test]
    fn security_an_older_program_needs_a_permission_that_is_fresh() {
        let of = |version| Manifest::of(&program(""), Some(version), UnixMillis(5)).unwrap();
        assert_eq!(of("999.0.0").check_succession(Some(UnixMillis(4))), Ok(()));
        assert!(matches!(of("0.0.1").check_succession(None), Err(ProgramError::Older(_))));
        let permitted = Manifest { allows_downgrade: true, ..of("0.0.1") };
        assert_eq!(permitted.check_succession(None), Ok(()));
        assert_eq!(permitted.check_succession(Some(UnixMillis(5))), Err(ProgramError::Superseded));
        let migrating = Manifest { store_format: 4, ..of("999.0.0") };
        assert_eq!(migrating.check_succession(None), Err(ProgramError::StoreFormat(4)));
    }
}
