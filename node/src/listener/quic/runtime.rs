//! Makes quinn's tasks yield to the shard that shares their thread.
//!
//! The tasks share one time slice, then pause and resume in their original order. The order
//! matters: the endpoint's task must not queue more datagrams than it may [gather].
//!
//! Each connection's task encrypts and sends up to twenty datagrams per poll. A message for
//! hundreds of clients makes all their tasks ready, and tokio polls sixty tasks before it checks
//! sockets again. Without the slice, the shard's other clients would wait for milliseconds.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::net::UdpSocket;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use verge_runtime::clock::instant;
use verge_storage_rocksdb::Courtesy;

use super::gather::{self, Counted};

/// How long they work before a pause, which costs two system calls.
const SLICE: Duration = Duration::from_micros(100);

/// After so long without them the thread has slept or served its shard, and a new slice begins.
const GAP: Duration = Duration::from_micros(20);

thread_local! {
    static LINE: RefCell<Line> = RefCell::default();
    static OFFERS: RefCell<Courtesy> = RefCell::default();
}

/// Whether tasks of this thread wait for a slice.
pub(crate) fn is_behind() -> bool {
    LINE.with_borrow(|line| !line.waiting.is_empty())
}

/// Whether this thread has such tasks. Those of the node itself are local, and tokio does not count them.
pub(crate) fn has_tasks() -> bool {
    tokio::runtime::Handle::current().metrics().num_alive_tasks() > 0
}

/// tokio, with tasks that work in slices. For a runtime of one thread.
#[derive(Debug)]
pub(super) struct InSlices;

impl Runtime for InSlices {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        tokio::spawn(Task { future, ticket: None });
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Counted(TokioRuntime.wrap_udp_socket(socket)?)))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

struct Task {
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Its place while it is in the line.
    ticket: Option<i64>,
}

impl Future for Task {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        match LINE.with_borrow_mut(|line| line.ask(&mut self.ticket, cx.waker(), instant())) {
            Answer::Wait => Poll::Pending,
            Answer::Pause => {
                OFFERS.with_borrow_mut(Courtesy::offer);
                // Polled once, it has the task woken after the runtime has looked at its sockets.
                let _ = pin!(tokio::task::yield_now()).poll(cx);
                Poll::Pending
            }
            Answer::Work => {
                let _at_work = AtWork;
                let done = self.future.as_mut().poll(cx);
                if gather::goes_on() && done.is_pending() {
                    self.ticket = Some(LINE.with_borrow_mut(|line| line.put_first(cx.waker())));
                }
                done
            }
        }
    }
}

/// The next is called when this is dropped, even by a panic.
struct AtWork;

impl Drop for AtWork {
    fn drop(&mut self) {
        LINE.with_borrow_mut(|line| line.end_work(instant()));
    }
}

/// What a task that is polled does.
#[derive(Debug, PartialEq, Eq)]
enum Answer {
    Work,
    /// It is the next, and asks again after a pause.
    Pause,
    /// It is woken when it is the next.
    Wait,
}

/// The tasks of a thread that are ready.
#[derive(Debug, Default)]
struct Line {
    /// Each once at most.
    waiting: VecDeque<Waker>,
    /// The ticket of the first.
    first: i64,
    /// When this slice began, and when a task last ended its work.
    slice: Option<(Instant, Instant)>,
}

impl Line {
    fn ask(&mut self, ticket: &mut Option<i64>, waker: &Waker, now: Instant) -> Answer {
        let slice = self.slice.filter(|(_, worked)| now - *worked < GAP);
        let is_over = slice.is_some_and(|(began, _)| now - began >= SLICE);
        if is_over || !self.waiting.is_empty() {
            let place = *ticket.get_or_insert_with(|| {
                self.waiting.push_back(waker.clone());
                self.first + self.waiting.len() as i64 - 1
            });
            if place != self.first {
                return Answer::Wait;
            }
            if is_over {
                self.slice = None;
                return Answer::Pause;
            }
            self.waiting.pop_front();
            (self.first, *ticket) = (self.first + 1, None);
        }
        self.slice = slice.or(Some((now, now)));
        Answer::Work
    }

    /// Lets the task at work be the next too; its ticket.
    fn put_first(&mut self, waker: &Waker) -> i64 {
        self.waiting.push_front(waker.clone());
        self.first -= 1;
        self.first
    }

    fn end_work(&mut self, now: Instant) {
        self.slice = self.slice.map(|(began, _)| (began, now));
        if let Some(next) = self.waiting.front() {
            next.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::sync::Mutex;

    use tokio::net::UnixStream;

    use super::*;

    #[test]
    fn after_a_slice_all_pause_and_go_on_in_their_order() {
        let (mut line, mut now, mut tickets) = (Line::default(), instant(), [None; 4]);
        let mut poll = |task: usize, after: Duration| {
            now += after;
            let answer = line.ask(&mut tickets[task], Waker::noop(), now);
            if answer == Answer::Work {
                now += SLICE / 2;
                line.end_work(now);
            }
            answer
        };
        let at_once = [0, 1, 2, 3, 0, 3, 2, 0, 3, 0, 0].map(|task| poll(task, Duration::ZERO));
        let (work, pause, wait) = (|| Answer::Work, || Answer::Pause, || Answer::Wait);
        assert_eq!(at_once[..6], [work(), work(), pause(), wait(), wait(), wait()]);
        assert_eq!(at_once[6..], [work(), wait(), work(), pause(), work()]);
        assert!((0..9).all(|_| poll(1, GAP) == Answer::Work), "no pause where there are gaps");
    }

    #[test]
    fn a_task_that_reads_datagrams_goes_on_until_there_are_none() {
        let order = Arc::new(Mutex::new(String::new()));
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        for _ in 0..5 {
            socket.send_to(b"x", socket.local_addr().unwrap()).unwrap();
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (socket, said) = (InSlices.wrap_udp_socket(socket).unwrap(), Arc::clone(&order));
            // As an endpoint that has time for one, and wakes its connection.
            InSlices.spawn(Box::pin(std::future::poll_fn(move |cx| {
                let (mut byte, mut meta) = ([0], [quinn::udp::RecvMeta::default()]);
                if socket.poll_recv(cx, &mut [io::IoSliceMut::new(&mut byte)], &mut meta).is_ready()
                {
                    said.lock().unwrap().push('r');
                    let said = Arc::clone(&said);
                    InSlices.spawn(Box::pin(async move { said.lock().unwrap().push('a') }));
                    cx.waker().wake_by_ref();
                }
                Poll::Pending
            })));
            while order.lock().unwrap().len() < 10 {
                tokio::task::yield_now().await;
            }
        });
        assert_eq!(*order.lock().unwrap(), "rrrrraaaaa");
    }

    #[test]
    fn a_socket_is_served_between_the_tasks_of_a_crowd() {
        let order = Arc::new(Mutex::new(Vec::new()));
        let (far, near) = std::os::unix::net::UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let near = UnixStream::from_std(near).unwrap();
            for number in 0..50 {
                let (order, mut far) = (Arc::clone(&order), far.try_clone().unwrap());
                InSlices.spawn(Box::pin(async move {
                    far.write_all(b"x").unwrap();
                    std::thread::park_timeout(SLICE);
                    order.lock().unwrap().push(number);
                }));
            }
            near.readable().await.unwrap();
            assert!(order.lock().unwrap().len() < 25, "tokio alone polls all of them first");
            while order.lock().unwrap().len() < 50 {
                tokio::task::yield_now().await;
            }
        });
        assert!(order.lock().unwrap().is_sorted());
    }
}
