//! Version 1 certificates, and files of certificates, keys and revocation lists in DER or PEM.

use std::time::Duration;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use verge_mesh::pem;
use verge_mesh::pem::version1::Version1;
use verge_mesh::revocation::{Lists, Revocation};

/// A peer's certificate, and the content of a file.
pub(super) fn run(input: &[u8]) {
    let cert = CertificateDer::from(input);
    if let Some(parsed) = Version1::parse(&cert) {
        let algorithms = verge_mesh::provider().signature_verification_algorithms;
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_900_000_000));
        let chain = std::slice::from_ref(&cert);
        let verified = parsed.verify_client(chain, &RootCertStore::empty(), &algorithms, now);
        assert!(verified.is_err(), "no authority is trusted");
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates([cert.clone()]);
        let _ = parsed.verify_client(chain, &roots, &algorithms, now);
    }
    let check = Revocation::new(vec![cert.clone().into_owned()], Lists::default());
    let _ = check.path(&[cert]);
    if let Some(lists) = pem::parse_crls(input) {
        let _ = Lists::parse(&lists, check.authorities());
    }
    let file = tempfile::NamedTempFile::new().expect("a file can be made");
    std::fs::write(&file, input).expect("a file can be written");
    let path = file.path();
    for error in
        [pem::read_certs(path).err(), pem::read_key(path).err(), pem::read_crls(path).err()]
            .into_iter()
            .flatten()
    {
        assert!(error.to_string().contains(&*path.to_string_lossy()), "{error}");
    }
}
