//! One process of a mesh: started, asked, killed, restarted.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, OpenOptions};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::local_keys;
use crate::programs::{self, output_of};
use crate::site::without_settings;
use crate::time::{eventually, until};

/// Metrics whose samples appear with their first event, peer or row. Some test requires each.
const SPARSE_METRICS: &[&str] = &[
    "lake_files",
    "verge_authentications_failed_total",
    "verge_connections_closed_total",
    "verge_connections_refused_total",
    "verge_custody_messages",
    "verge_ledger_dropped_debts_total",
    "verge_link_up",
    "verge_mesh_copies_whole",
    "verge_mesh_member_up",
    "verge_mesh_route_lag_operations",
    "verge_outbox_dropped_rows_total",
    "verge_outbox_rows",
    "verge_streams_reset_total",
    "verge_subscriptions_refused_total",
];

/// Lines of a log that are shown when a test fails.
const TAIL_LINES: usize = 25;

/// Longest wait for one answer of an admin API.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// A process, or the place of one.
pub(crate) struct Node {
    pub(crate) name: String,
    /// Where clients connect.
    pub(crate) mqtt: SocketAddr,
    /// Where other nodes link, if it is in a mesh.
    pub(crate) mesh: Option<SocketAddr>,
    /// Its admin API.
    pub(crate) admin: SocketAddr,
    program: PathBuf,
    args: Vec<String>,
    dir: PathBuf,
    home: PathBuf,
    env: Vec<(String, OsString)>,
    /// A hard limit of its own.
    pub(crate) open_files_max: Option<usize>,
    /// That of its admin key, unless it makes its own.
    pub(crate) key_file: Option<PathBuf>,
    child: Option<Child>,
    /// Its `ready` lines before it was started last.
    lives: usize,
}

impl Node {
    pub(crate) fn new(
        program: PathBuf,
        name: &str,
        dir: &Path,
        admin: SocketAddr,
        mqtt: SocketAddr,
    ) -> Self {
        Self {
            name: name.to_owned(),
            mqtt,
            mesh: None,
            admin,
            program,
            args: Vec::new(),
            dir: dir.to_owned(),
            home: dir.join("home"),
            env: Vec::new(),
            open_files_max: None,
            key_file: None,
            child: None,
            lives: 0,
        }
    }

    pub(crate) fn args<const N: usize>(&mut self, args: [&str; N]) {
        self.args.extend(args.map(str::to_owned));
    }

    /// As [`args`](Self::args), for any number.
    pub(crate) fn more_args(&mut self, args: &[String]) {
        self.args.extend_from_slice(args);
    }

    /// Gives an option another value, from the next start on.
    pub(crate) fn replace_option(&mut self, option: &str, value: &str) {
        let place = self.args.iter().position(|arg| arg == option).expect("the option is given");
        value.clone_into(&mut self.args[place + 1]);
    }

    /// With more listeners beside its own, each given as the keys of a TOML table.
    pub(crate) fn with_listeners(mut self, listeners: &[String]) -> Self {
        let place = self.args.iter().position(|arg| arg == "--listen").expect("it has a listener");
        let all =
            format!("listeners=[{{url='tcp://{}'}}, {{{}}}]", self.mqtt, listeners.join("}, {"));
        self.args.splice(place..place + 2, ["--set".into(), all]);
        self
    }

    /// Settings, each `section.key=VALUE`.
    pub(crate) fn with<const N: usize>(mut self, settings: [&str; N]) -> Self {
        for setting in settings {
            self.args(["--set", setting]);
        }
        self
    }

    /// With a variable of the environment.
    pub(crate) fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.env.push((name.to_owned(), value.as_ref().to_owned()));
        self
    }

    /// With the program of that name in another directory.
    pub(crate) fn built_in(mut self, dir: &Path) -> Self {
        self.program = dir.join(self.program.file_name().expect("a program has a name"));
        self
    }

    /// Another home, and so another development authority.
    pub(crate) fn at_home(mut self, home: PathBuf) -> Self {
        fs::create_dir_all(&home).expect("a directory can be made");
        self.home = home;
        self
    }

    /// Started, and serving.
    pub(crate) fn started(mut self) -> Self {
        self.start();
        self
    }

    /// Starts the process and waits until it serves: its `ready` line, and its `/readyz`.
    pub(crate) fn start(&mut self) {
        self.spawn();
        self.is_ready();
    }

    /// Waits until the process that was spawned serves.
    pub(crate) fn is_ready(&mut self) {
        let lives = self.lives;
        until("the node is ready", || {
            let child = self.child.as_mut().expect("it was just started");
            if let Some(status) = child.try_wait().expect("a child can be waited for") {
                panic!("{} ended at start with {status}:\n{}", self.name, self.log());
            }
            self.ready_lines().len() > lives && self.status("/readyz") == Some(200)
        });
    }

    /// Starts the process.
    pub(crate) fn spawn(&mut self) {
        assert!(self.child.is_none(), "{} runs", self.name);
        self.lives = self.ready_lines().len();
        local_keys::register(
            self.admin.to_string(),
            self.key_file.clone().unwrap_or_else(|| self.data_dir().join("admin.secret")),
        );
        // Few open files, as from any shell: a node takes what it needs.
        let mut command = Command::new("/bin/sh");
        let limit = self.open_files_max.map_or("-S -n 256".into(), |max| format!("-n {max}"));
        command.args(["-c", &format!(r#"ulimit {limit}; exec "$0" "$@""#)]);
        command.arg(&self.program).args(&self.args).current_dir(&self.dir);
        without_settings(&mut command);
        command.env("HOME", &self.home).stdin(Stdio::null());
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command.stdout(append(&self.out_path())).stderr(append(&self.log_path()));
        self.child = Some(command.spawn().expect("a shell can be started"));
    }

    /// That of its options, or else the one that `verge init` puts beside its configuration.
    pub(crate) fn data_dir(&self) -> PathBuf {
        let option = |name| {
            self.args.iter().skip_while(|arg| *arg != name).nth(1).map(|path| self.dir.join(path))
        };
        option("--data-dir")
            .or_else(|| Some(option("--config")?.with_file_name("data")))
            .unwrap_or_else(|| self.dir.join("verge-data"))
    }

    /// Starts a process that ends by itself.
    pub(crate) fn run_to_its_end(&mut self) -> ExitStatus {
        self.spawn();
        self.wait_for_its_end()
    }

    pub(crate) fn wait_for_its_end(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("a node that was started");
        eventually("the node ends", || child.try_wait().expect("a child can be waited for"))
    }

    /// Ends the process at once; what it has written stays.
    pub(crate) fn kill(&mut self) {
        let mut child = self.child.take().expect("a node that runs");
        assert_eq!(child.try_wait().ok(), Some(None), "{} ended:\n{}", self.name, self.log());
        child.kill().expect("a child can be killed");
        child.wait().expect("a child can be waited for");
    }

    /// Asks the process to end, and waits until it has.
    pub(crate) fn terminate(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("a node that runs");
        let kill = format!("kill -TERM {}", child.id());
        output_of(Command::new("/bin/sh").args(["-c", &kill]));
        eventually("the node ends", || child.try_wait().expect("a child can be waited for"))
    }

    /// Asks the process to read its configuration again, as a service manager does.
    pub(crate) fn hang_up(&self) {
        self.signal("HUP");
    }

    /// Sends the process a signal.
    pub(crate) fn signal(&self, name: &str) {
        let child = self.child.as_ref().expect("a node that runs");
        let kill = format!("kill -{name} {}", child.id());
        output_of(Command::new("/bin/sh").args(["-c", &kill]));
        if name == "STOP" {
            // On a busy machine the other threads go on until one has taken the signal.
            let status = || std::fs::read_to_string(format!("/proc/{}/status", child.id()));
            until("it has stopped", || status().is_ok_and(|it| it.contains("State:\tT")));
        }
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// The number of its process.
    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().expect("a node that runs").id()
    }

    /// The most memory of the machine's that the process ever had.
    pub(crate) fn resident_bytes_peak(&self) -> u64 {
        let id = self.pid();
        let status = fs::read_to_string(format!("/proc/{id}/status")).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let size = line.expect("it has memory").trim().trim_end_matches(" kB");
        size.parse::<u64>().expect("a number") * 1024
    }

    /// What the kernel holds for its clients over TCP: not sent yet, or not acknowledged.
    pub(crate) fn socket_bytes(&self) -> u64 {
        let table = fs::read_to_string(format!("/proc/{}/net/tcp", self.pid())).expect("it runs");
        let port = format!(":{:04X}", self.mqtt.port());
        let held = |line: &str| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let (bytes, _) = fields[4].split_once(':').filter(|_| fields[1].ends_with(&port))?;
            Some(u64::from_str_radix(bytes, 16).expect("a number"))
        };
        table.lines().filter_map(held).sum()
    }

    /// How often its threads have gone to sleep.
    pub(crate) fn wake_ups(&self) -> u64 {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid())).expect("it runs");
        let of_thread = |thread: fs::DirEntry| {
            let status = fs::read_to_string(thread.path().join("status")).ok()?;
            let count =
                status.lines().find_map(|it| it.strip_prefix("voluntary_ctxt_switches:"))?;
            count.trim().parse::<u64>().ok()
        };
        threads.flatten().filter_map(of_thread).sum()
    }

    /// Clock ticks for which it has run.
    pub(crate) fn ticks(&self) -> u64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid())).expect("it runs");
        let fields = stat.rsplit(") ").next().expect("its name ends").split(' ');
        fields.skip(11).take(2).map(|ticks| ticks.parse::<u64>().expect("utime and stime")).sum()
    }

    pub(crate) fn mesh_addr(&self) -> SocketAddr {
        self.mesh.expect("a node of a mesh")
    }

    /// `GET`, which must succeed.
    pub(crate) fn get(&self, path: &str) -> Value {
        let mut answer = agent().get(self.url(path)).call().expect("the admin API answers");
        assert_eq!(answer.status().as_u16(), 200, "{path}");
        answer.body_mut().read_json().expect("the admin API answers with JSON")
    }

    /// The answer to a POST, which must succeed.
    pub(crate) fn post(&self, path: &str, body: &Value) -> Value {
        let mut answer = agent()
            .post(format!("http://{}{path}", self.admin))
            .send_json(body)
            .expect("the API answers");
        let body: Value = answer.body_mut().read_json().expect("the answer is JSON");
        assert!(answer.status().is_success(), "{path}: {body}");
        body
    }

    /// The entries of a list.
    pub(crate) fn list(&self, what: &str) -> Vec<Value> {
        let page = self.get(&format!("/api/v1/{what}?limit=1000"));
        page["items"].as_array().expect("a list has items").clone()
    }

    /// The status of an answer, if there is one.
    pub(crate) fn status(&self, path: &str) -> Option<u16> {
        agent().get(self.url(path)).call().ok().map(|answer| answer.status().as_u16())
    }

    /// The status and text of an answer.
    pub(crate) fn answer(&self, path: &str) -> (u16, String) {
        let mut answer = agent().get(self.url(path)).call().expect("the admin API answers");
        let text = answer.body_mut().read_to_string().expect("answers are text");
        (answer.status().as_u16(), text)
    }

    /// Started as [`start`](Self::start) does, but it must not serve: the line it says.
    pub(crate) fn refuses_to_start(&self) -> String {
        let mut command = Command::new(&self.program);
        command.args(&self.args).current_dir(&self.dir);
        without_settings(&mut command);
        command.env("HOME", &self.home);
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        programs::refusal_of(&mut command, 2)
    }

    /// The status of a request with this body.
    pub(crate) fn send(&self, method: &str, path: &str, body: &Value) -> u16 {
        let url = self.url(path);
        let answer = match method {
            "DELETE" => agent().delete(url).call(),
            "PUT" => agent().put(url).send_json(body),
            _ => agent().post(url).send_json(body),
        };
        answer.expect("the admin API answers").status().as_u16()
    }

    /// The sum of all samples of a metric whose labels contain `label`.
    ///
    /// Waits for a sample, because many come from snapshots, and fails if none appears.
    /// Only [`SPARSE_METRICS`] read as 0 without one.
    #[track_caller]
    pub(crate) fn metric(&self, name: &str, label: &str) -> u64 {
        let otherwise = SPARSE_METRICS.contains(&name).then_some(0);
        let what = format!("{} has a sample {name}{{{label}}}", self.name);
        eventually(&what, || self.sum_of_samples(name, label).or(otherwise))
    }

    fn sum_of_samples(&self, name: &str, label: &str) -> Option<u64> {
        let mut answer = agent().get(self.url("/metrics")).call().expect("there are metrics");
        let text = answer.body_mut().read_to_string().expect("metrics are text");
        let samples = text.lines().filter_map(|line| {
            let (sample, value) = line.rsplit_once(' ')?;
            let (of, labels) = sample.split_once('{').unwrap_or((sample, ""));
            (of == name && labels.contains(label)).then(|| value.parse::<f64>().expect("a number"))
        });
        samples.reduce(|sum, value| sum + value).map(|sum| sum as u64)
    }

    /// Connections closed for a reason.
    #[track_caller]
    pub(crate) fn closed_for(&self, reason: &str) -> u64 {
        self.metric("verge_connections_closed_total", &format!("reason=\"{reason}\""))
    }

    /// Waits until the books balance; while messages are under way they are read in two glances.
    pub(crate) fn balances(&self) {
        let mut last = Value::Null;
        for _ in 0..400 {
            last = self.get("/api/v1/ledger");
            if last["balance"] == 0 {
                return;
            }
            crate::time::pause(crate::time::millis(25));
        }
        panic!("the books of {} do not balance: {last}", self.name);
    }

    /// What `verge ctl` prints about this node.
    pub(crate) fn ctl<const N: usize>(&self, args: [&str; N]) -> String {
        let admin = self.admin.to_string();
        let mut command = Command::new(programs::verge());
        output_of(command.args(["ctl", "--admin", &admin]).args(args))
    }

    /// What `verge ctl` says about this node when it refuses.
    pub(crate) fn ctl_refuses<const N: usize>(&self, args: [&str; N]) -> String {
        let admin = self.admin.to_string();
        let mut command = Command::new(programs::verge());
        programs::refusal_of(command.args(["ctl", "--admin", &admin]).args(args), 1)
    }

    /// What it has written to standard error, in all its lives.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Its `ready` lines, one for each life that got so far.
    pub(crate) fn ready_lines(&self) -> Vec<String> {
        let text = fs::read_to_string(self.out_path()).unwrap_or_default();
        let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
        whole.lines().filter(|line| line.starts_with("ready ")).map(str::to_owned).collect()
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.admin)
    }

    fn out_path(&self) -> PathBuf {
        self.dir.join(format!("{}.out", self.name))
    }

    fn log_path(&self) -> PathBuf {
        self.dir.join(format!("{}.log", self.name))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // It may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
        }
        let log = self.log();
        if let Some(dir) = std::env::var_os("VERGE_TEST_LOGS") {
            let to = PathBuf::from(dir).join(format!("{}.log", self.name));
            fs::write(&to, &log).expect("VERGE_TEST_LOGS is a directory");
        }
        if std::thread::panicking() {
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
            eprintln!("the end of the log of {}:\n{tail}\n", self.name);
        } else {
            assert!(!log.contains("panicked at"), "{} panicked:\n{log}", self.name);
        }
    }
}

/// Waits until every node has links to every other.
pub(crate) fn linked(nodes: &[&Node]) {
    for node in nodes {
        until(&format!("{} has its links", node.name), || {
            let members = node.list("members");
            let others = nodes.iter().filter(|other| other.name != node.name);
            others.into_iter().all(|other| {
                members.iter().any(|member| {
                    member["node_id"] == other.name.as_str()
                        && member["linked"] == true
                        && member["state"] == "alive"
                })
            })
        });
    }
}

/// Waits until `node` knows that `other` wants `filter`.
pub(crate) fn routed(node: &Node, filter: &str, other: &Node) {
    until(&format!("{} knows that {} wants {filter}", node.name, other.name), || {
        let routes = node.list("routes");
        routes.iter().any(|route| route["filter"] == filter && route["node"] == other.name.as_str())
    });
}

pub(crate) fn agent() -> ureq::Agent {
    let config = ureq::Agent::config_builder()
        .timeout_global(Some(ANSWER_WITHIN))
        .http_status_as_error(false)
        .proxy(None)
        .middleware(local_keys::present)
        // Unoptimised, clearing the default buffers costs more than a request.
        .input_buffer_size(8_192)
        .output_buffer_size(8_192)
        .build();
    config.into()
}

fn append(path: &Path) -> File {
    OpenOptions::new().create(true).append(true).open(path).expect("a log can be written")
}
