//! `verge import mosquitto`: its result runs, and bridges to a real Mosquitto.

mod differential;

use std::fs;

use verge_mqtt_proto::{QoS, ReasonCode};

use crate::client::{Client, NoConnection};
use crate::ports;
use crate::programs::{Running, installed, output_of, refusal_of, run};
use crate::site::Site;
use crate::time::until;

#[test]
fn an_imported_configuration_has_the_users_permissions_and_bridge_of_its_source() {
    let (site, own, other) = (Site::new(), ports::free(), ports::free());
    fs::write(
        site.path("other.conf"),
        format!("listener {} 127.0.0.1\nallow_anonymous true\n", other.port()),
    )
    .unwrap();
    let _mosquitto = Running::spawn(installed("mosquitto").arg("-c").arg(site.path("other.conf")));
    output_of(
        installed("mosquitto_passwd")
            .args(["-c", "-b"])
            .arg(site.path("passwd"))
            .args(["car", "secret"]),
    );
    fs::write(site.path("acl"), "user car\ntopic readwrite local/#\n").unwrap();
    fs::create_dir(site.path("conf.d")).unwrap();
    let bridge = format!(
        "connection hq\naddress {other}\ntopic up/# out 1 local/ site7/\ntopic down/# in 1 local/ site7/\n"
    );
    fs::write(site.path("conf.d/bridge.conf"), bridge).unwrap();
    let conf = format!(
        "\u{feff}# Saved on Windows\r\nlistener {} 127.0.0.1\r\npassword_file passwd\r\nacl_file acl\r\n\
         max_queued_messages 5000\r\npersistent_client_expiration 2m\r\nmax_keepalive 600\r\n\
         log_dest syslog\r\ninclude_dir conf.d\r\n",
        own.port()
    );
    fs::write(site.path("mosquitto.conf"), conf).unwrap();

    let imported = run(&mut site.verge(["import", "mosquitto", "mosquitto.conf"]));
    let notes = String::from_utf8(imported.stderr).unwrap();
    assert!(
        notes.starts_with("verge: mosquitto.conf:8: log_dest: not carried over")
            && notes.matches("mosquitto.conf:").count() == 1
            && !notes.contains("bridge.conf"),
        "{notes}"
    );
    let node =
        site.configured("imported", own, str::from_utf8(&imported.stdout).unwrap()).started();
    assert_eq!(
        Client::v5("nobody").try_connect(node.mqtt),
        Err(NoConnection::Refused(ReasonCode::NotAuthorized))
    );
    let (mut car, mut office) =
        (Client::v5("car").with_user("car", "secret"), Client::v5("office"));
    car.connect(node.mqtt);
    car.subscribe("local/down/#", QoS::AtLeastOnce);
    until("Mosquitto listens", || office.try_connect(other).is_ok());
    office.subscribe("site7/up/#", QoS::AtLeastOnce);
    office.publish_with("site7/down/cmd", "stop", QoS::AtLeastOnce, true);
    office.settle();
    assert_eq!(car.next().topic, "local/down/cmd");
    car.publish("local/up/state", "ok", QoS::AtLeastOnce);
    car.settle();
    assert_eq!(office.next().topic, "site7/up/state");
}

#[test]
fn security_an_import_that_would_lose_a_protection_has_no_result() {
    let site = Site::new();
    fs::write(site.path("m.conf"), "listener 1883\nallow_anonymous true\nplugin acl.so\n").unwrap();
    let said = refusal_of(&mut site.verge(["import", "mosquitto", "m.conf"]), 2);
    assert!(said.contains("m.conf:3: plugin: cannot be carried over"), "{said}");
    assert!(run(&mut site.verge(["import", "mosquitto", "m.conf"])).stdout.is_empty());

    fs::write(site.path("acl"), "user car\u{a0}\ntopic readwrite #\n").unwrap();
    fs::write(site.path("m.conf"), "listener 1883\nacl_file acl\n").unwrap();
    let said = refusal_of(&mut site.verge(["import", "mosquitto", "m.conf"]), 2);
    assert!(said.contains("m.conf:2: acl_file: cannot be carried over: line 1 of"), "{said}");
}
