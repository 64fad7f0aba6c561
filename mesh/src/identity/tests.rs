//! Identities loaded from the files that the authority issues.

use super::*;
use crate::pki::{self, Validity};

fn node(name: &str) -> NodeId {
    name.parse().unwrap()
}

fn issued(dir: &Path, name: &str) -> IdentityFiles {
    let ca = dir.join("ca");
    if !ca.exists() {
        pki::init_ca(&ca).unwrap();
    }
    let out = pki::issue_node(&ca, &node(name), Validity::default(), &dir.join("out")).unwrap();
    IdentityFiles { cert: out.cert, key: out.key, ca: out.ca, crl: Some(ca.join("crl.pem")) }
}

fn error(name: &str, files: &IdentityFiles) -> String {
    MeshIdentity::load(&node(name), files).unwrap_err().to_string()
}

#[test]
fn an_issued_certificate_loads_whatever_the_node_is_called() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["rsu-1", "7", "edge.bavaria_2", "a..b", "ca", "X."] {
        let identity = MeshIdentity::load(&node(name), &issued(dir.path(), name)).unwrap();
        assert_eq!(identity.node_id.as_str(), name);
    }
}

#[test]
fn another_nodes_certificate_is_an_error_that_names_both() {
    let dir = tempfile::tempdir().unwrap();
    let text = error("rsu-2", &issued(dir.path(), "rsu-1"));
    assert!(text.contains("'rsu-1'") && text.contains("'rsu-2'"), "{text}");
    assert!(text.contains("verge pki issue node rsu-2") && !text.contains('\n'), "{text}");
}

#[test]
fn a_missing_file_is_an_error_that_names_the_command() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = issued(dir.path(), "rsu-1");
    files.key = dir.path().join("nowhere.key");
    let text = error("rsu-1", &files);
    assert!(text.contains("nowhere.key") && text.contains("verge pki issue node rsu-1"), "{text}");
}

#[test]
fn an_authority_key_or_list_that_does_not_fit_is_told() {
    let dir = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let good = issued(dir.path(), "rsu-1");
    let foreign = issued(other.path(), "rsu-1");

    let wrong_ca = IdentityFiles { ca: foreign.ca, crl: None, ..good.clone() };
    assert!(error("rsu-1", &wrong_ca).contains("not issued by the configured mesh authority"));
    let wrong_key = IdentityFiles { key: foreign.key, ..good.clone() };
    assert!(error("rsu-1", &wrong_key).contains("private key is not the certificate's"));

    pki::revoke(&dir.path().join("ca"), &good.cert).unwrap();
    assert!(error("rsu-1", &good).contains("it is revoked"));
}

#[test]
fn files_in_any_order_load_and_errors_name_their_setting() {
    let dir = tempfile::tempdir().unwrap();
    let good = issued(dir.path(), "rsu-1");
    let parts = [&good.ca, &good.key, &good.cert].map(|it| std::fs::read(it).unwrap());
    let all = dir.path().join("all.pem");
    std::fs::write(&all, parts.concat()).unwrap();
    let load = |files: &IdentityFiles| MeshIdentity::load_configured(&node("rsu-1"), files, None);

    let identity = load(&IdentityFiles { cert: all.clone(), key: all, ..good.clone() }).unwrap();
    let settings: Vec<_> = identity.expiries.iter().map(|it| it.setting).collect();
    assert_eq!(settings, [CERT, CERT, CA]);
    for (files, setting) in [
        (IdentityFiles { cert: good.key.clone(), ..good.clone() }, CERT),
        (IdentityFiles { key: good.cert.clone(), ..good.clone() }, KEY),
        (IdentityFiles { ca: good.key.clone(), ..good.clone() }, CA),
        (IdentityFiles { crl: Some(good.ca.clone()), ..good.clone() }, CRL),
    ] {
        let text = load(&files).unwrap_err().to_string();
        assert!(text.starts_with(&format!("{setting}: ")) && text.contains("holds a"), "{text}");
    }
}

#[test]
fn security_a_vehicles_certificate_is_no_node() {
    let dir = tempfile::tempdir().unwrap();
    let good = issued(dir.path(), "rsu-1");
    let out = dir.path().join("vehicles");
    let vehicle =
        pki::issue_client(&dir.path().join("ca"), "rsu-1", Validity::default(), &out).unwrap();
    let files = IdentityFiles { cert: vehicle.cert, key: vehicle.key, ..good };
    assert!(error("rsu-1", &files).contains("not a node's certificate"));
}

#[test]
fn security_a_relayed_link_has_a_key_only_with_the_named_and_unrevoked_node() {
    use verge_mesh_proto::relay_proof::{Proven, Prover as _};

    let dir = tempfile::tempdir().unwrap();
    let files = ["a", "b"].map(|name| (node(name), issued(dir.path(), name)));
    let [a, b] = files.each_ref().map(|(name, files)| MeshIdentity::load(name, files).unwrap());
    let revocation = Arc::clone(a.revocation());
    let prover =
        |it: MeshIdentity| crate::prover::RelayProver::new(Arc::new(move || Some(it.clone())));
    let (a, b) = (prover(a), prover(b));
    let ((of_a, proof_a), (of_b, proof_b)) =
        (a.prove(b"open").unwrap(), b.prove(b"answer").unwrap());
    let check = |name, statement: &[u8], proof: &[u8]| {
        a.prove(b"").unwrap().0.finish(Proven::new(&node(name), statement, proof)).is_ok()
    };
    assert!(check("b", b"answer", &proof_b));
    assert!(!check("c", b"answer", &proof_b) && !check("b", b"other", &proof_b));
    assert!((0..proof_b.len()).step_by(7).all(|length| !check("b", b"answer", &proof_b[..length])));

    let mut at_a = of_a.finish(Proven::new(&node("b"), b"answer", &proof_b)).unwrap();
    let at_b = of_b.finish(Proven::new(&node("a"), b"open", &proof_a)).unwrap();
    let tag = at_a.tag(b"1", b"frame");
    assert!(at_b.verify(b"1", b"frame", &tag));
    assert!(!at_b.verify(b"1", b"other", &tag) && !at_a.verify(b"1", b"frame", &tag));
    assert!(at_a.is_trusted());

    pki::revoke(&dir.path().join("ca"), &files[1].1.cert).unwrap();
    let crl = crate::pem::Setting { name: "crl", path: files[0].1.crl.as_ref().unwrap() };
    revocation.set_file(crate::pem::read_lists(crl, revocation.authorities()).unwrap());
    assert!(!at_a.is_trusted() && !check("b", b"answer", &proof_b));
}
