//! More clients than a node has places for.

use verge_mqtt_proto::{QoS, ReasonCode};

use crate::client::{Client, NoConnection};
use crate::node::linked;
use crate::ports;
use crate::site::Site;
use crate::time::until;

const BUSY: Result<bool, NoConnection> = Err(NoConnection::Refused(ReasonCode::ServerBusy));

#[test]
fn security_clients_do_not_take_the_files_that_the_store_and_the_operator_need() {
    let site = Site::new();
    let other = site.mesh_node("other", "regional", &[]).started();
    let mut node = site.mesh_node("small", "rsu", &[&other]).with(["node.shards=1"]);
    node.open_files_max = Some(300);
    node.start();
    linked(&[&node, &other]);
    let mut clients: Vec<_> = (0..320).map(|number| Client::v5(&format!("v{number}"))).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.try_connect(node.mqtt), if number < 150 { Ok(false) } else { BUSY });
    }
    assert_eq!(node.closed_for("open_files_full"), 170);
    assert_eq!(node.log().matches("raise its hard limit").count(), 1);
    until("others send nobody there", || other.ctl(["nodes"]).contains("full"));
    // It makes the store begin new files.
    node.ctl(["backup", &site.path("backup").display().to_string()]);
    clients[0].subscribe("k", QoS::ExactlyOnce);
    clients[0].publish("k", "stored", QoS::ExactlyOnce);
    assert_eq!(clients[0].next().text(), "stored");
    clients[1].disconnect();
    until("its place is free", || Client::v5("late").try_connect(node.mqtt).is_ok());
}

#[test]
fn a_listener_that_is_full_says_so_in_the_words_of_each_version() {
    let (site, mqtt) = (Site::new(), ports::free());
    let toml = format!("[[listeners]]\nurl = \"tcp://{mqtt}\"\nconnections_max = 1\n");
    let node = site.configured("full", mqtt, &toml).started();
    let mut first = Client::v5("first");
    first.connect(mqtt);
    assert_eq!(Client::v5("second").try_connect(mqtt), BUSY);
    let unavailable = NoConnection::Refused(ReasonCode::ServerUnavailable);
    assert_eq!(Client::v4("third").try_connect(mqtt), Err(unavailable));
    assert_eq!(node.closed_for("listener_full"), 2);
}
