//! Terminals under the quotas, permissions and subscriptions of their realm.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use verge_mqtt_proto::QoS;

use super::gbt32960::{self, REQUEST, TIME, frame};
use super::teltonika::{IMEI, logged_in, login, packet};
use super::{Line, listening};
use crate::client::Client;
use crate::rules::{configured, connected, subscriber};
use crate::site::Site;
use crate::time::{millis, until};
use crate::{ports, web};

const TRUSTING: &str = "trust_identity=true";
const GETVER: &[u8] = b"\x0c\x01\x05\0\0\0\x06getver\x01";
const VERSION: &[u8] = b"\x0c\x01\x06\0\0\0\x05Ver:1\x01";

fn command(office: &mut Client) {
    office.publish(&format!("teltonika/{IMEI}/dn"), "getver", QoS::AtLeastOnce);
    office.settle();
}

#[test]
fn security_protocols_in_one_realm_share_no_session() {
    let (site, [tracker, other]) = (Site::new(), [ports::free(), ports::free()]);
    let listeners = [("teltonika", tracker), ("gbt32960", other)]
        .map(|(scheme, addr)| format!("url='{scheme}://{addr}', {TRUSTING}, realm='north'"));
    let node = site.node("one").with_listeners(&listeners).started();
    drop(logged_in(tracker));
    command(&mut connected(&node, "office"));
    let mut stranger = gbt32960::logged_in(other, &format!("{IMEI}  "));
    logged_in(tracker).expect(&packet(GETVER));
    assert!(stranger.is_silent_for(millis(100)));
}

#[test]
fn an_automatic_subscription_brings_no_command() {
    let site = Site::new();
    let node = site.node("one").with(["auto_subscribe=[{filter='news', qos=1}]"]);
    let (node, addr) = listening(node, "teltonika", TRUSTING);
    let node = node.started();
    let (mut line, mut office) = (logged_in(addr), connected(&node, "office"));
    office.publish("news", "setdigout 1", QoS::AtLeastOnce);
    command(&mut office);
    line.expect(&packet(GETVER));
}

#[test]
fn commands_that_have_filled_a_realms_quota_are_worked_off() {
    let site = Site::new();
    let node = site.node("one").with(["realms=[{name='teltonika', queued_bytes_max=1024}]"]);
    let (node, addr) = listening(node, "teltonika", TRUSTING);
    let node = node.started();
    let mut office = subscriber(&node, "office", "teltonika/+/response");
    let mut line = logged_in(addr);
    (0..100).for_each(|_| command(&mut office));
    for _ in 0..100 {
        line.expect(&packet(GETVER));
        line.send(&packet(VERSION));
        assert_eq!(office.next().text(), "Ver:1");
    }
}

#[test]
fn terminals_take_turns_at_a_realms_rate_and_each_report_counts_once() {
    let site = Site::new();
    let settings = ["realms=[{name='gbt32960', publish_rate_max=50}]", "usage.interval=1s"];
    let (node, addr) = listening(site.node("one").with(settings), "gbt32960", TRUSTING);
    let node = node.started();
    let mut office = subscriber(&node, "office", "gbt32960/+/upstream/info");
    let lines = (0..10).map(|number| format!("TESTVEH{number:010}")).map(|vin| {
        let mut line = gbt32960::logged_in(addr, &vin);
        line.send(&frame(2, REQUEST, &vin, &TIME).repeat(20));
        line
    });
    let _lines = Vec::from_iter(lines);
    (0..200).for_each(|_| drop(office.next()));
    let total = |name| node.metric(name, "realm=\"gbt32960\"");
    until("all are counted", || total("verge_realm_messages_in_total") >= 210);
    assert_eq!(["verge_realm_messages_in_total", "verge_realm_refused_total"].map(total), [210, 0]);
}

#[test]
fn a_failing_source_of_permissions_costs_no_command_and_no_outcome() {
    let (site, is_broken) = (Site::new(), Arc::new(AtomicBool::new(false)));
    let fails = Arc::clone(&is_broken);
    let service = web::serve(move |_, body| {
        match fails.load(Ordering::Relaxed) && !String::from_utf8_lossy(body).contains("office") {
            true => (503, Vec::new()),
            false => (200, br#"{"result":"allow"}"#.to_vec()),
        }
    });
    let source = format!("[[authz.sources]]\ntype = 'http'\nurl = 'http://{service}'\n");
    let node = configured(&site, site.node("one"), &source);
    let (node, addr) = listening(node, "teltonika", TRUSTING);
    let node = node.started();
    let mut office = subscriber(&node, "office", "teltonika/+/response");
    is_broken.store(true, Ordering::Relaxed);
    let mut line = Line::to(addr);
    line.send(&login(IMEI));
    assert!(line.is_closed());

    is_broken.store(false, Ordering::Relaxed);
    until("it can log in", || {
        line = Line::to(addr);
        line.send(&login(IMEI));
        !line.is_closed()
    });
    command(&mut office);
    line.expect(&packet(GETVER));
    is_broken.store(true, Ordering::Relaxed);
    let failures = || node.metric("verge_authorization_source_failures_total", "");
    let before = failures();
    line.send(&packet(VERSION));
    until("the outcome has met the failure", || failures() > before);
    is_broken.store(false, Ordering::Relaxed);
    assert_eq!(office.next().text(), "Ver:1");
}
