//! Decrypts private keys: PKCS #8 with PBES2, and OpenSSL's legacy `Proc-Type: 4,ENCRYPTED` form.

use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, KeyInit, KeyIvInit};
use md5::{Digest, Md5};
use pkcs8::pkcs5::EncryptionScheme;
use pkcs8::pkcs5::pbes2::Kdf;
use verge_model::text;

use super::asn1::{self, Kind};
use super::sections::Section;
use super::{Passphrase, Setting, SettingError, read_up_to, shell_word};

/// Largest passphrase file. OpenSSL reads at most 1,024 bytes of a passphrase.
const PASSPHRASE_FILE_BYTES_MAX: u64 = 4_096;

/// Most PBKDF2 iterations, which take some seconds. OpenSSL uses 2,048.
const PBKDF2_ITERATIONS_MAX: u32 = 10_000_000;

/// Most memory that scrypt fills, over all its passes. OpenSSL uses 16 MiB.
const SCRYPT_BYTES_MAX: u64 = 256 << 20;

/// Bytes of the initialisation vector that salt a legacy key.
const LEGACY_SALT_BYTES: usize = 8;

/// Decrypts with a key and an initialisation vector; `None` if the padding is wrong.
type Decryptor = fn(&[u8], &[u8], &[u8]) -> Option<Vec<u8>>;

/// The ciphers of legacy keys: name, bytes of the key, bytes of the initialisation vector.
const LEGACY_CIPHERS: [(&str, usize, usize, Decryptor); 5] = [
    ("AES-128-CBC", 16, 16, decrypt_cbc::<aes::Aes128>),
    ("AES-192-CBC", 24, 16, decrypt_cbc::<aes::Aes192>),
    ("AES-256-CBC", 32, 16, decrypt_cbc::<aes::Aes256>),
    ("DES-EDE3-CBC", 24, 8, decrypt_cbc::<des::TdesEde3>),
    ("DES-CBC", 8, 8, decrypt_cbc::<des::Des>),
];

/// Decrypts a key with one passphrase; `None` if that is wrong.
type Attempt<'a> = Box<dyn Fn(&[u8]) -> Option<Vec<u8>> + 'a>;

/// The key of an encrypted section.
pub(super) fn decrypt(
    section: &Section,
    key: Setting<'_>,
    passphrase: Passphrase<'_>,
) -> Result<Section, SettingError> {
    let attempt = if let Kind::EncryptedLegacy(info) = &section.kind {
        legacy(info, &section.der)
    } else {
        pbes2(&section.der)
    };
    let attempt = attempt.map_err(|cause| {
        let file = shell_word(key.path);
        key.unusable(format!(
            "{cause}; encrypt it again with `openssl pkey -in {file} -aes256 -out key.pem`"
        ))
    })?;
    let Some(path) = passphrase.path else {
        return Err(key.unusable(format!(
            "the key is encrypted: set {} to a file that contains its passphrase",
            passphrase.name
        )));
    };
    let file = Setting { name: passphrase.name, path };
    let bytes = read_up_to(path, PASSPHRASE_FILE_BYTES_MAX).map_err(|error| file.error(error))?;
    if bytes.len() as u64 > PASSPHRASE_FILE_BYTES_MAX {
        return Err(file.unusable(format!(
            "larger than the limit of {PASSPHRASE_FILE_BYTES_MAX} bytes for a passphrase file"
        )));
    }
    let candidates = passphrases(&bytes);
    // One wrong passphrase in 256 yields valid padding, so the result is checked as well.
    let plain = candidates.iter().find_map(|candidate| {
        let der = attempt(candidate)?;
        let kind = Kind::of(&der)?;
        matches!(kind, Kind::Pkcs8 | Kind::Pkcs1 | Kind::Sec1).then_some(Section { kind, der })
    });
    plain.ok_or_else(|| {
        let is_empty = candidates.iter().any(Vec::is_empty);
        key.unusable(format!(
            "wrong passphrase: the first line of {} = {} {}",
            file.name,
            path.display(),
            if is_empty { "is empty" } else { "does not decrypt the key" }
        ))
    })
}

/// The readings of a passphrase file: its first line as text, the same without surrounding blanks,
/// and the bytes before the first LF, which `openssl -passout file:` uses.
fn passphrases(file: &[u8]) -> Vec<Vec<u8>> {
    let mut candidates = Vec::new();
    if let Ok(text) = text::decode(file) {
        let line = text.lines().next().unwrap_or_default();
        candidates.extend([line.as_bytes().to_vec(), line.trim().as_bytes().to_vec()]);
    }
    let raw = file.split(|byte| *byte == b'\n').next().unwrap_or_default();
    candidates.extend([raw.trim_ascii_end().to_vec(), raw.to_vec()]);
    candidates.dedup();
    candidates
}

/// Prepares to decrypt an `EncryptedPrivateKeyInfo` (RFC 5958, section 3).
fn pbes2(der: &[u8]) -> Result<Attempt<'_>, String> {
    let unsupported =
        || "the key is encrypted with a scheme other than PBES2 with AES or 3DES".to_owned();
    let [algorithm, data] = asn1::fields(der)[..] else { return Err(unsupported()) };
    let scheme = EncryptionScheme::try_from(algorithm.raw).map_err(|_| unsupported())?;
    if !is_affordable(&scheme.pbes2().ok_or_else(unsupported)?.kdf) {
        return Err(format!(
            "the key derivation is invalid, or exceeds the limit of {PBKDF2_ITERATIONS_MAX} PBKDF2 \
             iterations or {SCRYPT_BYTES_MAX} bytes for scrypt"
        ));
    }
    let data = data.content;
    Ok(Box::new(move |passphrase: &[u8]| scheme.decrypt(passphrase, data).ok()))
}

fn is_affordable(kdf: &Kdf) -> bool {
    if let Some(scrypt) = kdf.scrypt() {
        let blocks = u64::from(scrypt.block_size) * u64::from(scrypt.parallelization);
        let bytes = scrypt.cost_parameter.saturating_mul(128 * blocks);
        return (1..=SCRYPT_BYTES_MAX).contains(&bytes);
    }
    kdf.pbkdf2().is_some_and(|it| (1..=PBKDF2_ITERATIONS_MAX).contains(&it.iteration_count))
}

/// Prepares to decrypt a key whose `DEK-Info` header is `info`: the cipher, a comma, and the
/// initialisation vector in hexadecimal.
fn legacy<'a>(info: &str, data: &'a [u8]) -> Result<Attempt<'a>, String> {
    let (name, digits) = info.split_once(',').unwrap_or((info, ""));
    let known = LEGACY_CIPHERS.into_iter().find(|cipher| cipher.0.eq_ignore_ascii_case(name));
    let Some((_, key_bytes, iv_bytes, decryptor)) = known else {
        return Err(format!("the key is encrypted with the unsupported cipher {name}"));
    };
    let Some(iv) = hex::decode(digits.trim()).ok().filter(|iv| iv.len() == iv_bytes) else {
        return Err("the key's DEK-Info header is damaged".to_owned());
    };
    Ok(Box::new(move |passphrase: &[u8]| {
        decryptor(&legacy_key(passphrase, &iv[..LEGACY_SALT_BYTES], key_bytes), &iv, data)
    }))
}

/// OpenSSL's `EVP_BytesToKey` with MD5 and one iteration.
fn legacy_key(passphrase: &[u8], salt: &[u8], key_bytes: usize) -> Vec<u8> {
    let (mut key, mut block) = (Vec::<u8>::new(), Vec::<u8>::new());
    while key.len() < key_bytes {
        block = Md5::digest([&block[..], passphrase, salt].concat()).to_vec();
        key.extend_from_slice(&block);
    }
    key.truncate(key_bytes);
    key
}

fn decrypt_cbc<C: BlockCipherDecrypt + KeyInit>(
    key: &[u8],
    iv: &[u8],
    data: &[u8],
) -> Option<Vec<u8>> {
    cbc::Decryptor::<C>::new_from_slices(key, iv).ok()?.decrypt_padded_vec::<Pkcs7>(data).ok()
}
