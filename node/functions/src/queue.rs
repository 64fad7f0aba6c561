//! The waiting calls of a function, with start-time fair queuing by sender and fuel.
//!
//! Calls run in their order of arrival until a sender is a turn ahead of the others. A full queue
//! drops calls of the principal with the most waiting, and there of the client with the most.

use std::collections::{BTreeMap, VecDeque};

use crate::function::Call;
use crate::sender::{Levels, Sender};

/// Most calls that wait, and most bytes of them.
const CALLS_MAX: usize = 1_024;
const BYTES_MAX: usize = 4 << 20;

/// The fuel of one turn.
const TURN_FUEL: u64 = 1_000_000;

#[derive(Default)]
pub(crate) struct Queue {
    /// The shares of principals, by their hashes.
    principals: BTreeMap<u64, usize>,
    /// By the hash of the sender. None is empty.
    lanes: BTreeMap<u64, Lane>,
    /// The senders by their [`Lane::place`].
    order: BTreeMap<(u64, u64), u64>,
    /// The turn and the sender of the last call taken.
    turn: u64,
    last: Option<u64>,
    arrivals: u64,
    calls: usize,
    bytes: usize,
}

#[derive(Default)]
struct Lane {
    sender: Sender,
    principal: u64,
    /// With their numbers of arrival.
    calls: VecDeque<(u64, Call)>,
    bytes: usize,
    /// Counted from the start of the first turn.
    fuel: u64,
}

impl Lane {
    fn place(&self) -> Option<(u64, u64)> {
        self.calls.front().map(|(arrival, _)| (self.fuel / TURN_FUEL, *arrival))
    }

    fn share(&self) -> usize {
        share(self.calls.len(), self.bytes)
    }
}

impl Queue {
    pub(crate) fn len(&self) -> usize {
        self.calls
    }

    /// Returns whether the call waits now, and how many calls were dropped.
    pub(crate) fn push(&mut self, sender: Sender, call: Call) -> (bool, usize) {
        let (by, size, mut dropped) = (sender.levels(), size_of_call(&call), 0);
        while self.calls == CALLS_MAX || self.bytes + size > BYTES_MAX {
            dropped += 1;
            let Some(other) = self.larger(by, share(1, size)) else { return (false, dropped) };
            self.remove(other, VecDeque::pop_back);
        }
        let arrival = self.arrivals;
        (self.arrivals, self.calls, self.bytes) = (arrival + 1, self.calls + 1, self.bytes + size);
        *self.principals.entry(by.principal).or_default() += share(1, size);
        self.change(by.client, |lane| {
            (lane.sender, lane.principal) = (sender, by.principal);
            lane.calls.push_back((arrival, call));
            lane.bytes += size;
        });
        (true, dropped)
    }

    /// The client that gives way to one that asks for `more`: the largest of a principal that has a
    /// call more than its own would, or else one of its own principal that has.
    fn larger(&self, by: Levels, more: usize) -> Option<u64> {
        let largest_of = |principal: u64| {
            let own = self.lanes.iter().filter(|(_, lane)| lane.principal == principal);
            own.max_by_key(|(_, lane)| lane.share())
        };
        let own = self.principals.get(&by.principal).copied().unwrap_or(0);
        let least = own + more + share(1, 0);
        // The first conditions spare the searches in a flood: every other lane has a call.
        if share(self.calls, self.bytes) - own >= least
            && let Some((other, held)) = self.principals.iter().max_by_key(|(_, held)| **held)
            && *held >= least
        {
            return largest_of(*other).map(|(client, _)| *client);
        }
        let least = self.lanes.get(&by.client).map_or(0, Lane::share) + more + share(1, 0);
        if share(self.calls + 1 - self.lanes.len(), self.bytes) < least {
            return None;
        }
        let (client, lane) = largest_of(by.principal)?;
        (lane.share() >= least).then_some(*client)
    }

    pub(crate) fn pop(&mut self) -> Option<(Sender, Call)> {
        let (&(turn, _), &client) = self.order.first_key_value()?;
        (self.turn, self.last) = (turn, Some(client));
        let sender = self.lanes.get(&client)?.sender.clone();
        Some((sender, self.remove(client, VecDeque::pop_front)?))
    }

    /// Charges the sender of the last call taken. One without waiting calls keeps no debt.
    pub(crate) fn charge(&mut self, fuel: u64) {
        if let Some(sender) = self.last.take() {
            self.change(sender, |lane| lane.fuel = lane.fuel.saturating_add(fuel));
        }
    }

    fn remove(
        &mut self,
        sender: u64,
        end: impl FnOnce(&mut VecDeque<(u64, Call)>) -> Option<(u64, Call)>,
    ) -> Option<Call> {
        let principal = self.lanes.get(&sender)?.principal;
        let (_, call) = self.change(sender, |lane| {
            end(&mut lane.calls).inspect(|(_, call)| lane.bytes -= size_of_call(call))
        })?;
        (self.calls, self.bytes) = (self.calls - 1, self.bytes - size_of_call(&call));
        let held = self.principals.entry(principal).or_default();
        *held -= share(1, size_of_call(&call));
        if *held == 0 {
            self.principals.remove(&principal);
        }
        Some(call)
    }

    /// Changes a lane, and keeps `order` in step.
    fn change<T>(&mut self, sender: u64, change: impl FnOnce(&mut Lane) -> T) -> T {
        let new = || Lane { fuel: self.turn * TURN_FUEL, ..Lane::default() };
        let lane = self.lanes.entry(sender).or_insert_with(new);
        lane.place().and_then(|place| self.order.remove(&place));
        let outcome = change(lane);
        lane.calls.shrink_to(4 * lane.calls.len().next_power_of_two());
        match lane.place() {
            Some(place) => drop(self.order.insert(place, sender)),
            None => drop(self.lanes.remove(&sender)),
        }
        outcome
    }
}

/// The use of both limits, as bytes.
fn share(calls: usize, bytes: usize) -> usize {
    calls * (BYTES_MAX / CALLS_MAX) + bytes
}

fn size_of_call(call: &Call) -> usize {
    call.topic.len() + call.client_id.len() + call.payload.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &mut Queue, sender: char, bytes: usize) -> (bool, usize) {
        let call = Call { topic: sender.into(), payload: vec![0; bytes].into(), ..<_>::default() };
        queue.push(Sender::new(&sender.to_string()), call)
    }

    #[test]
    fn cheap_calls_keep_their_order_and_overtake_a_costly_sender() {
        let (mut queue, mut order) = (Queue::default(), String::new());
        "XXaaXbab".chars().for_each(|sender| assert_eq!(push(&mut queue, sender, 0), (true, 0)));
        while let Some((_, call)) = queue.pop() {
            queue.charge(if call.topic == "X" { TURN_FUEL } else { 1_000 });
            order += &call.topic;
        }
        assert_eq!(order, "XaababXX");
        assert_eq!((queue.calls, queue.bytes, queue.lanes.len()), (0, 0, 0));
    }

    #[test]
    fn security_a_principal_with_many_client_ids_gives_way_to_another() {
        let mut queue = Queue::default();
        let mut push = |author: String| queue.push(Sender::new(&author), Call::default());
        assert_eq!((0..2_000).filter(|it| push(format!("{it}\0flood")).0).count(), CALLS_MAX);
        assert!((0..400).all(|_| push("0\0car".into()) == (true, 1)));
    }

    #[test]
    fn many_small_senders_do_not_shield_the_largest() {
        let mut queue = Queue::default();
        assert!(('a'..='z').all(|sender| push(&mut queue, sender, 0).0));
        while push(&mut queue, 'X', 0).0 {}
        assert!((0..400).all(|_| push(&mut queue, 'Y', 0) == (true, 1)));
    }

    #[test]
    fn a_full_queue_drops_calls_of_the_largest_sender() {
        for bytes in [0, (1 << 20) - 1] {
            let mut queue = Queue::default();
            assert_eq!(push(&mut queue, 'X', BYTES_MAX), (false, 1));
            while push(&mut queue, 'X', bytes).0 {}
            assert_eq!(push(&mut queue, 'a', 0), (true, 1));
            assert_eq!(push(&mut queue, 'X', bytes), (false, 1));
        }
    }
}
