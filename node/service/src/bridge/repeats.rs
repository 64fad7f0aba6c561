//! Names a source's commands, and keeps the last that its node has acknowledged for the next node.
//!
//! A node that fails may not have passed them on, and would deliver them after newer ones when it returns.
//! Each session takes whichever copy comes first, and drops the other.

use std::collections::VecDeque;
use std::time::Duration;

use verge_broker_types::message::{COMMAND_ID, COMMAND_REPEAT, COMMAND_REPEATS_MAX};
use verge_model::{Millis, UnixMillis};
use verge_rules::Value;

use super::mapping::Outgoing;
use super::protocol::Message;

/// A command is repeated if its node was last heard within this time after acknowledging it.
const WINDOW: Duration = Duration::from_secs(30);

/// Most bytes of the payloads that are kept.
const BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub(super) struct Repeats {
    /// Those that another node has acknowledged.
    due: VecDeque<Acknowledged>,
    /// Those that the present node has.
    recent: VecDeque<Acknowledged>,
    bytes: usize,
}

struct Acknowledged {
    outgoing: Outgoing,
    at: Millis,
}

/// Names the message of a record. The timestamp tells a topic that was created again.
pub(super) fn name_command(source: &str, message: &mut Message, row: &Value) {
    let place = ["topic", "partition", "offset", "timestamp"]
        .map(|field| String::from_utf8_lossy(&row.field(field.as_bytes()).text()).into_owned());
    let id = format!("{source}/{}", place.join("/"));
    let pairs = &mut message.properties.user_properties;
    pairs.retain(|(name, _)| ![COMMAND_ID, COMMAND_REPEAT].contains(&&**name));
    pairs.push((COMMAND_ID.into(), id.into()));
}

impl Repeats {
    pub(super) fn is_any_due(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn note_acknowledged(&mut self, outgoing: Outgoing, at: Millis) {
        self.bytes += outgoing.message.payload.len();
        self.recent.push_back(Acknowledged { outgoing, at });
        self.note_heard(at);
    }

    /// The present node was alive at this time.
    pub(super) fn note_heard(&mut self, at: Millis) {
        while let is_full = (self.recent.len() > COMMAND_REPEATS_MAX || self.bytes > BYTES_MAX)
            && let Some(oldest) =
                self.recent.pop_front_if(|oldest| is_full || at.since(oldest.at) > WINDOW)
        {
            self.bytes -= oldest.outgoing.message.payload.len();
        }
    }

    /// The source has given up its node.
    pub(super) fn change_node(&mut self) {
        self.recent.append(&mut self.due);
        std::mem::swap(&mut self.recent, &mut self.due);
    }

    /// The next repeat. It goes before any new command, and needs no answer: the original still exists.
    pub(super) fn poll(&mut self, now: Millis, wall: UnixMillis) -> Option<Message> {
        while let Some(next) = self.due.pop_front() {
            let (message, age) = (next.outgoing.at(wall), now.since(next.at));
            self.recent.push_back(next);
            if let Some(mut message) = message {
                // A retained value is ordered by its publisher's connections.
                message.retain = false;
                let age = age.as_millis().to_string().into();
                message.properties.user_properties.push((COMMAND_REPEAT.into(), age));
                return Some(message);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledge(repeats: &mut Repeats, topic: &str, at: u64) {
        let message = Message { topic: topic.into(), retain: true, ..<_>::default() };
        repeats.note_acknowledged(Outgoing { message, made_at: UnixMillis(0) }, Millis(at));
    }

    fn next(repeats: &mut Repeats) -> Option<String> {
        let message = repeats.poll(Millis(50_000), UnixMillis(0))?;
        let (_, age) = &message.properties.user_properties[0];
        assert!(!message.retain);
        Some(format!("{} {age}", message.topic))
    }

    #[test]
    fn the_last_commands_are_repeated_in_order_at_each_new_node() {
        let mut repeats = Repeats::default();
        [("a", 0), ("b", 20_000), ("c", 25_000)]
            .into_iter()
            .for_each(|(topic, at)| acknowledge(&mut repeats, topic, at));
        assert_eq!(next(&mut repeats), None);
        repeats.note_heard(Millis(40_000));
        repeats.change_node();
        assert_eq!(next(&mut repeats).unwrap(), "b 30000");
        repeats.change_node();
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| next(&mut repeats))),
            ["b 30000", "c 25000"]
        );
        (0..2_000).for_each(|_| acknowledge(&mut repeats, "d", 50_000));
        assert_eq!(repeats.recent.len(), COMMAND_REPEATS_MAX);
    }

    #[test]
    fn a_header_cannot_stand_in_for_the_id() {
        let mut message = Message::default();
        message.properties.user_properties = vec![(COMMAND_REPEAT.into(), "1".into())];
        let place = [("partition", 1), ("offset", 2), ("timestamp", 3)];
        let row = place.map(|(name, number)| (name, Value::Int(number)));
        let [partition, offset, timestamp] = row;
        let row = Value::object([("topic", "t".into()), partition, offset, timestamp]);
        name_command("s", &mut message, &row);
        assert_eq!(message.properties.user_properties, [(COMMAND_ID.into(), "s/t/1/2/3".into())]);
    }
}
