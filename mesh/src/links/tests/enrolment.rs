//! What an applicant can cost an issuer, and which keys of a replaced node are accepted.

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::*;
use crate::enrol::{OwnKey, Session, fingerprint};
use crate::pki::{CaFolder, Occasion};

#[tokio::test]
async fn security_an_applicant_has_a_small_window_and_no_datagrams() {
    let authority = Authority::new();
    let issuer = authority.node("desk");
    let _applicants = issuer.links.serve_enrolment();
    let session = Session::open(issuer.addr()).await.unwrap();
    let _request = session.conn.open_uni().await.unwrap();
    let (mut unread, mut sent) = (session.conn.open_uni().await.unwrap(), 0);
    while let Ok(written) = timeout(Duration::from_millis(300), unread.write_all(&[0])).await {
        written.unwrap();
        sent += 1;
    }
    assert_eq!(sent, 64 << 10);

    session.conn.send_datagram(Bytes::from_static(b"x")).unwrap();
    // Sooner than the request times out.
    assert!(timeout(Duration::from_secs(8), session.conn.closed()).await.is_ok());
}

#[test]
fn security_a_replaced_key_is_refused_however_late_it_was_renewed() {
    let authority = Authority::new();
    let (member, dir) = (authority.config("desk").identity, authority.ca());
    let ca = CaFolder { dir: &dir, key_passphrase_file: None };
    let keys = [None, Some(5), Some(10), Some(11)]
        .map(|generation| (OwnKey::new(None).unwrap().public_key(), generation));
    member.revocation().set_successor(node("a"), fingerprint(&keys[2].0), 10);
    let accepted = keys.map(|(key, generation)| {
        let [pem, _] = ca
            .certify(
                (&node("a"), &[]),
                (&key, generation),
                Validity::default(),
                Occasion::Renewal,
                None,
            )
            .unwrap();
        member
            .check_chain(
                &[CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()],
                UnixTime::now(),
            )
            .is_ok()
    });
    assert_eq!(accepted, [false, false, true, true]);
}
