//! Tokens of a real Keycloak, started on loopback.

use std::fs;
use std::net::SocketAddr;
use std::process::Stdio;

use serde_json::{Value, json};
use verge_mqtt_proto::ReasonCode::BadUserNameOrPassword;

use super::{log_in, may_publish, node_with, refusal, write};
use crate::node::agent;
use crate::ports;
use crate::programs::{Running, installed, output_of};
use crate::site::Site;
use crate::time::{millis, now, pause};

/// A realm with the user `car`, whose tokens of the client `broker` have the audience `verge`.
fn realm(name: &str, role: &str) -> Value {
    let audience = json!({
        "name": "audience", "protocol": "openid-connect", "protocolMapper": "oidc-audience-mapper",
        "config": {"included.custom.audience": "verge", "access.token.claim": "true"},
    });
    let client =
        |id| json!({"clientId": id, "publicClient": true, "directAccessGrantsEnabled": true});
    let mut broker = client("broker");
    broker["protocolMappers"] = json!([audience]);
    json!({
        "realm": name, "enabled": true, "clients": [broker, client("shop")],
        "roles": {"realm": [{"name": role}]},
        "users": [{
            "username": "car", "enabled": true, "email": "car@fleet.example", "firstName": "A", "lastName": "Car",
            "realmRoles": [role, format!("default-roles-{name}")],
            "credentials": [{"type": "password", "value": "right"}],
        }],
    })
}

fn start(site: &Site) -> (Running, SocketAddr) {
    let archive = std::env::var("KEYCLOAK_ARCHIVE").expect("make interop names the archive");
    let (home, addr) = (site.path("keycloak"), ports::free());
    fs::create_dir_all(home.join("data/import")).unwrap();
    output_of(installed("tar").args(["--strip-components=1", "-xzf", &archive, "-C"]).arg(&home));
    for (name, role) in [("north", "vehicle"), ("south", "guest")] {
        fs::write(
            home.join(format!("data/import/{name}-realm.json")),
            realm(name, role).to_string(),
        )
        .unwrap();
    }
    let mut command = std::process::Command::new(home.join("bin/kc.sh"));
    command.args([
        "start-dev",
        "--import-realm",
        "--http-host=127.0.0.1",
        &format!("--http-port={}", addr.port()),
    ]);
    let server = Running::spawn(command.stdin(Stdio::null()));
    let deadline = now() + millis(300_000);
    while token(addr, "south", "broker").is_none() {
        assert!(now() < deadline, "Keycloak did not start");
        pause(millis(1_000));
    }
    (server, addr)
}

fn token(server: SocketAddr, realm: &str, client: &str) -> Option<String> {
    let form = [
        ("grant_type", "password"),
        ("client_id", client),
        ("username", "CAR"),
        ("password", "right"),
    ];
    let url = format!("http://{server}/realms/{realm}/protocol/openid-connect/token");
    let body = agent().post(url).send_form(form).ok()?.body_mut().read_to_string().ok()?;
    Some(serde_json::from_str::<Value>(&body).ok()?["access_token"].as_str()?.to_owned())
}

#[test]
#[ignore = "needs Keycloak: make interop"]
fn tokens_of_two_keycloak_realms_give_names_and_roles_and_outlast_the_server() {
    let site = Site::new();
    let (server, addr) = start(&site);
    let link = |name| {
        let issuer = format!("http://{addr}/realms/{name}");
        format!(
            "[[auth.chain]]\ntype = 'jwt'\nname = '{name}'\nrealm = '{name}'\n\
             jwks_url = '{issuer}/protocol/openid-connect/certs'\nverify_claims = {{ iss = '{issuer}' }}\n\
             audience = ['verge']\nidentity_claim = 'preferred_username'\nroles_claim = 'realm_access.roles'\n"
        )
    };
    let rules = "[[rules]]\npermission = 'allow'\naction = 'publish'\nrole = 'vehicle'\ntopic = '${realm}/${username}'";
    let toml = format!(
        "{}{}[authz]\nacl_file = '{}'\n",
        link("north"),
        link("south"),
        write(&site, "acl.toml", rules)
    );
    let mut node = node_with(&site, &toml).started();
    let [north, south, other] = [("north", "broker"), ("south", "broker"), ("north", "shop")]
        .map(|(realm, client)| token(addr, realm, client).unwrap());
    assert_eq!(
        refusal(&node, "x", &other),
        Some(BadUserNameOrPassword),
        "it is for another application"
    );
    let [mut vehicle, mut guest] = [&north, &south].map(|token| log_in(&node, "x", token).unwrap());
    assert!(may_publish(&mut vehicle, "north/car") && !may_publish(&mut vehicle, "south/car"));
    assert!(!may_publish(&mut guest, "south/car"));

    drop(server);
    node.kill();
    node.start();
    assert_eq!([&north, &south].map(|token| refusal(&node, "x", token)), [None, None]);
    assert!(!node.log().contains(&north[north.len() - 40..]));
}
