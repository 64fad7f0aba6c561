//! Bounds the requests that no client waits for: Wills, delayed messages and those of bridges.
//!
//! None is dropped. While a thing has no room, its delayed requests wait, a bridge gets no
//! acknowledgement, and a CONNECT with another such Will is refused.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use verge_things::Request;

use super::{CLIENT_BYTES_MAX, NODE_BYTES_MAX, REQUEST_BYTES};

type Resume = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(crate) struct Unattended(Arc<Mutex<Waiting>>);

#[derive(Default)]
struct Waiting {
    bytes: usize,
    /// The cost of each thing's requests, and who waits for its room.
    things: BTreeMap<String, (usize, Vec<Resume>)>,
}

/// The cost of one request, until it is dropped.
struct Charge {
    waiting: Arc<Mutex<Waiting>>,
    thing: String,
    bytes: usize,
}

impl Unattended {
    pub(crate) fn charge(&self, request: &mut Request) {
        let (thing, bytes) = (request.thing.clone(), REQUEST_BYTES + request.payload_bytes());
        let mut waiting = self.0.lock();
        waiting.bytes += bytes;
        waiting.things.entry(thing.clone()).or_default().0 += bytes;
        drop(waiting);
        request.charge = Some(Arc::new(Charge { waiting: Arc::clone(&self.0), thing, bytes }));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().bytes == 0
    }

    /// Whether the node has no room, whatever the thing.
    pub(crate) fn is_full(&self) -> bool {
        self.0.lock().bytes >= NODE_BYTES_MAX
    }

    /// A thing without a waiting request has room for one, so that other things cannot shut it out.
    pub(crate) fn has_room(&self, thing: &str) -> bool {
        self.0.lock().has_room(thing)
    }

    pub(crate) fn when_room(&self, thing: &str, resume: impl FnOnce() + Send + 'static) {
        let mut waiting = self.0.lock();
        if waiting.has_room(thing) {
            drop(waiting);
            resume();
        } else {
            waiting.things.entry(thing.into()).or_default().1.push(Box::new(resume));
        }
    }
}

impl Waiting {
    fn has_room(&self, thing: &str) -> bool {
        self.things
            .get(thing)
            .is_none_or(|it| it.0 < CLIENT_BYTES_MAX && self.bytes < NODE_BYTES_MAX)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut waiting = self.waiting.lock();
        let (mut left, mut paused) = waiting.things.remove(&self.thing).unwrap_or_default();
        (waiting.bytes, left) = (waiting.bytes - self.bytes, left - self.bytes);
        if left > 0 {
            let is_full = left >= CLIENT_BYTES_MAX || waiting.bytes >= NODE_BYTES_MAX;
            let still = if is_full { std::mem::take(&mut paused) } else { Vec::new() };
            waiting.things.insert(self.thing.clone(), (left, still));
        }
        drop(waiting);
        paused.into_iter().for_each(|resume| resume());
    }
}

impl fmt::Debug for Charge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Charge({})", self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use verge_model::UnixMillis;
    use verge_things::Operation;

    use super::*;

    #[test]
    fn a_thing_without_room_waits_for_its_own_requests_and_shuts_out_no_other() {
        let (all, (resume, resumed)) = (Unattended::default(), sync_channel(1));
        let charged = |thing: &str, bytes| {
            let payload = vec![0; bytes].into();
            let mut request =
                Request::new(thing.into(), Operation::Pending, payload, UnixMillis(0));
            all.charge(&mut request);
            request
        };
        let mut of_car = Vec::from_iter((0..129).map(|_| charged("car", 0)));
        let of_van = charged("van", 0);
        assert_eq!(["car", "van"].map(|it| all.has_room(it)), [false, true]);
        all.when_room("car", move || resume.send(()).unwrap());
        for is_resumed in [false, true] {
            of_car.pop();
            assert_eq!(resumed.try_recv().is_ok(), is_resumed);
        }
        let large = charged("bus", NODE_BYTES_MAX);
        assert_eq!([all.is_full(), all.has_room("van"), all.has_room("new")], [true, false, true]);
        drop((large, of_car, of_van));
        assert!(all.is_empty() && all.0.lock().things.is_empty());
    }
}
