//! A queue of things that have work, and the task that does it.

use std::collections::VecDeque;
use std::task::Waker;

use parking_lot::Mutex;

#[derive(Debug)]
pub(crate) struct Schedule<T>(Mutex<State<T>>);

#[derive(Debug)]
struct State<T> {
    due: VecDeque<T>,
    /// Set only while the task sleeps.
    sleeper: Option<Waker>,
}

impl<T> Default for Schedule<T> {
    fn default() -> Self {
        Self(Mutex::new(State { due: VecDeque::new(), sleeper: None }))
    }
}

impl<T> Schedule<T> {
    pub(crate) fn push(&self, item: T) {
        let mut state = self.0.lock();
        state.due.push_back(item);
        let sleeper = state.sleeper.take();
        drop(state);
        sleeper.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn pop(&self) -> Option<T> {
        self.0.lock().due.pop_front()
    }

    /// Has the task woken when anything is due, at once if something is.
    pub(crate) fn sleep(&self, waker: &Waker) {
        let mut state = self.0.lock();
        match state.due.is_empty() {
            true => state.sleeper = Some(waker.clone()),
            false => waker.wake_by_ref(),
        }
    }

    /// The task runs, and will look by itself.
    pub(crate) fn resume(&self) {
        self.0.lock().sleeper = None;
    }
}
