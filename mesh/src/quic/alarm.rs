//! A timer of the kernel. The runtime's wakes its thread once more for each earlier deadline, and in vain for
//! each that has moved later, and nearly every packet moves one.

use std::io;
use std::os::fd::OwnedFd;
use std::task::{Context, Poll};
use std::time::Instant;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::clock::instant;

pub(super) struct Alarm {
    timer: AsyncFd<OwnedFd>,
    armed: Option<Instant>,
}

impl Alarm {
    pub(super) fn new() -> io::Result<Self> {
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
        #[expect(deprecated, reason = "its successor is unsafe, for sources that are no `OwnedFd`")]
        let timer = AsyncFd::with_interest(timer, Interest::READABLE)?;
        Ok(Self { timer, armed: None })
    }

    /// Has the task woken at `deadline`, and at no earlier one.
    pub(super) fn wake_at(&mut self, deadline: Instant, cx: &mut Context<'_>) {
        // Each expiry is an edge, so the descriptor need not be read.
        while let Poll::Ready(Ok(mut expired)) = self.timer.poll_read_ready(cx) {
            expired.clear_ready();
            self.armed = None;
        }
        if self.armed == Some(deadline) {
            return;
        }
        let wait = deadline.saturating_duration_since(instant());
        let secs = i32::try_from(wait.as_secs()).unwrap_or(i32::MAX);
        let once = Itimerspec {
            it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: Timespec { tv_sec: secs.into(), tv_nsec: wait.subsec_nanos().into() },
        };
        // A time of zero would disarm it.
        if wait.is_zero()
            || timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once).is_err()
        {
            return cx.waker().wake_by_ref();
        }
        self.armed = Some(deadline);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn it_wakes_for_each_deadline_however_the_last_one_stood() {
        let mut alarm = Alarm::new().unwrap();
        for (before, millis) in [(3_600_000, 5), (1, 20), (0, 1), (1, 0)] {
            let [before, deadline] =
                [before, millis].map(|ms| instant() + Duration::from_millis(ms));
            poll_fn(|cx| {
                alarm.wake_at(before, cx);
                Poll::Ready(())
            })
            .await;
            let woken = poll_fn(|cx| {
                alarm.wake_at(deadline, cx);
                if deadline <= instant() { Poll::Ready(()) } else { Poll::Pending }
            });
            // The time limit must not be what wakes it.
            tokio::select! {
                biased;
                () = tokio::time::sleep(Duration::from_secs(60)) => panic!("it did not wake"),
                () = woken => {}
            }
        }
    }
}
