//! Packets that come back to back are answered as if each had come by itself.

use bytes::BytesMut;
use verge_mqtt_proto::AckKind::{Puback, Pubcomp, Pubrec, Pubrel};

use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, post, v4, v5, want};

const SEEDS: u64 = 600;
const ROUNDS: usize = 12;
const NAMES: [&str; 3] = ["a", "b", "c"];
const FILTERS: [&str; 5] = ["t", "t", "+", "$share/g/t", "$share/g/t"];
const PAYLOADS: [&str; 4] = ["", "one", "two", "one that a small client does not take"];

/// The same clients at two nodes: one is sent all at once, the other a packet at a time.
struct Twins {
    beds: [Bed; 2],
    seed: u64,
    /// With what each has yet to answer; the first publishes.
    clients: Vec<(Client, Vec<BytesMut>)>,
    next_id: u16,
}

#[test]
fn nobody_can_tell_whether_packets_came_back_to_back() {
    for seed in 1..=SEEDS {
        let mut twins = Twins::new(seed);
        for _ in 0..ROUNDS {
            twins.publish();
            twins.compare(seed);
            twins.answer();
            twins.compare(seed);
        }
        // What a member has not acknowledged goes to the others.
        let (leaves, _) = twins.clients.pop().unwrap();
        twins.beds.iter_mut().for_each(|bed| bed.lose(leaves));
        twins.compare(seed);
    }
}

impl Twins {
    fn new(seed: u64) -> Self {
        let beds = [(); 2].map(|()| Bed::new(1 + u16::from(seed.is_multiple_of(8))));
        let mut twins = Self { beds, seed, clients: Vec::new(), next_id: 65_500 };
        twins.connect("publisher");
        let filter = FILTERS[twins.roll(FILTERS.len())];
        for name in &NAMES[..=twins.roll(NAMES.len())] {
            let client = twins.connect(name);
            let filter =
                if twins.roll(6) == 0 { FILTERS[twins.roll(FILTERS.len())] } else { filter };
            let mut wanted = want(filter, twins.roll(3) as u8);
            if client.version.is_v5() && twins.roll(10) == 0 {
                wanted = wanted.id(7);
            }
            twins.send(client, vec![client.subscribe(1, wanted)]);
        }
        twins
    }

    fn roll(&mut self, sides: usize) -> usize {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.seed >> 33) as usize % sides
    }

    fn connect(&mut self, name: &'static str) -> Client {
        let who = match self.roll(16) {
            0 => v5(name).persistent(),
            1 => v5(name).aliases(2),
            2 => v5(name).packet_max(44),
            3 | 4 => v5(name).receive_maximum(3),
            5..10 => v4(name),
            _ => v5(name),
        };
        let [client, _] = self.beds.each_mut().map(|bed| bed.connect(&who));
        self.clients.push((client, Vec::new()));
        client
    }

    fn send(&mut self, client: Client, packets: Vec<BytesMut>) {
        self.beds[0].send(client, packets.concat()[..].into());
        // One turn in both: what it causes for the disk and for other shards comes afterwards.
        self.beds[1].paused = true;
        for mut packet in packets {
            if client.version.is_v5() && packet.len() == 4 {
                // With its Reason Code spelt out it is no bare acknowledgement.
                packet[1] = 3;
                packet.extend_from_slice(&[0]);
            }
            self.beds[1].send(client, packet);
        }
        self.beds[1].paused = false;
        self.beds[1].settle();
    }

    fn publish(&mut self) {
        let (client, mut qos) = (self.clients[0].0, self.roll(3));
        let mut packets = Vec::new();
        for _ in 0..=self.roll(6) {
            let topic = if self.roll(12) == 0 { "u" } else { "t" };
            let post = post(topic, PAYLOADS[self.roll(PAYLOADS.len())]);
            qos = if self.roll(12) == 0 { self.roll(3) } else { qos };
            // Now and then a packet id is used again too soon.
            self.next_id = self.next_id.wrapping_add(u16::from(self.roll(10) > 0)).max(1);
            packets.push(client.publish([post, post.q1(self.next_id), post.q2(self.next_id)][qos]));
        }
        self.send(client, packets);
    }

    fn answer(&mut self) {
        for place in 0..self.clients.len() {
            let (client, mut packets) = (self.clients[place].0, Vec::new());
            if self.roll(5) > 0 {
                packets = std::mem::take(&mut self.clients[place].1);
            }
            if self.roll(8) == 0 {
                let kind = [Puback, Pubrec, Pubrel, Pubcomp][self.roll(4)];
                let wrong = client.ack(kind, 16_385 + self.roll(8) as u16);
                packets.insert(self.roll(packets.len() + 1), wrong);
            }
            self.send(client, packets);
        }
    }

    /// Messages keep their order, and acknowledgements theirs.
    fn compare(&mut self, seed: u64) {
        for (client, answers) in &mut self.clients {
            let [whole, single] = self.beds.each_mut().map(|bed| {
                let mut lines = bed.got(*client);
                lines.sort_by_key(|line| line.starts_with("publish"));
                lines
            });
            assert_eq!(whole, single, "seed {seed}");
            answers.extend(whole.iter().filter_map(|line| answer_to(*client, line)));
        }
        let [whole, single] =
            self.beds.each_ref().map(|bed| (bed.ledger(), bed.shared.counters.snapshot()));
        assert_eq!(whole, single, "seed {seed}");
    }
}

fn answer_to(client: Client, line: &str) -> Option<BytesMut> {
    let (kind, id) = match line.split(' ').collect::<Vec<_>>()[..] {
        ["publish", _, "q1", id, ..] => (Puback, id),
        ["publish", _, "q2", id, ..] => (Pubrec, id),
        ["pubrec", id, ..] => (Pubrel, id),
        ["pubrel", id] => (Pubcomp, id),
        _ => return None,
    };
    Some(client.ack(kind, id.trim_start_matches("id=").parse().unwrap()))
}
