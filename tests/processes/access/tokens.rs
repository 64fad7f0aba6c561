//! JSON Web Tokens, signed with a secret or with the keys of a rotating key set.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD as BASE64};
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use super::{farewell_of, log_in, may_publish, node_with, refusal, write};
use crate::site::Site;
use crate::time::until;
use crate::web;

const SECRET: &str = "a secret of at least thirty-two bytes";

fn token(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{signed}.{}", BASE64.encode(sign(signed.as_bytes())))
}

fn with_secret(secret: &[u8], claims: &Value) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    token(&json!({"alg": "HS256"}), claims, |text| hmac::sign(&key, text).as_ref().to_vec())
}

fn key(number: usize) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[u8::try_from(number).unwrap(); 32]).unwrap()
}

fn with_key(number: usize, claims: &Value) -> String {
    let header = json!({"alg": "EdDSA", "kid": number.to_string()});
    token(&header, claims, |text| key(number).sign(text).as_ref().to_vec())
}

fn now_secs() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

#[test]
fn claims_give_identity_permissions_and_an_end() {
    let site = Site::new();
    let toml = format!(
        "[[auth.chain]]\ntype = 'jwt'\nsecret_file = '{}'\nverify_claims = {{ aud = 'fleet' }}\n\
         [authz]\nno_match = 'deny'\n",
        write(&site, "secret", &format!("{SECRET}\r\n"))
    );
    let node = node_with(&site, &toml).started();
    let claims = |aud: &str, exp: u64| json!({"sub": "car", "aud": aud, "exp": exp, "acl": {"pub": ["up/${username}"]}});
    let good = claims("fleet", now_secs() + 3_600);
    for bad in [
        with_secret(b"another secret", &good),
        with_secret(SECRET.as_bytes(), &claims("other", now_secs() + 3_600)),
        with_secret(SECRET.as_bytes(), &claims("fleet", now_secs() - 3_600)),
        token(&json!({"alg": "none"}), &good, |_| Vec::new()),
        "..".to_owned(),
    ] {
        assert!(refusal(&node, "car", &bad).is_some(), "{bad}");
    }
    let mut car = log_in(&node, "boss", &with_secret(SECRET.as_bytes(), &good)).unwrap();
    assert!(may_publish(&mut car, "up/car") && !may_publish(&mut car, "up/boss"));
    assert_eq!(node.list("clients")[0]["client"], "car/boss");

    let brief = with_secret(SECRET.as_bytes(), &claims("fleet", now_secs() + 4));
    let mut brief = log_in(&node, "car", &brief).unwrap();
    assert!(farewell_of(&mut brief).is_some_and(|reason| reason.is_error()));
    assert!(may_publish(&mut car, "up/car"));
}

#[test]
fn a_public_key_verifies_tokens_and_is_never_a_secret() {
    let site = Site::new();
    let ed25519 = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
    let der = STANDARD.encode([&ed25519[..], key(1).public_key().as_ref()].concat());
    let pem = format!("-----BEGIN PUBLIC KEY-----\n{der}\n-----END PUBLIC KEY-----\n");
    let path = write(&site, "issuer.pem", &pem);
    let toml = format!("[[auth.chain]]\ntype = 'jwt'\npublic_key_file = '{path}'\n");
    let node = node_with(&site, &toml).started();
    let claims = json!({"sub": "car"});
    assert_eq!(refusal(&node, "car", &with_key(1, &claims)), None);
    assert!(refusal(&node, "car", &with_key(2, &claims)).is_some());
    assert!(refusal(&node, "car", &with_secret(pem.as_bytes(), &claims)).is_some());
}

#[test]
fn a_key_set_rotates() {
    let site = Site::new();
    let current = Arc::new(AtomicUsize::new(1));
    let served = Arc::clone(&current);
    let issuer = web::serve(move |_, _| {
        let number = served.load(Ordering::Relaxed);
        let (kid, x) = (number.to_string(), BASE64.encode(key(number).public_key()));
        let set = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": kid, "x": x}]});
        (200, set.to_string().into_bytes())
    });
    let toml = format!("[[auth.chain]]\ntype = 'jwt'\njwks_url = 'http://{issuer}/keys'\n");
    let node = node_with(&site, &toml).started();
    let is_admitted =
        |number| refusal(&node, "car", &with_key(number, &json!({"sub": "car"}))).is_none();
    assert!(is_admitted(1) && !is_admitted(2));
    current.store(2, Ordering::Relaxed);
    until("the new key is downloaded", || is_admitted(2));
    assert!(!is_admitted(1));
}
