//! Maps a Mosquitto `connection` to entries of `[[bridges]]` and `[[rules]]`.
//!
//! Outgoing topics become rules. Each pair of prefixes of incoming topics needs its own bridge.

use std::collections::BTreeMap;

use toml::{Table, toml};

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
        let mut by_prefixes = BTreeMap::<_, Vec<&Topic>>::new();
        for topic in &self.topics {
            let key = (topic.remote.as_str(), topic.local.as_str());
            by_prefixes.entry(key).or_default().push(topic);
        }
        for (place, ((remote, local), topics)) in by_prefixes.into_iter().enumerate() {
            let name =
                if place == 0 { self.name.clone() } else { format!("{}_{}", self.name, place + 1) };
            let mut bridge = self.keys.clone();
            bridge.insert("name".into(), name.as_str().into());
            let incoming =
                topics.iter().filter(|it| it.comes_in).map(|it| format!("{remote}{}", it.pattern));
            bridge.insert("subscribe".into(), incoming.collect::<Vec<_>>().into());
            for (key, prefix) in [("topic", remote), ("local_topic", local)]
                .into_iter()
                .filter(|it| !it.1.is_empty())
            {
                bridge.insert(
                    key.into(),
                    format!("{}${{topic}}", prefix.replace('$', "${$}")).into(),
                );
            }
            if !remote.is_empty() {
                bridge.insert("remote_prefix".into(), remote.into());
            }
            bridges.push(bridge);
            rules.extend(outgoing(&name, local, &topics));
        }
        self.report_differences(report);
    }

    /// Mosquitto has one connection, on which no message returns. The result has several.
    fn report_differences(&self, report: &mut Report) {
        let incoming = || self.topics.iter().filter(|it| it.comes_in);
        for topic in incoming() {
            report.note(
                &topic.line,
                "a message that the other broker retains later is delivered here, but not retained",
            );
        }
        for out in self.topics.iter().filter(|it| it.goes_out) {
            let is_apart = |it: &&Topic| (&it.local, &it.remote) != (&out.local, &out.remote);
            if incoming()
                .filter(is_apart)
                .any(|it| overlap(&it.filter(&it.local), &out.filter(&out.local)))
            {
                report.refuse(
                    &out.line,
                    "it would send on what comes in under other prefixes, which can loop",
                );
            } else if out.filter(&out.local).starts_with('$') {
                report.note(&out.line, "rules do not see $ topics, so it sends nothing");
            } else if out.remote.starts_with('$') {
                report.refuse(&out.line, "a bridge cannot publish to $ topics");
            } else if incoming().any(|it| overlap(&it.filter(&it.remote), &out.filter(&out.remote)))
            {
                report.note(&out.line, "the other broker sends this node's messages back, so local subscribers get those twice");
            }
        }
        for topic in incoming().filter(|it| it.filter(&it.local).starts_with('$')) {
            report.refuse(&topic.line, "a bridge cannot publish to $ topics");
        }
    }
}

/// Whether some topic matches both filters.
fn overlap(one: &str, other: &str) -> bool {
    let (mut one, mut other) = (one.split('/'), other.split('/'));
    loop {
        match (one.next(), other.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(a), Some(b)) if a == b || a == "+" || b == "+" => {}
            _ => return false,
        }
    }
}

/// The rule that sends the outgoing ones of these topics, without their prefix.
fn outgoing(bridge: &str, prefix: &str, topics: &[&Topic]) -> Option<Table> {
    let quoted = |text: &str| format!("'{}'", text.replace('\'', "''"));
    let filters =
        topics.iter().filter(|it| it.goes_out).map(|it| quoted(&format!("{prefix}{}", it.pattern)));
    let filters = Some(filters.collect::<Vec<_>>().join(", ")).filter(|it| !it.is_empty())?;
    let topic = if prefix.is_empty() {
        "topic".to_owned()
    } else {
        format!("rm_prefix(topic, {}) AS topic", quoted(prefix))
    };
    let (id, sql) =
        (format!("to_{bridge}"), format!("SELECT {topic}, payload, flags FROM {filters}"));
    Some(toml! {
        id = id
        sql = sql
        actions = [{ type = "bridge", name = bridge }]
    })
}

impl Topic {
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
