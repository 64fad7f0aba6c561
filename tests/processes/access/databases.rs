//! Users and rules in PostgreSQL, MariaDB, Redis and OpenLDAP.

use verge_mqtt_proto::ReasonCode::{BadUserNameOrPassword, ServerUnavailable};

use super::{log_in, may_publish, may_subscribe, node_with, refusal, sha256, topics_before};
use crate::node::Node;
use crate::programs::output_of;
use crate::servers::{PASSWORD, Server};
use crate::site::Site;

/// EMQX's tables and default queries.
pub(super) const USERS: &str =
    "SELECT password_hash, salt, is_superuser FROM mqtt_user WHERE username = ${username} LIMIT 1";
const RULES: &str =
    "SELECT permission, action, topic, qos, retain FROM mqtt_acl WHERE username = ${username}";

pub(super) fn tables() -> String {
    let hash = sha256("salt", "right");
    format!(
        "CREATE TABLE mqtt_user (username varchar(99), password_hash varchar(99), \
         salt varchar(35), is_superuser boolean); \
         INSERT INTO mqtt_user VALUES ('car', '{hash}', 'salt', false), \
         ('boss', '{hash}', 'salt', true), ('late', '{hash}', 'salt', false); \
         CREATE TABLE mqtt_acl (username varchar(99), permission varchar(5), action varchar(9), \
         topic varchar(99), qos smallint, retain smallint); \
         INSERT INTO mqtt_acl VALUES ('car', 'deny', 'subscribe', 'cmd/secret', NULL, NULL), \
         ('car', 'allow', 'subscribe', 'cmd/#', NULL, NULL), \
         ('car', 'allow', 'publish', 'up/${{username}}', 1, 0);"
    )
}

pub(super) fn entry(name: &str) -> String {
    format!(
        "dn: uid={name},dc=fleet\nobjectClass: account\nobjectClass: simpleSecurityObject\n\
         uid: {name}\nuserPassword: right\n\n"
    )
}

/// A node whose users and rules are in one server, with the two queries.
fn node_for(site: &Site, kind: &str, url: &str, (users, rules): (&str, &str)) -> Node {
    let server = format!("type = '{kind}'\nurl = '{url}'\nsecret_env = 'BACK_END'");
    let toml = format!(
        "[[auth.chain]]\n{server}\nquery = '{users}'\ncache_ttl = '0s'\noffline_grace = '1h'\n\
         [[authz.sources]]\n{server}\nquery = '{rules}'\n"
    );
    node_with(site, &toml).env("BACK_END", PASSWORD).started()
}

/// Checks the users `car` and `late`, and then ends the server.
fn logins_hold(node: &Node, mut server: Server) {
    assert_eq!(refusal(node, "car", "wrong"), Some(BadUserNameOrPassword));
    for name in ["nobody", "' OR '1'='1", "car'; --", "*", "c*", "car)(uid=*", "car x"] {
        assert!(refusal(node, name, "right").is_some(), "{name}");
    }
    assert_eq!(node.metric("verge_authentication_results_total", "fail"), 0);
    assert_eq!(refusal(node, "car", "right"), None);

    server.stop();
    assert_eq!(refusal(node, "car", "right"), None, "it was verified lately");
    assert_eq!(refusal(node, "car", "wrong"), Some(ServerUnavailable));
    assert_eq!(refusal(node, "late", "right"), Some(ServerUnavailable));
    assert!(node.metric("verge_authentication_results_total", "fail") > 0);
    assert!(!node.log().contains(PASSWORD));
}

fn rules_hold(node: &Node) {
    let mut car = log_in(node, "car", "right").unwrap();
    assert!(may_publish(&mut car, "up/car"));
    assert!(!may_publish(&mut car, "up/boss") && !may_publish(&mut car, "cmd/boss"));
    assert!(may_subscribe(&mut car, "cmd/#") && !may_subscribe(&mut car, "#"));
    let mut boss = log_in(node, "boss", "right").unwrap();
    assert!(may_publish(&mut boss, "cmd/a") && may_publish(&mut boss, "cmd/end"));
    assert_eq!(topics_before(&mut car, "cmd/end"), ["cmd/a"]);
}

fn a_denied_topic_stays_out_of_a_wider_filter(node: &Node) {
    let mut car = log_in(node, "car", "right").unwrap();
    assert!(may_subscribe(&mut car, "cmd/+") && !may_subscribe(&mut car, "cmd/secret"));
    let mut boss = log_in(node, "boss", "right").unwrap();
    assert!(may_publish(&mut boss, "cmd/secret") && may_publish(&mut boss, "cmd/end"));
    assert!(topics_before(&mut car, "cmd/end").is_empty());
}

#[test]
fn postgresql_has_users_and_rules() {
    let site = Site::new();
    let server = Server::postgres(&tables());
    let url = format!("postgres://verge@{}/postgres", server.addr);
    let node = node_for(&site, "postgres", &url, (USERS, RULES));
    rules_hold(&node);
    a_denied_topic_stays_out_of_a_wider_filter(&node);
    logins_hold(&node, server);
}

#[test]
fn mariadb_has_users_and_rules() {
    let site = Site::new();
    let server = Server::mariadb(&tables());
    let node =
        node_for(&site, "mysql", &format!("mysql://verge@{}/mqtt", server.addr), (USERS, RULES));
    rules_hold(&node);
    a_denied_topic_stays_out_of_a_wider_filter(&node);
    logins_hold(&node, server);
}

#[test]
fn redis_has_users_and_rules() {
    let site = Site::new();
    let hash = sha256("salt", "right");
    let user = |key, superuser| {
        ["HSET", key, "password_hash", &hash, "salt", "salt", "is_superuser", superuser]
    };
    let publish = r#"{"action": "publish", "qos": [0, 1], "retain": false}"#;
    let server = Server::redis(&[
        &user("user:car", "0"),
        &user("user:late", "0"),
        &user("user:boss", "1"),
        &["HSET", "acl:car", "cmd/#", "subscribe", "up/${username}", publish],
    ]);
    let queries =
        ("HMGET user:${username} password_hash salt is_superuser", "HGETALL acl:${username}");
    let node = node_for(&site, "redis", &format!("redis://{}", server.addr), queries);
    rules_hold(&node);
    logins_hold(&node, server);
}

#[test]
fn openldap_has_users() {
    let site = Site::new();
    let server = Server::openldap(&[entry("car"), entry("late")].concat());
    let toml = format!(
        "[[auth.chain]]\ntype = 'ldap'\nurl = 'ldap://{}'\nbind_dn = 'cn=admin,dc=fleet'\n\
         secret_env = 'BACK_END'\nbase_dn = 'dc=fleet'\ncache_ttl = '0s'\noffline_grace = '1h'\n",
        server.addr
    );
    let node = node_with(&site, &toml).env("BACK_END", PASSWORD).started();
    assert_eq!(refusal(&node, "car", ""), Some(BadUserNameOrPassword), "no anonymous bind");
    let _car = log_in(&node, "CAR", "right").unwrap();
    assert_eq!(node.list("clients")[0]["client"], "car/CAR", "named as the directory spells it");
    logins_hold(&node, server);
}

#[test]
fn security_mariadb_admits_a_user_in_its_stored_spelling_only() {
    let (site, server) = (Site::new(), Server::mariadb(&tables()));
    let url = format!("mysql://verge@{}/mqtt", server.addr);
    for users in [USERS.to_owned(), USERS.replace("SELECT", "SELECT username,")] {
        let node = node_for(&site, "mysql", &url, (&users, RULES));
        node.ctl(["ban", "username", "car"]);
        for name in ["car", "CAR", "car ", "c\u{e4}r"] {
            assert!(refusal(&node, name, "right").is_some(), "{name:?}: {users}");
        }
        assert_eq!(refusal(&node, "late", "right"), None);
    }
}

#[test]
fn postgresql_columns_are_read_by_their_types() {
    let (site, server) = (Site::new(), Server::postgres(&tables()));
    let id = "0f8fad5b-d9cb-469f-a165-70867728950e";
    let users = format!(
        "SELECT '{id}'::uuid AS username, password_hash, salt, ARRAY['a', 'b'] AS roles \
         FROM mqtt_user WHERE username = ${{username}}"
    );
    let rules =
        "[[rules]]\npermission = 'allow'\naction = 'all'\nrole = 'b'\ntopic = '${username}'";
    let toml = format!(
        "[[auth.chain]]\ntype = 'postgres'\nurl = 'postgres://verge@{}/postgres'\nsecret_env = 'BACK_END'\n\
         query = \"{}\"\n[authz]\nacl_file = '{}'\n",
        server.addr,
        users,
        super::write(&site, "acl.toml", rules)
    );
    let node = node_with(&site, &toml).env("BACK_END", PASSWORD).started();
    let mut car = log_in(&node, "car", "right").unwrap();
    assert!(may_publish(&mut car, id) && !may_publish(&mut car, "car"));
}

/// A user with the key 0 and one with 17.
fn numbered_users(site: &Site, kind: &str, url: &str) -> Node {
    let users = "SELECT password_hash, salt FROM keyed WHERE id = ${username}";
    let node = node_for(site, kind, url, (users, RULES));
    for name in ["017", "+17", "17.0", "17abc", "admin"] {
        assert!(refusal(&node, name, "right").is_some(), "{name}");
    }
    assert_eq!(refusal(&node, "17", "right"), None);
    node
}

fn keyed() -> String {
    let hash = sha256("salt", "right");
    format!(
        "{} CREATE TABLE keyed (id int, password_hash varchar(99), salt varchar(9)); \
         INSERT INTO keyed VALUES (0, '{hash}', 'salt'), (17, '{hash}', 'salt');",
        tables()
    )
}

#[test]
fn security_a_numeric_key_has_one_spelling_and_a_replaced_password_no_grace() {
    let (site, mut server) = (Site::new(), Server::postgres(&keyed()));
    let node =
        numbered_users(&site, "postgres", &format!("postgres://verge@{}/postgres", server.addr));
    output_of(
        &mut server.psql(&format!("UPDATE keyed SET password_hash = '{}'", sha256("salt", "new"))),
    );
    assert_eq!(refusal(&node, "17", "new"), None);
    server.stop();
    assert_eq!(
        ["new", "right"].map(|it| refusal(&node, "17", it)),
        [None, Some(ServerUnavailable)]
    );
}

#[test]
fn security_mariadb_gives_a_name_neither_the_row_nor_the_rules_of_another() {
    let twin = format!(
        "INSERT INTO mqtt_user VALUES ('CAR', '{}', 'salt', false);",
        sha256("salt", "right")
    );
    let (site, server) = (Site::new(), Server::mariadb(&(keyed() + &twin)));
    let url = format!("mysql://verge@{}/mqtt", server.addr);
    drop(numbered_users(&site, "mysql", &url));
    let node = node_for(&site, "mysql", &url, (USERS, RULES));
    let subscribes = |name| may_subscribe(&mut log_in(&node, name, "right").unwrap(), "cmd/#");
    assert_eq!(["car", "CAR"].map(subscribes), [true, false]);
}

#[test]
fn security_two_directory_entries_of_one_name_are_refused() {
    let person = |place: &str, name: &str| {
        entry(name).replacen(&format!("uid={name},"), &format!("l={place},"), 1).replacen(
            "uid:",
            &format!("l: {place}\nuid:"),
            1,
        )
    };
    let (site, server) = (
        Site::new(),
        Server::openldap(&[person("a", "ann"), person("b", "ann"), person("c", "bob")].concat()),
    );
    let toml = format!(
        "[[auth.chain]]\ntype = 'ldap'\nurl = 'ldap://{}'\nbind_dn = 'cn=admin,dc=fleet'\n\
         secret_env = 'BACK_END'\nbase_dn = 'dc=fleet'\nfilter = '(l=${{username}})'\n",
        server.addr
    );
    let node = node_with(&site, &toml).env("BACK_END", PASSWORD).started();
    assert_eq!(
        ["b", "c"].map(|it| refusal(&node, it, "right")),
        [Some(BadUserNameOrPassword), None]
    );
}
