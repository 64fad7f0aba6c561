//! Clients who behave while others do not, and how long their messages take.

use std::ops::Range;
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

/// Most of them that are under way at once.
const WINDOW: usize = 32;

/// Their messages before anybody misbehaves, and beside what is done again and again: twenty make a p99.
const CALM: usize = 2_000;

/// A message that is so late may have met a pause of the whole machine.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// How long the host of a virtual machine has not let its processors run: `steal` of proc_stat(5).
fn stolen() -> Duration {
    let stat = std::fs::read_to_string("/proc/stat").expect("Linux has it");
    let ticks = stat.split_whitespace().nth(8).and_then(|ticks| ticks.parse().ok());
    let tick = Duration::from_secs(1) / rustix::param::clock_ticks_per_second() as u32;
    tick * ticks.expect("the first line has it")
}

/// With `VERGE_ABUSE_APART` the node and those who behave have one processor, and those who do not have
/// another, as if they were on a machine of their own.
fn is_apart() -> bool {
    std::env::var_os("VERGE_ABUSE_APART").is_some()
}

/// With `VERGE_ABUSE_UNSTORED` those who behave leave no sessions behind, so that they do not wait for the disk.
fn client(id: &str) -> Client {
    match std::env::var_os("VERGE_ABUSE_UNSTORED") {
        Some(_) => Client::v5(id).with_clean_start(),
        None => Client::v5(id),
    }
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

/// Sends messages as they are due, until it `ends`. Those that became due while earlier ones were under way go together.
fn exchange(
    mut pass: impl FnMut(Range<usize>),
    count: &AtomicU64,
    ends: &AtomicBool,
) -> Vec<Option<Duration>> {
    let (mut due, mut took, mut stolen_before) = (now(), Vec::new(), (0, stolen()));
    while !ends.load(Ordering::Relaxed) {
        pause(due.saturating_duration_since(now()));
        let together = WINDOW.min(1 + due.elapsed().div_duration_f64(EVERY) as usize);
        pass(took.len()..took.len() + together);
        let late = due.elapsed();
        let is_hosts = late > PAUSE_MIN && stolen() - stolen_before.1 > late * 3 / 4;
        took.extend((0..together as u32).map(|later| (!is_hosts).then_some(late - EVERY * later)));
        count.store(took.len() as u64, Ordering::Relaxed);
        due = if is_hosts { now() } else { due + EVERY * together as u32 };
        if is_hosts || took.len() >= stolen_before.0 + 50 {
            stolen_before = (took.len(), stolen());
        }
    }
    took
}

/// Reads until a client has something, and not a moment longer.
pub(crate) fn at_once<T>(client: &mut Client, has: impl Fn(&mut Client) -> Option<T>) -> T {
    let deadline = now() + SOON;
    loop {
        if let Some(it) = has(client) {
            return it;
        }
        assert!(client.is_connected() && now() < deadline, "{} is served", client.id());
        client.step(SOON);
    }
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
        let (mut publisher, mut subscriber) = (client("good-pub"), client("good-sub"));
        subscriber.connect(node.mqtt);
        subscriber.subscribe("good", QoS::AtLeastOnce);
        publisher.connect(node.mqtt);
        Self::by(node, move |numbers| {
            for number in numbers.clone() {
                publisher.publish("good", &number.to_string(), QoS::AtLeastOnce);
            }
            at_once(&mut publisher, |it| (it.unacknowledged() == 0).then_some(()));
            for number in numbers {
                let message = at_once(&mut subscriber, Client::take);
                assert_eq!(message.text(), number.to_string(), "everything, in order");
            }
        })
    }

    /// Other clients: `pass` sends the messages with these numbers, and waits until they have arrived.
    pub(crate) fn by(node: &Node, pass: impl FnMut(Range<usize>) + Send + 'static) -> Self {
        keep_to("0", Some(node.pid()));
        keep_to("0", None);
        let (count, ends) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (counts, until_then) = (Arc::clone(&count), Arc::clone(&ends));
        let thread = std::thread::spawn(move || exchange(pass, &counts, &until_then));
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
