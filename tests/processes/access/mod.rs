//! Authentication, authorisation, revocation and the admin API's credentials.

mod admin;
mod databases;
mod files;
mod http;
mod keycloak;
mod leaves;
mod listeners;
mod realms;
mod revocation;
mod settings;
mod tls_back_ends;
mod tokens;
mod trust_roots;
mod truth;
mod withdrawal;

use std::fs;

use verge_mqtt_proto::{QoS, ReasonCode};

use crate::client::{Client, NoConnection};
use crate::node::Node;
use crate::ports;
use crate::site::Site;
use crate::time::{millis, until};

/// A node that is not started, with one plain listener that refuses anonymous clients. `toml`
/// continues that listener's table.
fn node_with(site: &Site, toml: &str) -> Node {
    let mqtt = ports::free();
    let listener = format!("[[listeners]]\nurl = 'tcp://{mqtt}'\nallow_anonymous = 'never'\n");
    site.configured("guarded", mqtt, &(listener + toml))
}

/// Replaces a file of the site in one step, and returns its path.
fn write(site: &Site, name: &str, text: &str) -> String {
    let (new, path) = (site.path("new-file"), site.path(name));
    fs::write(&new, text).unwrap();
    fs::rename(new, &path).unwrap();
    path.display().to_string()
}

/// A client with a clean session whose id is its User Name.
fn log_in(node: &Node, name: &str, password: &str) -> Result<Client, ReasonCode> {
    let mut client = Client::v5(name).with_clean_start().with_user(name, password);
    match client.try_connect(node.mqtt) {
        Ok(_) => Ok(client),
        Err(NoConnection::Refused(reason)) => Err(reason),
        Err(NoConnection::Gone) => panic!("{name} got no CONNACK"),
    }
}

fn refusal(node: &Node, name: &str, password: &str) -> Option<ReasonCode> {
    log_in(node, name, password).err()
}

fn may_publish(client: &mut Client, topic: &str) -> bool {
    client.refused = Some(Vec::new());
    client.publish(topic, "x", QoS::AtLeastOnce);
    client.settle();
    let refused = client.refused.take().unwrap();
    assert!(refused.iter().all(|reason| *reason == ReasonCode::NotAuthorized), "{refused:?}");
    refused.is_empty()
}

fn may_subscribe(client: &mut Client, filter: &str) -> bool {
    !client.subscribe(filter, QoS::AtLeastOnce).is_error()
}

/// The topics that arrive before `last`.
fn topics_before(client: &mut Client, last: &str) -> Vec<String> {
    std::iter::repeat_with(|| client.next().topic).take_while(|topic| topic != last).collect()
}

/// Waits until the server ends the connection, and returns its reason.
fn farewell_of(client: &mut Client) -> Option<ReasonCode> {
    until("the client is disconnected", || {
        client.step(millis(20));
        !client.is_connected()
    });
    client.farewell
}

/// SHA-256 of salt and password in hexadecimal, which is EMQX's default.
fn sha256(salt: &str, password: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, [salt, password].concat().as_bytes());
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}
