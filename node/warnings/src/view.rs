//! Warnings and sites for the admin API.

use std::sync::Arc;

use bytes::Bytes;
use verge_model::{Circle, ClientId, NodeKey, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::topic::matching::matches;
use verge_v2x::{Kind, Signer};

use super::record::{Authority, Id, Record, Subject};
use super::{Warnings, legacy};

/// A warning in force.
#[derive(Debug, Clone)]
pub struct WarningView {
    /// The same at every node.
    pub id: u64,
    /// Its originating station and sequence number.
    pub action: (u32, u16),
    /// The levels of its topic within which these are unique.
    pub namespace: Box<str>,
    /// The topic of its DENM.
    pub topic: Arc<str>,
    /// The DENM.
    pub payload: Bytes,
    /// Its [author](verge_model::ClientKey::author).
    pub publisher: ClientId,
    /// The node that accepted it.
    pub node: NodeKey,
    /// Whom it concerns.
    pub area: Circle,
    /// Its reference time.
    pub time: UnixMillis,
    /// When it expires.
    pub valid_until: UnixMillis,
    /// Who has signed it.
    pub signer: Option<Signer>,
    /// Whether it belongs to a signer or to the operator.
    pub is_protected: bool,
}

/// A MAPEM, SPATEM or IVIM in force.
#[derive(Debug, Clone)]
pub struct SiteView {
    /// The same at every node.
    pub id: u64,
    /// `mapem`, `spatem` or `ivim`.
    pub kind: &'static str,
    /// The levels of its topic within which its ids are unique.
    pub namespace: Box<str>,
    pub topic: Arc<str>,
    /// Its [author](verge_model::ClientKey::author).
    pub publisher: ClientId,
    /// The node that accepted it.
    pub node: NodeKey,
    /// Its place.
    pub area: Circle,
    /// When it expires.
    pub valid_until: UnixMillis,
    /// What it counts against the quotas.
    pub units: usize,
    /// Whether only signers and the operator's roles may change it.
    pub is_protected: bool,
}

impl Warnings {
    /// The intersections and road signs in force, in the order of their ids.
    #[must_use]
    pub fn sites(&self, now: UnixMillis) -> Vec<SiteView> {
        let table = self.table.read();
        table.active().filter_map(|(id, entry)| site_view(id, &entry.record, now)).collect()
    }

    /// The warnings in force, in the order of their ids.
    #[must_use]
    pub fn list(&self, now: UnixMillis) -> Vec<WarningView> {
        self.snapshot().iter().filter_map(|(id, record)| view(*id, record, now)).collect()
    }

    /// One of them.
    #[must_use]
    pub fn find(&self, id: u64, now: UnixMillis) -> Option<WarningView> {
        view(id, &*self.table.read().record(id)?, now)
    }

    /// Warnings as the retained messages below `$warnings/` that commit `8e8271c` lists.
    #[must_use]
    pub fn as_retained(&self, filter: &str, now: UnixMillis) -> Vec<Arc<Message>> {
        let all = if filter.starts_with(legacy::PREFIX) { self.snapshot() } else { Vec::new() };
        let copies = all
            .iter()
            .filter(|(_, it)| now < it.until)
            .filter_map(|(_, it)| legacy::export(it, now));
        let mut found = Vec::from_iter(
            copies.map(|(it, _)| Arc::new(it)).filter(|it| matches(filter, it.topic.as_str())),
        );
        found.sort_by(|a, b| a.topic.cmp(&b.topic));
        found
    }

    fn snapshot(&self) -> Vec<(Id, Arc<Record>)> {
        let table = self.table.read();
        let warnings = table.active().filter(|(_, it)| it.record.key.subject == Subject::Warning);
        warnings.map(|(id, it)| (id, Arc::clone(&it.record))).collect()
    }
}

fn view(id: Id, record: &Record, now: UnixMillis) -> Option<WarningView> {
    let Record { key, current, .. } =
        Some(record).filter(|it| it.key.subject == Subject::Warning && it.is_in_force(now))?;
    Some(WarningView {
        id,
        action: key.action(),
        namespace: key.namespace.prefix.clone(),
        topic: Arc::clone(&current.message.topic),
        payload: current.message.payload.clone(),
        publisher: Arc::clone(&current.message.publisher),
        node: current.message.id.node,
        area: current.area?,
        time: UnixMillis(current.rank.time),
        valid_until: current.valid_until,
        signer: if let Authority::Signer(it) = current.authority { Some(it) } else { None },
        is_protected: record.excludes(Authority::Anyone, now),
    })
}

fn site_view(id: Id, record: &Record, now: UnixMillis) -> Option<SiteView> {
    let Record { key, current, .. } = Some(record).filter(|it| it.is_in_force(now))?;
    let kind = match key.subject {
        Subject::Warning => return None,
        Subject::Sign => Kind::Ivim,
        Subject::Map => Kind::Mapem,
        Subject::Signal => Kind::Spatem,
    };
    Some(SiteView {
        id,
        kind: kind.name(),
        namespace: key.namespace.prefix.clone(),
        topic: Arc::clone(&current.message.topic),
        publisher: Arc::clone(&current.message.publisher),
        node: current.message.id.node,
        area: current.area?,
        valid_until: current.valid_until,
        units: super::table::units(record),
        is_protected: record.excludes(Authority::Anyone, now),
    })
}
