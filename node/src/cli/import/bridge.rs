//! Maps a Mosquitto `connection` to entries of `[[bridges]]` and `[[rules]]`.
//!
//! Outgoing topics become rules, one for each run of topics with the same prefixes.

use toml::{Table, toml};
use verge_access::readable::filters::overlap;

use super::file::Line;
use super::report::Report;

/// Most characters that a name keeps, so that a number still fits behind it.
const NAME_CHARS_MAX: usize = 32;

/// The `bridge_capath` that means what a bridge trusts without `ca_file`.
const SYSTEM_AUTHORITIES: &str = "/etc/ssl/certs";

pub(super) struct Bridge {
    line: Line,
    name: String,
    address: Option<String>,
    has_tls: bool,
    keys: Table,
    topics: Vec<Topic>,
}

/// `topic PATTERN [DIRECTION [QOS [LOCAL-PREFIX REMOTE-PREFIX]]]`
struct Topic {
    line: Line,
    pattern: String,
    goes_out: bool,
    comes_in: bool,
    local: String,
    remote: String,
}

impl Bridge {
    /// `place` keeps names apart that differ only in characters that a name cannot have.
    pub(super) fn new(line: &Line, place: usize) -> Self {
        let plain = |ch: char| {
            if ch.is_ascii_alphanumeric() || ch == '-' { ch.to_ascii_lowercase() } else { '_' }
        };
        let name: String = line.word().chars().take(NAME_CHARS_MAX).map(plain).collect();
        let is_kept = name == line.word() && name.starts_with(|ch: char| ch.is_ascii_lowercase());
        let name = if is_kept { name } else { format!("b{}_{name}", place + 1) };
        // Mosquitto's bridges speak 3.1.1 by default.
        Self {
            line: line.clone(),
            name,
            address: None,
            has_tls: false,
            keys: toml! { mqtt5 = false },
            topics: Vec::new(),
        }
    }

    /// Takes an option of this bridge. False if it is none.
    pub(super) fn take(&mut self, line: &Line, report: &mut Report) -> Result<bool, String> {
        let mut set = |key: &str, value: toml::Value| drop(self.keys.insert(key.to_owned(), value));
        match line.key.as_str() {
            "address" | "addresses" => {
                self.address = Some(line.word().to_owned());
                if line.word() != line.value {
                    report.note(line, "only the first address is carried over");
                }
            }
            "remote_username" | "username" => set("username", line.value.as_str().into()),
            "remote_password" | "password" => {
                let variable =
                    format!("BRIDGE_{}_PASSWORD", self.name.to_uppercase().replace('-', "_"));
                report.note(
                    line,
                    &format!("not written here: put it in the environment variable {variable}"),
                );
                set("secret_env", variable.into());
            }
            "remote_clientid" | "clientid" => set("client_id", line.value.as_str().into()),
            "bridge_protocol_version" => set("mqtt5", (line.word() == "mqttv50").into()),
            "bridge_cafile" => set("ca_file", line.value.as_str().into()),
            "bridge_certfile" => set("cert", line.value.as_str().into()),
            "bridge_keyfile" => set("key", line.value.as_str().into()),
            "bridge_capath" if line.value.trim_end_matches('/') == SYSTEM_AUTHORITIES => {}
            "bridge_capath" => report.refuse(line, "join its certificates into one bridge_cafile"),
            "bridge_tls_use_os_certs" => self.has_tls |= line.flag()?,
            "bridge_tls_version" if line.word() != "tlsv1.3" => {}
            "bridge_require_ocsp" if !line.flag()? => {}
            "bridge_outgoing_retain" if line.flag()? => {}
            "bridge_outgoing_retain" => set("retain", "false".into()),
            "topic" => {
                self.topics.push(Topic::parse(line)?);
                if words(&line.value).get(2).is_some_and(|qos| qos == "2") {
                    report.note(line, "a bridge uses QoS 1");
                }
            }
            _ => return Ok(false),
        }
        self.has_tls |= matches!(line.key.as_str(), "bridge_cafile" | "bridge_capath");
        Ok(true)
    }

    pub(super) fn finish(
        mut self,
        bridges: &mut Vec<Table>,
        rules: &mut Vec<Table>,
        report: &mut Report,
    ) {
        let Some(address) = &self.address else {
            return report.left_out(&self.line, "it has no address");
        };
        let has_port =
            address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let (scheme, port) =
            (if self.has_tls { "tls" } else { "tcp" }, if has_port { "" } else { ":1883" });
        self.keys.insert("url".into(), format!("{scheme}://{address}{port}").into());
        let incoming: Vec<&Topic> = self.topics.iter().filter(|it| it.comes_in).collect();
        let filters = incoming.iter().map(|it| it.filter(&it.remote));
        self.keys.insert("subscribe".into(), filters.collect::<Vec<_>>().into());
        // Mosquitto applies the first topic that matches and has a prefix.
        let remap = incoming.iter().filter(|it| it.has_prefix()).map(|it| {
            let (filter, remote, local) =
                (it.filter(&it.remote), it.remote.as_str(), it.local.as_str());
            toml! {
                filter = filter
                remote = remote
                local = local
            }
        });
        let remap: Vec<Table> = remap.collect();
        if !remap.is_empty() {
            self.keys.insert("remap".into(), remap.into());
        }
        self.keys.insert("name".into(), self.name.as_str().into());
        let mut outgoing: Vec<&Topic> = self.topics.iter().filter(|it| it.goes_out).collect();
        outgoing.sort_by_key(|it| !it.has_prefix());
        let mut done = 0;
        for (place, run) in
            outgoing.chunk_by(|a, b| (&a.local, &a.remote) == (&b.local, &b.remote)).enumerate()
        {
            rules.push(rule((&self.name, place), run, &outgoing[..done]));
            done += run.len();
        }
        for topic in self.topics.iter().filter(|it| it.filter(&it.local).starts_with("$SYS/")) {
            if topic.comes_in {
                report.refuse(&topic.line, "a bridge cannot publish to $SYS/: give a local prefix");
            } else {
                report.note(&topic.line, "rules do not see $SYS/ topics, so it sends nothing");
            }
        }
        bridges.push(self.keys);
    }
}

/// The rule that sends these topics, which have the same prefixes, but for what `earlier` ones send.
fn rule((bridge, place): (&str, usize), topics: &[&Topic], earlier: &[&Topic]) -> Table {
    let quoted = |text: &str| format!("'{}'", text.replace('\'', "''"));
    let Topic { local, remote, .. } = topics[0];
    let filters: Vec<String> = topics.iter().map(|it| it.filter(local)).collect();
    let mut topic = "topic".to_owned();
    if !local.is_empty() {
        topic = format!("rm_prefix({topic}, {})", quoted(local));
    }
    if !remote.is_empty() {
        topic = format!("concat({}, {topic})", quoted(remote));
    }
    let taken = earlier.iter().map(|it| it.filter(&it.local));
    let taken = taken.filter(|it| filters.iter().any(|filter| overlap(it, filter)));
    let others: Vec<String> = taken.map(|it| format!("NOT (source =~ {})", quoted(&it))).collect();
    let from = filters.iter().map(|it| quoted(it)).collect::<Vec<_>>().join(", ");
    let fields = format!("{topic} AS topic, payload, flags, pub_props");
    let sql = if others.is_empty() {
        format!("SELECT {fields} FROM {from}")
    } else {
        format!("SELECT topic AS source, {fields} FROM {from} WHERE {}", others.join(" AND "))
    };
    let id = if place == 0 { format!("to_{bridge}") } else { format!("to_{bridge}_{}", place + 1) };
    toml! {
        id = id
        sql = sql
        actions = [{ type = "bridge", name = bridge }]
    }
}

impl Topic {
    fn has_prefix(&self) -> bool {
        !(self.local.is_empty() && self.remote.is_empty())
    }

    fn filter(&self, prefix: &str) -> String {
        format!("{prefix}{}", self.pattern)
    }

    fn parse(line: &Line) -> Result<Self, String> {
        let words = words(&line.value);
        let word = |place: usize| words.get(place).cloned().unwrap_or_default();
        let (goes_out, comes_in) = match word(1).to_ascii_lowercase().as_str() {
            _ if words.is_empty() => return Err(line.remark("expected a pattern")),
            "out" | "" => (true, false),
            "in" => (false, true),
            "both" => (true, true),
            _ => return Err(line.remark("expected the direction in, out or both")),
        };
        // A comment may follow.
        let prefix = |place| {
            Some(word(place))
                .filter(|it| !it.starts_with('#') && !word(3).starts_with('#'))
                .unwrap_or_default()
        };
        Ok(Self {
            line: line.clone(),
            pattern: word(0),
            goes_out,
            comes_in,
            local: prefix(3),
            remote: prefix(4),
        })
    }
}

/// Words, of which one in double quotes may be empty or have spaces.
fn words(text: &str) -> Vec<String> {
    let pieces = text.split('"').enumerate();
    let of = |(place, piece): (usize, &str)| match place % 2 {
        0 => piece.split_whitespace().map(str::to_owned).collect(),
        _ => vec![piece.to_owned()],
    };
    pieces.flat_map(of).collect()
}
