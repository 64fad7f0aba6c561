//! Password and ACL files: Mosquitto's beside Mosquitto itself, changes, and bad files.

use std::fs::Permissions;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;

use verge_mqtt_proto::{QoS, ReasonCode};

use super::{farewell_of, log_in, may_publish, may_subscribe, node_with, topics_before, write};
use crate::client::Client;
use crate::node::Node;
use crate::ports;
use crate::programs::{Running, installed, output_of};
use crate::site::Site;
use crate::time::until;

const USERS: [&str; 4] = ["boss", "car", "van", "+"];

const MOSQUITTO_ACL: &str = "\
# Anonymous clients.
topic read news/#

user boss
topic readwrite #

user car
topic read fleet/#
topic deny fleet/secret/#
topic write with space/x

user van
topic fleet/van

user +
topic read end

pattern write up/%u/#
pattern read cmd/%c
pattern read end
";

const TOPICS: [&str; 12] = [
    "news/a",
    "fleet",
    "fleet/van",
    "fleet/secret",
    "fleet/secret/key",
    "with space/x",
    "up/car",
    "up/car/speed",
    "up/van/speed",
    "cmd/car",
    "cmd/van",
    "cmd/car/more",
];

/// A password file by `mosquitto_passwd`, in which every user has the password `right`.
fn passwords(site: &Site) -> String {
    let path = write(site, "passwords", "");
    std::fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    for (name, hash) in USERS.into_iter().zip(["sha512-pbkdf2", "sha512"].into_iter().cycle()) {
        output_of(installed("mosquitto_passwd").args(["-H", hash, "-b", &path, name, "right"]));
    }
    path
}

fn node_of(site: &Site, acl: &str) -> Node {
    let (users, acl) = (passwords(site), write(site, "acl", acl));
    node_with(site, &format!("[auth]\nusers_file = '{users}'\n[authz]\nacl_file = '{acl}'\n"))
}

/// Every user publishes every topic, to be retained. Returns what `#` gives each, live and later.
fn deliveries(broker: SocketAddr) -> Vec<Vec<String>> {
    let connected = |name: &str| {
        let mut client = Client::v5(name).with_clean_start().with_user(name, "right");
        client.connect(broker);
        client.refused = Some(Vec::new());
        client
    };
    let received = |clients: &mut [Client]| -> Vec<Vec<String>> {
        clients[0].publish("end", "", QoS::AtLeastOnce);
        let of = |client: &mut Client| {
            let messages = std::iter::repeat_with(|| client.next());
            let messages = messages.take_while(|message| message.topic != "end");
            let mut all: Vec<_> =
                messages.map(|it| format!("{} {}", it.topic, it.text())).collect();
            all.sort();
            all
        };
        clients.iter_mut().map(of).collect()
    };
    let mut clients = USERS.map(connected);
    assert!(clients.iter_mut().all(|client| may_subscribe(client, "#")));
    for (client, name) in clients.iter_mut().zip(USERS) {
        for topic in TOPICS {
            client.publish_with(topic, name, QoS::AtLeastOnce, true);
            client.settle();
        }
    }
    let mut all = received(&mut clients);
    let mut clients = USERS.map(connected);
    assert!(clients.iter_mut().all(|client| may_subscribe(client, "#")));
    all.extend(received(&mut clients));
    let mut wrong = Client::v5("car").with_user("car", "wrong");
    assert!(wrong.try_connect(broker).is_err());
    all
}

#[test]
fn mosquitto_s_files_give_the_deliveries_of_mosquitto() {
    let site = Site::new();
    let node = node_of(&site, MOSQUITTO_ACL).started();
    let addr = ports::free();
    let config = format!(
        "user root\nlistener {} 127.0.0.1\npassword_file {}\nacl_file {}\nlog_dest none\n",
        addr.port(),
        site.path("passwords").display(),
        site.path("acl").display()
    );
    let config = write(&site, "mosquitto.conf", &config);
    let _mosquitto = Running::spawn(installed("mosquitto").args(["-c", &config]));
    until("Mosquitto listens", || TcpStream::connect(addr).is_ok());
    let wanted = deliveries(addr);
    assert!(wanted[1].contains(&"fleet/van van".to_owned()), "{wanted:?}");
    assert_eq!(deliveries(node.mqtt), wanted);
    node.balances();
}

#[test]
fn emqx_s_file_is_read_from_top_to_bottom() {
    let site = Site::new();
    let acl = r##"%% The first rule that applies decides.
        {allow, {username, {re, "^boss$"}}, all, ["#"]}.
        {deny, all, subscribe, ["$SYS/#", {eq, "#"}]}.
        {allow, {'and', [{user, "car"}, {ipaddr, "127.0.0.0/8"}]}, subscribe, ["#"]}.
        {allow, all, {publish, [{qos, [1]}, {retain, false}]}, ["up/${username}"]}.
        {deny, all}."##;
    let node = node_of(&site, acl).started();
    let mut car = log_in(&node, "car", "right").unwrap();
    assert!(may_subscribe(&mut car, "a/#") && !may_subscribe(&mut car, "#"));
    assert!(may_publish(&mut car, "up/car") && !may_publish(&mut car, "up/van"));
    assert!(!may_publish(&mut log_in(&node, "+", "right").unwrap(), "up/car"));
    assert!(!may_subscribe(&mut log_in(&node, "van", "right").unwrap(), "a/#"));
    let said = node.ctl(["auth", "test", "--user", "car", "--action", "subscribe", "--topic", "#"]);
    assert!(said.contains("deny") && said.contains("acl:3"), "{said}");
    assert_eq!(node.metric("verge_authorization_denied_total", "publish"), 2);
    assert!(node.log().contains("up/van"), "{}", node.log());
}

fn car_may_read(topics: &str) -> String {
    format!(
        "[roles]\noperator = ['boss']\n\
         [[rules]]\nrole = 'operator'\npermission = 'allow'\naction = 'all'\ntopics = ['#']\n\
         [[rules]]\npermission = 'allow'\naction = 'subscribe'\ntopics = [{topics}]\n"
    )
}

#[test]
fn a_permission_that_is_taken_away_holds_for_subscriptions_and_queues() {
    let site = Site::new();
    let mut node = node_of(&site, &car_may_read("'t/#'")).started();
    let [mut car, mut van] = ["car", "van"].map(|name| Client::v5(name).with_user(name, "right"));
    for client in [&mut car, &mut van] {
        client.connect(node.mqtt);
        assert!(may_subscribe(client, "t/#"));
    }
    van.disconnect();
    let mut boss = log_in(&node, "boss", "right").unwrap();
    assert!(may_publish(&mut boss, "t/old"));
    assert_eq!(car.next().topic, "t/old");

    write(&site, "acl", &car_may_read("'t/kept', 't/end'"));
    until("the file is read again", || !may_subscribe(&mut car, "t/other"));
    assert!(["t/new", "t/kept", "t/end"].into_iter().all(|topic| may_publish(&mut boss, topic)));
    assert_eq!(topics_before(&mut car, "t/end"), ["t/kept"]);
    assert!(node.terminate().success());
    node.start();
    assert!(van.connect(node.mqtt));
    assert_eq!(topics_before(&mut van, "t/end"), ["t/kept"]);
    node.balances();

    let users = site.path("passwords").display().to_string();
    output_of(installed("mosquitto_passwd").args(["-D", &users, "van"]));
    assert_eq!(farewell_of(&mut van), Some(ReasonCode::NotAuthorized));
}

#[test]
fn a_bad_file_refuses_the_start_or_the_reload_and_opens_nothing() {
    let site = Site::new();
    let good = car_may_read("'t/#'");
    let mut node = node_of(&site, &good);
    let bad = [
        ("", "acl"),
        ("# only a comment\n", "acl"),
        ("user car\ntopic read a/#/b\n", "line 2"),
        ("{allow, all}.\n{allow, everyone, all, [\"#\"]}.\n", "line 2"),
        (
            "\n[[rules]]\npermission = 'allow'\naction = 'all'\ntopics = ['#']\nuser = 'a'\n",
            "line 2",
        ),
    ];
    for (text, place) in bad {
        let path = write(&site, "acl", text);
        let said = node.refuses_to_start();
        assert!(said.contains(&path) && said.contains(place), "{text:?}: {said}");
    }
    write(&site, "acl", &good);
    node.start();
    for (text, place) in bad {
        write(&site, "acl", text);
        assert!(node.ctl_refuses(["reload"]).contains(place));
        let mut car = log_in(&node, "car", "right").unwrap();
        assert!(may_subscribe(&mut car, "t/a") && !may_publish(&mut car, "t/a"));
    }
}
