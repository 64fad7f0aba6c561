//! The shard's task: runs turns while there is work, and yields to other tasks between them.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::time::Sleep;
use verge_runtime::clock::instant;

use super::Driver;
use crate::listener::{self, quic};
use crate::shard::once_more::OnceMore;

/// Turns before the runtime looks after what else the thread does: while sockets become ready as
/// fast as they are read, asking it each time costs more than a turn.
const PASSES_MAX: usize = 16;

/// And for so long, so that a saturated shard accepts clients.
const PASSES_TIME_MAX: Duration = Duration::from_millis(2);

/// For so long at most where that is QUIC. Its clients are neither read nor sent to meanwhile, and a message needs the
/// runtime three times.
const BESIDE_QUIC_MAX: Duration = Duration::from_micros(30);

/// Turns for as long as the shard runs.
pub(in crate::shard) async fn run(driver: Driver) {
    let own = Rc::new(RefCell::new(driver));
    let mut timer: Option<(Instant, Pin<Box<Sleep>>)> = None;
    let once_more = OnceMore::new();
    std::future::poll_fn(|cx| {
        listener::steps::shard_has_turn(cx, own.borrow().is_live);
        // The task of each QUIC connection has the driver too.
        let has_quic = Rc::strong_count(&own) > 1 || quic::runtime::has_tasks();
        let mut until = has_quic.then(|| instant() + BESIDE_QUIC_MAX);
        let began = listener::steps::are_waiting().then(instant);
        loop {
            let mut driver = own.borrow_mut();
            driver.has_written_quic = false;
            let are_several = driver.take_ready(cx);
            for pass in 1.. {
                if driver.hear_backlogged(&once_more) && driver.turn(cx, &own) {
                    return Poll::Ready(());
                }
                let is_part = driver.run_queue(&once_more);
                if driver.serves_both() {
                    if driver.turn(cx, &own) {
                        return Poll::Ready(());
                    }
                    driver.let_others_go();
                }
                let floods_until = driver.floods_until();
                driver.catch_up(&once_more);
                driver.greet(&once_more);
                loop {
                    driver.take_flood(&once_more);
                    driver.hear(&once_more);
                    if driver.turn(cx, &own) {
                        return Poll::Ready(());
                    }
                    driver.let_others_go();
                    if !driver.has_floods() || floods_until.is_none_or(|until| until <= instant()) {
                        break;
                    }
                }
                // Sockets are read between what is sent to those who are behind.
                let has_more = driver.has_more() || driver.has_unwritten();
                // After a single event there is rarely a second, and the runtime waits for it anyway.
                let is_loaded = are_several || pass > 1 || has_more || driver.has_queued();
                let is_ready = is_part || (is_loaded && driver.take_more());
                if !is_ready && !has_more && !driver.has_queued() {
                    break;
                }
                if pass == PASSES_MAX
                    || driver.has_written_quic
                    || *until.get_or_insert_with(|| instant() + PASSES_TIME_MAX) <= instant()
                {
                    driver.has_unasked = true;
                    cx.waker().wake_by_ref();
                    break;
                }
            }
            if let Some(began) = began {
                listener::steps::shard_has_worked(instant() - began);
            }
            let due = driver.next_turn();
            drop(driver);
            match (due, &mut timer) {
                (None, _) => timer = None,
                (Some(due), Some((armed, _))) if *armed == due => {}
                (Some(due), Some((armed, sleep))) => {
                    *armed = due;
                    sleep.as_mut().reset(due.into());
                }
                (Some(due), None) => {
                    timer = Some((due, Box::pin(tokio::time::sleep_until(due.into()))));
                }
            }
            let Some((_, sleep)) = &mut timer else { return Poll::Pending };
            std::task::ready!(sleep.as_mut().poll(cx));
            timer = None;
        }
    })
    .await;
    listener::steps::shard_has_ended();
}
