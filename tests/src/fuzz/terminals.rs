//! The codecs of terminals, between any bytes and a broker that stores everything.
//!
//! An input is a list of steps, each a kind (1), a length (1) and bytes. Most kinds get a right envelope, or no
//! checksum would ever fit.

use bytes::BytesMut;
use verge_model::{Millis, Now, UnixMillis};
use verge_mqtt_proto::{
    Ack, AckKind, DecodeLimits, Packet, PacketId, ProtocolVersion, Publish, QoS, ReasonCode, decode,
};
use verge_terminals::{Protocol, Registered, Terminal, Terms};

pub(super) fn gbt32960(input: &[u8]) {
    let envelope = |kind: u8, bytes: &[u8]| {
        let (command, body) = bytes.split_first().unwrap_or((&1, &[]));
        let (start, flag) = (b'#' + (kind & 1), if kind & 2 == 0 { 0xFE } else { 1 });
        let length = (body.len() as u16).to_be_bytes();
        let content = [&[*command, flag], &b"TESTVEH0000000001\x01"[..], &length, body].concat();
        [&[start, start], &content[..], &[xor(&content)]].concat()
    };
    run(Protocol::Gbt32960 { answers_reports: true }, &envelope(0, &[1]), &envelope, input);
}

pub(super) fn jt808(input: &[u8]) {
    let envelope = |kind: u8, bytes: &[u8]| {
        let (id, body) = bytes.split_at(bytes.len().min(2));
        let mut content = [id, &[(kind & 3) << 5, body.len() as u8], &[0; 8], body].concat();
        content.push(xor(&content));
        let escaped = content.into_iter().flat_map(|byte| match byte {
            0x7D | 0x7E => vec![0x7D, byte - 0x7C],
            _ => vec![byte],
        });
        [0x7E].into_iter().chain(escaped).chain([0x7E]).collect::<Vec<u8>>()
    };
    run(Protocol::Jt808, &envelope(0, &[1, 2]), &envelope, input);
}

pub(super) fn teltonika(input: &[u8]) {
    let envelope = |_, data: &[u8]| {
        let shift = |crc: u16, _| if crc & 1 == 1 { crc >> 1 ^ 0xA001 } else { crc >> 1 };
        let crc = data.iter().fold(0, |crc, byte| (0..8).fold(crc ^ u16::from(*byte), shift));
        [&[0; 7][..], &[data.len() as u8], data, &u32::from(crc).to_be_bytes()].concat()
    };
    run(Protocol::Teltonika, b"\0\x011", &envelope, input);
}

fn xor(bytes: &[u8]) -> u8 {
    bytes.iter().fold(0, |sum, byte| sum ^ byte)
}

/// What is published does not depend on how the bytes are split.
fn run(protocol: Protocol, login: &[u8], envelope: &dyn Fn(u8, &[u8]) -> Vec<u8>, input: &[u8]) {
    let [whole, split] = [usize::MAX, 3].map(|piece| {
        let terms = Terms::of(protocol).into();
        let now = Now { mono: Millis(0), wall: UnixMillis(1_800_000_000_000) };
        let terminal = Terminal::new(terms, <_>::default(), now).expect("the codecs are built");
        let (mut rig, mut rest) = (Rig { terminal, now, piece, published: Vec::new() }, input);
        while let [kind, length, after @ ..] = rest {
            let bytes;
            (bytes, rest) = after.split_at(after.len().min((*length).into()));
            match kind % 8 {
                0..4 => rig.send(&envelope(*kind, bytes)),
                4 => rig.send(login),
                5 => rig.send(bytes),
                6 => rig.command(bytes),
                _ => rig.wait(),
            }
        }
        rig.published
    });
    assert_eq!(whole, split);
}

struct Rig {
    terminal: Terminal,
    now: Now,
    piece: usize,
    published: Vec<Vec<u8>>,
}

impl Rig {
    fn send(&mut self, bytes: &[u8]) {
        for piece in bytes.chunks(self.piece) {
            if self.terminal.wants_bytes() {
                self.terminal.handle_terminal(piece, self.now);
                self.serve();
            }
        }
    }

    fn command(&mut self, payload: &[u8]) {
        let (qos, packet_id, properties) = (QoS::AtLeastOnce, PacketId::new(1), <_>::default());
        let publish =
            Publish { dup: false, qos, retain: false, topic: "t", packet_id, properties, payload };
        self.terminal.handle_broker(&encoded(&Packet::Publish(publish)), self.now);
        self.serve();
    }

    fn wait(&mut self) {
        self.now.mono = self.terminal.poll_timeout().unwrap_or(self.now.mono);
        self.terminal.handle_timeout(self.now);
        assert!(self.terminal.poll_timeout().is_none_or(|next| next > self.now.mono));
        self.serve();
    }

    /// Every packet is valid, and has JSON on a topic of its own terminal.
    fn serve(&mut self) {
        loop {
            self.terminal.handle_written(self.terminal.for_terminal().len(), self.now);
            if let Some(asked) = self.terminal.registration() {
                assert!(serde_json::from_slice::<serde_json::Value>(&asked.request).is_ok());
                self.terminal.handle_registered(&Registered::Code("a".into()), self.now);
                continue;
            }
            let next =
                decode(self.terminal.for_broker(), ProtocolVersion::V5, &DecodeLimits::default());
            let Some((packet, used)) = next.expect("it writes MQTT") else { break };
            let answer = if let Packet::Publish(publish) = &packet {
                let is_text =
                    publish.topic.starts_with("teltonika/") && publish.topic.ends_with("/response");
                assert!(
                    is_text || serde_json::from_slice::<serde_json::Value>(publish.payload).is_ok()
                );
                assert!(matches!(publish.topic.split('/').count(), 3 | 4), "{}", publish.topic);
                self.published.push(publish.payload.to_vec());
                let id = publish.packet_id.expect("a report has QoS 1");
                encoded(&Packet::Ack(Ack::new(AckKind::Puback, id, ReasonCode::Success)))
            } else if matches!(packet, Packet::Connect(_)) {
                vec![0x20, 3, 0, 0, 0]
            } else if matches!(packet, Packet::Subscribe(_)) {
                vec![0x90, 4, 0, 1, 0, 1]
            } else {
                Vec::new()
            };
            self.terminal.handle_read(used, self.now);
            self.terminal.handle_broker(&answer, self.now);
        }
        assert!(self.terminal.wants_bytes() || self.terminal.end().is_some(), "it is stuck");
    }
}

fn encoded(packet: &Packet<'_>) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    packet.encode(ProtocolVersion::V5, &mut bytes).expect("it can be written");
    bytes.into()
}
