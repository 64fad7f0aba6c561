//! JT/T 808.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc;

use serde_json::{Value, json};

use super::{Line, frame_of, listening, messages, xor};
use crate::rules::{configured, next_row, send, subscriber};
use crate::site::Site;
use crate::time::millis;

const PHONE: &str = "000000000001";

/// A phone number of 20 digits makes it one of 2019.
fn frame(id: u16, phone: &str, serial: u16, body: &[u8]) -> Vec<u8> {
    let version = if phone.len() == 20 { &[1][..] } else { &[] };
    let attributes = (body.len() | version.len() << 14) as u16;
    let phone = hex::decode(phone).expect("it has digits");
    let content = [
        &id.to_be_bytes(),
        &attributes.to_be_bytes(),
        version,
        &phone,
        &serial.to_be_bytes(),
        body,
    ]
    .concat();
    let escaped = content.iter().copied().chain([xor(&content)]).flat_map(|byte| match byte {
        0x7D | 0x7E => vec![0x7D, byte - 0x7C],
        _ => vec![byte],
    });
    [0x7E].into_iter().chain(escaped).chain([0x7E]).collect()
}

/// The id and the body of the next frame.
fn next(line: &mut Line) -> (u16, Vec<u8>) {
    line.expect(&[0x7E]);
    let mut content = Vec::new();
    loop {
        match line.read(1)[0] {
            0x7E => break,
            0x7D => content.push(0x7C + line.read(1)[0]),
            byte => content.push(byte),
        }
    }
    assert_eq!(xor(&content), 0);
    let head = if content[2] & 0x40 == 0 { 12 } else { 17 };
    (u16::from_be_bytes([content[0], content[1]]), content[head..content.len() - 1].to_vec())
}

fn answer(serial: u16, id: u16, result: u8) -> Vec<u8> {
    [&serial.to_be_bytes()[..], &id.to_be_bytes(), &[result]].concat()
}

fn authenticate(addr: SocketAddr, phone: &str, code: &str, result: u8) -> Line {
    let mut line = Line::to(addr);
    let of_2019 = [&[code.len() as u8], code.as_bytes(), &[0; 35]].concat();
    line.send(&frame(0x0102, phone, 1, if phone.len() == 20 { &of_2019 } else { code.as_bytes() }));
    assert_eq!(next(&mut line), (0x8001, answer(1, 0x0102, result)));
    line
}

/// An imitation of a registry: its URL, and the requests that it has answered.
fn registry() -> (String, mpsc::Receiver<Value>) {
    let (listener, (tell, told)) =
        (TcpListener::bind("127.0.0.1:0").expect("a port"), mpsc::sync_channel(8));
    let url = format!("http://{}/register", listener.local_addr().expect("it is bound"));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut reader = BufReader::new(&stream);
            let head = Vec::from_iter(
                reader.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()),
            );
            let length =
                head.iter().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
            let request = serde_json::from_reader(reader.take(length.expect("it has a body")));
            let _ = tell.send(request.expect("it is JSON"));
            let body = r#"{"code":0,"authcode":"123456"}"#;
            let _ = write!(
                stream,
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    (url, told)
}

#[test]
fn frames_of_other_projects_become_emqx_json_and_back() {
    let (site, (url, requests)) = (Site::new(), registry());
    let (node, addr) = listening(
        site.node("one"),
        "jt808",
        &format!("trust_identity=true, allow_anonymous=true, register_url='{url}'"),
    );
    let node = node.started();
    let mut office = subscriber(&node, "office", "jt808/+/+/up");
    let all = messages("jt808");
    assert_eq!(all.len(), 19);
    for message in &all {
        let (decoded, sent) = (&message["decoded"], frame_of(message));
        let phone = decoded["header"]["phone"].as_str().unwrap();
        let [id, serial] =
            ["msg_id", "msg_sn"].map(|key| decoded["header"][key].as_u64().unwrap() as u16);
        let mut line = if matches!(id, 0x0100 | 0x0102) {
            Line::to(addr)
        } else {
            authenticate(addr, phone, "any", 0)
        };
        match (message["direction"].as_str().unwrap(), message["topic"].as_str()) {
            ("down", Some(topic)) => {
                send(&mut office, topic, decoded);
                line.expect(&sent);
                line.send(&frame(0x0001, phone, 2, &answer(serial, id, 1)));
                assert_eq!(
                    next_row(&mut office)["body"],
                    json!({"seq": serial, "id": id, "result": 1})
                );
            }
            // The answers of a platform, whose layout those below have.
            ("down", None) => {}
            (_, topic) => {
                line.send(&sent);
                if let Some(topic) = topic {
                    let got = office.next();
                    let row: Value = serde_json::from_slice(&got.payload).unwrap();
                    assert_eq!((&*got.topic, &row), (topic, decoded));
                }
                if id == 0x0100 {
                    assert_eq!(
                        next(&mut line),
                        (0x8100, [&serial.to_be_bytes(), &b"\x00123456"[..]].concat())
                    );
                    let mut expected = decoded["body"].clone();
                    expected["phone"] = phone.into();
                    assert_eq!(requests.recv().unwrap(), expected);
                } else if !matches!(id, 0x0001 | 0x0104 | 0x0201) {
                    assert_eq!(
                        next(&mut line),
                        (0x8001, answer(serial, id, 0)),
                        "{}",
                        message["id"]
                    );
                }
            }
        }
    }
    assert_eq!(node.metric("verge_terminal_commands_total", "result=\"completed\""), 2);
}

#[test]
fn security_the_chain_checks_the_code_and_nothing_passes_before() {
    let site = Site::new();
    let (node, addr) = listening(site.node("one"), "jt808", "idle_max='1m'");
    let passwords = site.path("codes");
    std::fs::write(&passwords, "").unwrap();
    let mut add = crate::programs::installed("mosquitto_passwd");
    crate::programs::output_of(add.arg("-b").arg(&passwords).args([PHONE, "secret"]));
    let chain = format!(
        "[[auth.chain]]\ntype = 'password_file'\nname = 'codes'\nrealm = 'north'\npath = '{}'",
        passwords.display()
    );
    let node = configured(&site, node, &chain).started();
    let mut office = subscriber(&node, "office", "jt808/#");
    assert!(authenticate(addr, PHONE, "wrong", 1).is_closed());
    assert!(authenticate(addr, "000000000002", "secret", 1).is_closed());
    let mut line = Line::to(addr);
    line.send(&frame(0x0900, PHONE, 5, b"\x01early"));
    assert_eq!(next(&mut line), (0x8001, answer(5, 0x0900, 1)));
    line.send(
        &[
            frame(0x0102, PHONE, 6, b"secret"),
            frame(0x0900, "000000000002", 7, b"\x02"),
            frame(0x0900, PHONE, 8, b"\x03"),
        ]
        .concat(),
    );
    assert_eq!(
        [next(&mut line), next(&mut line)],
        [(0x8001, answer(6, 0x0102, 0)), (0x8001, answer(8, 0x0900, 0))]
    );
    assert_eq!(next_row(&mut office)["body"], json!({"type": 3, "data": ""}));
    assert!(node.list("clients").iter().any(|client| client["realm"] == "north"));
}

#[test]
fn only_the_matching_answer_completes_a_command_which_is_repeated_until_then() {
    let site = Site::new();
    let (node, addr) = listening(site.node("one"), "jt808", "trust_identity=true");
    let node = node.started();
    let (mut office, mut line) =
        (subscriber(&node, "office", "jt808/+/+/up"), authenticate(addr, PHONE, "", 0));
    for command in [
        json!({"header": {"msg_id": 0x8201, "msg_sn": 77}}),
        json!({"header": {"msg_id": 0x8300}, "body": {"flag": 1, "text": "测"}}),
    ] {
        send(&mut office, &format!("jt808/{PHONE}/{PHONE}/dn"), &command);
    }
    line.expect(&frame(0x8201, PHONE, 77, &[]));
    line.send(&frame(0x0001, PHONE, 2, &answer(76, 0x8201, 0)));
    assert!(line.is_silent_for(millis(7_000)));
    line.expect(&frame(0x8201, PHONE, 77, &[]));
    line.send(&frame(0x0201, PHONE, 3, &[&[0, 77][..], &[0; 28]].concat()));
    assert_eq!(next_row(&mut office)["body"]["seq"], 77);
    assert_eq!(next(&mut line), (0x8300, vec![1, 0xB2, 0xE2]));
}
