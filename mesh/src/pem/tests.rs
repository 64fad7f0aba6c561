//! The reader against files from OpenSSL (`testdata/make.sh`), as editors change them.

use std::fs;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa};
use rustls::CertificateError;
use rustls_pki_types::{ServerName, UnixTime};

use super::expiry::{Expiry, WARN_DAYS};
use super::version1::Version1;
use super::*;

#[test]
fn pem_is_read_in_every_encoding_and_layout() {
    let both = format!("{}{}", text("sec1.key"), text("ec.crt"));
    let utf16 = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{both}").encode_utf16().flat_map(unit).collect()
    };
    let files: [Vec<u8>; 11] = [
        format!("\u{feff}{}", both.replace('\n', "\r\n")).into(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
        both.replace('\n', " \t\n    ").into(),
        both.replace('\n', "\r").into(),
        both.replace('\n', " ").into(),
        both.replace('\n', "\\n").into(),
        format!("{}\u{feff}{}", text("sec1.key").trim_end(), text("ec.crt")).into(),
        [&b"Bag Attributes\n  friendlyName: M\xFCller\n"[..], both.as_bytes(), b"bye"].concat(),
        format!("Copy from -----BEGIN CERTIFICATE----- on.\n{both}").into(),
        both.replace("EC PRIVATE KEY", "PRIVATE KEY").into(),
    ];
    let wanted = read_certs(&path("ec.crt")).unwrap();
    for (at, file) in files.iter().enumerate() {
        let pair = load(file, file, None).unwrap_or_else(|error| panic!("file {at}: {error}"));
        assert_eq!(pair.certified.cert, wanted, "file {at}");
    }
}

#[test]
fn der_is_read_for_certificates_keys_and_revocation_lists() {
    for (cert, key) in [("ec.crt", "sec1.key"), ("rsa.crt", "pkcs1.key")] {
        let cert = read_certs(&path(cert)).unwrap().remove(0);
        let file = Setting { name: "key", path: &path(key) };
        let key = PrivateKey::load(file, Passphrase { name: "pass", path: None }).unwrap();
        load(&cert, key.der.secret_der(), None).unwrap();
        load(&cert, key.to_pkcs8().secret_pkcs8_der(), None).unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    crate::pki::init_ca(dir.path()).unwrap();
    let crls = read_crls(&dir.path().join("crl.pem")).unwrap();
    fs::write(dir.path().join("crl.der"), &crls[0]).unwrap();
    assert_eq!(read_crls(&dir.path().join("crl.der")).unwrap(), crls);
}

#[test]
fn encrypted_keys_need_their_passphrase() {
    let legacy = ["aes128", "aes192", "aes256", "des3"].map(|it| format!("legacy-{it}.key"));
    let pbes2 = ["pbes2.key", "pbes2-des3.key", "pbes2-scrypt.der"].map(str::to_owned);
    let cert = bytes("ec.crt");
    for name in legacy.iter().chain(&pbes2) {
        let key = bytes(name);
        load(&cert, &key, Some("secret\n")).unwrap_or_else(|error| panic!("{name}: {error}"));
        let wrong = load(&cert, &key, Some("Secret\n")).unwrap_err();
        assert!(wrong.contains("wrong passphrase: the first line of tls.pass = "), "{wrong}");
        let missing = load(&cert, &key, None).unwrap_err();
        assert!(missing.contains("the key is encrypted: set tls.pass"), "{missing}");
    }
    let key = bytes("pbes2.key");
    for file in ["secret", "\u{feff}secret\r\n", "secret \r\nsecond line"] {
        load(&cert, &key, Some(file)).unwrap();
    }
    assert!(load(&cert, &key, Some("")).unwrap_err().ends_with("is empty"));
    let long = load(&cert, &key, Some(&"x".repeat(5_000))).unwrap_err();
    assert!(long.starts_with("tls.pass: ") && long.contains("larger than"), "{long}");
}

#[test]
fn a_refusal_names_the_setting_the_file_and_the_cause() {
    for (cert, key, setting, cause) in [
        ("bundle.p12", "sec1.key", "cert", "`openssl pkcs12 -in "),
        ("ec.crt", "bundle.p12", "key", "PKCS#12"),
        ("bundle.p7b", "sec1.key", "cert", "`openssl pkcs7 "),
        ("request.csr", "sec1.key", "cert", "signing request"),
        ("public.key", "sec1.key", "cert", "holds a public key, not a certificate"),
        ("ec.crt", "public.key", "key", "holds a public key, not a private key"),
        ("sec1.key", "ec.crt", "cert", "swapped"),
        ("ec.crt", "ec.crt", "key", "holds a certificate, not a private key"),
        ("ec.crt", "pkcs1.key", "key", "does not match 'CN=ec' in tls.cert = "),
        ("ec.crt", "rsa1024.key", "key", "RSA key of 1024 bits"),
        ("ec.crt", "p521.key", "key", "curve P-521"),
        ("ec.crt", "ed448.key", "key", "key type Ed448"),
        ("ec.crt", "no-public.key", "key", "lacks a valid uncompressed public key"),
        ("ec.crt", "explicit.key", "key", "does not name its curve"),
        ("ec.crt", "pbes1.key", "key", "other than PBES2"),
        ("ec.crt", "legacy-camellia.key", "key", "cipher CAMELLIA-128-CBC"),
        ("make.sh", "sec1.key", "cert", "neither PEM nor DER"),
    ] {
        let said = load(&bytes(cert), &bytes(key), Some("secret")).unwrap_err();
        assert!(said.starts_with(&format!("tls.{setting}: ")), "{said}");
        assert!(said.contains(&format!("/{setting}: ")) && said.contains(cause), "{said}");
        assert_eq!(said.lines().count(), 1, "{said}");
    }
}

#[test]
fn empty_oversized_and_damaged_files_are_told_apart() {
    let (cert, key) = (text("ec.crt"), bytes("sec1.key"));
    let der = read_certs(&path("ec.crt")).unwrap().remove(0);
    let without_a_line: Vec<&str> =
        cert.lines().enumerate().filter(|(at, _)| *at != 2).map(|(_, line)| line).collect();
    let files: [(Vec<u8>, &str); 7] = [
        (Vec::new(), "is empty"),
        ("\u{feff}\r\n".into(), "is empty"),
        (vec![b'x'; PEM_FILE_BYTES_MAX as usize + 1], "larger than the limit"),
        (format!("\n\n{}", &cert[..100]).into(), "at line 3 has no END line"),
        (cert.replacen("MII", "M!I", 1).into(), "not valid base64"),
        (without_a_line.join("\n").into(), "incomplete or altered"),
        (der[..100].to_vec(), "truncated"),
    ];
    for (file, cause) in files {
        let said = load(&file, &key, None).unwrap_err();
        assert!(said.contains(cause), "{cause}: {said}");
    }
    assert!(read_certs(&path("absent")).unwrap_err().is_not_found());
}

#[test]
fn security_a_certificate_that_is_commented_out_is_not_trusted() {
    let file = format!("# {}{}", text("rsa.crt"), text("ec.crt"));
    let found: Vec<_> = sections::parse(file.as_bytes()).into_iter().map(|it| it.der).collect();
    assert_eq!(found, [read_certs(&path("ec.crt")).unwrap()[0].to_vec()]);
}

#[test]
fn chains_are_ordered_from_the_key_and_lose_duplicates() {
    let params = |name: &str, is_ca: bool| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = if is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
        params
    };
    let new_key = || crate::pki::new_key().unwrap();
    let (root_key, leaf_key) = (new_key(), new_key());
    let root_key_pem = root_key.serialize_pem();
    let root = CertifiedIssuer::self_signed(params("root", true), root_key).unwrap();
    let middle = CertifiedIssuer::signed_by(params("middle", true), new_key(), &root).unwrap();
    let leaf = params("leaf", false).signed_by(&leaf_key, &middle).unwrap();
    let mut expired = params("leaf", false);
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let expired = expired.signed_by(&leaf_key, &middle).unwrap();

    let pems = [leaf.pem(), middle.pem(), root.pem(), expired.pem()];
    let wanted = [leaf.der().clone(), middle.der().clone(), root.der().clone()];
    let orders: [&[usize]; 4] = [&[0, 1, 2], &[2, 1, 0], &[1, 2, 1, 0, 0], &[3, 2, 0, 1]];
    for order in orders {
        let file: String = order.iter().map(|at| pems[*at].as_str()).collect();
        let pair = load(file.as_bytes(), leaf_key.serialize_pem().as_bytes(), None).unwrap();
        assert_eq!(pair.certified.cert, wanted, "{order:?}");
        let said = load(file.as_bytes(), root_key_pem.as_bytes(), None).unwrap_err();
        assert!(said.contains("belongs to the authority 'CN=root'"), "{said}");
    }
}

#[test]
fn security_a_version_1_certificate_is_verified_by_issuer_name_and_time() {
    let pair = load(&bytes("version1.crt"), &bytes("sec1.key"), None).unwrap();
    let (cert, validity) = (&pair.certified.cert[0], &pair.expiries[0]);
    let algorithms = crate::tls::provider().signature_verification_algorithms;
    let verify = |cert: &CertificateDer<'_>, ca: &str, host: &str, now: i64| {
        let trust = Trust::load(Setting { name: "ca", path: &path(ca) }, None).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now.unsigned_abs()));
        let name = ServerName::try_from(host).unwrap();
        Version1::parse(cert).unwrap().verify_server(&name, &trust.roots, &algorithms, now)
    };
    let (start, end) = (validity.not_before, validity.not_after);
    let mut altered = cert.to_vec();
    let at = altered.windows(9).position(|it| it == b"localhost").unwrap();
    altered[at] = b'v';
    let altered = CertificateDer::from(altered);

    assert_eq!(verify(cert, "rsa.crt", "LocalHost", start), Ok(()));
    for (outcome, error) in [
        (verify(cert, "ec.crt", "localhost", start), CertificateError::UnknownIssuer),
        (verify(&altered, "rsa.crt", "vocalhost", start), CertificateError::UnknownIssuer),
        (verify(cert, "rsa.crt", "elsewhere", start), CertificateError::NotValidForName),
        (verify(cert, "rsa.crt", "localhost", start - 1), CertificateError::NotValidYet),
        (verify(cert, "rsa.crt", "localhost", end + 1), CertificateError::Expired),
    ] {
        assert_eq!(outcome, Err(rustls::Error::InvalidCertificate(error)));
    }
    assert!(Version1::parse(&read_certs(&path("ec.crt")).unwrap()[0]).is_none());
}

#[test]
fn a_certificate_has_a_problem_outside_its_validity_and_near_its_end() {
    const DAY: i64 = 86_400;
    let expiry = Expiry {
        setting: "tls.cert",
        file: PathBuf::new(),
        subject: String::new(),
        serial: String::new(),
        not_before: DAY,
        not_after: 100 * DAY,
    };
    let soon = (100 - WARN_DAYS) * DAY;
    assert!(expiry.problem(DAY - 1).unwrap().starts_with("is not yet valid"));
    assert_eq!((expiry.problem(DAY), expiry.problem(soon)), (None, None));
    assert!(expiry.problem(soon + 1).unwrap().starts_with("expires soon"));
    let expired = expiry.problem(100 * DAY + 1).unwrap();
    assert_eq!(expired, "has expired (not after 1970-04-11T00:00:00Z)");
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/pem/testdata").join(name)
}

fn bytes(name: &str) -> Vec<u8> {
    fs::read(path(name)).expect("a fixture exists")
}

fn text(name: &str) -> String {
    String::from_utf8(bytes(name)).expect("the fixture is text")
}

/// Loads files with this content, named `cert`, `key` and `pass`.
fn load(cert: &[u8], key: &[u8], passphrase: Option<&str>) -> Result<KeyPair, String> {
    let dir = tempfile::tempdir().expect("a directory can be made");
    let write = |name: &str, content: &[u8]| {
        let path = dir.path().join(name);
        fs::write(&path, content).expect("a file can be written");
        path
    };
    let (cert, key) = (write("cert", cert), write("key", key));
    let passphrase = passphrase.map(|text| write("pass", text.as_bytes()));
    let files = KeyPairFiles {
        cert: Setting { name: "tls.cert", path: &cert },
        key: Setting { name: "tls.key", path: &key },
        passphrase: Passphrase { name: "tls.pass", path: passphrase.as_deref() },
    };
    KeyPair::load(&files).map_err(|error| error.to_string())
}
