//! An older log segment of a session, while the target pulls it.

use verge_mesh_proto::handover::{Cursor, Import, ImportConfig};
use verge_model::{MessageId, Millis, Now};
use verge_mqtt_proto::matches;

use super::header::{Heard, Trailer};
use super::machine::{SegmentEvent, SegmentState};
use super::senders::Senders;
use crate::router::parts::FilterParts;
use crate::shard::handover::intent::Question;
use crate::shard::handover::recovery_request::Search;

/// An older segment of the session.
#[derive(Debug)]
pub(super) struct Segment {
    /// The pull.
    pub(super) import: Import,
    pub(super) state: SegmentState,
    /// What its node last asked before it would close the client's connection.
    pub(super) question: Option<Question>,
    /// Since when it is known here.
    pub(super) since: Millis,
    /// Of its header, if that came while another was to decide.
    pub(super) heard: Option<Heard>,
    pub(super) trailer: Option<Trailer>,
    /// The search for it at others, if its node does not answer.
    pub(super) search: Option<Box<Search>>,
    /// Whether it is what another node had of such a segment.
    pub(super) is_recovered: bool,
    /// Whether its header was that of a gathered segment, which may have the name of an earlier real one.
    pub(super) is_replica: bool,
    /// Whether its routes stood while an earlier owner, whom it had not heard, served the client.
    pub(super) had_rival: bool,
    /// What its header says of the packet ids in it.
    pub(super) senders: Senders,
    /// Where it ended when its header was said.
    pub(super) sealed_at: Cursor,
    /// What it is subscribed to, if that is known and there are other segments, which may be to more.
    pub(super) filters: Option<Box<[String]>>,
    /// Messages whose rows are being stored.
    pub(super) storing: Vec<MessageId>,
}

impl Segment {
    /// Whether a receipt of this segment that the session lacks was released.
    pub(super) fn is_observed(&self) -> bool {
        self.state.has_given_ids() && !self.is_replica
    }

    /// An older segment to be pulled; `decides`: its header says what the session is.
    pub(super) fn to_pull(decides: bool, now: Now) -> Box<Self> {
        let mut state = SegmentState::NEW;
        state.apply(SegmentEvent::awaiting(decides));
        Box::new(Self {
            import: Import::new(ImportConfig::default(), now.mono),
            state,
            question: None,
            since: now.mono,
            heard: None,
            trailer: None,
            senders: Senders::NONE,
            search: None,
            is_recovered: false,
            is_replica: false,
            had_rival: false,
            filters: None,
            sealed_at: Cursor::default(),
            storing: Vec::new(),
        })
    }

    /// Requests it from the start.
    pub(super) fn restart(&mut self, now: Now) {
        self.import = Import::new(ImportConfig::default(), now.mono);
    }

    /// Whether its node does not answer and is not waited for: it is absent, or its second copy is a segment
    /// of its own.
    pub(super) fn is_silent(&self) -> bool {
        self.state.is_absent() && self.import.is_asking()
            || self.search.as_ref().is_some_and(|search| search.is_found(!self.import.is_asking()))
    }

    /// Whether what is published now comes to it as well: no route leads to what was gathered, and who is
    /// silent may be so for long.
    pub(super) fn takes_more(&self) -> bool {
        !self.is_recovered && !self.is_silent()
    }

    /// Whether what is published to a topic is sure not to come to it.
    pub(super) fn lacks(&self, topic: &str) -> bool {
        let wants = |filter: &String| matches(FilterParts::of(filter).filter, topic);
        self.filters.as_ref().is_some_and(|filters| !filters.iter().any(wants))
    }

    /// Whether newer messages wait for it.
    pub(super) fn is_awaited(&self) -> bool {
        !self.is_silent() && !self.import.is_caught_up()
    }
}
