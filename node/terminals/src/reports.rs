//! Reports on their way to the broker, and the answers that wait for them.
//!
//! A terminal cannot be told to slow down, and repeats a whole frame if a part of it fails. So reports keep to the
//! rates of a client, one that finds a quota full is tried again, and what was stored of a refused frame is not
//! published again.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::mem::take;
use std::time::Duration;

use verge_model::Millis;
use verge_mqtt_proto::{PacketId, ReasonCode};

use crate::client::Client;
use crate::codec::{Answer, Report};
use crate::terms::Terms;

/// Most reports of one terminal that wait for their PUBACK, unless the broker takes fewer.
const WINDOW_MAX: usize = 64;

/// No further frame is taken while its reports have so many bytes.
const BYTES_HIGH: usize = 128 * 1024;

/// The first wait after a refusal. Each further one is as long as all before it.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Reports are refused once a quota has let none pass for so long.
const PATIENCE: Duration = Duration::from_secs(5);

/// How far reports may be ahead of a client's rate, whose bucket holds a second.
const AHEAD_MICROS_MAX: u64 = 500_000;

#[derive(Debug)]
enum State {
    Waiting {
        report: Report,
        is_repeated: bool,
    },
    Sent(PacketId, Report),
    Stored(Report),
    Refused,
    /// Refused by a quota, which may have room later.
    Deferred,
    /// The reports before it, back to the previous such entry, are of one frame.
    EndOfFrame(Sequel),
}

/// What follows when the reports of a frame are settled.
#[derive(Debug, Default)]
pub(crate) struct Sequel {
    pub(crate) answer: Option<Answer>,
    pub(crate) outcome: Option<Box<Outcome>>,
}

/// What has become of a command at QoS 1, which is acknowledged when this is stored.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) command: PacketId,
    pub(crate) reports: Vec<Report>,
}

/// A frame for whose reports the broker has answered.
#[derive(Debug)]
pub(crate) struct Settled {
    pub(crate) sequel: Sequel,
    pub(crate) is_stored: bool,
    /// Whether a quota is why it is not.
    pub(crate) is_deferred: bool,
}

/// The reports of the frames that are not settled, in their order.
#[derive(Debug, Default)]
struct Open {
    entries: VecDeque<State>,
    waiting: usize,
    in_flight: usize,
    payload_bytes: usize,
    /// Whether a report of the frame at the front was refused.
    has_refusal: bool,
    has_deferral: bool,
    /// The stored reports of that frame.
    stored: Vec<Report>,
}

#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// An idle terminal has none.
    open: Option<Box<Open>>,
    window: usize,
    /// The fingerprints of the stored reports of the last frame that was refused in part.
    not_again: Box<[u64]>,
    /// Since when a quota refuses. Meanwhile one report is in flight.
    refused_since: Option<Millis>,
    not_before: Millis,
    /// Until when the client's rates are spent.
    spent_until_micros: u64,
}

impl Reports {
    pub(crate) fn open_window(&mut self, receive_maximum: u16) {
        self.window = WINDOW_MAX.min(receive_maximum.into());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_none()
    }

    /// Whether the broker has accepted the connection.
    pub(crate) fn is_window_open(&self) -> bool {
        self.window > 0
    }

    /// How many frames are not settled.
    pub(crate) fn open_frames(&self) -> usize {
        let entries = self.open.iter().flat_map(|open| &open.entries);
        entries.filter(|entry| matches!(entry, State::EndOfFrame(_))).count()
    }

    /// Whether another frame may be taken.
    pub(crate) fn has_room(&self) -> bool {
        self.open.as_ref().is_none_or(|open| {
            open.waiting == 0
                && open.payload_bytes < BYTES_HIGH
                && open.entries.len() < 4 * WINDOW_MAX
        })
    }

    /// [`Self::send`] must follow.
    pub(crate) fn push(&mut self, reports: Vec<Report>, sequel: Sequel) {
        let open = self.open.get_or_insert_default();
        for report in reports {
            if !self.not_again.is_empty() && self.not_again.contains(&fingerprint(&report)) {
                open.entries.push_back(State::Stored(report));
            } else {
                open.waiting += 1;
                open.payload_bytes += report.payload.len();
                open.entries.push_back(State::Waiting { report, is_repeated: false });
            }
        }
        open.entries.push_back(State::EndOfFrame(sequel));
    }

    /// [`Self::send`] must follow.
    pub(crate) fn handle_puback(&mut self, id: PacketId, reason: ReasonCode, now: Millis) {
        let Some(open) = self.open.as_deref_mut() else { return };
        let is_meant = |entry: &&mut State| matches!(entry, State::Sent(sent, _) if *sent == id);
        let Some(entry) = open.entries.iter_mut().find(is_meant) else { return };
        let State::Sent(_, report) = std::mem::replace(entry, State::Refused) else { return };
        open.in_flight -= 1;
        if reason == ReasonCode::QuotaExceeded
            && let since = *self.refused_since.get_or_insert(now)
            && now < since + PATIENCE
        {
            *entry = State::Waiting { report, is_repeated: true };
            self.not_before = (now + now.since(since).max(RETRY_AFTER)).min(since + PATIENCE);
            open.waiting += 1;
            return;
        }
        open.payload_bytes -= report.payload.len();
        if reason == ReasonCode::QuotaExceeded {
            *entry = State::Deferred;
        } else if !reason.is_error() {
            *entry = State::Stored(report);
            self.refused_since = self.refused_since.map(|_| now).filter(|_| open.waiting > 0);
        }
    }

    /// Publishes those whose turn it is.
    pub(crate) fn send(&mut self, to: &mut Client, terms: &Terms, now: Millis) {
        let window = self.window_now();
        let Some(open) = self.open.as_deref_mut() else { return };
        let mut entries = open.entries.iter_mut();
        while open.waiting > 0 && open.in_flight < window && self.not_before <= now {
            let Some(entry) = entries.find(|entry| matches!(entry, State::Waiting { .. })) else {
                return;
            };
            let State::Waiting { report, is_repeated } = std::mem::replace(entry, State::Refused)
            else {
                return;
            };
            open.waiting -= 1;
            let before = to.output.len();
            let fits = !(1..report.payload.len()).contains(&(terms.payload_bytes_max as usize));
            let Some(id) = fits.then(|| to.publish(&report, is_repeated)).flatten() else {
                open.payload_bytes -= report.payload.len();
                continue;
            };
            *entry = State::Sent(id, report);
            open.in_flight += 1;
            let micros =
                |count: usize, per_sec: u64| (count as u64 * 1_000_000).checked_div(per_sec);
            let of_bytes = micros(to.output.len() - before, terms.publish_bytes_rate_max);
            if let Some(cost) = micros(1, terms.publish_rate_max).max(of_bytes) {
                self.spent_until_micros = self.spent_until_micros.max(now.0 * 1_000) + cost;
                self.not_before =
                    Millis(self.spent_until_micros.saturating_sub(AHEAD_MICROS_MAX) / 1_000);
            }
        }
    }

    /// When [`Self::send`] has work, unless that takes a PUBACK.
    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        let open = self.open.as_ref()?;
        (open.waiting > 0 && open.in_flight < self.window_now()).then_some(self.not_before)
    }

    /// The oldest frame, once all its reports are stored or refused.
    pub(crate) fn poll_settled(&mut self) -> Option<Settled> {
        let open = self.open.as_deref_mut()?;
        let is_open = |entry: &State| matches!(entry, State::Waiting { .. } | State::Sent(..));
        let sequel = loop {
            match open.entries.pop_front_if(|entry| !is_open(entry))? {
                State::EndOfFrame(sequel) => break sequel,
                State::Refused => open.has_refusal = true,
                State::Deferred => (open.has_refusal, open.has_deferral) = (true, true),
                // Most frames have one report, and need no list.
                State::Stored(report)
                    if open.has_refusal
                        || !matches!(open.entries.front(), Some(State::EndOfFrame(_))) =>
                {
                    open.stored.push(report);
                }
                State::Stored(_) | State::Waiting { .. } | State::Sent(..) => {}
            }
        };
        let (is_stored, is_deferred) = (!take(&mut open.has_refusal), take(&mut open.has_deferral));
        let stored = take(&mut open.stored);
        if !stored.is_empty() {
            self.not_again = stored.iter().filter(|_| !is_stored).map(fingerprint).collect();
        }
        self.open.take_if(|open| open.entries.is_empty());
        Some(Settled { sequel, is_stored, is_deferred })
    }

    fn window_now(&self) -> usize {
        if self.refused_since.is_some() { 1 } else { self.window }
    }
}

fn fingerprint(report: &Report) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&report.topic, &report.payload).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Protocol;

    const TERMS: Terms = Terms::of(Protocol::Jt808);

    fn of_bytes(bytes: usize) -> Report {
        Report { topic: "t".into(), payload: vec![0; bytes], position: None }
    }

    #[test]
    fn a_frame_is_settled_in_its_turn_and_stored_only_if_all_its_reports_are() {
        use ReasonCode::{NotAuthorized, Success};
        let (mut reports, client) = (Reports::default(), &mut Client::new());
        client.packet_bytes_max = 100;
        reports.open_window(2);
        for sizes in [&[1, 1, 1][..], &[1], &[101]] {
            reports.push(sizes.iter().copied().map(of_bytes).collect(), Sequel::default());
        }
        let mut ack = |id, reason| {
            reports.handle_puback(PacketId::new(id).unwrap(), reason, Millis(0));
            reports.send(client, &TERMS, Millis(0));
            Vec::from_iter(std::iter::from_fn(|| reports.poll_settled()).map(|it| it.is_stored))
        };
        let early = [ack(3, Success), ack(2, NotAuthorized), ack(3, Success), ack(4, Success)];
        assert_eq!((early.concat(), ack(1, Success)), (vec![], vec![false, true, false]));
        assert!(reports.is_empty() && reports.has_room());
    }

    #[test]
    fn what_was_stored_of_a_refused_frame_is_not_published_again() {
        let (mut reports, client) = (Reports::default(), &mut Client::new());
        reports.open_window(64);
        let mut ids = (1..).map(|id| PacketId::new(id).unwrap());
        let mut frame = |sizes: &[usize], payload_bytes_max| {
            reports.push(sizes.iter().copied().map(of_bytes).collect(), Sequel::default());
            reports.send(client, &Terms { payload_bytes_max, ..TERMS }, Millis(0));
            let sent = reports.open.as_ref().unwrap().in_flight;
            for id in ids.by_ref().take(sent) {
                reports.handle_puback(id, ReasonCode::Success, Millis(0));
            }
            (sent, reports.poll_settled().unwrap().is_stored)
        };
        assert_eq!([frame(&[1, 9, 2], 8), frame(&[1, 9, 2, 3], 8)], [(2, false), (1, false)]);
        assert_eq!([frame(&[1, 9, 2, 3], 9), frame(&[1, 2], 9)], [(1, true), (2, true)]);
    }

    #[test]
    fn reports_keep_to_the_rate_of_a_client() {
        let (mut reports, client) = (Reports::default(), &mut Client::new());
        reports.open_window(64);
        reports.push((0..25).map(|_| of_bytes(1)).collect(), Sequel::default());
        let mut last = Millis(0);
        while let Some(due) = reports.poll_timeout() {
            last = due;
            reports.send(client, &Terms { publish_rate_max: 10, ..TERMS }, due);
        }
        assert_eq!((last, reports.open.as_ref().unwrap().in_flight), (Millis(1_900), 25));
    }
}
