//! The queue, counts and log of one function at one node. They outlive its versions.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::function::Call;
use crate::queue::Queue;
use crate::sender::Sender;

/// Lines of the log that are kept.
const LOG_LINES_MAX: usize = 200;

/// What a function has counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Count {
    /// Calls that ran.
    Calls,
    /// Of those, the ones that failed.
    Failed,
    /// Calls that did not run: the queue was full, the chain too long or their sender suspended.
    Dropped,
    /// Outputs that its permissions, a validation or a full disk refused, and calls that found the state full.
    Denied,
    /// Outputs of the calls that succeeded.
    Outputs,
}

impl Count {
    /// All counts, with their names in metrics.
    pub const ALL: [(Self, &str); 5] = [
        (Self::Calls, "calls"),
        (Self::Failed, "failed"),
        (Self::Dropped, "dropped"),
        (Self::Denied, "denied"),
        (Self::Outputs, "outputs"),
    ];
}

/// One line of a function's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// Milliseconds since 1970.
    pub at: u64,
    /// Whether it is the cause of a failure or denial, and not the function's own text.
    pub is_error: bool,
    /// The text, without control characters.
    pub text: String,
}

/// What the runner last reported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// Whether the function has an instance.
    pub is_instantiated: bool,
    /// Whether it is suspended for a sender, and has served no other since.
    pub is_suspended: bool,
    /// The size of its key-value state.
    pub state_bytes: usize,
    /// The cause of its last failure or denial.
    pub last_error: Option<String>,
}

/// What shards, the runner and the admin API share of one function.
pub struct Activity {
    queue: Mutex<Queue>,
    wake: Box<dyn Fn() + Send + Sync>,
    counts: [AtomicU64; Count::ALL.len()],
    log: Mutex<VecDeque<LogLine>>,
    pub(crate) status: Mutex<Status>,
}

impl Activity {
    /// `wake` is called when the queue stops being empty.
    #[must_use]
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            queue: Mutex::default(),
            wake: Box::new(wake),
            counts: <_>::default(),
            log: Mutex::default(),
            status: Mutex::default(),
        }
    }

    /// Queues a call. It never waits: a full queue drops and counts this call or another.
    pub fn offer(&self, call: Call) -> bool {
        self.offer_for(&call.client_id.clone(), call)
    }

    /// The same within the share of `sender`: the ClientId or [author](verge_model::ClientKey::author)
    /// whose message or event has led to the call.
    pub fn offer_for(&self, sender: &str, call: Call) -> bool {
        let mut queue = self.queue.lock();
        let (was_empty, (waits, dropped)) =
            (queue.len() == 0, queue.push(Sender::new(sender), call));
        drop(queue);
        self.add(Count::Dropped, dropped);
        if was_empty {
            (self.wake)();
        }
        waits
    }

    pub(crate) fn take(&self) -> Option<(Sender, Call)> {
        self.queue.lock().pop()
    }

    /// Notes the cost of the last call taken.
    pub(crate) fn charge(&self, fuel: u64) {
        self.queue.lock().charge(fuel);
    }

    /// Calls that wait.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.queue.lock().len()
    }

    /// Adds to a count.
    pub fn add(&self, count: Count, more: usize) {
        self.counts[count as usize].fetch_add(more as u64, Ordering::Relaxed);
    }

    /// One of the counts.
    #[must_use]
    pub fn count(&self, count: Count) -> u64 {
        self.counts[count as usize].load(Ordering::Relaxed)
    }

    /// Counts and logs a failure or a denial.
    pub fn note_error(&self, count: Count, cause: &str, at: u64) {
        self.add(count, 1);
        self.status.lock().last_error = Some(cause.to_owned());
        self.append(LogLine { at, is_error: true, text: cause.to_owned() });
    }

    pub(crate) fn append(&self, line: LogLine) {
        let mut log = self.log.lock();
        if log.len() == LOG_LINES_MAX {
            log.pop_front();
        }
        log.push_back(line);
    }

    /// The last lines of the log, oldest first.
    #[must_use]
    pub fn log(&self) -> Vec<LogLine> {
        self.log.lock().iter().cloned().collect()
    }

    /// What the runner last reported.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status.lock().clone()
    }
}

impl Default for Activity {
    fn default() -> Self {
        Self::new(|| {})
    }
}

impl fmt::Debug for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Activity").field("counts", &self.counts).finish_non_exhaustive()
    }
}
