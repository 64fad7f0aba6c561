//! Gives the node the events of its links in order: what their tasks tell, and the frames of their lanes.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use tokio::sync::mpsc;

use super::lane_reader::LaneReaders;
use super::link::Link;
use crate::clock::instant;
use crate::event::LinkEvent;
use crate::quic::{Driver, RecvStream};
use crate::stats::Counters;

/// What tasks tell [`LinkEvents`].
pub(super) enum Signal {
    Event(LinkEvent),
    Up(LinkEvent, Arc<Link>),
    Hello(LinkEvent, Arc<Link>),
    /// The peer has opened a lane.
    Lane(RecvStream, Arc<Link>),
    Down(LinkEvent, Arc<Link>),
}

/// The events of a node's links.
///
/// Taking [`LinkEvent::Up`] is what opens a link for sending: when a connection is replaced, nothing
/// that was meant for the old one can slip onto the new one.
pub struct LinkEvents {
    pub(super) receiver: mpsc::Receiver<Signal>,
    /// They pass all else: who is slow to take frames is not dead.
    datagrams: mpsc::Receiver<LinkEvent>,
    readers: LaneReaders,
    ending: Option<Ending>,
    /// The last one taken was a [`LinkEvent::Down`].
    after_down: bool,
}

/// A link that has ended. The frames that had arrived still count.
struct Ending {
    unread: Vec<usize>,
    down: LinkEvent,
}

impl LinkEvents {
    pub(super) fn new(
        receiver: mpsc::Receiver<Signal>,
        datagrams: mpsc::Receiver<LinkEvent>,
        counters: Arc<Counters>,
    ) -> Self {
        let readers = LaneReaders::new(counters);
        Self { receiver, datagrams, readers, ending: None, after_down: false }
    }

    /// The next event. Cancelling it loses none.
    pub async fn recv(&mut self) -> Option<LinkEvent> {
        // Frames that keep coming must not keep the runtime's other tasks waiting.
        tokio::task::consume_budget().await;
        poll_fn(|cx| {
            let event = self.poll_recv(cx);
            if event.is_pending() {
                self.readers.ready.sleep(cx.waker());
            }
            event
        })
        .await
    }

    #[cfg(test)]
    pub(crate) async fn recv_datagram(&mut self) -> Option<LinkEvent> {
        self.datagrams.recv().await
    }

    /// The next event, if one is there that may be handled together with those before it. Once after a
    /// [`LinkEvent::Down`] there is none: what they caused is sent first, and so not on the next link.
    pub fn try_recv(&mut self) -> Option<LinkEvent> {
        if std::mem::take(&mut self.after_down) {
            return None;
        }
        self.datagrams.try_recv().ok().or_else(|| self.next(|receiver| receiver.try_recv().ok()))
    }

    /// A lane that gets data does not wake the task.
    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<LinkEvent>> {
        self.after_down = false;
        if let Poll::Ready(Some(datagram)) = self.datagrams.poll_recv(cx) {
            return Poll::Ready(Some(datagram));
        }
        let mut has_ended = false;
        let event = self.next(|receiver| {
            let Poll::Ready(signal) = receiver.poll_recv(cx) else { return None };
            has_ended = signal.is_none();
            signal
        });
        if event.is_some() || has_ended { Poll::Ready(event) } else { Poll::Pending }
    }

    fn next(
        &mut self,
        mut signal: impl FnMut(&mut mpsc::Receiver<Signal>) -> Option<Signal>,
    ) -> Option<LinkEvent> {
        while self.ending.is_none() {
            match signal(&mut self.receiver) {
                None => return self.readers.next_frame(),
                Some(Signal::Event(event)) => return Some(event),
                Some(Signal::Up(event, link)) => {
                    link.open();
                    return Some(event);
                }
                Some(Signal::Hello(event, link)) => {
                    link.hear();
                    return Some(event);
                }
                Some(Signal::Lane(stream, link)) => self.readers.add(link, stream),
                Some(Signal::Down(down, link)) => {
                    self.ending = Some(Ending { unread: self.readers.slots_of(&link), down });
                }
            }
        }
        self.next_of_ending()
    }

    fn next_of_ending(&mut self) -> Option<LinkEvent> {
        let unread = &mut self.ending.as_mut()?.unread;
        while let Some(slot) = unread.last() {
            match self.readers.last_frame(*slot) {
                Some(frame) => return Some(frame),
                None => unread.pop(),
            };
        }
        self.after_down = true;
        self.ending.take().map(|ending| ending.down)
    }
}

/// Which events a node can take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// Any.
    All,
    /// Only datagrams.
    Datagrams,
    /// None.
    Nothing,
}

/// The events of links whose I/O is done by the loop that takes them: a frame passes no task or channel.
pub struct LinkLoop {
    events: LinkEvents,
    driver: Driver,
}

/// Ends a wait of the loop, however it ends.
struct Waiting<'a>(&'a mut LinkLoop);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.resume();
    }
}

impl LinkLoop {
    pub(super) fn new(events: LinkEvents, driver: Driver) -> Self {
        Self { events, driver }
    }

    /// Sends and receives until there is an event, or until the deadline. The links stand still between calls.
    /// Cancelling it loses nothing.
    pub async fn recv(&mut self, wanted: Wanted, until: Option<Instant>) -> Option<LinkEvent> {
        let waiting = Waiting(self);
        poll_fn(|cx| waiting.0.poll_recv(cx, wanted, until)).await
    }

    /// As [`LinkEvents::try_recv`]. It does no I/O.
    pub fn try_recv(&mut self) -> Option<LinkEvent> {
        self.events.try_recv()
    }

    fn resume(&self) {
        self.driver.resume();
        self.events.readers.ready.resume();
    }

    fn poll_recv(
        &mut self,
        cx: &mut Context<'_>,
        wanted: Wanted,
        until: Option<Instant>,
    ) -> Poll<Option<LinkEvent>> {
        self.resume();
        self.driver.transmit(cx);
        self.driver.receive(cx);
        let event = match wanted {
            Wanted::All => self.events.poll_recv(cx),
            Wanted::Datagrams => self.events.datagrams.poll_recv(cx),
            Wanted::Nothing => Poll::Pending,
        };
        if let Poll::Ready(Some(event)) = event {
            // What acknowledges its packet waits for the node's answer.
            return Poll::Ready(Some(event));
        }
        if until.is_some_and(|until| until <= instant()) {
            return Poll::Ready(None);
        }
        self.driver.transmit(cx);
        self.driver.sleep(until, cx);
        if wanted == Wanted::All {
            self.events.readers.ready.sleep(cx.waker());
        }
        Poll::Pending
    }
}
