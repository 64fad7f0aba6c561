//! The admin API of both programs: roles, TLS, the Host check, the audit log, the public address.

use std::net::SocketAddr;

use serde_json::Value;

use super::{node_with, write};
use crate::certificates::Certificates;
use crate::node::agent;
use crate::ports;
use crate::programs::{installed, output_of, refusal_of};
use crate::site::Site;
use crate::time::until;

const ROLES: [&str; 3] = ["viewer", "operator", "administrator"];

fn secret(role: &str) -> String {
    format!("the-secret-of-the-{role}")
}

/// One key for each role.
fn keys(site: &Site) -> String {
    let key = |role| {
        let file = write(site, role, &(secret(role) + "\n"));
        format!(
            "[[admin.api_keys]]\nname = '{role}-key'\nrole = '{role}'\nsecret_file = '{file}'\n"
        )
    };
    ROLES.map(key).concat()
}

fn status(at: SocketAddr, (method, path): (&str, &str), (name, value): (&str, &str)) -> u16 {
    let request = ureq::http::Request::builder().method(method).uri(format!("http://{at}{path}"));
    let request = request.header(name, value).header("content-type", "application/json");
    let answer = match method {
        "GET" => agent().run(request.body(()).unwrap()),
        _ => agent().run(request.body(r#"{"as": "clientid", "who": "car"}"#).unwrap()),
    };
    answer.unwrap().status().as_u16()
}

fn as_role(at: SocketAddr, request: (&str, &str), role: &str) -> u16 {
    status(at, request, ("authorization", &format!("Bearer {}", secret(role))))
}

#[test]
fn roles_limit_callers_and_every_change_is_audited() {
    let site = Site::new();
    let public = ports::free();
    let toml = format!("[admin]\npublic_listen = '{public}'\n{}", keys(&site));
    let node = node_with(&site, &toml).started();
    for (request, least) in [
        (("GET", "/metrics"), 0),
        (("GET", "/api/v1/users"), 0),
        (("POST", "/api/v1/bans"), 1),
        (("POST", "/api/v1/reload"), 2),
    ] {
        assert_eq!(as_role(node.admin, request, "stranger"), 401);
        for (rank, role) in ROLES.into_iter().enumerate() {
            let status = as_role(node.admin, request, role);
            assert!(
                if rank < least { status == 403 } else { status < 300 },
                "{request:?} {status}"
            );
        }
    }
    assert_eq!(as_role(node.admin, ("POST", "/api/v1/drain"), "viewer"), 403);
    assert_eq!(as_role(public, ("GET", "/metrics"), "stranger"), 200);
    assert_eq!(as_role(public, ("GET", "/api/v1/clients"), "administrator"), 404);
    assert_eq!(as_role(public, ("POST", "/api/v1/drain"), "administrator"), 404);

    let audit = std::fs::read_to_string(site.path("guarded.data/audit.log")).unwrap();
    let entries: Vec<Value> = audit.lines().map(|it| serde_json::from_str(it).unwrap()).collect();
    assert_eq!(entries.len(), 7, "{audit}");
    assert_eq!(entries[1]["caller"], "operator-key", "{audit}");
    assert!(entries[1]["subject"].as_str().unwrap().contains("car"), "{audit}");
    assert!(!(audit + &node.log()).contains("the-secret"));

    write(&site, "viewer", &secret("successor"));
    node.hang_up();
    until("the key is replaced", || as_role(node.admin, ("GET", "/metrics"), "viewer") == 401);
    assert_eq!(as_role(node.admin, ("GET", "/metrics"), "successor"), 200);
}

#[test]
fn an_operator_logs_in_over_tls() {
    let site = Site::new();
    let tls = Certificates::of(&site, &["localhost"]);
    let users = write(&site, "operators", "");
    output_of(installed("mosquitto_passwd").args(["-b", &users, "ada", "her password"]));
    let toml = format!(
        "[admin]\ncert = '{}'\nkey = '{}'\nusers_file = '{users}'\n\
         [[admin.operators]]\nname = 'ada'\nrole = 'operator'\n",
        tls.cert, tls.key
    );
    let mut node = node_with(&site, &toml);
    node.spawn();
    until("the node is ready", || !node.ready_lines().is_empty());
    let url = format!("https://localhost:{}", node.admin.port());
    let ctl = |password: &str, args: &[&str]| {
        let mut ctl = site.verge(["ctl", "--admin", &url, "--admin-ca", &tls.authority]);
        ctl.args(["--operator", "ada"]).args(args).env("VERGE_ADMIN_PASSWORD", password);
        ctl
    };
    output_of(&mut ctl("her password", &["ban", "peerhost", "192.0.2.0/24"]));
    assert!(output_of(&mut ctl("her password", &["bans"])).contains("ada"));
    assert!(refusal_of(&mut ctl("her password", &["reload"]), 1).contains("administrator"));
    assert!(refusal_of(&mut ctl("wrong", &["bans"]), 1).contains("password"));
    assert_eq!(node.status("/healthz"), None, "plain HTTP is not served");
}

#[test]
fn without_credentials_the_api_is_local_and_foreign_hosts_are_refused() {
    let site = Site::new();
    let node = site.node("open").started();
    let get = |path, header| status(node.admin, ("GET", path), header);
    assert_eq!(get("/api/v1/users", ("host", "localhost")), 200);
    assert_eq!(get("/api/v1/clients", ("host", "rebound.example")), 403);
    assert_eq!(get("/api/v1/clients", ("x-forwarded-for", "192.0.2.7")), 403);
    assert_eq!(get("/api/v1/users", ("x-forwarded-for", "192.0.2.7")), 403);
}

#[test]
fn the_cloud_tier_has_the_same_credentials() {
    let site = Site::new();
    let mut cloud = site.cloud("cloud", &[]);
    cloud.args(["--config", &site.configure("cloud", &keys(&site))]);
    cloud.start();
    let members = ("GET", "/api/v1/members");
    assert_eq!(as_role(cloud.admin, members, "stranger"), 401);
    assert_eq!(as_role(cloud.admin, members, "viewer"), 200);
    write(&site, "viewer", &secret("successor"));
    cloud.hang_up();
    until("the key is replaced", || as_role(cloud.admin, members, "viewer") == 401);
}
