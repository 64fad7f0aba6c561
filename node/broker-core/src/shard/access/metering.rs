//! Counts the traffic of connections, and raises the event of each realm's [usage](crate::usage).
//!
//! A connection counts for itself, and adds that to its realm's account when it ends, and at each checkpoint. One that
//! is never accepted counts for nobody, since anybody can claim to be of a realm.

use std::time::Duration;

use verge_broker_types::ids::ShardIndex;
use verge_model::{Millis, Now, UnixMillis};
use verge_mqtt_proto::Event;
use verge_rules::Map;
use verge_storage::Promise;

use crate::rules::input::extend;
use crate::shard::api::{ConnId, Pieces};
use crate::shard::connection::Conn;
use crate::shard::turn::deadline::Due;
use crate::shard::{Shard, Timer};
use crate::usage::{Accounts, Amount, Report};

/// A timer that fires so near to its interval's end is taken to be on time.
const ON_TIME_MILLIS: u64 = 250;

/// How often shards add their counts, and the first one stores them.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(1);

/// The end of a shard's open interval.
#[derive(Debug)]
pub(super) struct Metering {
    ends_at: UnixMillis,
    /// The same by the monotonic clock.
    due: Millis,
    armed: Due,
}

/// What a connection has not yet added to its realm's account.
#[derive(Debug, Default)]
pub(in crate::shard) struct Traffic {
    since: Millis,
    pub(in crate::shard) bytes_in: u64,
    pub(in crate::shard) bytes_out: u64,
    pub(in crate::shard) messages_in: u64,
    pub(in crate::shard) messages_out: u64,
}

/// What was counted for a packet, for the case that it must be read again.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::shard) struct Read {
    bytes: u64,
    messages: u64,
}

impl Conn {
    #[inline(always)]
    pub(in crate::shard) fn traffic(&mut self) -> Option<&mut Traffic> {
        self.guard.as_mut()?.traffic.as_deref_mut()
    }

    #[inline(always)]
    pub(in crate::shard) fn count(&mut self, add: impl FnOnce(&mut Traffic)) {
        if let Some(traffic) = self.traffic() {
            add(traffic);
        }
    }

    /// It comes before the packet is handled, which may end the connection. The repetitions on a terminal's connection
    /// are the node's own.
    #[inline(always)]
    pub(in crate::shard) fn count_read(&mut self, event: &Event<'_>, bytes: usize) -> Read {
        if self.traffic().is_none()
            || matches!(event, Event::Publish(publish) if publish.dup && self.is_terminal())
        {
            return Read::default();
        }
        let read =
            Read { bytes: bytes as u64, messages: matches!(event, Event::Publish(_)).into() };
        self.count(|traffic| {
            traffic.bytes_in += read.bytes;
            traffic.messages_in += read.messages;
        });
        read
    }

    /// Its time counts from its CONNACK.
    pub(in crate::shard) fn count_from(&mut self, now: Now) {
        self.count(|traffic| traffic.since = now.mono);
    }

    /// Adds its last output too.
    #[cold]
    pub(in crate::shard) fn add_last_traffic(&mut self, now: Now) {
        let unwritten = self.out_len() + self.stream_outputs().map(Pieces::len).sum::<usize>();
        self.count(|traffic| traffic.bytes_out += unwritten as u64);
        self.add_traffic(now);
    }

    fn add_traffic(&mut self, now: Now) {
        let is_accepted = self.session().is_some();
        let Some(guard) = self.guard.as_deref_mut().filter(|_| is_accepted) else { return };
        let (Some(traffic), Some(seat)) = (guard.traffic.as_deref_mut(), &guard.seat) else {
            return;
        };
        let counted = std::mem::replace(traffic, Traffic { since: now.mono, ..Traffic::default() });
        for (amount, count) in [
            (Amount::ConnectionSeconds, now.mono.0.saturating_sub(counted.since.0)),
            (Amount::BytesIn, counted.bytes_in),
            (Amount::BytesOut, counted.bytes_out),
            (Amount::MessagesIn, counted.messages_in),
            (Amount::MessagesOut, counted.messages_out),
        ] {
            seat.usage().account.add(amount, count);
        }
    }
}

/// A packet that was counted must wait, and is counted when it is read again.
#[cold]
pub(in crate::shard) fn take_back(shard: &mut Shard, id: ConnId, read: Read) {
    if let Some(traffic) = shard.conns.get_mut(&id).and_then(|conn| conn.traffic()) {
        traffic.bytes_in = traffic.bytes_in.saturating_sub(read.bytes);
        traffic.messages_in = traffic.messages_in.saturating_sub(read.messages);
    }
}

/// The counts for a new connection, if usage is metered.
#[inline]
pub(in crate::shard) fn traffic(shard: &Shard) -> Option<Box<Traffic>> {
    shard.tenants.metering.is_some().then(Box::default)
}

/// Starts the metering if that is wanted, or takes over its interval.
pub(super) fn configure(shard: &mut Shard, now: Now) {
    if !shard.shared.realms.is_metered() {
        return;
    }
    if shard.tenants.metering.is_none() {
        shard.shared.realms.accounts.lock().begin(shard.shared.incarnation, now.wall, now.mono);
        let new = || Box::new(Traffic { since: now.mono, ..Traffic::default() });
        shard.conns.change_all(|conn| conn.guard.get_or_insert_default().traffic = Some(new()));
    }
    open_interval(shard, now.wall, now);
}

/// Waits for the first end of an interval after this time.
fn open_interval(shard: &mut Shard, after: UnixMillis, now: Now) {
    let interval = shard.shared.realms.usage_interval().as_millis() as u64;
    let ends_at = UnixMillis((after.0 / interval + 1) * interval);
    let due = now.mono + Duration::from_millis(ends_at.0.saturating_sub(now.wall.0));
    arm(shard, ends_at, due, now);
}

/// Sets the timer to the interval's end, or to the next checkpoint before that.
fn arm(shard: &mut Shard, ends_at: UnixMillis, due: Millis, now: Now) {
    if let Some(metering) = &shard.tenants.metering {
        shard.timers.cancel(metering.armed, Timer::Usage);
    }
    let next = due.min(now.mono + CHECKPOINT_EVERY);
    shard.timers.set(next, Timer::Usage);
    shard.tenants.metering = Some(Metering { ends_at, due, armed: next.into() });
}

pub(in crate::shard) fn handle_timeout(shard: &mut Shard, now: Now) {
    let Some(Metering { ends_at, due, .. }) = shard.tenants.metering else { return };
    if now.mono < due {
        if can_report(shard) {
            add_all_traffic(shard, now);
            if shard.config.index == ShardIndex(0) {
                report(shard, Accounts::take_recovered, now.wall, now);
            }
        }
        return arm(shard, ends_at, due, now);
    }
    let to = if now.wall.0.abs_diff(ends_at.0) <= ON_TIME_MILLIS { ends_at } else { now.wall };
    end_interval(shard, to, now);
    open_interval(shard, to.max(now.wall), now);
}

/// The last shard that stops reports what is left.
pub(in crate::shard) fn shut_down(shard: &mut Shard, now: Now) {
    if let Some(metering) = shard.tenants.metering.take() {
        shard.timers.cancel(metering.armed, Timer::Usage);
        end_interval(shard, now.wall, now);
    }
}

/// A drained node may never start again, so it reports while it can still send its rows.
pub(super) fn close_early(shard: &mut Shard, now: Now) {
    if shard.tenants.metering.is_some() {
        add_all_traffic(shard, now);
        close(shard, now.wall, now);
    }
}

pub(in crate::shard) fn add_all_traffic(shard: &mut Shard, now: Now) {
    if shard.shared.realms.is_metered() {
        shard.conns.change_all(|conn| conn.add_traffic(now));
    }
}

fn end_interval(shard: &mut Shard, to: UnixMillis, now: Now) {
    add_all_traffic(shard, now);
    let (index, count) = (shard.config.index, shard.config.count);
    if shard.shared.realms.accounts.lock().note_counted(index, count, shard.shutting_down) {
        close(shard, to, now);
    }
}

/// The interval stays open while it cannot be reported, so that nothing goes unreported.
fn close(shard: &mut Shard, to: UnixMillis, now: Now) {
    if can_report(shard) {
        let all = |accounts: &mut Accounts| {
            [accounts.take_recovered(), accounts.close(to, now.mono)].concat()
        };
        report(shard, all, to, now);
    }
    shard.shared.realms.accounts.lock().make_room(now.mono);
}

/// Whether a rule selects the event, and its rows can be stored.
fn can_report(shard: &Shard) -> bool {
    shard.shared.sql.wants(verge_rules::Event::Usage) && !shard.shared.storage.is_refusing()
}

/// Raises the reports that `take` gives, and stores what remains until `to` in the same batch.
fn report(
    shard: &mut Shard,
    take: impl FnOnce(&mut Accounts) -> Vec<Report>,
    to: UnixMillis,
    now: Now,
) {
    let Shard { shared, tally, turn, config, .. } = shard;
    let mut accounts = shared.realms.accounts.lock();
    for report in take(&mut accounts) {
        tally.events.push(verge_rules::Event::Usage, fields(&report), None);
        turn.promise(Promise::Buffered);
    }
    if let Some(checkpoint) = accounts.checkpoint(config.index, to, now.mono) {
        turn.batch.push(checkpoint);
        turn.promise(Promise::Buffered);
    }
}

fn fields(report: &Report) -> Map {
    let mut fields = Map::new();
    extend(
        &mut fields,
        [
            ("realm", (*report.realm).into()),
            ("incarnation", u64::from(report.incarnation).into()),
            ("seq", report.seq.into()),
            ("from", report.from.0.into()),
            ("to", report.to.0.into()),
            ("queued_bytes_peak", report.queued_bytes_peak.into()),
        ],
    );
    extend(&mut fields, Amount::ALL.map(|amount| (amount.name(), report.used.get(amount).into())));
    fields
}
