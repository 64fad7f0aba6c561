//! Merges the [records](crate::warnings) that come with forwarded messages.

use verge_broker_types::message::message_to_record;
use verge_model::{NodeKey, Now};
use verge_mqtt_proto::message::Message;
use verge_warnings::Change;
use verge_warnings::record::{Record, Subject};

use super::Hub;
use crate::origin_check::accepts_record;
use crate::record::ForwardRecord;

impl Hub {
    /// Merges the version that a forwarded message carries, or compares a DENM that has none.
    #[inline(never)]
    pub(super) fn merge_forwarded(
        &mut self,
        (from, bytes): (NodeKey, &[u8]),
        message: &Message,
        now: Now,
    ) -> Option<Box<Change>> {
        let (shared, v2x) = (&*self.shared, &self.shared.extensions.v2x);
        let topic = message.topic.as_str();
        let is_signed_site = || {
            v2x.signed.verifies(topic)
                && [Subject::Signal, Subject::Map, Subject::Sign]
                    .iter()
                    .any(|it| v2x.stores(topic, *it))
        };
        let change = match ForwardRecord::warning_in(bytes)
            .and_then(|it| postcard::from_bytes::<Record>(it).ok())
        {
            Some(mut record) => {
                record.current.message = message_to_record(message);
                if !accepts_record(shared, from, &record) {
                    return None;
                }
                v2x.warnings.learn(record.translated(from, shared, now), now.wall, &mut self.batch)
            }
            None if v2x.stores(topic, Subject::Warning) || is_signed_site() => {
                v2x.warnings.compare((&v2x.draft_of(message, now.wall)?, message), shared, now.wall)
            }
            None => None,
        };
        change.map(Box::new)
    }

    /// The version that a leaf's message carries, for the copies that this server makes of it.
    pub(super) fn version_in(
        &self,
        leaf: NodeKey,
        bytes: &[u8],
        message: &Message,
        now: Now,
    ) -> Option<Record> {
        let mut record: Record = postcard::from_bytes(ForwardRecord::warning_in(bytes)?).ok()?;
        record.current.message = message_to_record(message);
        Some(record.translated(leaf, &*self.shared, now))
    }
}
