use bytes::BytesMut;
use verge_model::UnixMillis;
use verge_mqtt_proto::{Ack, AckKind, ConnackProperties, Disconnect, PacketId, Publish, QoS};

use super::*;

const LOGIN: &str = "000f303030303030303030303030303031";
/// The example of Teltonika's documentation for codec 8 with two records.
const TWO_RECORDS: &str = "000000000000004308020000016b40d57b480100000000000000000000000000000001010101000000\
    000000016b40d5c198010000000000000000000000000000000101010101000000020000252c";
const GETINFO: &str = "000000000000000f0c010500000007676574696e666f0100004312";

struct Rig {
    terminal: Terminal,
    counts: Arc<Counts>,
    now: Now,
}

impl Rig {
    fn new() -> Self {
        let terms = Arc::new(Terms::of(Protocol::Teltonika));
        let (counts, now) =
            (Arc::<Counts>::default(), Now { mono: Millis(0), wall: UnixMillis(0) });
        let terminal = Terminal::new(terms, Arc::clone(&counts), now).unwrap();
        let mut rig = Self { terminal, counts, now };
        rig.send(LOGIN);
        assert_eq!(rig.packets(), ["CONNECT"]);
        rig
    }

    fn accepted(properties: ConnackProperties<'_>) -> Self {
        let mut rig = Self::new();
        let reason = ReasonCode::Success;
        rig.broker(&Packet::Connack(Connack { session_present: true, reason, properties }));
        assert_eq!(rig.packets(), ["SUBSCRIBE"]);
        rig
    }

    fn serving(properties: ConnackProperties<'_>) -> Self {
        let mut rig = Self::accepted(properties);
        rig.suback();
        assert_eq!(rig.frames(), "01");
        rig
    }

    fn send(&mut self, text: &str) {
        self.terminal.handle_terminal(&hex::decode(text).unwrap(), self.now);
    }

    fn answer(&mut self) {
        let data = b"\x0c\x01\x06\0\0\0\x02ok\x01";
        let sum = crc::Crc::<u16>::new(&crc::CRC_16_ARC).checksum(data);
        self.send(&format!("{:016x}{}{sum:08x}", data.len(), hex::encode(data)));
    }

    fn broker(&mut self, packet: &Packet<'_>) {
        let mut bytes = BytesMut::new();
        packet.encode(ProtocolVersion::V5, &mut bytes).unwrap();
        bytes.chunks(3).for_each(|chunk| self.terminal.handle_broker(chunk, self.now));
    }

    fn suback(&mut self) {
        self.terminal.handle_broker(&[0x90, 4, 0, 1, 0, 1], self.now);
    }

    fn puback(&mut self, id: u16, reason: ReasonCode) {
        self.broker(&Packet::Ack(Ack::new(AckKind::Puback, PacketId::new(id).unwrap(), reason)));
    }

    fn command(&mut self, text: &str, id: u16) {
        let packet_id = PacketId::new(id);
        let qos = if packet_id.is_some() { QoS::AtLeastOnce } else { QoS::AtMostOnce };
        let (properties, payload) = (<_>::default(), text.as_bytes());
        let publish =
            Publish { dup: false, qos, retain: false, topic: "t", packet_id, properties, payload };
        self.broker(&Packet::Publish(publish));
    }

    fn wait(&mut self) -> u64 {
        self.now.mono = self.terminal.poll_timeout().unwrap();
        self.terminal.handle_timeout(self.now);
        self.now.mono.0 / 1_000
    }

    fn frames(&mut self) -> String {
        let frames = hex::encode(self.terminal.for_terminal());
        self.terminal.handle_written(frames.len() / 2, self.now);
        frames
    }

    fn packets(&mut self) -> Vec<String> {
        let mut packets = Vec::new();
        while let Ok(Some((packet, used))) =
            decode(self.terminal.for_broker(), ProtocolVersion::V5, &LIMITS)
        {
            packets.push(if let Packet::Publish(publish) = &packet {
                let text = String::from_utf8_lossy(publish.payload);
                if text.contains("error") { text.into_owned() } else { "PUBLISH".into() }
            } else if let Packet::Ack(ack) = &packet {
                format!("PUBACK {} {:?}", ack.packet_id.get(), ack.reason)
            } else {
                format!("{packet:?}").split('(').next().unwrap().to_uppercase()
            });
            self.terminal.handle_read(used, self.now);
        }
        packets
    }
}

#[test]
fn a_packet_is_answered_only_when_all_its_records_are_stored() {
    let mut rig = Rig::serving(ConnackProperties { receive_maximum: Some(1), ..<_>::default() });
    rig.send(&TWO_RECORDS.repeat(2));
    for (id, reason, answer) in [
        (1, ReasonCode::Success, ""),
        (2, ReasonCode::NoMatchingSubscribers, "00000002"),
        (3, ReasonCode::NotAuthorized, ""),
        (4, ReasonCode::Success, "00000000"),
    ] {
        assert_eq!((rig.packets(), rig.terminal.wants_bytes()), (vec!["PUBLISH".into()], id == 4));
        rig.puback(id, reason);
        assert_eq!(rig.frames(), answer);
    }
    assert_eq!(rig.counts.frames().find(|(name, _)| *name == "refused"), Some(("refused", 1)));
}

#[test]
fn a_waiting_command_follows_the_login_and_is_repeated_three_times() {
    let mut rig = Rig::accepted(<_>::default());
    rig.command("getinfo", 7);
    assert_eq!(rig.frames(), "");
    rig.suback();
    assert_eq!(rig.frames(), format!("01{GETINFO}"));
    rig.command("", 0);
    rig.command("getinfo", 0);
    for secs in [8, 16, 24] {
        assert_eq!((rig.wait(), rig.frames(), rig.packets()), (secs, GETINFO.into(), vec![]));
    }
    assert_eq!((rig.wait(), rig.packets()), (32, vec![r#"{"error":"timeout"}"#.into()]));
    rig.puback(1, ReasonCode::Success);
    let malformed = json!({"error": "malformed", "cause": "it is empty, or too long for a frame"});
    assert_eq!(rig.packets(), ["PUBACK 7 Success", &malformed.to_string()]);
    assert_eq!(rig.frames(), GETINFO);
}

#[test]
fn the_answer_to_a_repetition_does_not_complete_the_next_command() {
    let mut rig = Rig::serving(<_>::default());
    rig.command("getinfo", 1);
    assert_eq!((rig.wait(), rig.frames()), (8, GETINFO.repeat(2)));
    rig.answer();
    rig.puback(1, ReasonCode::Success);
    rig.command("getinfo", 2);
    assert_eq!(
        (rig.packets(), rig.frames()),
        (vec!["PUBLISH".into(), "PUBACK 1 Success".into()], "".into())
    );
    rig.answer();
    rig.puback(2, ReasonCode::Success);
    assert_eq!((rig.packets(), rig.frames()), (vec!["PUBLISH".into()], GETINFO.into()));
}

#[test]
fn an_answer_is_stored_before_its_command_is_acknowledged_although_the_terminal_has_gone() {
    let mut rig = Rig::serving(<_>::default());
    rig.command("getinfo", 9);
    rig.answer();
    rig.terminal.handle_closed(rig.now);
    rig.puback(1, ReasonCode::QuotaExceeded);
    rig.wait();
    assert_eq!((rig.packets(), rig.terminal.end()), (vec!["PUBLISH".into(); 2], None));
    rig.puback(2, ReasonCode::Success);
    assert_eq!(
        (rig.packets(), rig.terminal.end()),
        (vec!["PUBACK 9 Success".into()], Some(End::Closed))
    );
}

/// The first command has timed out, and the second was sent once.
fn after_a_timeout() -> Rig {
    let mut rig = Rig::serving(<_>::default());
    rig.command("getinfo", 1);
    while rig.wait() < 32 {}
    rig.puback(1, ReasonCode::Success);
    rig.command("getinfo", 2);
    assert_eq!((rig.packets().len(), rig.frames()), (2, GETINFO.repeat(5)));
    rig
}

#[test]
fn late_answers_to_a_command_that_was_given_up_do_not_complete_the_next() {
    let mut rig = after_a_timeout();
    for id in 2..=6 {
        rig.answer();
        rig.puback(id, ReasonCode::Success);
        assert_eq!(rig.packets().contains(&"PUBACK 2 Success".into()), id == 6);
    }
}

#[test]
fn the_only_answer_after_a_timeout_completes_the_next_command_without_a_repetition() {
    let mut rig = after_a_timeout();
    rig.answer();
    rig.puback(2, ReasonCode::Success);
    assert_eq!((rig.wait(), rig.frames()), (40, String::new()));
    assert_eq!(rig.packets(), ["PUBLISH", "PUBACK 2 Success"]);
}

#[test]
fn an_outcome_waits_for_a_full_queue() {
    let mut rig = Rig::serving(<_>::default());
    rig.command("getinfo", 9);
    rig.answer();
    for id in 1..=30 {
        assert_eq!(rig.packets(), ["PUBLISH"]);
        rig.puback(id, ReasonCode::QuotaExceeded);
        rig.wait();
    }
    rig.puback(31, ReasonCode::Success);
    assert_eq!(rig.packets(), ["PUBLISH", "PUBACK 9 Success"]);
}

#[test]
fn a_command_is_not_repeated_while_its_terminal_is_not_read() {
    let mut rig = Rig::serving(ConnackProperties { receive_maximum: Some(1), ..<_>::default() });
    rig.command("getinfo", 1);
    rig.send(TWO_RECORDS);
    while rig.wait() < 60 {}
    assert_eq!(rig.frames(), GETINFO);
}

#[test]
fn a_quota_that_lets_nothing_pass_refuses_the_packet_after_a_while() {
    let mut rig = Rig::serving(<_>::default());
    rig.send(TWO_RECORDS);
    let mut id = 0;
    while rig.terminal.has_open_reports() {
        let sent = rig.packets().len();
        if sent == 0 {
            assert!(rig.wait() <= 5);
        }
        for _ in 0..sent {
            id += 1;
            rig.puback(id, ReasonCode::QuotaExceeded);
        }
    }
    assert_eq!(rig.frames(), "00000000");
}

#[test]
fn commands_at_qos_0_are_bounded_and_never_displace_a_stored_one() {
    let mut rig = Rig::serving(<_>::default());
    (0..20).for_each(|_| rig.command("getinfo", 0));
    rig.command("getinfo", 1);
    assert_eq!(rig.counts.commands().last(), Some(("dropped", 3)));
}

#[test]
fn silence_ends_a_connection_but_a_short_keep_alive_does_not() {
    let mut rig =
        Rig::serving(ConnackProperties { server_keep_alive: Some(400), ..<_>::default() });
    assert_eq!((rig.wait(), rig.packets()), (400, vec!["PINGREQ".into()]));
    rig.send("ff");
    assert_eq!([rig.wait(), rig.wait()], [800, 1_000]);
    assert_eq!(rig.terminal.end(), Some(End::Idle));
}

#[test]
fn ten_wrong_checksums_in_a_row_end_a_connection() {
    let mut rig = Rig::serving(<_>::default());
    let wrong = TWO_RECORDS.replace("252c", "252d");
    rig.send(&[&wrong.repeat(9), "ff", &wrong.repeat(9)].concat());
    assert_eq!((rig.terminal.end(), rig.frames(), rig.packets()), (None, String::new(), vec![]));
    rig.send(&wrong);
    assert_eq!(rig.terminal.end(), Some(End::Framing));
}

#[test]
fn only_a_lasting_refusal_is_told_to_the_terminal() {
    for (packet, told) in [
        (Packet::Connack(Connack::refused(ReasonCode::Banned)), "00"),
        (Packet::Connack(Connack::refused(ReasonCode::ServerBusy)), ""),
        (Packet::Disconnect(Disconnect::new(ReasonCode::ServerShuttingDown)), ""),
    ] {
        let mut rig = Rig::new();
        rig.broker(&packet);
        assert_eq!((rig.frames().as_str(), rig.terminal.end()), (told, Some(End::Broker)));
    }
}
