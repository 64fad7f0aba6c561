//! The open panes of one rule: adding inputs, closing windows, and their stored form.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Pane, Sample, Summary, Window};
use crate::Result;
use crate::room::{ENTRY_BYTES, MAP_BYTES, VALUE_BYTES};
use crate::value::{Map, Value};

/// What a key costs beside its text and its panes.
const KEY_BYTES: usize = 2 * ENTRY_BYTES;

/// How far an input's own time may be ahead of the node's clock, beyond the lateness.
const AHEAD_MAX: u64 = 60_000;

/// If the clock is set back by more than this and a step, all windows close, and begin anew.
const SET_BACK_MAX: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct Groups {
    /// Each key's panes, by their ends.
    panes: BTreeMap<Vec<u8>, VecDeque<Pane>>,
    bytes: usize,
    /// The end of the last window that was closed.
    closed: u64,
    /// Since when inputs are taken. Windows that began earlier lack some.
    since: Option<u64>,
    /// The ends of panes that had no room for an input, while a window of theirs is open.
    gaps: BTreeSet<u64>,
}

impl Groups {
    /// The key of an input, and a pane of that input alone.
    pub(super) fn pane_of(
        &mut self,
        window: &Window,
        sample: Sample,
        mut row: Map,
        now: u64,
    ) -> Result<(Vec<u8>, Pane)> {
        let Sample { key, time, mut summaries } = sample;
        self.since.get_or_insert(now);
        // After the clock was set back, input goes to the first window that is still open.
        let at = time.unwrap_or(now.max(self.closed));
        let end = (at / window.step + 1) * window.step;
        if end + window.length <= self.closed + window.step {
            return Err("time: its windows have closed; raise lateness".to_owned());
        } else if time.is_some() && at > now + window.lateness + AHEAD_MAX {
            return Err("time: it is ahead of the node's clock".to_owned());
        }
        // A string can be a slice of its payload, and would keep all of that in memory.
        for value in
            summaries.iter_mut().map(|it| &mut it.1).chain(row.iter_mut().map(|(_, value)| value))
        {
            *value = Exact::of(value).into();
        }
        Ok((key, Pane { end, at, summaries, row }))
    }

    pub(super) fn insert(&mut self, window: &Window, key: Vec<u8>, pane: Pane) -> Result<()> {
        let (panes, Pane { end, at, .. }) = (self.panes.get(&key), &pane);
        let (end, at) = (*end, *at);
        let place = panes.map_or(Err(0), |all| all.binary_search_by_key(&end, |pane| pane.end));
        let old = panes.zip(place.ok()).map(|(all, at)| &all[at]);
        let freed = old.map_or(0, Pane::bytes);
        let pane = match old.cloned() {
            Some(old) if old.at > at => window.merged(pane, old),
            Some(old) => window.merged(old, pane),
            None => pane,
        };
        let for_key = if panes.is_none() { KEY_BYTES + key.len() } else { 0 };
        let bytes = (self.bytes - freed + for_key).saturating_add(pane.bytes());
        if bytes > window.bytes_max {
            self.gaps.insert(end);
            return Err(format!("the windows hold {} bytes; raise memory", window.bytes_max));
        }
        self.bytes = bytes;
        let panes = self.panes.entry(key).or_default();
        match place {
            Ok(at) => panes[at] = pane,
            Err(at) => panes.insert(at, pane),
        }
        Ok(())
    }

    /// No window that begins then or later has had an input. One can be ahead of the clock.
    pub(super) fn covers_until(&self) -> u64 {
        self.last_end().max(self.since.unwrap_or(0))
    }

    /// Makes the windows incomplete that begin earlier.
    pub(super) fn begin_at(&mut self, time: u64) {
        self.since = self.since.max(Some(time));
    }

    /// Closes all windows as incomplete, and begins anew.
    pub(super) fn close_all(&mut self, window: &Window, now: u64) -> Vec<(Pane, bool)> {
        let since = Some(self.covers_until().max(now));
        let open = self.close(window, u64::MAX / 2);
        let closed = now.saturating_sub(window.lateness) / window.step * window.step;
        *self = Self { closed, since, ..Self::default() };
        open.into_iter().map(|(pane, _)| (pane, true)).collect()
    }

    /// Returns each window that is over at `now` and is not empty, merged into one pane, and whether
    /// it lacks inputs.
    pub(crate) fn close(&mut self, window: &Window, now: u64) -> Vec<(Pane, bool)> {
        let since = *self.since.get_or_insert(now);
        let upto = now.saturating_sub(window.lateness) / window.step * window.step;
        if upto + window.step + SET_BACK_MAX < self.closed {
            let open = self.close_all(window, now);
            // The times of those were wrong, and are not ahead of this one.
            self.since = Some(now);
            return open;
        }
        let mut closed = Vec::new();
        for panes in self.panes.values_mut() {
            let mut end = self.closed;
            while let Some(first) = panes.front() {
                end = first.end.max(end + window.step);
                if end > upto {
                    break;
                }
                let start = end.saturating_sub(window.length);
                let within = panes.iter().take_while(|pane| pane.end <= end).cloned();
                let whole = within.reduce(|earlier, later| window.merged(earlier, later));
                let is_incomplete =
                    start < since || self.gaps.range(start + 1..=end).next().is_some();
                closed.extend(whole.map(|whole| (Pane { end, ..whole }, is_incomplete)));
                let is_spent = |pane: &mut Pane| pane.end + window.length <= end + window.step;
                self.bytes -= panes.pop_front_if(is_spent).map_or(0, |pane| pane.bytes());
            }
            // Only the last of the panes that have ended can still give a window its fields.
            let ended = panes.partition_point(|pane| pane.end <= upto);
            for pane in panes.range_mut(..ended.saturating_sub(1)).filter(|it| !it.row.is_empty()) {
                self.bytes -= pane.bytes();
                pane.row = Map::new();
                self.bytes += pane.bytes();
            }
        }
        self.panes.retain(|key, panes| {
            self.bytes -= if panes.is_empty() { KEY_BYTES + key.len() } else { 0 };
            !panes.is_empty()
        });
        self.closed = self.closed.max(upto);
        self.gaps.retain(|end| end + window.length > self.closed + window.step);
        closed
    }

    /// The state for [`Self::restore`].
    pub(crate) fn save(&self) -> Vec<u8> {
        let panes = self
            .panes
            .iter()
            .map(|(key, all)| (key.clone().into(), all.iter().map(Pane::save).collect()));
        let saved: Saved = (self.closed, self.since, self.gaps.clone(), panes.collect());
        rmp_serde::to_vec(&saved).expect("numbers and bytes can be encoded")
    }

    pub(crate) fn restore(window: &Window, bytes: &[u8]) -> Result<Self> {
        let (closed, since, gaps, saved): Saved =
            rmp_serde::from_slice(bytes).map_err(|it| it.to_string())?;
        let mut this = Self { closed, since, gaps, ..Self::default() };
        for (key, panes) in saved {
            this.bytes += KEY_BYTES + key.len();
            let all = this.panes.entry(key.into()).or_default();
            for pane in panes {
                let pane = Pane::restore(window, pane)?;
                this.bytes += pane.bytes();
                all.push_back(pane);
            }
        }
        Ok(this)
    }

    /// The pane that ends then lacks an input.
    pub(super) fn note_gap(&mut self, end: u64) {
        self.gaps.insert(end);
    }

    /// The end of the last window that was closed.
    pub(super) fn closed(&self) -> u64 {
        self.closed
    }

    /// The end of the earliest pane.
    pub(super) fn first_end(&self) -> Option<u64> {
        self.panes.values().filter_map(|panes| Some(panes.front()?.end)).min()
    }

    /// The end of the latest pane, or 0.
    pub(super) fn last_end(&self) -> u64 {
        self.panes.values().filter_map(|panes| Some(panes.back()?.end)).max().unwrap_or(0)
    }
}

impl Pane {
    pub(super) fn save(&self) -> SavedPane {
        let summaries =
            self.summaries.iter().map(|Summary(count, value)| (*count, Exact::of(value))).collect();
        let row = self.row.iter().map(|(name, value)| (name.clone(), Exact::of(value))).collect();
        (self.end, self.at, summaries, row)
    }

    pub(super) fn restore(window: &Window, saved: SavedPane) -> Result<Self> {
        let (end, at, summaries, row) = saved;
        if summaries.len() != window.aggregates.len() {
            return Err("they belong to another statement".to_owned());
        }
        let summaries =
            summaries.into_iter().map(|(count, value)| Summary(count, value.into())).collect();
        let row = row.into_iter().map(|(name, value)| (name, value.into())).collect();
        Ok(Self { end, at, summaries, row })
    }

    fn bytes(&self) -> usize {
        let summaries = self.summaries.iter().map(|it| size_of::<Summary>() + held(&it.1));
        2 * size_of::<Self>() + summaries.sum::<usize>() + held_by_map(&self.row)
    }
}

/// The bytes that a value holds outside itself.
fn held(value: &Value) -> usize {
    match value {
        Value::Str(bytes) => size_of::<Value>() + bytes.len(),
        Value::Array(items) => items.iter().map(|it| VALUE_BYTES + held(it)).sum(),
        Value::Map(map) => held_by_map(map),
        _ => 0,
    }
}

fn held_by_map(map: &Map) -> usize {
    let nodes = if map.is_empty() { 0 } else { MAP_BYTES.max(map.len() * ENTRY_BYTES) };
    nodes + map.iter().map(|(key, it)| key.len() + held(it)).sum::<usize>()
}

pub(super) type SavedPane = (u64, u64, Vec<(u64, Exact)>, Vec<(Bytes, Exact)>);
type Saved = (u64, Option<u64>, BTreeSet<u64>, Vec<(Bytes, Vec<SavedPane>)>);

/// A value as it is stored. Unlike a row in MessagePack, it keeps undefined and long integers.
/// `742e8a18` has stored bytes as arrays of integers, which [`Bytes`] also reads.
#[derive(Serialize, Deserialize)]
pub(super) enum Exact {
    Undefined,
    Null,
    Bool(bool),
    Int(i128),
    Float(f64),
    Str(Bytes),
    Array(Vec<Self>),
    Map(Vec<(Bytes, Self)>),
}

impl Exact {
    fn of(value: &Value) -> Self {
        match value {
            Value::Undefined => Self::Undefined,
            Value::Null => Self::Null,
            Value::Bool(it) => Self::Bool(*it),
            Value::Int(it) => Self::Int(*it),
            Value::Float(it) => Self::Float(*it),
            Value::Str(text) => Self::Str(Bytes::copy_from_slice(text)),
            Value::Array(items) => Self::Array(items.iter().map(Self::of).collect()),
            Value::Map(map) => Self::Map(
                map.iter()
                    .map(|(key, value)| (Bytes::copy_from_slice(key), Self::of(value)))
                    .collect(),
            ),
        }
    }
}

impl From<Exact> for Value {
    fn from(exact: Exact) -> Self {
        match exact {
            Exact::Undefined => Self::Undefined,
            Exact::Null => Self::Null,
            Exact::Bool(it) => Self::Bool(it),
            Exact::Int(it) => Self::Int(it),
            Exact::Float(it) => Self::Float(it),
            Exact::Str(it) => it.into(),
            Exact::Array(items) => items.into_iter().collect(),
            Exact::Map(entries) => {
                entries.into_iter().map(|(key, value)| (key, value.into())).collect::<Map>().into()
            }
        }
    }
}
