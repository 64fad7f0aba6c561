//! Socket readiness: each shard has its own epoll, which the runtime watches as one descriptor.
//!
//! A socket costs only its descriptor here, where the runtime would keep a 256-byte registration
//! and a 128-byte task. The epoll token is the connection's [`ConnId`], which is never reused, so
//! an event for a closed connection matches no other. Events are edge-triggered, and each socket
//! remembers its remaining readiness.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use verge_broker_core::shard::api::ConnId;

use crate::listener::transport::{Ready, Socket};

/// Sockets taken at once, and read before the others of a turn have theirs.
const EVENTS_MAX: usize = 1_024;

/// What every socket is watched for.
const READS: EventFlags = EventFlags::IN.union(EventFlags::RDHUP).union(EventFlags::ET);

/// What the kernel says for the timer; no connection is given it.
const TIMER: ConnId = ConnId(u64::MAX);

/// What a timer ends.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Backoff,
    Commit,
}

/// The sockets of a shard.
pub(super) struct Sockets {
    epoll: AsyncFd<OwnedFd>,
    /// By [`Purpose`]. The runtime rounds waits up, and wakes the thread once more for each new timer.
    timers: [OwnedFd; 2],
    events: Vec<Event>,
}

impl Sockets {
    /// Of the present runtime's thread; watches nothing yet.
    pub(super) fn new() -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let timer = || {
            let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
            epoll::add(
                &epoll,
                &timer,
                EventData::new_u64(TIMER.0),
                EventFlags::IN | EventFlags::ET,
            )?;
            io::Result::Ok(timer)
        };
        let timers = [timer()?, timer()?];
        #[expect(
            deprecated,
            reason = "its successor is unsafe, since a source might close its \
                                       descriptor; an `OwnedFd` that nobody else has does not"
        )]
        let epoll = AsyncFd::with_interest(epoll, Interest::READABLE)?;
        Ok(Self { epoll, timers, events: Vec::with_capacity(EVENTS_MAX) })
    }

    /// Wakes who waits in [`Sockets::poll`] after so long, which is less than a second and more than nothing.
    pub(super) fn wake_after(&self, purpose: Purpose, wait: Duration) -> io::Result<()> {
        let never = Timespec { tv_sec: 0, tv_nsec: 0 };
        let wait = Timespec { tv_sec: 0, tv_nsec: wait.subsec_nanos().into() };
        let once = Itimerspec { it_interval: never, it_value: wait };
        timerfd_settime(&self.timers[purpose as usize], TimerfdTimerFlags::empty(), &once)?;
        Ok(())
    }

    /// Watches a socket until it is closed: for something to read, and with `writes` for room to write.
    /// Most bare sockets never lack any, and would tell of it once for nothing.
    pub(super) fn add(&self, socket: impl AsFd, id: ConnId, writes: bool) -> io::Result<()> {
        let flags = if writes { READS | EventFlags::OUT } else { READS };
        Ok(epoll::add(self.epoll.get_ref(), socket, EventData::new_u64(id.0), flags)?)
    }

    /// Watches it for room to write too, from now on.
    pub(super) fn watch_writes(&self, socket: Option<&mut Socket>, id: ConnId) {
        let Some(socket) = socket.as_deref().and_then(Socket::of_shard) else { return };
        let data = EventData::new_u64(id.0);
        let told = epoll::modify(self.epoll.get_ref(), socket, data, READS | EventFlags::OUT);
        if let Err(error) = told {
            // It does not happen to a descriptor that is watched; the connection ends by its Keep Alive.
            tracing::error!(%error, "a socket cannot be polled for writing");
        }
    }

    /// Tells which became ready since it was asked last. The task is woken when there are more.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        mut became_ready: impl FnMut(ConnId, Ready),
    ) -> io::Result<()> {
        while let Poll::Ready(guard) = self.epoll.poll_read_ready(cx) {
            let is_all = match read_events(self.epoll.get_ref(), &mut self.events) {
                Ok(count) => count < EVENTS_MAX,
                Err(Errno::INTR) => continue,
                Err(error) => return Err(error.into()),
            };
            if is_all {
                guard?.clear_ready();
            }
            self.tell(&mut became_ready);
            if !is_all {
                cx.waker().wake_by_ref();
                break;
            }
        }
        Ok(())
    }

    /// Tells which became ready since it was asked last, without waiting, and how many. Where nothing
    /// is told, [`Sockets::poll`] waits.
    pub(super) fn take(
        &mut self,
        mut became_ready: impl FnMut(ConnId, Ready),
    ) -> io::Result<usize> {
        match read_events(self.epoll.get_ref(), &mut self.events) {
            Ok(_) => {}
            Err(Errno::INTR) => return Ok(0),
            Err(error) => return Err(error.into()),
        }
        self.tell(&mut became_ready);
        Ok(self.events.len())
    }

    fn tell(&self, became_ready: &mut impl FnMut(ConnId, Ready)) {
        for event in self.events.iter().filter(|event| event.data.u64() != TIMER.0) {
            let gone = EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR;
            let flags = event.flags;
            let ended = flags.intersects(gone);
            let read = ended || flags.contains(EventFlags::IN);
            became_ready(ConnId(event.data.u64()), Ready { read, ended });
        }
    }
}

/// Replaces `events` with those that are pending, without waiting.
fn read_events(epoll: &OwnedFd, events: &mut Vec<Event>) -> Result<usize, Errno> {
    events.clear();
    epoll::wait(epoll, spare_capacity(events), Some(&Timespec::default()))
}
