//! Writes the results page: the machine, the method, the tables, and where Verge loses.

use std::fmt::Write;
use std::fs;
use std::process::Command;

use super::Results;
use crate::bench::peers::Peer;

/// What stands above every table.
const METHOD: &str = "\
Every broker does the same work, freshly started for each piece of it; figures are medians over the rounds.
For exchanges and for the work named `connect` all brokers run at once and take turns of 0.15 s, since the speed of a shared \
machine changes from second to second; a figure is that of all turns of a round together. Other work is done by one after the other.
A turn is done again, three times at most, if the host of a virtual machine took more than 6 % of its time.
One generator thread makes all clients, checks every byte of every delivery, and counts what is lost, doubled, \
reordered or changed (`faults`).
Throughput is a closed loop: a message leaves its publisher's window when it is acknowledged *and* has reached \
everyone, so queueing or dropping wins nothing.
Latency is an open loop: messages are due at even times whatever the broker does, and latency counts from when a \
message was due. The same rate is 30,000 deliveries a second for everyone (64 MB/s of large ones). Half rate is half of \
the broker's own maximum, so that it is another load for each, and is not compared.
CPU is user and system time of the broker's process.
Work named `tls`, `ws` or `quic` goes over that, with those brokers that have it; QUIC on one stream, and from a socket for each client.
Pairs are 50, and 10 in the work named `few`; fan-in and groups have 100 publishers, fan-out has 100 subscribers. At half rate latency grows with their number, since the generator's thread goes round all their sockets: read it beside that of `null`.
`null` is the limit: one thread that reads, acknowledges and forwards the bytes that came, and does nothing else.
Persistence, logs and limits of the others are off or out of the way; Verge runs with its defaults (what outlives \
a connection is on disk) and raised limits.
In the work named `durable`, `drain-live`, `trickle`, `fan-offline` and `restart` Verge keeps the promise that is named, `synced` where \
none is; Mosquitto's persistence is on above `memory`, which writes a copy of everything at its end and every half hour, \
so that what it acknowledged since is lost with its process; rmqttd has its session storage; rumqttd keeps a log in memory.
At QoS 0, and where the generator's thread was the limit or waited for a core, what did not fit between broker and subscriber is lost, \
which is a remark and no fault.
In the work named `hop` subscribers are at one broker and publishers at another: two nodes of a mesh, or two brokers with a \
bridge. CPU is that of both; `at one broker` is the same exchange within one of them.
In the work named `backhaul` 100 vehicles at a unit and a back end at its server exchange 200 messages of 200 random bytes a second, \
over a mesh link or a bridge with TLS; its bytes are those of IP packets in both directions.
In the work named `roam` clients with sessions leave one node of a mesh and come to another, a thousand a second, with three messages of QoS 2 \
waiting for each; a session that is not there, and a message that is lost or doubled, is a fault. No other broker here takes a session along.
`bytes written` are those that the process caused to be written to disk.
Generator and broker share the machine: where a note says that the generator's thread was the limit or that \
threads waited for a core, a rate is a lower bound, and CPU per message is the figure to read.
";

const PLOT: &str = "![latency against offered rate](benchmarks.svg)\n";

/// What a run writes beside its results.
pub(crate) struct Page {
    command: String,
    pub(crate) machine: Vec<(String, String)>,
    /// What the page had before, if that was measured on such a machine.
    earlier: Results,
    had_plot: bool,
}

impl Page {
    /// For a run that begins now, and a page that has this text so far.
    pub(crate) fn new(before: &str, peers: &[Peer], command: String) -> Self {
        let machine = machine(peers);
        let said = |name: &str| {
            before
                .lines()
                .find_map(|line| line.strip_prefix("- ")?.strip_prefix(name)?.strip_prefix(": "))
        };
        let is_alike = machine.first().is_some_and(|(name, cpu)| said(name) == Some(cpu));
        let when = [said("date"), said("commit")].into_iter().flatten().collect::<Vec<_>>();
        let kept = if is_alike { before } else { "" };
        let earlier = Results::of_page(kept, &when.join(", commit "));
        Self { command, machine, earlier, had_plot: kept.contains(PLOT) }
    }

    /// The whole page.
    pub(crate) fn text(&self, results: &Results) -> String {
        let has_plot = self.had_plot || !results.curves.is_empty();
        page(&self.earlier.clone().updated(results), self, has_plot)
    }
}

fn page(results: &Results, Page { command, machine, .. }: &Page, has_plot: bool) -> String {
    let mut text = String::from("# Benchmarks\n\n");
    let _ =
        writeln!(text, "Written by `{command}`. A run replaces the tables of what it measures.\n");
    text += "## Machine\n\n";
    for (name, value) in machine {
        let _ = writeln!(text, "- {name}: {value}");
    }
    let _ = writeln!(text, "\n## How\n\n{METHOD}");
    text += "## Where Verge loses\n\n";
    let (losses, compared) = (results.losses(), results.comparisons());
    let _ = writeln!(
        text,
        "Another broker is more than 5 % better in {} of {compared} comparisons.\n",
        losses.len()
    );
    for loss in losses {
        let _ = writeln!(text, "- {loss}");
    }
    if has_plot {
        text += "\n## Latency against offered rate\n\n";
        text += PLOT;
    }
    let _ = write!(text, "\n## Tables\n\n{}", results.tables());
    text.truncate(text.trim_end().len());
    text.push('\n');
    text
}

/// The machine, by what it says of itself.
fn machine(peers: &[Peer]) -> Vec<(String, String)> {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let after = |text: &str, name: &str| {
        let line = text.lines().find(|line| line.starts_with(name)).unwrap_or_default();
        line.split_once(':').map_or("", |(_, value)| value).trim().to_owned()
    };
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let cpu = after(&read("/proc/cpuinfo"), "model name");
    let memory = after(&read("/proc/meminfo"), "MemTotal");
    let kernel = read("/proc/sys/kernel/osrelease");
    let said = |program: &str, args: &[&str]| {
        let output = Command::new(program).args(args).output().ok()?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let mut facts = vec![
        ("CPU".to_owned(), format!("{cpu}, {cores} cores for all of it")),
        ("memory".to_owned(), memory),
        ("kernel".to_owned(), kernel.trim().to_owned()),
        ("date".to_owned(), said("date", &["-u", "+%F"]).unwrap_or_default()),
        ("load before".to_owned(), read("/proc/loadavg").trim().to_owned()),
    ];
    let commit = said("git", &["rev-parse", "--short", "HEAD"]).filter(|text| !text.is_empty());
    if let Some(commit) = commit {
        facts.push(("commit".to_owned(), commit));
    }
    facts.extend(peers.iter().map(|peer| (peer.name().to_owned(), peer.version())));
    facts
}
