//! The chain, with links that need no server.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::hmac;
use serde_json::{Value, json};
use verge_config::load::Loader;
use verge_model::Role;
use verge_mqtt_proto::ReasonCode::{self, BadUserNameOrPassword, NotAuthorized};
use verge_runtime::clock::Clock;

use super::{Access, AccessRuntime, Attempt, ListenerAccess};

/// Two issuers, of which `south` shares its secret with `west`.
const LINKS: [(&str, &str); 3] = [("north", "one"), ("south", "two"), ("west", "two")];

pub(super) fn attempt(username: Option<&str>, password: Option<&str>) -> Attempt {
    Attempt {
        client_id: "c".to_owned(),
        username: username.map(Into::into),
        password: password.map(Into::into),
        peer: ([192, 0, 2, 1], 1).into(),
        behind_proxy: false,
        listener: "tcp://[::]:1883".into(),
        access: ListenerAccess::default(),
        allow_anonymous: false,
        certificate: None,
    }
}

fn token(secret: &str, header: &Value, claims: &Value) -> String {
    let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.repeat(16).as_bytes());
    format!("{signed}.{}", BASE64.encode(hmac::sign(&key, signed.as_bytes())))
}

/// For each attempt `REALM:NAME`, or the reason code.
fn outcomes<const N: usize>(attempts: [Attempt; N]) -> [Result<String, ReasonCode>; N] {
    let dir = tempfile::tempdir().unwrap();
    let link = |(name, secret): (&str, &str)| {
        let path = dir.path().join(name);
        fs::write(&path, secret.repeat(16)).unwrap();
        format!(
            "{{type='jwt', name='{name}', realm='{name}', secret_file={path:?}, verify_claims={{iss='{name}'}}}}"
        )
    };
    let mut loader = Loader::new();
    loader.set(&format!("auth.chain=[{}]", LINKS.map(link).join(","))).unwrap();
    let runtime = AccessRuntime::start().unwrap();
    let access =
        Access::new(&loader.resolve(Role::Rsu).unwrap(), &runtime, Clock::start()).unwrap();
    attempts.map(|attempt| {
        let verdict = runtime.handle().block_on(access.authenticate(&attempt));
        let realm = verdict.login.named_realm().unwrap_or_default();
        verdict.principal.map(|name| format!("{realm}:{name}")).map_err(|(reason, _)| reason)
    })
}

fn with_token(secret: &str, claims: &Value) -> Attempt {
    attempt(Some("typed"), Some(&token(secret, &json!({"alg": "HS256"}), claims)))
}

#[test]
fn security_each_issuer_admits_into_its_own_realm() {
    let of = |secret, issuer| with_token(secret, &json!({"iss": issuer, "sub": "car"}));
    assert_eq!(
        outcomes([
            of("one", "north"),
            of("two", "south"),
            of("two", "west"),
            of("one", "south"),
            of("six", "north")
        ]),
        [
            Ok("north:car".into()),
            Ok("south:car".into()),
            Ok("west:car".into()),
            Err(BadUserNameOrPassword),
            Err(BadUserNameOrPassword)
        ]
    );
}

#[test]
fn security_a_listener_asks_only_its_links() {
    let access = ListenerAccess { links: ["south".to_owned()].into(), mountpoint: None };
    let of = |secret, issuer| Attempt {
        access: access.clone(),
        ..with_token(secret, &json!({"iss": issuer, "sub": "car"}))
    };
    assert_eq!(
        outcomes([of("one", "north"), of("two", "west"), of("two", "south")]).map(|it| it.is_ok()),
        [false, false, true]
    );
}

#[test]
fn security_a_client_without_a_verified_name_is_anonymous() {
    let open = |attempt| Attempt { allow_anonymous: true, ..attempt };
    let nameless = || with_token("one", &json!({"iss": "north"}));
    assert_eq!(
        outcomes([
            nameless(),
            open(nameless()),
            attempt(None, None),
            open(attempt(None, None)),
            open(attempt(Some("u"), None))
        ]),
        [
            Err(NotAuthorized),
            Ok("north:".into()),
            Err(NotAuthorized),
            Ok(":".into()),
            Err(BadUserNameOrPassword)
        ]
    );
}

#[test]
fn security_a_critical_header_is_refused() {
    let token = token(
        "one",
        &json!({"alg": "HS256", "crit": ["x"], "x": 1}),
        &json!({"iss": "north", "sub": "car"}),
    );
    assert_eq!(outcomes([attempt(None, Some(&token))]), [Err(BadUserNameOrPassword)]);
}
