//! GB/T 32960.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::{HERE, Line, frame_of, listening, messages, xor};
use crate::node::{linked, routed};
use crate::python::python_with;
use crate::rules::{connected, next_row, send, subscriber};
use crate::site::Site;
use crate::time::{millis, until};

pub(super) const VIN: &str = "TESTVEH0000000001";
pub(super) const TIME: [u8; 6] = [26, 1, 2, 3, 4, 5];
pub(super) const REQUEST: u8 = 0xFE;
pub(super) const ANSWERING: &str = "trust_identity=true, answer_reports=true";

pub(super) fn frame(command: u8, flag: u8, vin: &str, body: &[u8]) -> Vec<u8> {
    let length = (body.len() as u16).to_be_bytes();
    let content = [&[command, flag], vin.as_bytes(), &[1], &length, body].concat();
    [b"##", &content[..], &[xor(&content)]].concat()
}

fn login(vin: &str) -> Vec<u8> {
    frame(1, REQUEST, vin, &[&TIME[..], &[0, 1], &[b'8'; 20], &[1, 0]].concat())
}

pub(super) fn logged_in(addr: SocketAddr, vin: &str) -> Line {
    let mut line = Line::to(addr);
    line.send(&login(vin));
    line.expect(&frame(1, 1, vin, &TIME));
    line
}

/// The command, and the body after its time.
fn next_command(line: &mut Line) -> (u8, Vec<u8>) {
    let head = line.read(24);
    let rest = line.read(usize::from(u16::from_be_bytes([head[22], head[23]])) + 1);
    assert_eq!((head[3], xor(&head[2..]) ^ xor(&rest)), (REQUEST, 0));
    (head[2], rest[6..rest.len() - 1].to_vec())
}

#[test]
fn frames_of_other_projects_become_emqx_json_however_they_are_split() {
    let site = Site::new();
    let (node, addr) = listening(site.node("one"), "gbt32960", ANSWERING);
    let node = node.started();
    let mut line = logged_in(addr, VIN);
    let mut office = subscriber(&node, "office", "gbt32960/#");
    let all = messages("gbt32960");
    assert_eq!(all.len(), 11);
    for (message, piece) in all.iter().zip([1, 7, 4_096].into_iter().cycle()) {
        let sent = frame_of(message);
        sent.chunks(piece).for_each(|piece| line.send(piece));
        let answer = line.read(31);
        assert_eq!((&answer[..3], answer[3], xor(&answer[2..])), (&sent[..3], 1, 0));
        if let Some(topic) = message["topic"].as_str() {
            assert_eq!(answer[24..30], sent[24..30]);
            let got = office.next();
            let row: Value = serde_json::from_slice(&got.payload).unwrap();
            assert_eq!((&*got.topic, &row), (topic, &message["decoded"]), "{}", message["id"]);
        }
    }
    let client = node.list("clients").into_iter().find(|client| client["realm"] == "gbt32960");
    assert_eq!(client.unwrap()["client"], format!("{VIN}/{VIN}"));
    assert!(node.ready_lines()[0].contains(&format!("gbt32960://{addr}")));
}

#[test]
fn only_a_live_and_valid_fix_is_a_position() {
    let site = Site::new();
    let (node, addr) = listening(site.node("one"), "gbt32960", "trust_identity=true");
    let node = node.started();
    let mut line = logged_in(addr, VIN);
    let mut near = subscriber(&node, "near", "$geo/-33.9,-70.6,1000/gbt32960/#");
    for (command, status, second) in [(2, 7, 1), (3, 6, 2), (2, 0, 3), (2, 6, 4)] {
        let place = [70_600_000_u32.to_be_bytes(), 33_900_000_u32.to_be_bytes()].concat();
        line.send(&frame(
            command,
            REQUEST,
            VIN,
            &[&TIME[..5], &[second, 5, status], &place].concat(),
        ));
    }
    assert_eq!(next_row(&mut near)["Data"]["Time"]["Second"], 4);
    assert!(line.is_silent_for(millis(100)), "reports are not answered by default");
}

#[test]
fn security_bad_frames_end_at_most_their_own_connection() {
    let site = Site::new();
    let (node, addr) =
        listening(site.node("one"), "gbt32960", &format!("{ANSWERING}, idle_max='3s'"));
    let node = node.started();
    let (mut line, mut silent) = (logged_in(addr, VIN), logged_in(addr, "SILENT00000000001"));
    let mut office = subscriber(&node, "office", "gbt32960/#");
    let mut corrupt = frame(2, REQUEST, VIN, &TIME);
    corrupt[25] ^= 1;
    line.send(
        &[&corrupt.repeat(9), &b"noise#$"[..], &frame(2, REQUEST, "SILENT00000000001", &TIME)]
            .concat(),
    );
    line.send(&frame(4, REQUEST, VIN, &[&TIME[..], &[1, 2, 3]].concat()));
    line.expect(&frame(4, 1, VIN, &TIME));
    assert_eq!(
        next_row(&mut office),
        json!({"Cmd": 4, "Encrypt": 1, "Vin": VIN, "Data": "GgECAwQFAQID"})
    );
    line.send(&corrupt.repeat(10));
    assert!(line.is_closed());

    let mut impossible = login(VIN);
    impossible[22..24].fill(0xFF);
    for (first, answer) in [
        (frame(2, REQUEST, VIN, &TIME), frame(2, 2, VIN, &TIME)),
        (login("a/+/#000000000001"), frame(1, 2, "a/+/#000000000001", &TIME)),
        (impossible, Vec::new()),
    ] {
        let mut line = Line::to(addr);
        line.send(&first);
        line.expect(&answer);
        assert!(line.is_closed());
    }
    assert!(silent.is_closed());
    until("all are counted", || {
        ["terminal_framing", "terminal_login", "terminal_idle"].map(|it| node.closed_for(it))
            == [2, 2, 1]
    });
    let frames =
        |result| node.metric("verge_terminal_frames_total", &format!("result=\"{result}\""));
    assert_eq!(["corrupt", "foreign", "undecoded"].map(frames), [19, 1, 1]);
    node.balances();
}

#[test]
fn commands_wait_in_the_session_and_go_one_at_a_time() {
    let site = Site::new();
    let (node, addr) = listening(site.node("one"), "gbt32960", ANSWERING);
    let mut node = node.started();
    drop(logged_in(addr, VIN));
    let upgrade = json!({"Username": "u", "Ip": "10.0.59.1", "Port": 59, "HardwareVer": "1.0.0", "Timeout": 10});
    let commands = [
        json!({"Action": "Setting", "Total": 2, "Params": [{"0x05": "a.example"}, {"0x01": 5000}]}),
        json!({"Action": "Query", "Total": 2, "Ids": ["0x01"]}),
        json!({"Action": "Control", "Command": "0x01", "Param": upgrade}),
    ];
    let mut office = subscriber(&node, "office", "gbt32960/+/upstream/response");
    commands
        .iter()
        .for_each(|command| send(&mut office, &format!("gbt32960/{VIN}/dnstream"), command));
    node.kill();
    node.start();
    office.connect(node.mqtt);
    let mut line = logged_in(addr, VIN);

    let (command, body) = next_command(&mut line);
    assert_eq!((command, &body[..]), (0x81, &b"\x03\x01\x13\x88\x04\x09\x05a.example"[..]));
    assert!(line.is_silent_for(millis(200)));
    line.send(&frame(0x81, 1, VIN, &[&TIME, &body[..]].concat()));
    let params = json!([{"0x01": 5000}, {"0x04": 9}, {"0x05": "a.example"}]);
    assert_eq!(next_row(&mut office)["Data"]["Params"], params);
    assert_eq!(
        next_row(&mut office)["cause"],
        "Total is missing, of the wrong type or out of range"
    );

    let (command, body) = next_command(&mut line);
    assert_eq!((command, &body[..]), (0x82, &b"\x01;u;;\0\0\x0a\0;\x01;\0;;;1.0.0;;;\0\x0a"[..]));
    // It answers and restarts at once, and must not be upgraded again.
    line.send(&frame(0x82, 2, VIN, &[&TIME, &body[..]].concat()));
    drop(line);
    let response = next_row(&mut office);
    assert_eq!([&response["Ack"], &response["Data"]["Param"]], [&json!(2), &upgrade]);
    assert!(logged_in(addr, VIN).is_silent_for(millis(300)));
    node.balances();
}

#[test]
fn permissions_rules_and_usage_apply_and_a_refused_report_is_not_answered_as_stored() {
    let site = Site::new();
    let acl = site.path("acl");
    std::fs::write(
        &acl,
        "pattern readwrite gbt32960/%u/upstream/vlogin\npattern write gbt32960/%u/upstream/info\n",
    )
    .unwrap();
    std::fs::write(site.path("office"), "topic read seen\n").unwrap();
    let of_office = format!("authz.acl_file={}", site.path("office").display());
    let keys = format!("{ANSWERING}, realm='buses', acl_file='{}'", acl.display());
    let (node, addr) =
        listening(site.node("one").with(["usage.interval=1s", &of_office]), "gbt32960", &keys);
    let node = node.started();
    let sql = "SELECT realm, payload.Vin AS vin FROM 'gbt32960/+/upstream/+' WHERE payload.Cmd > 1";
    let action = json!({"type": "republish", "topic": "seen", "payload": "${.}"});
    node.post("/api/v1/rules", &json!({"id": "seen", "sql": sql, "actions": [action]}));
    let (mut office, mut line) = (subscriber(&node, "office", "seen"), logged_in(addr, VIN));
    line.send(&[frame(3, REQUEST, VIN, &TIME), frame(2, REQUEST, VIN, &TIME)].concat());
    line.expect(&[frame(3, 2, VIN, &TIME), frame(2, 1, VIN, &TIME)].concat());
    assert_eq!(next_row(&mut office), json!({"realm": "buses", "vin": VIN}));
    until("it is counted", || node.metric("verge_realm_messages_in_total", "realm=\"buses\"") == 3);

    node.ctl(["ban", "clientid", VIN]);
    assert!(line.is_closed());
    let mut line = Line::to(addr);
    line.send(&login(VIN));
    line.expect(&frame(1, 2, VIN, &TIME));
}

#[test]
fn a_burst_that_is_sent_and_closed_is_published_whole_and_in_order() {
    let site = Site::new();
    let (node, addr) = listening(site.node("one"), "gbt32960", "trust_identity=true");
    let node = node.started();
    let mut line = logged_in(addr, VIN);
    let mut office = subscriber(&node, "office", "gbt32960/#");
    let report = |speed: u16| {
        frame(3, REQUEST, VIN, &[&TIME[..], &[4, 1], &speed.to_be_bytes(), &[0, 0]].concat())
    };
    line.send(&Vec::from_iter((0..900).flat_map(report)));
    drop(line);
    for speed in 0..900 {
        assert_eq!(next_row(&mut office)["Data"]["Infos"][0]["CrankshaftSpeed"], speed);
    }
}

#[test]
fn an_independent_terminal_reports_through_a_kill_and_gets_a_waiting_command_at_another_node() {
    let (site, python) = (Site::new(), python_with("rtm-con[full]==1.0.4"));
    let node = |name, role, join| site.mesh_node(name, role, join).with(["session.copies=2"]);
    let desk = node("desk", "regional", &[]).started();
    let join = [&desk];
    let (a, at_a) = listening(node("a", "rsu", &join), "gbt32960", ANSWERING);
    let (b, at_b) = listening(node("b", "rsu", &join), "gbt32960", ANSWERING);
    let (mut a, b) = (a.started(), b.started());
    let (mut office, mut operator) =
        (subscriber(&desk, "office", "gbt32960/+/upstream/+"), connected(&desk, "operator"));
    for edition in ["2016", "2025"] {
        linked(&[&desk, &a, &b]);
        [&a, &b].into_iter().for_each(|unit| routed(unit, "gbt32960/+/upstream/+", &desk));
        let mut command = Command::new(&python);
        command.arg(format!("{HERE}/rtm_terminal.py")).arg(edition);
        command.args([at_a, at_b].map(|addr| addr.port().to_string()));
        let mut terminal = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(terminal.stdout.take().unwrap()).lines();
        let (topic, mut answered) =
            (format!("gbt32960/TESTVEH000000{edition}/dnstream"), BTreeSet::new());
        for line in lines.map(Result::unwrap) {
            if line == "100" {
                routed(&desk, &topic, &a);
                a.kill();
            }
            if let Ok(mileage) = line.parse::<u64>() {
                answered.insert(10 * mileage);
            } else {
                operator.publish(&topic, r#"{"Action":"Query","Ids":["0x02"]}"#, QoS::AtLeastOnce);
                operator.settle();
                terminal.stdin.take().unwrap().write_all(b"\n").unwrap();
            }
        }
        assert!(terminal.wait().unwrap().success() && answered.len() >= 103);
        a.start();
        let mut has_response = false;
        while !(answered.is_empty() && has_response) {
            let row = next_row(&mut office);
            has_response |= row["Cmd"] == 0x80;
            answered.remove(&row["Data"]["Infos"][0]["Mileage"].as_u64().unwrap_or_default());
        }
    }
    let nearest = desk.get("/api/v1/members").to_string();
    assert!(!nearest.contains(&at_b.to_string()), "no MQTT client is sent to a terminals' port");
}

#[test]
fn a_new_login_waits_for_a_backlog_that_is_never_sent_again() {
    let site = Site::new();
    let node = site.node("one").with(["session.publish_rate_max=20"]);
    let (node, addr) = listening(node, "gbt32960", "trust_identity=true");
    let node = node.started();
    let mut office = subscriber(&node, "office", "gbt32960/+/upstream/reinfo");
    let mut old = logged_in(addr, VIN);
    for second in 0..80 {
        old.send(&frame(3, REQUEST, VIN, &[26, 1, 2, 3, 4, second]));
    }
    let _new = logged_in(addr, VIN);
    for second in 0..80 {
        assert_eq!(next_row(&mut office)["Data"]["Time"]["Second"], second);
    }
    assert!(old.is_closed());
}
