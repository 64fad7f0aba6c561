use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevocationReason, RevokedCertParams, date_time_ymd,
};
use rustls::pki_types::CertificateDer;

use super::{Lists, Refusal, Revocation};

/// In 2030, and so before the `nextUpdate` of every list.
const NOW: i64 = 1_900_000_000;
const MUCH_LATER: i64 = 2 * NOW;

struct Holder {
    cert: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl Holder {
    fn new(name: &str, serial: u64, parent: Option<&Self>) -> Self {
        let (mut params, key) = (CertificateParams::default(), crate::pki::new_key().unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        (params.serial_number, params.is_ca) =
            (Some(serial.into()), IsCa::Ca(BasicConstraints::Unconstrained));
        let cert = parent
            .map_or_else(|| params.self_signed(&key), |it| params.signed_by(&key, &it.issuer));
        Self { cert: cert.unwrap().into(), issuer: Issuer::new(params, key) }
    }

    fn list(
        &self,
        serials: &[u64],
        reason: RevocationReason,
        authorities: &[CertificateDer<'_>],
    ) -> Result<Lists, String> {
        let entry = |serial: &u64| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: date_time_ymd(2029, 1, 1),
            reason_code: Some(reason),
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2029, 1, 1),
            next_update: date_time_ymd(2031, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Lists::parse(&[list.signed_by(&self.issuer).unwrap().into()], authorities)
    }

    fn revoking(&self, serials: &[u64]) -> Lists {
        self.list(serials, RevocationReason::KeyCompromise, &[]).unwrap()
    }
}

/// A root, an intermediate with the serial number 2, a leaf with 3, and their check.
fn chain() -> ([Holder; 3], Revocation) {
    let root = Holder::new("root", 1, None);
    let middle = Holder::new("middle", 2, Some(&root));
    let leaf = Holder::new("leaf", 3, Some(&middle));
    let check = Revocation::new(vec![root.cert.clone()], Lists::default());
    ([root, middle, leaf], check)
}

#[test]
fn security_a_list_revokes_what_its_issuer_issued_and_all_below() {
    let ([root, middle, leaf], check) = chain();
    let restored = middle.list(&[3], RevocationReason::RemoveFromCrl, &[]).unwrap();
    for (lists, wanted) in [
        (middle.revoking(&[3]), Err(Refusal::Revoked)),
        (root.revoking(&[2]), Err(Refusal::Revoked)),
        (root.revoking(&[3]), Ok(())),
        (middle.revoking(&[2]), Ok(())),
        (restored, Ok(())),
    ] {
        check.set_file(lists);
        assert_eq!(check.check_chain(&leaf.cert, std::slice::from_ref(&middle.cert), NOW), wanted);
    }
}

#[test]
fn security_a_list_of_a_namesake_is_not_taken() {
    let ([root, ..], check) = chain();
    let forger = Holder::new("root", 1, None);
    assert!(forger.list(&[], RevocationReason::Unspecified, check.authorities()).is_err());
    let good = root.list(&[2], RevocationReason::Unspecified, check.authorities()).unwrap();
    assert!(!forger.revoking(&[]).may_replace(&good) && root.revoking(&[]).may_replace(&good));
}

#[test]
fn security_a_stale_list_still_revokes_and_refuses_all_if_configured_so() {
    let ([root, middle, _], check) = chain();
    check.set_downloaded(root.revoking(&[]).into());
    assert_eq!((check.stale_issuers(NOW), check.stale_issuers(MUCH_LATER)), (0, 1));
    assert_eq!(check.check_chain(&middle.cert, &[], MUCH_LATER), Ok(()));
    check.set_refuses_stale(true);
    assert_eq!(check.check_chain(&middle.cert, &[], MUCH_LATER), Err(Refusal::Stale));
    check.set_file(root.revoking(&[2]));
    assert_eq!(check.check_chain(&middle.cert, &[], MUCH_LATER), Err(Refusal::Revoked));
}

#[test]
fn security_a_responders_word_outlasts_a_reload_until_it_is_withdrawn() {
    let ([root, middle, _], check) = chain();
    let issued = check.path(std::slice::from_ref(&middle.cert)).unwrap().certificates()[0].clone();
    assert!(check.note_revoked(&issued) && !check.note_revoked(&issued));
    let reloaded = Revocation::new(vec![root.cert], Lists::default());
    reloaded.inherit(&check);
    assert_eq!(reloaded.check_chain(&middle.cert, &[], NOW), Err(Refusal::Revoked));
    reloaded.note_good(&issued);
    assert_eq!(reloaded.check_chain(&middle.cert, &[], NOW), Ok(()));
}

#[test]
fn security_a_list_of_the_leafs_own_issuer_can_be_required() {
    let ([root, middle, leaf], check) = chain();
    check.set_requires_list(true);
    for (lists, wanted) in
        [(Lists::default(), false), (root.revoking(&[]), false), (middle.revoking(&[]), true)]
    {
        check.set_file(lists);
        assert_eq!(
            check.check_chain(&leaf.cert, std::slice::from_ref(&middle.cert), NOW).is_ok(),
            wanted
        );
    }
}

#[test]
fn security_a_replicated_list_revokes_random_serial_numbers_of_an_earlier_authority() {
    let ([root, middle, _], check) = chain();
    let (random, counted) = (u64::MAX / 3, 7);
    let verdict = |serial| check.check_chain(&Holder::new("n", serial, Some(&root)).cert, &[], NOW);
    check.set_file(middle.revoking(&[random]));
    assert_eq!(verdict(random), Ok(()));
    check.set_replicated(middle.revoking(&[random, counted]));
    assert_eq!([random, counted].map(verdict), [Err(Refusal::Revoked), Ok(())]);
}

#[test]
fn an_earlier_list_matters_until_it_is_covered_or_out_of_date() {
    let ([root, ..], _) = chain();
    let earlier = root.revoking(&[1, 2]);
    assert!(earlier.add_to(&root.revoking(&[2, 3]), NOW));
    assert!(!earlier.add_to(&root.revoking(&[1, 2, 3]), NOW));
    assert!(!earlier.add_to(&root.revoking(&[]), MUCH_LATER));
}
