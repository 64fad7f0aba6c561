use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use verge_access::Login;
use verge_config::security::BackendSection;

use super::claims::Demands;
use super::key_set;
use crate::access::grant::{Grant, Outcome};
use crate::access::tests::attempt;

const NOW: u64 = 1_800_000_000;

fn granted(link: &Value, claims: &Value) -> Option<Grant> {
    let mut link = link.clone();
    link["type"] = "jwt".into();
    let demands = Demands::of(&serde_json::from_value::<BackendSection>(link).unwrap()).unwrap();
    let attempt = attempt(Some("typed"), None);
    match demands.grant(claims.as_object().unwrap(), &attempt, Login::none(), NOW * 1_000) {
        Ok(Outcome::Allow(grant)) => Some(*grant),
        Ok(_) | Err(_) => None,
    }
}

#[test]
fn security_times_audiences_and_claims_are_checked() {
    let groups = json!({"verify_claims": {"org.groups": "fleet", "scope": "mqtt"}});
    for (link, claims, is_valid) in [
        (json!({}), json!({"exp": NOW}), false),
        (json!({}), json!({"exp": "soon"}), false),
        (json!({}), json!({"exp": NOW + 1, "nbf": NOW + 60}), true),
        (json!({}), json!({"nbf": NOW + 61}), false),
        (json!({"leeway": "5s"}), json!({"exp": NOW - 4}), true),
        (json!({"leeway": "5s"}), json!({"nbf": NOW + 6}), false),
        (json!({}), json!({"aud": "shop"}), false),
        (json!({}), json!({"aud": ["shop", "verge"]}), true),
        (json!({"audience": ["a", "b"]}), json!({"aud": ["b"]}), true),
        (json!({"audience": ["a"]}), json!({"aud": "verge"}), false),
        (json!({"audience": ["a"]}), json!({}), false),
        (json!({"audience": ["*"]}), json!({"aud": "shop"}), true),
        (groups.clone(), json!({"org": {"groups": ["x", "fleet"]}, "scope": "openid mqtt"}), true),
        (groups.clone(), json!({"org.groups": "fleet", "scope": "mqtt"}), true),
        (groups, json!({"org": {"groups": "x fleet"}, "scope": "mqtt"}), false),
    ] {
        assert_eq!(granted(&link, &claims).is_some(), is_valid, "{link} {claims}");
    }
}

#[test]
fn security_the_typed_name_counts_only_if_the_token_confirms_it() {
    let confirming = json!({"verify_claims": {"user": "${username}"}});
    for (link, claims, wanted) in [
        (json!({}), json!({"sub": "car"}), Some(Some("car"))),
        (json!({}), json!({}), Some(None)),
        (json!({}), json!({"sub": "a\u{1f}realm"}), None),
        (json!({"identity_claim": "device.vin"}), json!({"device": {"vin": 7}}), Some(Some("7"))),
        (json!({"identity_claim": "vin"}), json!({"sub": "car"}), None),
        (confirming.clone(), json!({"user": "typed"}), Some(Some("typed"))),
        (confirming, json!({"user": "other"}), None),
    ] {
        let name = granted(&link, &claims).map(|grant| grant.name);
        assert_eq!(name.as_ref().map(Option::as_deref), wanted, "{link} {claims}");
    }
}

#[test]
fn roles_come_from_nested_claims() {
    let claims = json!({"sub": "car", "realm_access": {"roles": ["a", "b"]}});
    let grant = granted(&json!({"roles_claim": "realm_access.roles"}), &claims).unwrap();
    assert_eq!(grant.login.roles, ["a", "b"]);
}

#[test]
fn security_a_key_of_a_set_serves_only_what_its_issuer_says() {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
    let signed = [r#"{"alg":"EdDSA"}"#, "{}"].map(|part| BASE64.encode(part)).join(".");
    let token = format!("{signed}.{}", BASE64.encode(pair.sign(signed.as_bytes())));
    let header = jsonwebtoken::decode_header(&token).unwrap();
    for (name, value, wanted) in [
        ("use", json!("sig"), true),
        ("alg", json!("Ed25519"), true),
        ("alg", json!("ES256"), false),
        ("use", json!("enc"), false),
        ("key_ops", json!(["encrypt"]), false),
    ] {
        let key = json!({"kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(pair.public_key()), name: value});
        let keys =
            key_set::parse(json!({"keys": [key]}).to_string().as_bytes()).unwrap_or_default();
        assert_eq!(keys.iter().any(|key| key.has_signed(&token, &header)), wanted, "{key}");
    }
    for useless in [r#"{"keys": []}"#, r#"{"keys": [{"kty": "oct", "k": "AAAA"}]}"#, "<html>"] {
        assert!(key_set::parse(useless.as_bytes()).is_err(), "{useless}");
    }
}
