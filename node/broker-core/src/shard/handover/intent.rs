//! Keeps a Takeover that no client waits for from closing a live connection.
//!
//! A client that gives up on a slow node may return to the source before that node's Takeover
//! arrives. The target therefore appends its [`Intent`] to the frame, where earlier versions do not
//! look. A source that has a connection decides:
//!
//! | the Takeover | a client wants it | no client does |
//! |---|---|---|
//! | is fresh, and the connection is older | give way | ask again |
//! | was delayed, or the connection is as new | ask again | ask again |
//! | answers that question | give way | keep the session, and claim beyond |
//!
//! Clocks only decide whether to ask again, so a wrong one costs a round trip.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_mesh_proto::handover::{Body, HandoverFrame, Refusal};
use verge_model::{Claim, ClientKey, NodeKey, Now, UnixMillis};

use crate::shard::Shard;
use crate::shard::api::ConnId;
use crate::shard::handover::pull_window::Answer;
use crate::shard::session::Session;

/// For how long beyond the path's shortest delay a Takeover is fresh.
const FRESH: Duration = Duration::from_millis(250);

/// What a target appends to a Takeover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::shard) struct Intent {
    /// By the target's clock.
    sent_at: UnixMillis,
    /// Whether the CONNECT that began the claim was closed or refused, and none has followed.
    is_abandoned: bool,
    /// The source's last question.
    answers: Option<Question>,
}

/// What a source appends to "busy" to have the Takeover repeated: the connection that it would close.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Question(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    GiveWay,
    AskAgain,
    Keep,
}

impl Intent {
    /// The intent behind a session's request for `log`.
    pub(super) fn of(session: &Session, log: Claim, now: Now) -> Self {
        let answers = session.moving.segments.get(&log).and_then(|segment| segment.question);
        Self { sent_at: now.wall, is_abandoned: is_abandoned(session, log), answers }
    }

    /// `offset` is how many milliseconds the target's clock is ahead, less the path's delay.
    fn judge(self, (conn, since): (ConnId, UnixMillis), offset: i64, now: Now) -> Verdict {
        let due = UnixMillis(self.sent_at.0.saturating_add_signed(offset.saturating_neg()));
        let is_fresh = now.wall.since(due) <= FRESH && due.since(since) > FRESH;
        match (self.answers == Some(Question(conn.0)), self.is_abandoned) {
            (true, true) => Verdict::Keep,
            (true, false) => Verdict::GiveWay,
            (false, false) if is_fresh => Verdict::GiveWay,
            (false, _) => Verdict::AskAgain,
        }
    }
}

fn is_abandoned(session: &Session, log: Claim) -> bool {
    let has_client = session.conn.is_some() || session.pending.is_some();
    session.moving.claiming() == Some(log) && !session.moving.state.is_offered() && !has_client
}

/// Encodes a frame with a value behind it.
pub(super) fn encode_with(frame: &HandoverFrame, suffix: &impl Serialize) -> Bytes {
    postcard::to_extend(suffix, frame.encode().to_vec()).expect("numbers can be encoded").into()
}

/// What follows `frame`, which was decoded from `bytes`.
pub(super) fn suffix_of<'a, T: Deserialize<'a>>(
    frame: &HandoverFrame,
    bytes: &'a [u8],
) -> Option<T> {
    postcard::from_bytes(bytes.get(frame.encode().len()..)?).ok()
}

impl Shard {
    /// Handles a Takeover that must not close the client's connection, or the question about one.
    /// Returns false for any other frame.
    pub(in crate::shard) fn settle_intent(
        &mut self,
        from: NodeKey,
        (frame, bytes): (&HandoverFrame, &[u8]),
        now: Now,
    ) -> bool {
        if frame.body == Body::Refused(Refusal::Busy)
            && let Some(question) = suffix_of(frame, bytes)
        {
            self.answer_question(&frame.client, (frame.fragment, frame.claim), question, now);
            return true;
        }
        frame.body == Body::Takeover && self.spare_connection(from, frame, bytes, now).is_some()
    }

    fn spare_connection(
        &mut self,
        from: NodeKey,
        frame: &HandoverFrame,
        bytes: &[u8],
        now: Now,
    ) -> Option<()> {
        let no = self.open_of(&frame.client).filter(|no| !self.offers.contains(*no))?;
        let session = self.sessions.get(&no).filter(|it| it.claim == frame.fragment)?;
        let id = session.conn.or(session.pending.as_ref().map(|pending| pending.conn))?;
        let conn = self.conns.get(&id)?;
        let since = if conn.is_waiting() { now.wall } else { conn.connected_at };
        let offset = self.shared.clock_offset(from).unwrap_or(0);
        // A third node has claimed it too, and may serve the client.
        let has_rival = session.moving.superseded().is_some_and(|by| by.node != from);
        let is_registered = session.entry.is_some();
        let refusal = |why| HandoverFrame { body: Body::Refused(why), ..frame.clone() };
        let answer = match suffix_of::<Intent>(frame, bytes)?.judge((id, since), offset, now) {
            Verdict::GiveWay => return None,
            Verdict::AskAgain => encode_with(&refusal(Refusal::Busy), &Question(id.0)),
            Verdict::Keep if has_rival => refusal(Refusal::Busy).encode(),
            Verdict::Keep if is_registered => {
                self.sessions.get_mut(&no)?.doubt_briefly(now.mono + self.config.handover_hold);
                self.claim_again(no, frame.claim, now);
                refusal(Refusal::Superseded { by: self.sessions.get(&no)?.claim }).encode()
            }
            Verdict::Keep => refusal(Refusal::Unknown).encode(),
        };
        self.send_handover(from, answer);
        Some(())
    }

    /// Repeats a Takeover at once if a client wants it. If none does, the usual pause lets a node that
    /// has the client take the segment first.
    fn answer_question(
        &mut self,
        client: &ClientKey,
        (log, claim): (Claim, Claim),
        question: Question,
        now: Now,
    ) {
        self.answered(Answer::HEADER, client.clone(), log, now);
        let session = self.open_of(client).and_then(|no| self.sessions.get_mut(&no));
        let Some(session) = session.filter(|it| it.claim == claim) else { return };
        let is_wanted = !is_abandoned(session, log);
        let Some(segment) = session.moving.segment_mut(log) else { return };
        let is_new = segment.question.replace(question) != Some(question);
        self.import(client, log, claim, now, |import| {
            import.handle_refused(Refusal::Busy, now.mono);
            if is_new && is_wanted { import.handle_peer_up(now.mono) } else { Vec::new() }
        });
    }
}

#[cfg(test)]
mod tests {
    use verge_model::Millis;

    use super::*;

    const NOW: Now = Now { mono: Millis(0), wall: UnixMillis(100_000) };
    const OLD: (ConnId, UnixMillis) = (ConnId(7), UnixMillis(10_000));
    const WANTED: Intent = Intent { sent_at: NOW.wall, is_abandoned: false, answers: None };

    #[test]
    fn a_fresh_takeover_replaces_an_older_connection_whatever_the_clocks_say() {
        for offset in [-60_000, 0, 60_000] {
            let sent_at = UnixMillis(NOW.wall.0.saturating_add_signed(offset));
            assert_eq!(Intent { sent_at, ..WANTED }.judge(OLD, offset, NOW), Verdict::GiveWay);
        }
    }

    #[test]
    fn a_delayed_takeover_or_one_for_a_new_connection_is_asked_again() {
        let delayed = Intent { sent_at: UnixMillis(99_000), ..WANTED };
        assert_eq!(delayed.judge(OLD, 0, NOW), Verdict::AskAgain);
        assert_eq!(WANTED.judge((OLD.0, UnixMillis(99_900)), 0, NOW), Verdict::AskAgain);
    }

    #[test]
    fn only_the_answer_about_this_connection_decides() {
        let answer = |conn, is_abandoned| {
            Intent { sent_at: UnixMillis(0), is_abandoned, answers: Some(Question(conn)) }
                .judge(OLD, 0, NOW)
        };
        assert_eq!((answer(7, false), answer(7, true)), (Verdict::GiveWay, Verdict::Keep));
        assert_eq!((answer(6, false), answer(6, true)), (Verdict::AskAgain, Verdict::AskAgain));
    }

    #[test]
    fn a_frame_decodes_the_same_with_and_without_its_suffix() {
        let (client, claim) = (ClientKey::anonymous("v"), Claim::default());
        let frame = HandoverFrame { client, fragment: claim, claim, body: Body::Takeover };
        let bytes = encode_with(&frame, &WANTED);
        assert_eq!(HandoverFrame::decode(&bytes).as_ref(), Ok(&frame));
        assert_eq!(suffix_of(&frame, &bytes), Some(WANTED));
        assert_eq!(suffix_of::<Intent>(&frame, &frame.encode()), None);
    }
}
