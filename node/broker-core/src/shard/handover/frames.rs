//! Routes each handover frame to the step that handles it.

use verge_broker_types::row_marks::Author;
use verge_mesh_proto::handover::{Body, HandoverFrame, Refusal};
use verge_model::{Claim, NodeKey, Now};

use super::pull_window::Answer;
use crate::rules::order::Move;
use crate::shard::Shard;
use crate::shard::session::takeover::Taker;
use crate::shard::subscribe::nearby;

impl Shard {
    /// A handover frame from another node, or from this one.
    pub(in crate::shard) fn handle_handover(&mut self, from: NodeKey, bytes: &[u8], now: Now) {
        let frame = match HandoverFrame::decode(bytes) {
            Ok(frame) => frame,
            Err(error) => {
                self.shared.counters.bad_frame(1);
                return tracing::warn!(peer = %from, %error, "a handover frame was not understood");
            }
        };
        tracing::trace!(peer = %from, ?frame, "handover");
        if self.settle_intent(from, (&frame, bytes), now) {
            return;
        }
        let HandoverFrame { client, fragment, claim, body } = frame;
        let answered = Answer::of(&body).map(|answer| (answer, client.clone()));
        match body {
            Body::Takeover if self.is_served_under(&client, fragment) => {
                self.take_when_heard(&client, Taker::Claim { from, fragment, claim }, now);
            }
            Body::Takeover => self.handle_takeover(from, &client, fragment, claim, now),
            Body::Pull { after } => {
                let body = Body::Pull { after };
                let frame = HandoverFrame { client, fragment, claim, body };
                super::left_groups::withdraw(self, &frame, bytes);
                self.handle_pull(from, frame, after, now);
            }
            Body::Routed { head, patient } => {
                self.handle_routed(&client, fragment, claim, (head, patient), now);
            }
            Body::Drained => self.handle_drained(&client, fragment, claim, now),
            Body::Copy { wants, taken } => {
                let frame = HandoverFrame { client, fragment, claim, body: Body::Takeover };
                self.handle_copy_asked(from, frame, (wants, taken), now);
            }
            Body::Copied { taken } => self.copy_found(from, &client, (fragment, claim), taken),
            Body::Sealed(header) => {
                self.learn_gathered(&client, (header.fragment, claim), now);
                if let Some(session) =
                    self.open_of(&client).and_then(|no| self.sessions.get_mut(&no))
                    && let Some(tails) = session.note_trailer(
                        header.fragment,
                        bytes,
                        &self.shared,
                        &mut self.turn.batch,
                    )
                {
                    let left = Move { author: Author::of(&client.author()), from };
                    tails.follow(left, &self.shared, &mut self.turn.batch, now);
                }
                // The giver names the log it has, whatever was asked for.
                self.import(&client, header.fragment, claim, now, |import| {
                    import.handle_sealed(header)
                });
                self.import_marks(&client, bytes, now);
            }
            Body::Refused(refusal)
                if self.log_refused(&client, (fragment, claim), refusal, now) => {}
            // Who refuses to claim has no claim to name.
            Body::Refused(_) if claim == Claim::default() => {
                self.offer_refused(from, &client, now);
            }
            Body::Offer(offer) => self.handle_offer(from, client, fragment, offer, now),
            Body::Refused(refusal) => {
                if let Some(no) = self.open_of(&client).filter(|_| refusal == Refusal::Lost) {
                    nearby::note_gap(no, &self.shared, &mut self.timers, now);
                }
                self.handle_refused(&client, (fragment, claim), refusal, now);
            }
            Body::Entries { after, entries, more, closed, closing } => {
                let closed = self.may_close_import(&client, fragment, closing) && closed;
                self.import(&client, fragment, claim, now, |import| {
                    import.handle_entries(after, entries, more, closed, now.mono)
                });
            }
            Body::Nudge => self.handle_nudge(from, &client, fragment, claim, now),
        }
        if let Some((answer, client)) = answered {
            self.answered(answer, client, fragment, now);
        }
    }
}
