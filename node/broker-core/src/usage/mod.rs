//! What each realm has used at this node, and the intervals in which that is reported.
//!
//! Totals only grow, and a report is the difference to the one before. So an amount that a shard adds late is in
//! the next report, and none is in two.

mod checkpoint;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use verge_broker_types::ids::ShardIndex;
use verge_model::{Incarnation, Millis, UnixMillis};
use verge_storage::{Op, Store, StoreError};

use self::checkpoint::Checkpoint;

/// Most realms with an account of their own.
const ACCOUNTS_MAX: usize = 4_096;

/// The account of all further realms.
const OTHERS: &str = "*";

/// Something that a realm uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Amount {
    /// Added in milliseconds.
    ConnectionSeconds,
    /// The same.
    SessionSeconds,
    /// PUBLISH packets from its clients.
    MessagesIn,
    /// Those to them.
    MessagesOut,
    /// Whole packets from its clients.
    BytesIn,
    /// Those to them.
    BytesOut,
    /// Refusals by its quotas.
    Refused,
    /// Actions for its clients' messages.
    RuleActions,
    /// Fuel of the calls for its clients.
    FunctionFuel,
}

impl Amount {
    /// Every amount.
    pub const ALL: [Self; 9] = [
        Self::ConnectionSeconds,
        Self::SessionSeconds,
        Self::MessagesIn,
        Self::MessagesOut,
        Self::BytesIn,
        Self::BytesOut,
        Self::Refused,
        Self::RuleActions,
        Self::FunctionFuel,
    ];

    /// Its field in events and answers.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ConnectionSeconds => "connection_seconds",
            Self::SessionSeconds => "session_seconds",
            Self::MessagesIn => "messages_in",
            Self::MessagesOut => "messages_out",
            Self::BytesIn => "bytes_in",
            Self::BytesOut => "bytes_out",
            Self::Refused => "refused",
            Self::RuleActions => "rule_actions",
            Self::FunctionFuel => "function_fuel",
        }
    }

    /// How many of what is added make one of what is shown.
    const fn unit(self) -> u64 {
        if matches!(self, Self::ConnectionSeconds | Self::SessionSeconds) { 1_000 } else { 1 }
    }
}

/// A number for each [`Amount`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amounts([u64; Amount::ALL.len()]);

impl Amounts {
    /// One of them.
    #[must_use]
    pub fn get(&self, amount: Amount) -> u64 {
        self.0[amount as usize]
    }

    fn since(&self, before: &Self) -> Self {
        Self::each(|amount| self.get(amount) - before.get(amount))
    }

    fn each(of: impl FnMut(Amount) -> u64) -> Self {
        Self(Amount::ALL.map(of))
    }
}

/// What one realm has used since the node started.
#[derive(Debug, Default)]
pub(crate) struct Account {
    totals: [AtomicU64; Amount::ALL.len()],
    sessions: Mutex<Sessions>,
    queued_bytes: AtomicU64,
    queued_bytes_peak: AtomicU64,
}

/// How many sessions there have been since their time was last added.
#[derive(Debug, Default)]
struct Sessions {
    count: u64,
    since: Millis,
}

impl Account {
    pub(crate) fn add(&self, amount: Amount, count: u64) {
        if count > 0 {
            self.totals[amount as usize].fetch_add(count, Ordering::Relaxed);
        }
    }

    pub(crate) fn change_sessions(&self, by: i64, now: Millis) {
        let mut sessions = self.sessions.lock();
        self.add(Amount::SessionSeconds, sessions.count * now.0.saturating_sub(sessions.since.0));
        *sessions = Sessions {
            count: sessions.count.saturating_add_signed(by),
            since: sessions.since.max(now),
        };
    }

    pub(crate) fn change_queued(&self, from: usize, to: usize) {
        let change = (to as u64).wrapping_sub(from as u64);
        let bytes = self.queued_bytes.fetch_add(change, Ordering::Relaxed).wrapping_add(change);
        self.queued_bytes_peak.fetch_max(bytes, Ordering::Relaxed);
    }

    fn totals(&self, now: Millis) -> Amounts {
        self.change_sessions(0, now);
        Amounts::each(|amount| self.totals[amount as usize].load(Ordering::Relaxed) / amount.unit())
    }
}

/// What one realm has used in one interval. It is stored in a [`Checkpoint`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) realm: Box<str>,
    pub(crate) incarnation: Incarnation,
    pub(crate) seq: u64,
    pub(crate) from: UnixMillis,
    pub(crate) to: UnixMillis,
    pub(crate) used: Amounts,
    pub(crate) queued_bytes_peak: u64,
}

/// The accounts of a node.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    all: BTreeMap<Box<str>, Entry>,
    open: Option<Interval>,
    /// What the last run counted, and did not report.
    recovered: Vec<Report>,
    /// That of the latest checkpoint.
    revision: u64,
    /// Whether the latest checkpoint has any report.
    is_stored: bool,
}

#[derive(Debug, Default)]
struct Entry {
    account: Arc<Account>,
    reported: Amounts,
}

#[derive(Debug)]
struct Interval {
    incarnation: Incarnation,
    /// It begins at the node's start in seconds since 1970, because a replaced node begins its incarnations anew.
    seq: u64,
    from: UnixMillis,
    /// The shards that have added their counts for it.
    counted: BTreeSet<ShardIndex>,
    /// Those that will add no more.
    stopped: BTreeSet<ShardIndex>,
}

impl Interval {
    /// A realm's report, if it has used anything.
    fn report(
        &self,
        realm: &str,
        to: UnixMillis,
        used: Amounts,
        queued_bytes_peak: u64,
    ) -> Option<Report> {
        let (incarnation, seq, from) = (self.incarnation, self.seq, self.from.min(to));
        (used != Amounts::default() || queued_bytes_peak > 0).then(|| Report {
            realm: realm.into(),
            incarnation,
            seq,
            from,
            to,
            used,
            queued_bytes_peak,
        })
    }
}

impl Accounts {
    /// Takes over what the last run did not report.
    pub(crate) fn recover(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        let Checkpoint { revision, reports } = Checkpoint::load(store)?;
        (self.revision, self.is_stored, self.recovered) = (revision, !reports.is_empty(), reports);
        Ok(())
    }

    pub(crate) fn take_recovered(&mut self) -> Vec<Report> {
        std::mem::take(&mut self.recovered)
    }

    /// The write that stores all that is unreported until `to`, unless that is still nothing.
    pub(crate) fn checkpoint(
        &mut self,
        shard: ShardIndex,
        to: UnixMillis,
        now: Millis,
    ) -> Option<Op> {
        let mut reports = self.recovered.clone();
        if let Some(open) = &self.open {
            let report = |realm: &str, entry: &Entry| {
                let peak = entry.account.queued_bytes_peak.load(Ordering::Relaxed);
                open.report(realm, to, entry.account.totals(now).since(&entry.reported), peak)
            };
            reports.extend(self.all.iter().filter_map(|(realm, entry)| report(realm, entry)));
        }
        let was_stored = std::mem::replace(&mut self.is_stored, !reports.is_empty());
        (was_stored || self.is_stored).then(|| {
            self.revision += 1;
            Checkpoint { revision: self.revision, reports }.put(shard)
        })
    }

    pub(crate) fn of(&mut self, realm: &str) -> Arc<Account> {
        let has_room = self.all.len() < ACCOUNTS_MAX + usize::from(self.all.contains_key(OTHERS));
        let name = if has_room || self.all.contains_key(realm) { realm } else { OTHERS };
        Arc::clone(&self.all.entry(name.into()).or_default().account)
    }

    pub(crate) fn totals(&self, now: Millis) -> Vec<(Box<str>, Amounts)> {
        self.all.iter().map(|(realm, entry)| (realm.clone(), entry.account.totals(now))).collect()
    }

    /// Opens the first interval, unless a shard has. What quotas have counted before belongs to none.
    pub(crate) fn begin(&mut self, incarnation: Incarnation, from: UnixMillis, now: Millis) {
        if self.open.is_none() {
            self.all.values_mut().for_each(|entry| entry.reported = entry.account.totals(now));
            let (counted, stopped) = <_>::default();
            self.open = Some(Interval { incarnation, seq: from.0 / 1_000, from, counted, stopped });
        }
    }

    /// A shard has added its counts. Returns whether all of `count` have, so that the interval can be closed.
    pub(crate) fn note_counted(&mut self, shard: ShardIndex, count: u16, is_last: bool) -> bool {
        let Some(open) = &mut self.open else { return false };
        open.counted.insert(shard);
        open.stopped.extend(is_last.then_some(shard));
        let is_whole = open.counted.len() == usize::from(count);
        if is_whole {
            open.counted.clone_from(&open.stopped);
        }
        is_whole
    }

    /// Ends the open interval, with a report for each realm that has used anything.
    pub(crate) fn close(&mut self, to: UnixMillis, now: Millis) -> Vec<Report> {
        let Some(open) = &mut self.open else { return Vec::new() };
        let report = |realm: &str, Entry { account, reported }: &mut Entry| {
            let before = std::mem::replace(reported, account.totals(now));
            let queued = account.queued_bytes.load(Ordering::Relaxed);
            let peak = account.queued_bytes_peak.swap(queued, Ordering::Relaxed);
            open.report(realm, to, reported.since(&before), peak)
        };
        let reports =
            self.all.iter_mut().filter_map(|(realm, entry)| report(realm, entry)).collect();
        (open.seq, open.from) = (open.seq + 1, to);
        reports
    }

    /// If all accounts are taken, adds those of realms without clients here to that of the others.
    pub(crate) fn make_room(&mut self, now: Millis) {
        if self.all.len() < ACCOUNTS_MAX {
            return;
        }
        let mut others = self.all.remove(OTHERS).unwrap_or_default();
        for (_, left) in self.all.extract_if(.., |_, entry| Arc::strong_count(&entry.account) == 1)
        {
            let totals = left.account.totals(now);
            for amount in Amount::ALL {
                others.account.add(amount, totals.get(amount) * amount.unit());
                others.reported.0[amount as usize] += left.reported.get(amount);
            }
        }
        self.all.insert(OTHERS.into(), others);
    }
}

#[cfg(test)]
mod tests {
    use verge_storage::{Batch, MemoryStore};

    use super::*;

    fn used(accounts: &mut Accounts, at: u64, amount: Amount) -> Vec<String> {
        let line = |report: Report| format!("{} {}", report.realm, report.used.get(amount));
        accounts.close(UnixMillis(at), Millis(at)).into_iter().map(line).collect()
    }

    #[test]
    fn each_amount_is_in_one_report_and_parts_of_seconds_carry_over() {
        let mut accounts = Accounts::default();
        accounts.begin(1, UnixMillis(0), Millis(0));
        let (account, _idle) = (accounts.of("a"), accounts.of("b"));
        account.change_sessions(1, Millis(400));
        assert_eq!(used(&mut accounts, 2_000, Amount::SessionSeconds), ["a 1"]);
        account.change_sessions(-1, Millis(2_400));
        assert_eq!(used(&mut accounts, 4_000, Amount::SessionSeconds), ["a 1"]);
        assert!(used(&mut accounts, 6_000, Amount::SessionSeconds).is_empty());

        account.change_queued(0, 70);
        account.change_queued(70, 20);
        let mut close = |at| accounts.close(UnixMillis(at), Millis(9_000)).remove(0);
        let (first, second) = (close(8_000), close(7_000));
        assert_eq!((first.queued_bytes_peak, second.queued_bytes_peak), (70, 20));
        assert_eq!((first.seq, second.seq, second.from), (3, 4, second.to));
    }

    #[test]
    fn the_next_run_has_what_was_not_reported_in_whichever_order_shards_commit() {
        let store = MemoryStore::new(&"n".parse().unwrap(), 1);
        let recovered_after = |op: Option<Op>| {
            let (mut batch, mut next) = (Batch::new(), Accounts::default());
            batch.push(op.unwrap());
            store.commit(&[batch], false).unwrap();
            next.recover(&store).unwrap();
            Vec::from_iter(
                next.take_recovered().iter().map(|report| report.used.get(Amount::BytesIn)),
            )
        };
        let checkpoint = |accounts: &mut Accounts, shard| {
            accounts.checkpoint(ShardIndex(shard), UnixMillis(5), Millis(5))
        };
        let mut accounts = Accounts::default();
        accounts.begin(1, UnixMillis(0), Millis(0));
        assert!(checkpoint(&mut accounts, 0).is_none());
        accounts.of("a").add(Amount::BytesIn, 7);
        assert_eq!(recovered_after(checkpoint(&mut accounts, 0)), [7]);
        let overtaken = checkpoint(&mut accounts, 0);
        assert_eq!(used(&mut accounts, 5, Amount::BytesIn), ["a 7"]);
        assert!(recovered_after(checkpoint(&mut accounts, 1)).is_empty());
        assert!(recovered_after(overtaken).is_empty());
    }

    #[test]
    fn further_realms_share_an_account_until_others_have_left() {
        let mut accounts = Accounts::default();
        accounts.begin(1, UnixMillis(0), Millis(0));
        let held = accounts.of("held");
        (1..ACCOUNTS_MAX + 2).for_each(|n| accounts.of(&n.to_string()).add(Amount::BytesIn, 1));
        assert_eq!(used(&mut accounts, 1, Amount::BytesIn)[0], "* 2");
        accounts.of("7").add(Amount::BytesIn, 5);
        accounts.make_room(Millis(1));
        accounts.of("new").add(Amount::BytesIn, 1);
        held.add(Amount::BytesIn, 3);
        assert_eq!(used(&mut accounts, 2, Amount::BytesIn), ["* 5", "held 3", "new 1"]);
    }

    #[test]
    fn an_interval_waits_for_every_shard_that_still_runs() {
        let mut accounts = Accounts::default();
        accounts.begin(1, UnixMillis(0), Millis(0));
        let steps = [(0, false), (0, true), (1, false), (1, false), (1, true)];
        let closes =
            steps.map(|(shard, is_last)| accounts.note_counted(ShardIndex(shard), 2, is_last));
        assert_eq!(closes, [false, false, true, true, true]);
    }
}
