//! A session's Will with its [`Provenance`], so that a ban stops it at whichever node publishes it.

use std::ops::Deref;

use verge_broker_types::message::BadRecord;
use verge_model::MessageId;
use verge_mqtt_proto::session::Will;
use verge_storage::record::WillRecord;

use crate::record::{will_and_origin_from_record, will_to_record};
use crate::shard::access::provenance::Provenance;

#[derive(Debug)]
pub(in crate::shard) struct SessionWill {
    pub(in crate::shard) message: Will,
    pub(in crate::shard) origin: Provenance,
}

impl SessionWill {
    /// The origin follows the Will's id, which is zeros if there is none. Earlier releases read
    /// such a record as a Will without an id.
    pub(in crate::shard) fn to_record(&self) -> WillRecord {
        let (mut record, origin) = (will_to_record(self), self.origin.as_bytes());
        if !origin.is_empty() {
            let no_id: &[u8] = if self.id.is_none() { &[0; MessageId::BYTES] } else { &[] };
            record.properties = [&record.properties[..], no_id, origin].concat().into();
        }
        record
    }

    pub(in crate::shard) fn from_record(record: &WillRecord) -> Result<Self, BadRecord> {
        let (message, origin) = will_and_origin_from_record(record)?;
        Ok(Self { message, origin: Provenance::from_bytes(origin) })
    }
}

impl Deref for SessionWill {
    type Target = Will;

    fn deref(&self) -> &Will {
        &self.message
    }
}

#[cfg(test)]
mod tests {
    use verge_mqtt_proto::{QoS, TopicName};

    use super::*;

    #[test]
    fn a_record_keeps_the_id_and_the_origin_or_their_absence() {
        for id in [None, Some(MessageId::from_bytes([200; MessageId::BYTES]))] {
            for length in [0, 9, MessageId::BYTES] {
                let message = Will {
                    id,
                    topic: TopicName::parse("t").unwrap(),
                    payload: "gone".into(),
                    qos: QoS::AtLeastOnce,
                    retain: false,
                    delay_secs: 3,
                    message_expiry_secs: Some(5),
                    properties: <_>::default(),
                };
                let will =
                    SessionWill { message, origin: Provenance::from_bytes(&vec![1; length]) };
                let read = SessionWill::from_record(&will.to_record()).unwrap();
                assert_eq!((read.message, read.origin), (will.message, will.origin));
            }
        }
    }
}
