//! Reads ETSI messages on the configured topics, so that they are routed by their own positions.
//!
//! A message counts as published at its position, and a CAM also locates its publisher. A DENM
//! becomes a *warning*: it gets its area as user properties, which every node routes by, and a copy
//! of it is stored for vehicles that come later.

pub(crate) mod stored;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use verge_model::wire::POSITION;
use verge_model::{Circle, Extent, Now, Point, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{OwnedPublishProperties, TopicFilter};
use verge_v2x::{Kind, Summary, Warning};

use self::stored::Version;
use crate::places::RELEVANCE;
use crate::shared::NodeShared;

/// The V2X settings and counts of a node.
#[derive(Debug, Default)]
pub struct V2x {
    filters: Vec<TopicFilter>,
    relevance_default_m: u32,
    counts: [AtomicU64; 6],
}

/// What a node counts of V2X messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Counted {
    /// Payloads that were read.
    Decoded,
    /// Payloads that were not, and were delivered as they are.
    Undecodable,
    /// New and updated warnings.
    Stored,
    /// Cancellations and negations.
    Cancelled,
    /// Warnings whose validity was over when they came.
    Expired,
    /// Stored warnings that were sent to a subscriber.
    Replayed,
}

/// What the payload of a message means for its routing.
#[derive(Debug)]
pub(crate) struct Reading {
    /// Whom it concerns. For a message that is no warning, only its position.
    pub(crate) area: Circle,
    kind: Kind,
    /// For a warning: what is stored of it, and whether that is news.
    version: Option<(Version, bool)>,
}

impl V2x {
    /// Reads the topics of `filters`. A DENM without a relevance distance gets the default.
    #[must_use]
    pub fn new(filters: Vec<TopicFilter>, relevance_default_m: u32) -> Self {
        Self { filters, relevance_default_m, counts: <_>::default() }
    }

    /// One of the counts.
    #[must_use]
    pub fn count(&self, counted: Counted) -> u64 {
        self.counts[counted as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, counted: Counted) {
        self.counts[counted as usize].fetch_add(1, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        !self.filters.is_empty()
    }

    #[inline]
    pub(crate) fn reads(&self, topic: &str) -> bool {
        self.filters.iter().any(|filter| filter.matches(topic))
    }

    /// Whether a topic or filter names stored warnings, which clients may neither read nor write:
    /// permissions apply to their original topics.
    pub(crate) fn reserves(&self, topic: &str) -> bool {
        self.is_on() && topic.starts_with(stored::PREFIX)
    }

    /// `None` if the message is routed like any other.
    #[inline]
    pub(crate) fn read(
        &self,
        topic: &str,
        payload: &[u8],
        shared: &NodeShared,
        now: Now,
    ) -> Option<Box<Reading>> {
        if self.reads(topic) { self.decode(topic, payload, shared, now) } else { None }
    }

    #[inline(never)]
    fn decode(
        &self,
        topic: &str,
        payload: &[u8],
        shared: &NodeShared,
        now: Now,
    ) -> Option<Box<Reading>> {
        let summary = verge_v2x::decode(payload, now.wall.0)
            .map(|it| Summary { time: it.stated_time, ..it.summary });
        self.add(if summary.is_ok() { Counted::Decoded } else { Counted::Undecodable });
        let summary =
            summary.inspect_err(|cause| tracing::debug!(topic, %cause, "no V2X message")).ok()?;
        match summary.warning {
            Some(warning) => self.of_warning(topic, &summary, &warning, shared, now.wall),
            None => {
                let area = Circle::around(summary.position?.into(), 0);
                Some(Reading { area, kind: summary.kind, version: None })
            }
        }
        .map(Box::new)
    }

    fn of_warning(
        &self,
        topic: &str,
        summary: &Summary,
        warning: &Warning,
        shared: &NodeShared,
        now: UnixMillis,
    ) -> Option<Reading> {
        let key = stored::key(topic, warning)?;
        let earlier = Version::load(&shared.retained, &key, now);
        let centre =
            summary.position.map(Point::from).or(earlier.as_ref().map(|it| it.area.centre()))?;
        let validity_ms = u64::from(warning.validity_secs) * 1_000;
        let mut version = Version {
            key,
            area: Circle::around(centre, warning.relevance_m.unwrap_or(self.relevance_default_m)),
            reference_time: summary.time.unwrap_or(warning.detection_time),
            valid_until: UnixMillis(warning.detection_time.min(now.0) + validity_ms),
            is_ended: warning.termination.is_some(),
        };
        let is_news = earlier.as_ref().is_none_or(|it| it.order() < version.order());
        let mut area = version.area;
        if let Some(earlier) = earlier.filter(|_| is_news) {
            // Whoever had the earlier version must learn of this one.
            let moved = centre.degrees().distance_m(earlier.area.centre().degrees()).ceil() as u32;
            area = Circle::around(
                centre,
                area.metres().max(earlier.area.metres().saturating_add(moved)),
            );
            // An ended version stays for as long as the earlier one could be repeated.
            version.is_ended |= version.valid_until <= now;
            if version.is_ended {
                version.valid_until = version.valid_until.max(earlier.valid_until);
            }
        }
        Some(Reading { area, kind: Kind::Denm, version: Some((version, is_news)) })
    }
}

impl Reading {
    /// The position of the publisher, if the message is a CAM.
    pub(crate) fn own_position(&self) -> Option<Point> {
        (self.kind == Kind::Cam).then(|| self.area.centre())
    }

    pub(crate) fn is_warning(&self) -> bool {
        self.version.is_some()
    }

    /// Gives a warning its area and its expiry. Returns the position of any other message.
    pub(crate) fn apply_to(&self, message: &mut Message) -> Option<Point> {
        let Some((version, _)) = &self.version else { return Some(self.area.centre()) };
        message.retain = false;
        if !version.is_ended && version.valid_until > message.stamp.wall() {
            message.expires_at = message.expires_at.into_iter().chain([version.valid_until]).min();
        }
        message.properties = with_area(&message.properties, self.area).into();
        None
    }

    /// The retained message that stands for a warning, if the warning is news and still valid.
    pub(crate) fn stored_copy(
        &self,
        message: &Message,
        shared: &NodeShared,
        now: Now,
    ) -> Option<(Arc<Message>, Extent)> {
        let (version, _) = self.version.as_ref().filter(|(_, is_news)| *is_news)?;
        if version.valid_until <= now.wall {
            shared.extensions.v2x.add(Counted::Expired);
            return None;
        }
        if shared.storage.is_refusing() {
            return None;
        }
        shared.extensions.v2x.add(if version.is_ended {
            Counted::Cancelled
        } else {
            Counted::Stored
        });
        Some(version.copy_of(message, shared, now.wall))
    }
}

/// The properties of a message with another area.
fn with_area(properties: &OwnedPublishProperties, area: Circle) -> OwnedPublishProperties {
    let mut properties = properties.clone();
    let at = area.centre().degrees();
    properties.user_properties.retain(|(name, _)| ![POSITION, RELEVANCE].contains(&&**name));
    properties.user_properties.extend([
        (POSITION.into(), format!("{:.7},{:.7}", at.lat, at.lon).into()),
        (RELEVANCE.into(), area.metres().to_string().into()),
    ]);
    properties
}
