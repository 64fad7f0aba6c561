//! Every back end over TLS: it works with its authority, and not with another.

use std::fs;
use std::net::TcpStream;

use verge_mqtt_proto::ReasonCode::ServerUnavailable;

use super::databases::{USERS, entry, tables};
use super::{node_with, refusal, sha256, write};
use crate::certificates::Certificates;
use crate::ports;
use crate::programs::{Running, installed, run};
use crate::servers::{PASSWORD, Server};
use crate::site::Site;
use crate::time::until;
use crate::web;

/// A site, the certificates of its authority and of another, and their `ca_file` lines.
fn site() -> (Site, [Certificates; 2], [String; 2]) {
    let site = Site::new();
    let both =
        [Certificates::of(&site, &["127.0.0.1"]), Certificates::of_another(&site, &["127.0.0.1"])];
    let lines = both.each_ref().map(|it| format!("ca_file = '{}'", it.authority));
    (site, both, lines)
}

/// `offline_grace` admits a known client while its server is down, and not after `replace` has
/// given that server another authority's certificate.
fn a_wrong_certificate_is_no_outage<S>(
    site: &Site,
    link: &str,
    ca_file: &str,
    replace: impl FnOnce() -> S,
) {
    let toml = format!(
        "[[auth.chain]]\nsecret_env = 'BACK_END'\ncache_ttl = '0s'\noffline_grace = '1h'\n{link}\n{ca_file}\n"
    );
    let node = node_with(site, &toml).env("BACK_END", PASSWORD).started();
    assert_eq!(refusal(&node, "car", "right"), None);
    let server = replace();
    assert_eq!(refusal(&node, "car", "right"), Some(ServerUnavailable));
    drop(server);
    assert_eq!(refusal(&node, "car", "right"), None);
}

/// Whether a link with these keys can ask its server.
fn reaches(site: &Site, keys: &str) -> bool {
    let toml = format!("[[auth.chain]]\nsecret_env = 'BACK_END'\n{keys}\n");
    let node = node_with(site, &toml).env("BACK_END", PASSWORD).started();
    let refusal = refusal(&node, "car", "right");
    assert!(refusal.is_none_or(|reason| reason == ServerUnavailable), "{keys}: {refusal:?}");
    refusal.is_none()
}

fn only_its_authority_serves(site: &Site, link: &str, lines: &[String; 2]) {
    assert_eq!(
        lines.each_ref().map(|line| reaches(site, &format!("{link}\n{line}"))),
        [true, false]
    );
}

#[test]
fn security_postgresql_has_the_ssl_modes_of_libpq() {
    let (site, [certificates, foreign], [ours, other]) = site();
    let server = Server::postgres(&tables()).with_tls(&certificates);
    until("PostgreSQL serves", || run(&mut server.psql("SELECT 1")).status.success());
    // The certificate does not name localhost.
    for (host, mode, ca_file, wanted) in [
        ("127.0.0.1", "disable", "", false),
        ("127.0.0.1", "allow", "", true),
        ("127.0.0.1", "prefer", "", true),
        ("127.0.0.1", "require", "", true),
        ("127.0.0.1", "require", &other, false),
        ("localhost", "verify-ca", &ours, true),
        ("127.0.0.1", "verify-ca", &other, false),
        ("127.0.0.1", "verify-full", &ours, true),
        ("127.0.0.1", "verify-full", "", false),
        ("localhost", "verify-full", &ours, false),
    ] {
        let url = format!("postgres://verge@{host}:{}/postgres?sslmode={mode}", server.addr.port());
        let link = format!("type = 'postgres'\nurl = '{url}'\nquery = '{USERS}'\n{ca_file}");
        assert_eq!(reaches(&site, &link), wanted, "{link}");
    }
    let link = format!(
        "type = 'postgres'\nurl = 'postgres://verge@{}/postgres'\nquery = '{USERS}'",
        server.addr
    );
    a_wrong_certificate_is_no_outage(&site, &link, &ours, || server.with_tls(&foreign));
}

#[test]
fn security_mariadb_is_verified() {
    let (site, [certificates, foreign], lines) = site();
    let server = Server::mariadb(&tables()).with_tls(&certificates);
    let link =
        format!("type = 'mysql'\nurl = 'mysql://verge@{}/mqtt'\nquery = '{USERS}'", server.addr);
    only_its_authority_serves(&site, &link, &lines);
    a_wrong_certificate_is_no_outage(&site, &link, &lines[0], || server.with_tls(&foreign));
}

#[test]
fn security_redis_is_verified() {
    let (site, [certificates, foreign], lines) = site();
    let user = ["HSET", "car", "password_hash", &sha256("salt", "right"), "salt", "salt"];
    let server = Server::redis(&[&user]).with_tls(&certificates);
    let link = format!(
        "type = 'redis'\nurl = 'rediss://{}'\nquery = 'HGETALL ${{username}}'",
        server.addr
    );
    only_its_authority_serves(&site, &link, &lines);
    a_wrong_certificate_is_no_outage(&site, &link, &lines[0], || server.with_tls(&foreign));
}

#[test]
fn security_openldap_is_verified() {
    let (site, [certificates, foreign], lines) = site();
    let server = Server::openldap(&entry("car")).with_tls(&certificates);
    let link = format!(
        "type = 'ldap'\nurl = 'ldap://{}'\nbind_dn = 'cn=admin,dc=fleet'\nbase_dn = 'dc=fleet'",
        server.addr
    );
    only_its_authority_serves(&site, &link, &lines);
    a_wrong_certificate_is_no_outage(&site, &link, &lines[0], || server.with_tls(&foreign));
}

#[test]
fn security_an_https_service_is_verified() {
    let (site, [certificates, foreign], lines) = site();
    let (service, front) =
        (web::serve(|_, _| (200, br#"{"result": "allow"}"#.into())), ports::free());
    let proxy_with = |certificates: &Certificates| {
        let pem =
            [&certificates.cert, &certificates.key].map(|path| fs::read_to_string(path).unwrap());
        let pem = write(&site, "both.pem", &pem.concat());
        let config =
            format!("listen front\n bind {front} ssl crt {pem}\n server service {service}\n");
        let proxy = Running::spawn(
            installed("haproxy").args(["-f", &write(&site, "haproxy.cfg", &config)]),
        );
        until("HAProxy listens", || TcpStream::connect(front).is_ok());
        proxy
    };
    let (proxy, link) =
        (proxy_with(&certificates), format!("type = 'http'\nurl = 'https://{front}/login'"));
    only_its_authority_serves(&site, &link, &lines);
    a_wrong_certificate_is_no_outage(&site, &link, &lines[0], || {
        drop(proxy);
        proxy_with(&foreign)
    });
}
