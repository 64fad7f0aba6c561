//! Reads ETSI messages on the configured topics, so that they are routed by their own positions.
//!
//! A message counts as published at its position, and a CAM also locates its publisher. A DENM
//! becomes a [warning](crate), and gets its area as user properties, which every node routes by.

mod lags;
mod radios;
mod signed;

use std::sync::atomic::{AtomicU64, Ordering};

use verge_access::readable::filters::overlap;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::message::RELEVANCE;
use verge_broker_types::report::logged;
use verge_model::wire::POSITION;
use verge_model::{Circle, Now, Point, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{OwnedPublishProperties, TopicFilter};
use verge_v2x::tile::Tile;
use verge_v2x::{Decoded, Header, Kind};

pub use self::radios::Radio;
pub use self::signed::{SignedTopics, Verification};
use crate::accept::{Draft, Publisher};
use crate::record::{Key, Namespace, Subject};
use crate::{Event, Settings, Warnings, legacy};

/// The V2X settings, state and counts of a node.
#[derive(Debug, Default)]
pub struct V2x {
    /// Those whose payloads are decoded, and then those of `tiles`.
    filters: Vec<TopicFilter>,
    /// The topics that name their places.
    tiles: Vec<(TopicFilter, Tile)>,
    radios: Vec<Radio>,
    relevance_default_m: u32,
    decoded: AtomicU64,
    undecodable: AtomicU64,
    /// Warnings, intersections and road signs.
    pub warnings: Warnings,
    /// The topics whose signatures are verified.
    pub signed: SignedTopics,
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
pub struct Reading {
    /// Whom it concerns. For a message that is not stored, only its position.
    pub area: Option<Circle>,
    position: Option<Point>,
    /// `None` if only its topic was read.
    kind: Option<Kind>,
    /// Whether the position is that of its topic.
    is_of_tile: bool,
    /// What is stored of it.
    pub draft: Option<Box<Draft>>,
}

impl V2x {
    /// Reads the topics of `filters`. A DENM without a relevance distance gets the default.
    #[must_use]
    pub fn new(filters: Vec<TopicFilter>, relevance_default_m: u32) -> Self {
        Self { filters, relevance_default_m, ..Self::default() }
    }

    /// The same with `[warnings]`, whose topics are read too.
    #[must_use]
    pub fn with_warnings(mut self, settings: Settings) -> Self {
        self.filters.extend(settings.topics.iter().chain(&settings.site_topics).cloned());
        Self { warnings: Warnings::new(settings), ..self }
    }

    /// The same with `warnings.gateway_roles`.
    #[must_use]
    pub fn with_gateway_roles(mut self, roles: Vec<String>) -> Self {
        self.warnings.settings.gateway_roles = roles;
        self
    }

    /// The same with the tiles of `[[topics]]`. It comes after [`Self::with_warnings`].
    #[must_use]
    pub fn with_tiles(mut self, tiles: Vec<(TopicFilter, Tile)>) -> Self {
        self.filters.extend(tiles.iter().map(|(filter, _)| filter.clone()));
        Self { tiles, ..self }
    }

    pub fn tiles(&self) -> &[(TopicFilter, Tile)] {
        &self.tiles
    }

    #[must_use]
    pub fn with_radios(self, radios: Vec<Radio>) -> Self {
        Self { radios, ..self }
    }

    #[inline]
    pub fn radios(&self) -> &[Radio] {
        &self.radios
    }

    /// The filters whose payloads are decoded.
    pub fn decoded_topics(&self) -> &[TopicFilter] {
        &self.filters[..self.filters.len() - self.tiles.len()]
    }

    fn decodes(&self, topic: &str) -> bool {
        self.decoded_topics().iter().any(|filter| filter.matches(topic))
    }

    /// One of the counts.
    #[must_use]
    pub fn count(&self, counted: Counted) -> u64 {
        match counted {
            Counted::Decoded => self.decoded.load(Ordering::Relaxed),
            Counted::Undecodable => self.undecodable.load(Ordering::Relaxed),
            Counted::Stored => self.warnings.count_of(Event::Stored),
            Counted::Cancelled => self.warnings.count_of(Event::Cancelled),
            Counted::Expired => self.warnings.count_of(Event::Expired),
            Counted::Replayed => self.warnings.count_of(Event::Replayed),
        }
    }

    /// The id that an author's warning gets; `None` if the topic raises none.
    #[must_use]
    pub fn warning_id(
        &self,
        topic: &str,
        author: &str,
        (station, sequence): (u32, u16),
    ) -> Option<u64> {
        self.stores(topic, Subject::Warning)
            .then(|| Key::of_action(self.namespace(topic, author), station, sequence).id())
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        !self.filters.is_empty()
    }

    #[inline]
    pub fn reads(&self, topic: &str) -> bool {
        self.filters.iter().any(|filter| filter.matches(topic))
    }

    /// Whether a filter matches any topic that is read.
    pub fn may_read(&self, filter: &str) -> bool {
        self.filters.iter().any(|it| overlap(it.as_str(), filter))
    }

    pub fn stores(&self, topic: &str, subject: Subject) -> bool {
        self.decodes(topic) && self.warnings.settings.names(topic, subject)
    }

    /// A session will not get a message. Returns whether it may be due a record for that.
    pub fn note_dropped(&self, no: SessionNo, message: &Message, now: Now) -> bool {
        [Subject::Warning, Subject::Sign].iter().any(|it| self.stores(message.topic.as_str(), *it))
            && self.warnings.holders.lock().note_dropped(no, &message.payload, now)
    }

    /// Whether a topic or filter is one under which warnings are listed, and nobody publishes.
    pub fn reserves(&self, topic: &str) -> bool {
        self.is_on() && topic.starts_with(legacy::PREFIX)
    }

    pub(crate) fn namespace(&self, topic: &str, author: &str) -> Namespace {
        let filter = self.filters.iter().find(|it| it.matches(topic));
        self.warnings.settings.namespace(topic, filter.map_or(topic, TopicFilter::as_str), author)
    }

    /// Reads a publication on one of the topics. `None` if it is routed like any other.
    #[inline(never)]
    pub fn read(
        &self,
        topic: &str,
        payload: &[u8],
        author: &str,
        now: UnixMillis,
    ) -> Option<Box<Reading>> {
        let decodes = self.tiles.is_empty() || self.decodes(topic);
        let decoded = decodes.then(|| self.decode(topic, payload, now)).flatten();
        let kind = decoded.as_ref().map(|it| it.summary.kind);
        let draft = decoded.as_ref().and_then(|it| self.draft((topic, payload), author, it, now));
        let mut draft = draft.map(Box::new);
        if kind == Some(Kind::Denm) && draft.is_none() {
            self.warnings.note(Event::OtherTopic);
            if self.warnings.count_of(Event::OtherTopic).is_power_of_two() {
                tracing::warn!(
                    topic = logged(topic),
                    "a DENM raises no warning on this topic; see warnings.topics"
                );
            }
        }
        let concerned = draft.as_ref().and_then(|it| it.concerned);
        let stated = decoded.and_then(|it| it.summary.position).map(Point::from);
        let own = stated.or(concerned.map(|it| it.centre()));
        let tile = self.tiles.iter().find(|(filter, _)| own.is_none() && filter.matches(topic));
        let of_tile = tile.and_then(|(_, it)| it.centre(topic)).map(Point::from);
        if let Some((site, at)) = draft.as_mut().filter(|_| kind != Some(Kind::Denm)).zip(of_tile) {
            site.publish_at(at);
        }
        let (position, is_of_tile) = (own.or(of_tile), of_tile.is_some());
        let area = concerned.or(position.map(|at| Circle::around(at, 0)));
        (area.is_some() || draft.is_some())
            .then(|| Box::new(Reading { area, position, kind, is_of_tile, draft }))
    }

    fn decode(&self, topic: &str, payload: &[u8], now: UnixMillis) -> Option<Decoded> {
        let decoded = verge_v2x::decode(payload, now.0);
        let is_known = decoded.is_ok() || Header::of_opaque(payload).is_some();
        if is_known { &self.decoded } else { &self.undecodable }.fetch_add(1, Ordering::Relaxed);
        decoded.inspect_err(|cause| tracing::debug!(topic, %cause, "no V2X message")).ok()
    }

    /// What a message says that was accepted earlier or elsewhere.
    pub fn draft_of(&self, message: &Message, now: UnixMillis) -> Option<Draft> {
        let decoded = verge_v2x::decode(&message.payload, now.0).ok()?;
        self.draft((message.topic.as_str(), &message.payload), &message.publisher, &decoded, now)
    }

    fn draft(
        &self,
        (topic, payload): (&str, &[u8]),
        author: &str,
        decoded: &Decoded,
        now: UnixMillis,
    ) -> Option<Draft> {
        Subject::of(decoded.summary.kind).filter(|it| self.stores(topic, *it))?;
        let signed_at = self.signed.is_on().then(|| verge_v2x::signed_at(payload)).flatten();
        self.warnings.draft(
            self.namespace(topic, author),
            (decoded, signed_at),
            self.relevance_default_m,
            now,
        )
    }
}

impl Reading {
    /// The position of the publisher, if the message is a CAM.
    pub fn own_position(&self) -> Option<Point> {
        self.position.filter(|_| self.kind == Some(Kind::Cam) && !self.is_of_tile)
    }

    pub fn is_warning(&self) -> bool {
        self.kind == Some(Kind::Denm) && self.draft.is_some()
    }

    /// Finds the record of a warning, and so its area, once its signer is known.
    pub fn assign(&mut self, warnings: &Warnings, publisher: &Publisher, now: UnixMillis) {
        if let Some(draft) = self.draft.as_mut().filter(|it| it.key.subject == Subject::Warning) {
            warnings.assign(draft, publisher, now);
            self.area = draft.concerned.or(self.area);
        }
    }

    /// Its publisher says where it is published. A warning keeps its own area.
    pub fn publish_at(&mut self, at: Point) {
        if !self.is_warning() {
            (self.area, self.position) = (Some(Circle::around(at, 0)), Some(at));
            self.draft.iter_mut().for_each(|it| it.publish_at(at));
        }
    }

    pub fn is_signal(&self) -> bool {
        self.kind == Some(Kind::Spatem) && !self.is_of_tile && self.draft.is_some()
    }

    /// The sender of a SPATEM is known to be there, and says nothing. Near its MAPEM, nothing changes.
    pub fn hear_from(&mut self, at: Point) {
        if self.draft.as_ref().is_some_and(|it| !it.is_near(at)) {
            self.publish_at(at);
        }
    }

    /// Gives a warning its area and its expiry. Returns the position of any other message.
    pub fn apply_to(&self, message: &mut Message) -> Option<Point> {
        message.retain &= self.draft.as_ref().is_none_or(|it| !it.is_replay);
        let Some(draft) = self.draft.as_ref().filter(|_| self.is_warning()) else {
            return self.position;
        };
        message.retain = false;
        message.expires_at =
            message.expires_at.into_iter().chain(draft.expiry(message.stamp.wall())).min();
        message.properties = with_area(&message.properties, self.area?).into();
        None
    }
}

/// The properties of a message with another area.
pub(crate) fn with_area(
    properties: &OwnedPublishProperties,
    area: Circle,
) -> OwnedPublishProperties {
    let mut properties = properties.clone();
    let at = area.centre().degrees();
    properties.user_properties.retain(|(name, _)| ![POSITION, RELEVANCE].contains(&&**name));
    properties.user_properties.extend([
        (POSITION.into(), format!("{:.7},{:.7}", at.lat, at.lon).into()),
        (RELEVANCE.into(), area.metres().to_string().into()),
    ]);
    properties
}
