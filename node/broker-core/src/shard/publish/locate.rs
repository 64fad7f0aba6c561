//! Finds the position of a message and of its publisher, in user properties or a V2X payload, and
//! what that publisher may do to warnings.

use std::sync::Arc;

use verge_broker_types::ids::SessionNo;
use verge_model::{Circle, ClientId, Now, Point};
use verge_mqtt_proto::InboundPublish;
use verge_v2x::Verdict;
use verge_warnings::accept::{Privilege, Publisher};
use verge_warnings::v2x::Reading;

use crate::shard::Shard;
use crate::shard::api::ConnId;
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
        verdict: Option<Verdict>,
        now: Now,
    ) -> Option<(Box<Reading>, Box<Topic>)> {
        let properties = publish.properties.as_deref();
        let says = properties.is_some_and(|it| self.positions.note(id, &it.user_properties));
        if says {
            self.moved(id, now);
        }
        let v2x = Some(&self.shared.extensions.v2x).filter(|it| it.reads(topic))?;
        let author = self.authors.of(self.sessions.get(&no)?);
        let mut reading = v2x.read(topic, publish.payload, author, now.wall)?;
        if matches!(verdict, Some(Ok(_))) && reading.is_warning() {
            let author = Arc::clone(author);
            reading.assign(&v2x.warnings, &self.publisher(id, &author, verdict), now.wall);
        }
        if says {
            reading.publish_at(self.positions.of(id)?);
        } else if let Some(at) = reading.own_position()
            && self.conns.get(&id).is_some_and(|it| !it.is_radio())
        {
            self.positions.set(id, at);
            self.moved(id, now);
        } else if let Some(at) =
            reading.is_signal().then(|| self.controller(id, &reading)).flatten()
        {
            reading.hear_from(at);
        }
        let author = self.authors.of(self.sessions.get(&no)?);
        let area = || reading.area.or_else(|| self.positions.of_publish(id, publish));
        let topic = self.planner.topic(topic, author, area);
        Some((reading, topic))
    }

    /// Where the sender of a SPATEM is, if that counts against its MAPEM. A unit has other nodes' MAPEMs beyond its
    /// range only for clients that are there, and those may be another town's.
    fn controller(&self, id: ConnId, signal: &Reading) -> Option<Point> {
        let (places, at) = (&self.shared.places, self.positions.of(id));
        if self.conns.get(&id)?.is_radio() {
            return signal.area.and(places.own_position());
        } else if signal.draft.as_ref()?.map_origin == Some(self.shared.node) {
            return None;
        }
        let place = signal.area.or(at.map(|it| Circle::around(it, 0)))?;
        let range = places.own_range().filter(|it| !it.touches(&place))?;
        Some(at.unwrap_or(range.centre()))
    }

    /// A client whose message is refused for its signature still gets the warnings around it.
    #[cold]
    pub(super) fn follow_refused(
        &mut self,
        id: ConnId,
        topic: &str,
        publish: &InboundPublish<'_>,
        now: Now,
    ) {
        if !self.positions.followed.contains_key(&id)
            || self.conns.get(&id).is_none_or(|it| it.is_radio())
        {
            return;
        }
        let properties = publish.properties.as_deref();
        if !properties.is_some_and(|it| self.positions.note(id, &it.user_properties)) {
            let v2x = Some(&self.shared.extensions.v2x).filter(|it| it.reads(topic));
            let reading = v2x.and_then(|it| it.read(topic, publish.payload, "", now.wall));
            let Some(at) = reading.and_then(|it| it.own_position()) else { return };
            self.positions.set(id, at);
        }
        self.moved(id, now);
    }

    pub(super) fn publisher(
        &self,
        id: ConnId,
        author: &ClientId,
        verdict: Option<Verdict>,
    ) -> Publisher {
        let settings = &self.shared.warnings().settings;
        let conn = self.conns.get(&id);
        let client = conn.and_then(|conn| self.authz.client(conn));
        let has_any = |roles: &[String]| {
            !roles.is_empty()
                && client.as_ref().is_some_and(|it| self.authz.policy().has_any_role(it, roles))
        };
        let privilege = match () {
            () if self.is_of_operator(id) => Privilege::Api,
            // Anybody with a transmitter can speak through a radio.
            () if has_any(&settings.roles) && !conn.is_some_and(|it| it.is_radio()) => {
                Privilege::Role
            }
            () => Privilege::None,
        };
        let radio = conn.and_then(|it| super::radios::of(it, &self.shared));
        let is_gateway = radio.is_some()
            || conn.is_some_and(|it| it.is_of_api())
            || has_any(&settings.gateway_roles);
        Publisher {
            author: Arc::clone(author),
            signer: verdict.and_then(Result::ok),
            privilege,
            is_gateway,
            needs_signature: radio.is_some_and(|it| !it.trusts_warnings),
        }
    }

    /// Of the admin API's routes, only those for warnings log in as a superuser.
    pub(in crate::shard) fn is_of_operator(&self, id: ConnId) -> bool {
        let conn = self.conns.get(&id).filter(|it| it.is_of_api());
        conn.and_then(|it| self.authz.client(it)).is_some_and(|it| it.login.superuser)
    }
}
