//! Teltonika's codecs.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::{Line, listening};
use crate::certificates::Certificates;
use crate::programs::{build_dir, installed, output_of};
use crate::rules::{next_row, subscriber};
use crate::site::Site;
use crate::time::SOON;

pub(super) const IMEI: &str = "000000000000001";

/// Prints the records of packets with Verge's names and units.
const PARSE: &str = r#"
const { ProtocolParser } = require("complete-teltonika-parser");
const records = process.argv.slice(1).flatMap((packet) => new ProtocolParser(packet).Content.AVL_Datas);
console.log(JSON.stringify(records.map(({ Timestamp, Priority, GPSelement: gps, IOelement: io }) => ({
  time: Timestamp.getTime(), priority: Priority, lat: Math.round(gps.Latitude * 1e7), lon: Math.round(gps.Longitude * 1e7),
  altitude: gps.Altitude, angle: gps.Angle, satellites: gps.Satellites, speed: gps.Speed, event: io.EventID, io: io.Elements,
}))));"#;

pub(super) fn packet(data: &[u8]) -> Vec<u8> {
    let shift = |crc: u16, _| if crc & 1 == 1 { crc >> 1 ^ 0xA001 } else { crc >> 1 };
    let crc = data.iter().fold(0, |crc, byte| (0..8).fold(crc ^ u16::from(*byte), shift));
    [&[0; 4], &(data.len() as u32).to_be_bytes(), data, &u32::from(crc).to_be_bytes()].concat()
}

pub(super) fn login(imei: &str) -> Vec<u8> {
    [&[0, imei.len() as u8], imei.as_bytes()].concat()
}

pub(super) fn logged_in(addr: SocketAddr) -> Line {
    let mut line = Line::to(addr);
    line.send(&login(IMEI));
    line.expect(&[1]);
    line
}

fn random_packet(rng: &mut StdRng) -> Vec<u8> {
    let (is_extended, count) = (rng.random::<bool>(), rng.random_range(1..=5));
    let (mut data, wide) =
        (vec![if is_extended { 0x8E } else { 0x08 }, count], 1 + usize::from(is_extended));
    let mut put = |number: i64, bytes: usize| data.extend(&number.to_be_bytes()[8 - bytes..]);
    for _ in 0..count {
        for (range, bytes) in [
            (1_500_000_000_000..1_900_000_000_000, 8),
            (0..3, 1),
            (-1_800_000_000..1_800_000_000, 4),
            (-900_000_000..900_000_000, 4),
            (0..4_000, 2),
            (0..360, 2),
            (0..20, 1),
            (0..250, 2),
            (0..100, wide),
        ] {
            put(rng.random_range(range), bytes);
        }
        let groups = [1, 2, 4, 8].map(|width| (width, rng.random_range(0..4)));
        put(groups.iter().map(|(_, elements)| elements).sum(), wide);
        for (width, elements) in groups {
            put(elements, wide);
            for index in 0..elements {
                put(10 * width as i64 + index, wide);
                put(rng.random_range(0..1 << (8 * width.min(4) - 1)), width);
            }
        }
        put(0, 2 * usize::from(is_extended));
    }
    data.push(count);
    packet(&data)
}

/// Node.js where it finds the independent parser, which is installed once per build folder.
fn node_with_parser() -> Command {
    let dir = build_dir().with_file_name("complete-teltonika-parser-0.3.4");
    if !dir.join("installed").exists() {
        let mut npm = installed("npm");
        npm.args(["install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix"]).arg(&dir);
        assert!(npm.arg("complete-teltonika-parser@0.3.4").status().expect("npm runs").success());
        File::create(dir.join("installed")).expect("the build folder can be written");
    }
    let mut node = installed("node");
    node.current_dir(dir);
    node
}

#[test]
fn generated_records_are_what_an_independent_parser_reads() {
    let site = Site::new();
    let (node, addr) = listening(site.node("one"), "teltonika", "trust_identity=true");
    let (node, rng) = (node.started(), &mut StdRng::seed_from_u64(8));
    let (mut office, mut line) =
        (subscriber(&node, "office", &format!("teltonika/{IMEI}/up")), logged_in(addr));
    let packets = Vec::from_iter((0..100).map(|_| random_packet(rng)));
    let parsed =
        output_of(node_with_parser().args(["-e", PARSE]).args(packets.iter().map(hex::encode)));
    line.send(&packets.join(&0xFF));
    packets.iter().for_each(|packet| line.expect(&[0, 0, 0, packet[9]]));
    for expected in serde_json::from_str::<Vec<Value>>(&parsed).unwrap() {
        let mut row = next_row(&mut office);
        for value in row["io"].as_object_mut().unwrap().values_mut().filter(|it| it.is_string()) {
            *value = u64::from_str_radix(value.as_str().unwrap(), 16).unwrap().into();
        }
        assert_eq!(row, expected);
    }
}

#[test]
fn codec_16_long_values_unknown_layouts_and_commands() {
    let site = Site::new();
    let (node, addr) = listening(site.node("one"), "teltonika", "trust_identity=true");
    let node = node.started();
    let (mut office, mut line) = (subscriber(&node, "office", "teltonika/+/up"), logged_in(addr));
    let mut near = subscriber(&node, "near", "$geo/-1,1,1000/teltonika/+/up");
    let mut send = |data: &str, count: u8| {
        line.send(&packet(&hex::decode(data.replace(' ', "")).unwrap()));
        line.expect(&[0, 0, 0, count]);
    };
    let place = "01 00989680 ff676980 fffb 005a 09 0032";
    let rest = "0102 05 01 01 0103 07 00 00 00";
    send(&format!("10 02 0000000000000002 {place} {rest} 0000000000000001 {place} {rest} 02"), 2);
    let newest = json!({"time": 2, "priority": 1, "lat": -10_000_000, "lon": 10_000_000, "altitude": -5, "angle": 90,
        "satellites": 9, "speed": 50, "event": 258, "generation": 5, "io": {"259": 7}});
    assert_eq!([next_row(&mut office), next_row(&mut near)], [newest.clone(), newest]);
    assert_eq!(next_row(&mut office)["time"], 1);
    send(
        &format!(
            "8e 01 0000000000000003 {place} 0000 0001 0000 0000 0000 0000 0001 0181 0003 aabbcc 01"
        ),
        1,
    );
    assert_eq!(next_row(&mut office)["io"], json!({"385": "aabbcc"}));
    send("07 03 ff 03", 3);
    assert_eq!(next_row(&mut office), json!({"codec": 7, "data": "BwP/Aw=="}));

    office.subscribe("teltonika/+/response", QoS::AtLeastOnce);
    office.publish(&format!("teltonika/{IMEI}/dn"), "getver", QoS::AtMostOnce);
    line.expect(&packet(b"\x0c\x01\x05\0\0\0\x06getver\x01"));
    line.send(&packet(b"\x0c\x01\x06\0\0\0\x05Ver:1\x01"));
    assert_eq!(office.next().text(), "Ver:1");
    line.send(&[0, 0, 0, 0, 0, 0, 0x20, 0]);
    assert!(line.is_closed());
}

#[test]
fn security_a_certificate_admits_only_the_terminal_that_it_names() {
    let site = Site::new();
    let (server, own) =
        (Certificates::of(&site, &["localhost"]), Certificates::of_client(&site, IMEI));
    let authority = format!("tls.client_ca={}", server.authority);
    let node =
        server.given_to(site.node("one")).with([&authority, "tls.client_certificate=optional"]);
    let (node, addr) = listening(node, "teltonika+tls", "idle_max='1m'");
    let node = node.started();
    let mut office = subscriber(&node, "office", "teltonika/#");
    for (imei, has_certificate, answer) in
        [("000000000000002", true, 0), (IMEI, false, 0), (IMEI, true, 1)]
    {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(&server.authority).unwrap()).unwrap();
        let config = rustls::ClientConfig::builder_with_provider(verge_mesh::provider());
        let config =
            config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let config = if has_certificate {
            let chain = CertificateDer::pem_file_iter(&own.cert).unwrap().flatten().collect();
            config
                .with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(&own.key).unwrap())
                .unwrap()
        } else {
            config.with_no_client_auth()
        };
        let session =
            rustls::ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap());
        let mut stream =
            rustls::StreamOwned::new(session.unwrap(), TcpStream::connect(addr).unwrap());
        stream.sock.set_read_timeout(Some(SOON)).unwrap();
        stream.write_all(&[login(imei), packet(&[7, 1, answer]).repeat(3_000)].concat()).unwrap();
        let mut answers = vec![9; 1 + 4 * 3_000 * usize::from(answer)];
        stream.read_exact(&mut answers).unwrap();
        assert_eq!((answers[0], answers.last()), (answer, Some(&answer)));
    }
    assert_eq!(next_row(&mut office)["data"], "BwEB");
}

#[test]
fn a_packet_with_more_records_than_a_rate_is_stored_once() {
    for limit in ["realms=[{name='teltonika', publish_rate_max=10}]", "session.publish_rate_max=10"]
    {
        let site = Site::new();
        let (node, addr) =
            listening(site.node("one").with([limit]), "teltonika", "trust_identity=true");
        let node = node.started();
        let (mut office, mut line) =
            (subscriber(&node, "office", "teltonika/+/up"), logged_in(addr));
        let records = Vec::from_iter(
            (0..25_u64).flat_map(|time| [&time.to_be_bytes()[..], &[0; 22]].concat()),
        );
        line.send(&packet(&[&[8, 25], &records[..], &[25]].concat()));
        line.expect(&[0, 0, 0, 25]);
        let mut times =
            Vec::from_iter((0..25).map(|_| next_row(&mut office)["time"].as_u64().unwrap()));
        times.sort_unstable();
        assert_eq!(times, Vec::from_iter(0..25), "{limit}");
    }
}

#[test]
fn a_record_that_is_too_large_does_not_double_the_others() {
    let site = Site::new();
    let keys = "trust_identity=true, payload_bytes_max=400";
    let (node, addr) = listening(site.node("one"), "teltonika", keys);
    let node = node.started();
    let (mut office, mut line) = (subscriber(&node, "office", "teltonika/+/up"), logged_in(addr));
    let record = |time: u64, bytes: u8| {
        let io = [0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 9, 0, bytes];
        [&time.to_be_bytes()[..], &[0; 16], &io, &vec![0; bytes.into()]].concat()
    };
    for _ in 0..2 {
        let records = [record(1, 1), record(2, 250), record(3, 1)].concat();
        line.send(&packet(&[&[0x8E, 3], &records[..], &[3]].concat()));
        line.expect(&[0; 4]);
    }
    line.send(&packet(&[&[0x8E, 1], &record(4, 1)[..], &[1]].concat()));
    line.expect(&[0, 0, 0, 1]);
    assert_eq!([1, 3, 4].map(|_| next_row(&mut office)["time"].clone()), [1, 3, 4]);
}
