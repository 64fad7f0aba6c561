//! Join tokens, and certificates that renew themselves.

use std::fs;

use verge_mqtt_proto::QoS;

use super::desk::{applied, desk, status, unit, unit_with};
use crate::client::Client;
use crate::node::{linked, routed};
use crate::programs::{installed, output_of};
use crate::site::Site;
use crate::time::{millis, now, pause, until};

#[test]
fn units_behind_nat_enrol_and_renew_under_traffic_and_survive_being_cut_off() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    desk.ctl(["config", "set", "fleet.certificate_lifetime=9s", "fleet.rejoin_timeout=8s"]);
    applied(&desk, &[&desk]);
    let [one, two] = ["rsu-1", "rsu-2"].map(|name| unit(&site, &desk, name));
    [&one, &two].into_iter().for_each(|unit| linked(&[&desk, unit]));
    let (mut car, mut app) = (Client::v5("car"), Client::v5("app"));
    app.connect(two.mqtt);
    app.subscribe("t", QoS::ExactlyOnce);
    routed(&desk, "t", &two);
    car.connect(one.mqtt);
    let (first, end) =
        (status(&desk, &one)["certificate_expires_at"].to_string(), now() + millis(11_000));
    let mut sent = 0;
    while now() < end {
        car.publish("t", &sent.to_string(), QoS::ExactlyOnce);
        car.work(millis(20));
        app.work(millis(20));
        sent += 1;
    }
    car.settle();
    (0..sent).for_each(|number| assert_eq!(app.next().text(), number.to_string()));
    until("the certificate is another", || {
        status(&desk, &one)["certificate_expires_at"].as_str() > Some(first.trim_matches('"'))
    });

    desk.ctl(["config", "unset", "fleet.certificate_lifetime"]);
    // The unit starts with this, but cannot reach an IPv4 address.
    desk.ctl(["config", "set", "mesh.listen=[::1]:0", "--role", "rsu"]);
    until("a unit is back, and has stopped the rollout", || {
        desk.ctl(["config"]).contains("did not rejoin within 8s")
    });
    let mut starts = [&one, &two].map(|it| it.ready_lines().len());
    starts.sort_unstable();
    assert_eq!(starts, [1, 3], "only one has tried it");
    assert!(desk.ctl(["alarms"]).contains("the rollout has stopped"));
    desk.ctl(["config", "rollback"]);
    applied(&desk, &[&one, &two]);
    assert!(!desk.ctl(["alarms"]).contains("config"));
    assert!(app.connect_patiently(two.mqtt), "its session has outlasted the restarts");
}

#[test]
fn security_a_wrong_used_or_expired_token_gets_one_line_and_is_audited() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    let expired = desk.ctl(["join-token", "late", "--ttl", "1ms"]);
    let used = desk.ctl(["join-token", "rsu-1"]);
    let _first = unit_with(&site, &desk, "rsu-1", &used).started();
    let fresh = desk.ctl(["join-token", "rsu-2"]);
    let part = |at: usize| fresh.trim().split(':').nth(at).unwrap();
    let with_wrong = |at| fresh.replace(part(at), &"0".repeat(part(at).len()));
    for (token, words) in [
        (expired, "the join token expired at"),
        (used, "has been used already"),
        (with_wrong(4), "the join token is wrong"),
        (fresh.replace("rsu-2", "rsu-1"), "the join token is wrong"),
        (with_wrong(3), "of another mesh"),
        (fresh[..40].to_owned(), "not a whole join token"),
    ] {
        let line = unit_with(&site, &desk, "other", &token).refuses_to_start();
        assert!(line.contains(words), "{line}");
    }
    let attempts = desk.list("audit").into_iter().filter(|it| it["method"] == "ENROL");
    assert_eq!(
        attempts.map(|it| it["status"].clone()).collect::<Vec<_>>(),
        [403, 403, 403, 403, 200]
    );
    assert!(
        !desk.log().contains(part(4)) && !desk.ctl(["join-tokens", "--json"]).contains(part(4))
    );

    let mut guesser = unit_with(&site, &desk, "other", &with_wrong(4));
    (1..10).for_each(|_| drop(guesser.refuses_to_start()));
    guesser.spawn();
    until("it has to wait", || guesser.log().contains("too many attempts"));
    unit(&site, &desk, "rsu-3");
}

#[test]
fn a_unit_that_was_off_past_its_expiry_serves_locally_until_the_desk_lets_it_back() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    desk.ctl(["config", "set", "fleet.certificate_lifetime=5s", "fleet.renew_expired_within=0s"]);
    applied(&desk, &[&desk]);
    let mut unit = unit(&site, &desk, "rsu-1");
    let (mut car, mut app) = (Client::v5("car"), Client::v5("app"));
    app.connect(desk.mqtt);
    app.subscribe("t", QoS::AtLeastOnce);
    unit.terminate();
    fs::remove_file(site.path("rsu-1.token")).unwrap();
    pause(millis(7_000));
    unit.start();
    car.connect_patiently(unit.mqtt);
    car.publish("t", "meanwhile", QoS::AtLeastOnce);
    car.settle();
    until("the issuer refuses", || desk.ctl(["audit"]).contains("expired too long ago"));
    assert!(unit.answer("/readyz").1.contains("has expired"));
    desk.ctl(["config", "rollback"]);
    assert_eq!(app.next().text(), "meanwhile");
}

#[test]
fn security_a_replaced_unit_is_refused_under_an_intermediate_of_another_pki() {
    let site = Site::new();
    let script = "set -e; mkdir ca; new='openssl req -x509 -newkey rsa:2048 -nodes -days 200'
        $new -subj /O=Roads/CN=Root -keyout root.key -out root.pem
        $new -subj /C=DE/O=Roads/CN=Mesh -keyout ca/ca.key -out ca/ca.pem -CA root.pem -CAkey root.key \
            -addext keyUsage=keyCertSign,cRLSign";
    output_of(installed("sh").args(["-c", script]).current_dir(site.path("")));
    let desk = desk(&site, &["--ca", "ca"]);
    let mut old = unit(&site, &desk, "rsu-1");
    let chain = "rsu-1.data/fleet/listener.pem";
    let verify = [
        "verify",
        "-CAfile",
        "root.pem",
        "-crl_check",
        "-CRLfile",
        "ca/crl.pem",
        "-untrusted",
        chain,
        chain,
    ];
    output_of(installed("openssl").args(verify).current_dir(site.path("")));

    old.terminate();
    let mut new = unit_with(&site, &desk, "spare", &desk.ctl(["join-token", "rsu-1"])).started();
    until("the spare has joined", || new.list("members").iter().any(|it| it["linked"] == true));
    new.terminate();
    old.start();
    until("the old key is refused", || old.log().contains("this key is revoked or replaced"));
    assert!(old.list("members").iter().all(|it| it["linked"] == false));
}

#[test]
fn a_hand_made_unit_serves_until_it_has_enrolled() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    crate::programs::output_of(
        &mut site.verge(["pki", "issue", "node", "rsu-1", "--ca", "first/ca", "--out", "own"]),
    );
    let [replaced, valid] = [(); 2].map(|()| desk.ctl(["join-token", "rsu-1"]));
    let mut unit = unit_with(&site, &desk, "rsu-1", &replaced).with([
        "node.id=rsu-1",
        "settings.issuers=desk",
        "fleet.accept_config=false",
        "mesh.cert=own/rsu-1.pem",
        "mesh.key=own/rsu-1.key",
        "mesh.ca=first/ca/ca.pem",
    ]);
    unit.start();
    until("the operator knows", || desk.ctl(["alarms"]).contains("not enrolled"));
    std::fs::write(site.path("rsu-1.token"), valid).unwrap();
    until("it has restarted", || unit.ready_lines().len() == 2);
    linked(&[&desk, &unit]);
    assert_eq!(desk.list("join-tokens")[0]["state"], "used");
}
