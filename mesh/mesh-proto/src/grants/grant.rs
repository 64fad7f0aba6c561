//! What an issuer has signed about one node.

use std::net::IpAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::{LatLon, Role};
use verge_mqtt_proto::topic::matching::matches;

use crate::NodeInfo;

/// The value of a grant's setting, in postcard. Add fields only at the end.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Grant {
    /// The node's role.
    pub role: Role,
    /// Its region.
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
}

/// How a handshake exceeds a grant.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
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
    /// A grant without limits on area, hosts and topics.
    #[must_use]
    pub fn new(role: Role, region: String) -> Self {
        Self {
            role,
            region,
            area: None,
            hosts: Vec::new(),
            publish: vec!["#".to_owned()],
            draining: Vec::new(),
            draining_areas: Vec::new(),
            draining_regions: Vec::new(),
            subscribe: Vec::new(),
        }
    }

    /// The value of its setting.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut value = postcard::to_stdvec(self).expect("a vector can grow");
        let lists = [&self.draining_regions, &self.subscribe];
        let count = lists.iter().rposition(|it| !it.is_empty()).map_or(0, |last| last + 1);
        for list in &lists[..count] {
            value = postcard::to_extend(list, value).expect("a vector can grow");
        }
        value.into()
    }

    /// The inverse of [`Self::encode`].
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        // The zeros are empty lists, for a value that ends before those that drain.
        let (grant, draining_regions, subscribe) =
            postcard::from_bytes(&[value, &[0; 4]].concat()).ok()?;
        Some(Self { draining_regions, subscribe, ..grant })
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
    #[doc(hidden)]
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

    /// Whether it limits the node's topics or area.
    #[must_use]
    pub fn limits_messages(&self) -> bool {
        !self.has_all_topics() || self.area.is_some()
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
