//! What an issuer has signed about one node.

use std::net::IpAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::{LatLon, Role};
use verge_mqtt_proto::topic::matching::matches;

use crate::NodeInfo;

/// The value of a grant's setting, in postcard. Add fields only at the end.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Grant {
    /// The node's role.
    pub role: Role,
    pub region: String,
    /// Where it stands and may raise warnings: a centre, and a radius in metres.
    pub area: Option<(LatLon, u32)>,
    /// The hosts that it may advertise to clients; any if empty.
    pub hosts: Vec<String>,
    /// Filters of the topics on which it may originate messages. `#` includes those that begin with `$`.
    pub publish: Vec<String>,
    /// Earlier filters. The node refuses new messages on them, and others still accept its backlog.
    #[serde(default)]
    pub draining: Vec<String>,
    /// Earlier areas, which drain in the same way. `None` is anywhere.
    #[serde(default)]
    pub draining_areas: Vec<Option<(LatLon, u32)>>,
    /// Earlier regions, in which it may still link to hand its sessions over. Only its setting has them.
    #[serde(skip)]
    pub draining_regions: Vec<String>,
    /// Filters of the topics that it may read without a lease. `#` ends its confinement. Only its setting has them.
    #[serde(skip)]
    pub subscribe: Vec<String>,
    /// If set, it also has the mesh's [permits](super::permits), without those retired up to this stamp. Otherwise
    /// `publish` is all that it has. Only its setting has this.
    #[serde(skip)]
    pub permits_after: Option<u64>,
}

/// How a handshake exceeds a grant.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Excess {
    /// There is none.
    #[error("it has no grant")]
    Missing,
    /// Another role.
    #[error("it claims the role {0}, which is not granted")]
    Role(Role),
    /// Another region.
    #[error("it claims the region {0:?}, which is not granted")]
    Region(String),
    /// A position outside the area.
    #[error("its position is outside its granted area")]
    Position,
    /// A listener on another host.
    #[error("it advertises a listener on a host that is not granted")]
    Listener,
    /// A confined leaf came back as a peer, which would be sent everything.
    #[error("it is confined as a leaf, and greets as a unit that links to all nodes")]
    Shape,
}

impl Grant {
    /// A grant without limits on area and hosts. A unit has the mesh's permits, and a server all topics.
    #[must_use]
    pub fn new(role: Role, region: String) -> Self {
        let is_unit = role == Role::Rsu;
        Self {
            role,
            region,
            area: None,
            hosts: Vec::new(),
            publish: if is_unit { Vec::new() } else { vec!["#".to_owned()] },
            draining: Vec::new(),
            draining_areas: Vec::new(),
            draining_regions: Vec::new(),
            subscribe: Vec::new(),
            permits_after: is_unit.then_some(0),
        }
    }

    /// The value of its setting.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        // A node that knows no permits must not drop what they allow, so it reads `#`.
        let with_permits = self.permits_after.map(|stamp| (stamp, &self.publish));
        let publish = with_permits.map_or(self.publish.clone(), |_| vec!["#".to_owned()]);
        let parts = (
            Self { publish, ..self.clone() },
            &self.draining_regions,
            &self.subscribe,
            with_permits,
        );
        postcard::to_stdvec(&parts).expect("a vector can grow").into()
    }

    /// The inverse of [`Self::encode`].
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        // The zeros are empty parts, for a value that ends before those that drain.
        let (grant, draining_regions, subscribe, with_permits): (Self, _, _, Option<_>) =
            postcard::from_bytes(&[value, &[0; 5]].concat()).ok()?;
        let (permits_after, publish) = with_permits.unzip();
        let publish = publish.unwrap_or(grant.publish);
        Some(Self { publish, draining_regions, subscribe, permits_after, ..grant })
    }

    /// Lets the node deliver what it has acknowledged under `before`.
    pub fn drain_from(&mut self, before: Self) {
        let mut earlier = [before.publish, before.draining].concat();
        earlier.retain(|it| !self.has_all_topics() && !self.publish.contains(it));
        self.draining = earlier;
        let areas = before.draining_areas.into_iter().chain([before.area]);
        self.draining_areas = areas.filter(|it| !includes(self.area, *it)).collect();
        let regions = before.draining_regions.into_iter().chain([before.region]);
        self.draining_regions = regions.filter(|it| *it != self.region).collect();
    }

    /// Whether earlier topics, areas or regions are still accepted.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.drains_messages() || !self.draining_regions.is_empty()
    }

    /// Whether earlier topics or areas are.
    #[must_use]
    pub fn drains_messages(&self) -> bool {
        !self.draining.is_empty() || !self.draining_areas.is_empty()
    }

    /// Accepts earlier topics, areas and regions no longer.
    pub fn end_draining(&mut self) {
        self.draining.clear();
        self.draining_areas.clear();
        self.draining_regions.clear();
    }

    /// Whether its own filters or its area limit the node.
    #[must_use]
    pub fn limits_messages(&self) -> bool {
        !(self.has_all_topics() || self.has_only_permits()) || self.area.is_some()
    }

    /// Whether it names no topics beyond the mesh's permits.
    #[must_use]
    pub fn has_only_permits(&self) -> bool {
        self.permits_after.is_some() && self.publish.is_empty()
    }

    /// Whether it is a unit's and says `#`, which was the default, and no operator has chosen that since.
    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        self.role == Role::Rsu && self.permits_after.is_none() && self.has_all_topics()
    }

    /// Checks what a node says of itself.
    ///
    /// # Errors
    /// The first claim that is not granted.
    pub fn check(&self, role: Role, region: &str, at: Option<LatLon>) -> Result<(), Excess> {
        match at {
            _ if role != self.role => Err(Excess::Role(role)),
            _ if region != self.region => Err(Excess::Region(region.to_owned())),
            Some(at) if !self.covers(at) => Err(Excess::Position),
            Some(_) | None => Ok(()),
        }
    }

    /// A listener's URL as the node advertises it: on a granted host.
    #[must_use]
    pub fn advertised(&self, url: &str) -> String {
        match (split(url), self.hosts.first()) {
            (Some((scheme, host, rest)), Some(first))
                if !self.has_host(host) && !ip(host).is_some_and(|it| it.is_loopback()) =>
            {
                let (open, close) = if first.contains(':') { ("[", "]") } else { ("", "") };
                format!("{scheme}://{open}{first}{close}:{rest}")
            }
            _ => url.to_owned(),
        }
    }

    pub(super) fn check_info(&self, info: &NodeInfo) -> Result<(), Excess> {
        match self.draining_regions.contains(&info.region) {
            // It has yet to restart with this grant.
            true => {
                self.check(info.role, &self.region, info.position.filter(|at| !self.drains_at(*at)))
            }
            false => self.check(info.role, &info.region, info.position),
        }?;
        let is_local = |host| ip(host).is_some_and(|it| it.is_loopback() || it.is_unspecified());
        let mut hosts = info.listeners.iter().map(|url| split(url).map(|it| it.1));
        let is_granted = self.hosts.is_empty()
            || hosts.all(|it| it.is_some_and(|host| self.has_host(host) || is_local(host)));
        if is_granted { Ok(()) } else { Err(Excess::Listener) }
    }

    pub(super) fn covers(&self, at: LatLon) -> bool {
        includes(self.area, Some((at, 0)))
    }

    pub(super) fn drains_at(&self, at: LatLon) -> bool {
        self.draining_areas.iter().any(|area| includes(*area, Some((at, 0))))
    }

    pub(super) fn has_all_topics(&self) -> bool {
        self.publish.iter().any(|filter| filter == "#")
            || self.has_only_permits() && self.reads_all_topics()
    }

    pub(super) fn reads_all_topics(&self) -> bool {
        self.subscribe.iter().any(|filter| filter == "#")
    }

    pub(super) fn has_topic(&self, topic: &str) -> bool {
        self.has_all_topics() || self.publish.iter().any(|filter| matches(filter, topic))
    }

    pub(super) fn drains(&self, topic: &str) -> bool {
        self.draining.iter().any(|filter| filter == "#" || matches(filter, topic))
    }

    fn has_host(&self, host: &str) -> bool {
        self.hosts.iter().any(|it| it.eq_ignore_ascii_case(host))
    }
}

/// Whether one area lies within another. `None` is anywhere.
fn includes(outer: Option<(LatLon, u32)>, inner: Option<(LatLon, u32)>) -> bool {
    outer.is_none_or(|(centre, metres)| {
        inner.is_some_and(|(at, radius)| {
            centre.distance_m(at) + f64::from(radius) <= f64::from(metres)
        })
    })
}

/// The scheme, the host, and the port with the path.
fn split(url: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let (host, port) = rest.split('/').next()?.rsplit_once(':')?;
    port.parse::<u16>().ok()?;
    Some((scheme, host.trim_matches(['[', ']']), &rest[host.len() + 1..]))
}

fn ip(host: &str) -> Option<IpAddr> {
    host.parse().ok()
}
