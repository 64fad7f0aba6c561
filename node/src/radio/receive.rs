//! Turns a datagram into a topic and a payload.

use std::fmt::Write as _;
use std::net::IpAddr;

use verge_broker_core::meter::Bucket;
use verge_config::radios::{RadioSection, RadioTopic, TopicPart};
use verge_model::{LatLon, Millis, Now};
use verge_v2x::Header;
use verge_v2x::tile::geohash;

use super::counts::Received;

/// Largest datagram, with the radio's header.
pub(super) const DATAGRAM_BYTES_MAX: usize = 4 << 10;

pub(super) struct Receiver {
    section: RadioSection,
    position: Option<LatLon>,
    rate: Bucket,
    topic: String,
}

impl Receiver {
    pub(super) fn new(section: RadioSection, position: Option<LatLon>) -> Self {
        Self {
            rate: Bucket::new(section.rate_max.into(), 1, Millis(0)),
            section,
            position,
            topic: String::new(),
        }
    }

    /// The topic and the payload, or why the datagram is dropped.
    pub(super) fn take<'a>(
        &mut self,
        from: IpAddr,
        datagram: &'a [u8],
        now: Now,
    ) -> Result<(&str, &'a [u8]), Received> {
        if !self.section.from.iter().any(|it| it.0.contains(from.to_canonical())) {
            return Err(Received::OtherSender);
        }
        if datagram.len() > DATAGRAM_BYTES_MAX {
            return Err(Received::TooLarge);
        }
        // The start is never searched for, because a real MAP holds the ids of other types.
        let payload = datagram.get(self.section.skip_bytes..).unwrap_or_default();
        let header = Header::of(payload).ok_or(Received::UnknownFraming)?;
        if !self.rate.take(1, now.mono) {
            return Err(Received::OverRate);
        }
        let template = self.section.topic.as_ref().map(|it| &it.0);
        let stated = || verge_v2x::decode(payload, now.wall.0).ok()?.summary.position;
        self.topic.clear();
        for part in template.map(RadioTopic::parts).unwrap_or_default() {
            match part {
                TopicPart::Text(text) => self.topic.push_str(text),
                TopicPart::Type => self.topic.push_str(header.name),
                TopicPart::Station => _ = write!(self.topic, "{}", header.station_id.unwrap_or(0)),
                TopicPart::Geohash(levels) => {
                    let digits = stated().or(self.position).into_iter().flat_map(geohash);
                    self.topic.extend(digits.take(*levels).flat_map(|it| ['/', it]).skip(1));
                }
            }
        }
        Ok((&self.topic, payload))
    }
}
