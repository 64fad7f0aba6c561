//! Finds the position of a message and of its publisher, in user properties or a V2X payload.

use verge_model::Now;
use verge_mqtt_proto::InboundPublish;

use crate::extension::v2x::Reading;
use crate::shard::Shard;
use crate::shard::api::{ConnId, SessionNo};
use crate::topics::Topic;

impl Shard {
    /// Notes where the client of a PUBLISH is. If a V2X payload decides the message's routing,
    /// returns what it says and the recipients. `verge-position` comes first, except for a warning.
    #[inline(never)]
    pub(super) fn locate(
        &mut self,
        (id, no): (ConnId, SessionNo),
        topic: &str,
        publish: &InboundPublish<'_>,
        now: Now,
    ) -> Option<(Box<Reading>, Box<Topic>)> {
        let properties = publish.properties.as_deref();
        let says = properties.is_some_and(|it| self.positions.note(id, &it.user_properties));
        if says {
            self.moved(id, now);
        }
        let reading = self.shared.extensions.v2x.read(topic, publish.payload, &self.shared, now);
        let reading = reading.filter(|reading| reading.is_warning() || !says)?;
        if let Some(at) = reading.own_position() {
            self.positions.set(id, at);
            self.moved(id, now);
        }
        let author = self.authors.of(self.sessions.get(&no)?);
        let topic = self.planner.topic(topic, author, || Some(reading.area));
        Some((reading, topic))
    }
}
