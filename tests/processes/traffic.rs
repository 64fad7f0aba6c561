//! Clients who behave while others do not, and how long their messages take.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use verge_mqtt_proto::QoS;

use crate::client::Client;
use crate::node::Node;
use crate::programs::installed;
use crate::time::{Duration, SOON, now, pause, until};

const MIB: u64 = 1024 * 1024;

/// Most memory a node of these tests may have, if its ceiling is not lower: it begins with some 20 MiB, and thousands of
/// connections at once bring it to 50. A roadside unit has 512.
const RESIDENT_MAX: u64 = 128 * MIB;

/// How often a message of the well-behaved is due. Its latency counts from then.
const EVERY: Duration = Duration::from_millis(1);

/// Their messages before anybody misbehaves, and beside what is done again and again: twenty make a p99.
const CALM: usize = 2_000;

/// A message that is so late may have met a pause of the whole machine.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// How long the host of a virtual machine has not let its processors run: `steal` of proc_stat(5).
fn stolen() -> Duration {
    let stat = std::fs::read_to_string("/proc/stat").expect("Linux has it");
    let ticks = stat.split_whitespace().nth(8).and_then(|ticks| ticks.parse().ok());
    Duration::from_millis(10) * ticks.expect("the first line has it")
}

/// With `VERGE_ABUSE_APART` the node and those who behave have one processor, and those who do not have
/// another, as if they were on a machine of their own.
fn is_apart() -> bool {
    std::env::var_os("VERGE_ABUSE_APART").is_some()
}

/// A shard for each processor.
pub(crate) fn shards() -> [&'static str; 1] {
    [if is_apart() { "node.shards=1" } else { "node.shards=2" }]
}

/// Keeps a process to a processor then, or else this thread and what it starts from now on.
fn keep_to(processor: &str, process: Option<u32>) {
    if !is_apart() {
        return;
    }
    let thread = std::fs::read_link("/proc/thread-self").expect("Linux names a thread");
    let mut taskset = installed("taskset");
    match process {
        Some(id) => taskset.args(["-apc", processor, &id.to_string()]),
        None => taskset.args(["-pc", processor]).args(thread.file_name()),
    };
    assert!(taskset.output().is_ok_and(|it| it.status.success()), "there are two processors");
}

/// A QoS 1 publisher and its subscriber, who go on while others misbehave.
pub(crate) struct Traffic {
    /// Ends with how long each message took; none for one that the host held up.
    thread: Option<JoinHandle<Vec<Option<Duration>>>>,
    count: Arc<AtomicU64>,
    ends: Arc<AtomicBool>,
}

impl Traffic {
    pub(crate) fn at(node: &Node) -> Self {
        keep_to("0", Some(node.pid()));
        keep_to("0", None);
        let (count, ends) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (mut publisher, mut subscriber) = (Client::v5("good-pub"), Client::v5("good-sub"));
        subscriber.connect(node.mqtt);
        subscriber.subscribe("good", QoS::AtLeastOnce);
        publisher.connect(node.mqtt);
        let (counts, until_then) = (Arc::clone(&count), Arc::clone(&ends));
        let thread = std::thread::spawn(move || {
            let (mut due, mut took, mut stolen_before) = (now(), Vec::new(), stolen());
            while !until_then.load(Ordering::Relaxed) {
                pause(due.saturating_duration_since(now()));
                let number = counts.load(Ordering::Relaxed).to_string();
                publisher.publish("good", &number, QoS::AtLeastOnce);
                // Each ends with the one packet that it waits for.
                publisher.step(SOON);
                subscriber.step(SOON);
                publisher.settle();
                assert_eq!(subscriber.next().text(), number, "everything, in order");
                counts.fetch_add(1, Ordering::Relaxed);
                let late = due.elapsed();
                let is_hosts = late > PAUSE_MIN && stolen() - stolen_before > late * 3 / 4;
                took.push((!is_hosts).then_some(late));
                due = if is_hosts { now() } else { due } + EVERY;
                if is_hosts || took.len() % 50 == 0 {
                    stolen_before = stolen();
                }
            }
            took
        });
        keep_to("1", None);
        until("others are served", || count.load(Ordering::Relaxed) >= CALM as u64);
        Self { thread: Some(thread), count, ends }
    }

    /// Messages go on: some that are sent from now on arrive.
    pub(crate) fn goes_on(&self) {
        let before = self.count.load(Ordering::Relaxed);
        until("others are served", || self.count.load(Ordering::Relaxed) >= before + 3);
    }

    /// Does something again and again for as long as it was calm; how often.
    pub(crate) fn beside(&self, mut abuse: impl FnMut()) -> u64 {
        let (end, mut times) = (now() + EVERY * CALM as u32, 0);
        while times == 0 || now() < end {
            abuse();
            times += 1;
        }
        times
    }

    /// Ends it, after a last look at the node.
    pub(crate) fn end(mut self, node: &mut Node, what: &str) {
        self.goes_on();
        self.ends.store(true, Ordering::Relaxed);
        let thread = self.thread.take().expect("it ends once");
        let took = thread.join().expect("the well-behaved got everything");
        let (before, beside) = took.split_at(CALM);
        let p99 = |took: &[Option<Duration>]| {
            let mut took: Vec<_> = took.iter().flatten().copied().collect();
            took.sort_unstable();
            took.get(took.len() * 99 / 100).copied().unwrap_or_default()
        };
        let resident = node.resident_bytes_peak();
        eprintln!(
            "{what}: {} MiB, p99 of others {:.2?} before, {:.2?} beside it: {:.2} times \
             ({} messages, {} pauses of the host left out)",
            resident / MIB,
            p99(before),
            p99(beside),
            p99(beside).div_duration_f64(p99(before)),
            beside.len(),
            took.iter().filter(|took| took.is_none()).count()
        );
        let ceiling = RESIDENT_MAX.min(node.metric("verge_memory_max_bytes", ""));
        assert!(resident < ceiling, "{what}: {} MiB", resident / MIB);
        assert!(node.is_running());
        node.balances();
    }
}
