//! The options of one Mosquitto listener.

use toml::{Table, Value};

use super::file::Line;
use super::report::Report;

/// Options that Mosquitto keeps for each listener only with `per_listener_settings`.
#[derive(Default, Clone)]
pub(super) struct Security {
    pub(super) password_file: Option<Line>,
    pub(super) acl_file: Option<Line>,
    pub(super) allow_anonymous: Option<bool>,
}

#[derive(Default)]
pub(super) struct Listener {
    /// Its `listener` line. The default listener has none.
    pub(super) line: Option<Line>,
    pub(super) host: Option<String>,
    pub(super) port: Option<u16>,
    /// It is a Unix socket, needs a pre-shared key, or does not speak MQTT.
    pub(super) is_left_out: bool,
    is_websocket: bool,
    is_ipv4_only: bool,
    pub(super) certfile: Option<Line>,
    pub(super) keyfile: Option<Line>,
    pub(super) cafile: Option<Line>,
    pub(super) capath: Option<Line>,
    pub(super) crlfile: Option<Line>,
    /// These two are set while the option is true.
    pub(super) require_certificate: Option<Line>,
    pub(super) use_identity: Option<Line>,
    pub(super) mount_point: Option<Line>,
    pub(super) max_qos: Option<Line>,
    /// `listener_allow_anonymous`, which overrides the other option.
    pub(super) allow_anonymous: Option<bool>,
    pub(super) security: Security,
    /// Its entry of `[[listeners]]`.
    pub(super) keys: Table,
}

impl Security {
    /// Takes one of its options. False if it is none.
    pub(super) fn take(&mut self, line: &Line) -> Result<bool, String> {
        match line.key.as_str() {
            "password_file" => set_once(&mut self.password_file, line)?,
            "acl_file" => set_once(&mut self.acl_file, line)?,
            "allow_anonymous" => self.allow_anonymous = Some(line.flag()?),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl Listener {
    /// The listener of a `listener` line.
    pub(super) fn new(line: &Line, report: &mut Report) -> Result<Self, String> {
        let (port, host) = (line.port()?, line.value.split_whitespace().nth(1));
        let mut this = Self { line: Some(line.clone()), port: Some(port), ..Self::default() };
        if port == 0 {
            this.is_left_out = true;
            report.left_out(line, "there are no listeners on Unix sockets");
        } else if let Some(host) = host.filter(|host| !host.starts_with('#')) {
            this.bind(line, host, report);
        }
        Ok(this)
    }

    pub(super) fn bind(&mut self, line: &Line, host: &str, report: &mut Report) {
        if host.parse::<std::net::Ipv6Addr>().is_ok_and(|addr| addr.is_unspecified()) {
            report.refuse(line, "a listener on [::] takes IPv4 clients too");
        }
        self.host = Some(host.to_owned());
    }

    /// Takes one of its options. False if it is none.
    pub(super) fn take(&mut self, line: &Line, report: &mut Report) -> Result<bool, String> {
        let if_true = || Ok::<_, String>(line.flag()?.then(|| line.clone()));
        match (line.key.as_str(), line.word()) {
            ("protocol", "mqtt" | "websockets") => self.is_websocket = line.word() == "websockets",
            ("protocol" | "psk_hint", _) => {
                self.is_left_out = true;
                report.note(line, "not carried over, nor is its listener");
            }
            ("certfile", _) => set_once(&mut self.certfile, line)?,
            ("keyfile", _) => set_once(&mut self.keyfile, line)?,
            ("cafile", _) => set_once(&mut self.cafile, line)?,
            ("capath", _) => set_once(&mut self.capath, line)?,
            ("crlfile", _) => set_once(&mut self.crlfile, line)?,
            ("mount_point", _) => set_once(&mut self.mount_point, line)?,
            ("require_certificate", _) => self.require_certificate = if_true()?,
            ("use_identity_as_username", _) => self.use_identity = if_true()?,
            ("use_subject_as_username", _) if line.flag()? => {
                report.refuse(
                    line,
                    "a certificate link with field = \"subject\" may spell it otherwise",
                );
            }
            ("use_username_as_clientid", _) if line.flag()? => self.set("client_id", "replace"),
            ("use_username_as_clientid", _) => drop(self.keys.remove("client_id")),
            ("listener_allow_anonymous", _) => self.allow_anonymous = Some(line.flag()?),
            ("max_qos", _) => self.max_qos = Some(line.clone()),
            ("max_connections", _) if line.number()? == 0 => {
                report.refuse(line, "remove its listener")
            }
            ("max_connections", _) if line.number()? > 0 => {
                self.set("connections_max", line.number()?)
            }
            ("websockets_origin", origin) => {
                let origins = self.keys.entry("origins").or_insert(Value::Array(Vec::new()));
                origins.as_array_mut().expect("it is a list").push(origin.into());
            }
            ("socket_domain", "ipv4") => self.is_ipv4_only = true,
            ("socket_domain", _) => {
                report.refuse(line, "give an IPv6 address in the listener line")
            }
            ("tls_version", "tlsv1" | "tlsv1.1") => {
                report.note(line, "clients need TLS 1.2 or 1.3")
            }
            ("tls_version", "tlsv1.2")
            | ("tls_keyform", "pem")
            | ("max_connections" | "use_subject_as_username", _) => {}
            ("tls_version", _) => report.refuse(line, "the node also accepts TLS 1.2"),
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.keys.insert(key.to_owned(), value.into());
    }

    pub(super) fn has_tls(&self) -> bool {
        self.certfile.is_some() || self.keyfile.is_some()
    }

    /// Whether Mosquitto listens on IPv6 addresses that the result lacks.
    pub(super) fn loses_ipv6(&self) -> bool {
        self.host.is_none() && !self.is_ipv4_only
    }

    /// Its entry of `[[listeners]]`.
    pub(super) fn table(mut self) -> Table {
        let scheme = [["tcp", "tls"], ["ws", "wss"]][usize::from(self.is_websocket)]
            [usize::from(self.has_tls())];
        let host = self.host.take().unwrap_or("0.0.0.0".to_owned());
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        // Mosquitto serves MQTT on every path.
        let path = if self.is_websocket { "/*" } else { "" };
        self.set("url", format!("{scheme}://{host}:{}{path}", self.port.unwrap_or(1883)));
        self.keys
    }
}

/// Mosquitto does not start with a file that is named twice.
fn set_once(option: &mut Option<Line>, line: &Line) -> Result<(), String> {
    match option.replace(line.clone()) {
        _ if line.value.is_empty() => Err(line.remark("expected a value")),
        Some(earlier) if earlier.value != line.value => Err(line.remark("it is set already")),
        Some(_) | None => Ok(()),
    }
}
