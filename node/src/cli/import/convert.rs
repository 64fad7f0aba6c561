//! Maps Mosquitto's options to Verge's keys. Where the two differ, the result is the stricter one.

use toml::{Table, Value};
use verge_config::check::PACKET_BYTES_MAX_RANGE;

use super::bridge::Bridge;
use super::file::Line;

/// Options that are a number with the same meaning here, and whose 0 means no limit.
const LIMITS: [(&str, &str, &str); 5] = [
    ("max_inflight_messages", "session", "inflight_max"),
    ("max_packet_size", "session", "packet_bytes_max"),
    ("message_size_limit", "session", "packet_bytes_max"),
    ("max_queued_messages", "queue", "messages_max"),
    ("max_queued_bytes", "queue", "bytes_max"),
];

/// Options that name a file. Each holds for the whole node here.
const FILES: [(&str, &str, &str); 5] = [
    ("password_file", "auth", "users_file"),
    ("acl_file", "authz", "acl_file"),
    ("certfile", "tls", "cert"),
    ("keyfile", "tls", "key"),
    ("crlfile", "tls", "client_crl"),
];

/// What to use in place of an option that has no counterpart, by the start of its name.
const ADVICE: [(&str, &str); 8] = [
    ("auth_", "plugins do not run here: see [[auth.chain]] and [[authz.sources]]"),
    ("plugin", "plugins do not run here: see [[auth.chain]] and [[authz.sources]]"),
    ("psk_", "there is no TLS-PSK: use certificates"),
    ("log_", "the node logs to standard error: see [log]"),
    ("autosave_", "every change is stored as it happens"),
    ("capath", "join the certificates into one file, and name it in tls.client_ca"),
    ("include_dir", "the directory cannot be read, so its files are missing here"),
    ("use_username_as_clientid", "sessions are separate for each user already"),
];

const NOT_CARRIED: &str = "not carried over";

/// The result so far.
#[derive(Default)]
struct Import {
    config: Table,
    notes: Vec<String>,
    listeners: Vec<Listener>,
    bridges: Vec<Bridge>,
    per_listener_settings: bool,
    allow_anonymous: Option<bool>,
}

#[derive(Default)]
struct Listener {
    /// It comes from `port` and `bind_address`, or from no line at all.
    is_default: bool,
    host: Option<String>,
    port: Option<u16>,
    is_websocket: bool,
    has_tls: bool,
    /// It is a Unix socket, or needs a pre-shared key.
    is_left_out: bool,
    requires_certificate: bool,
    client_ca: Option<Line>,
    allow_anonymous: Option<bool>,
    keys: Table,
}

/// The configuration as TOML, and a remark for everything that it lacks.
pub(super) fn convert(lines: &[Line]) -> Result<(String, Vec<String>), String> {
    let mut import = Import::default();
    for line in lines {
        let is_taken = match import.bridges.last_mut() {
            Some(bridge) => bridge.take(line, &mut import.notes)?,
            None => false,
        };
        if !is_taken && !import.take_listener(line)? && !import.take(line)? {
            let advice = ADVICE.iter().find(|(start, _)| line.key.starts_with(start));
            import.note(
                line,
                &advice.map_or(NOT_CARRIED.to_owned(), |it| format!("{NOT_CARRIED}; {}", it.1)),
            );
        }
    }
    import.finish()
}

impl Import {
    /// Takes an option of the whole broker. False if it is none.
    fn take(&mut self, line: &Line) -> Result<bool, String> {
        let of = |table: &'static [(&str, &str, &str)]| {
            table.iter().find(|it| it.0 == line.key).map(|it| (it.1, it.2))
        };
        if let Some(key) = of(&LIMITS) {
            match line.number()? {
                ..=0 => self
                    .note(line, &format!("{NOT_CARRIED}; {}.{} always has a limit", key.0, key.1)),
                number => {
                    let allowed = match key.1 {
                        "packet_bytes_max" => {
                            let (least, most) = PACKET_BYTES_MAX_RANGE.into_inner();
                            number.clamp(least as i64, most as i64)
                        }
                        "inflight_max" => number.min(u16::MAX.into()),
                        _ => number,
                    };
                    if allowed != number {
                        self.note(line, &format!("out of range; {}.{} is {allowed}", key.0, key.1));
                    }
                    self.set(line, key, allowed);
                }
            }
            return Ok(true);
        }
        if let Some(key) = of(&FILES) {
            if line.key == "certfile" {
                self.listener().has_tls = true;
            }
            self.set(line, key, line.value.as_str());
            return Ok(true);
        }
        match line.key.as_str() {
            "connection" => self.bridges.push(Bridge::new(line, self.bridges.len())),
            "per_listener_settings" => self.per_listener_settings = line.flag()?,
            "allow_anonymous" if self.per_listener_settings => {
                self.listener().allow_anonymous = Some(line.flag()?)
            }
            "allow_anonymous" => self.allow_anonymous = Some(line.flag()?),
            "persistence" if line.flag()? => {}
            "persistence_location" => {
                self.set(
                    line,
                    ("node", "data_dir"),
                    format!("{}/verge", line.value.trim_end_matches('/')),
                );
                self.note(line, "Mosquitto's sessions and retained messages are not imported");
            }
            "persistent_client_expiration" => {
                self.set(line, ("session", "v3_expiry"), expiration(line)?)
            }
            "max_keepalive" if line.number()? > 0 => {
                self.set(line, ("session", "keep_alive_max"), format!("{}s", line.number()?))
            }
            "max_keepalive" => {}
            "max_qos" => self.set(line, ("session", "qos_max"), line.number()?),
            "max_topic_alias" => self.set(line, ("session", "topic_alias_maximum"), line.number()?),
            "retain_available" => self.set(line, ("session", "retain_available"), line.flag()?),
            "sys_interval" => {
                self.set(line, ("sys", "interval"), format!("{}s", line.number()?.max(0)))
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Takes an option of the latest listener. False if it is none.
    fn take_listener(&mut self, line: &Line) -> Result<bool, String> {
        let port = || u16::try_from(line.number()?).map_err(|_| line.remark("expected a port"));
        match line.key.as_str() {
            "listener" => {
                let (port, host) =
                    (port()?, line.value.split_whitespace().nth(1).map(str::to_owned));
                self.listeners.push(Listener {
                    port: Some(port),
                    host,
                    is_left_out: port == 0,
                    ..<_>::default()
                });
                if port == 0 {
                    self.note(
                        line,
                        &format!("{NOT_CARRIED}; there are no listeners on Unix sockets"),
                    );
                }
            }
            "port" => self.default_listener().port = Some(port()?),
            "bind_address" => self.default_listener().host = Some(line.word().to_owned()),
            "protocol" => self.listener().is_websocket = line.word() == "websockets",
            "cafile" => self.listener().client_ca = Some(line.clone()),
            "require_certificate" => self.listener().requires_certificate = line.flag()?,
            "psk_hint" => {
                self.listener().is_left_out = true;
                self.note(
                    line,
                    &format!("{NOT_CARRIED}, nor is its listener; there is no TLS-PSK"),
                );
            }
            "max_connections" if line.number()? > 0 => {
                self.listener().keys.insert("connections_max".into(), line.number()?.into());
            }
            "max_connections" => {}
            "mount_point" => {
                let prefix = format!("{}/", line.value.trim_end_matches('/'));
                if prefix != line.value {
                    self.note(line, "a mountpoint ends with / here, so one was added");
                }
                self.listener().keys.insert("mountpoint".into(), prefix.into());
            }
            // Without a chain, a certificate's common name is the user.
            "use_identity_as_username" if line.flag()? => {}
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn finish(mut self) -> Result<(String, Vec<String>), String> {
        let has_port = |it: &Listener| it.port.is_some() || it.host.is_some();
        let is_local_only = !self.listeners.iter().any(has_port);
        if is_local_only {
            self.listener().host = Some("127.0.0.1".to_owned());
        }
        // Mosquitto admits anonymous clients by default only while it has no listener.
        let is_open =
            self.allow_anonymous.unwrap_or(is_local_only && self.section("auth").is_empty());
        self.section("auth").insert("allow_anonymous".into(), anonymous(is_open));
        let mut listeners = std::mem::take(&mut self.listeners);
        listeners.retain(|it| has_port(it) && !it.is_left_out);
        for listener in listeners.iter().filter(|it| it.requires_certificate) {
            self.section("tls").insert("client_certificate".into(), "required".into());
            if let Some(line) = &listener.client_ca {
                self.set(line, ("tls", "client_ca"), line.value.as_str());
            }
        }
        if self.section("tls").contains_key("client_certificate") {
            self.notes.push("require_certificate: every TLS listener requires one here, and its common name is the user".to_owned());
        }
        self.list("listeners", listeners.into_iter().map(Listener::table).collect());
        let (mut bridges, mut rules) = (Vec::new(), Vec::new());
        for bridge in std::mem::take(&mut self.bridges) {
            bridge.finish(&mut bridges, &mut rules, &mut self.notes);
        }
        self.list("bridges", bridges);
        self.list("rules", rules);
        self.config.retain(|_, value| value.as_table().is_none_or(|table| !table.is_empty()));
        Ok((toml::to_string(&self.config).map_err(|error| error.to_string())?, self.notes))
    }

    /// Sets a key. If an earlier line has set another value, that one stays.
    fn set(&mut self, line: &Line, (section, key): (&str, &str), value: impl Into<Value>) {
        let value = value.into();
        if *self.section(section).entry(key).or_insert(value.clone()) != value {
            self.note(
                line,
                &format!("{NOT_CARRIED}; {section}.{key} is set already, for the whole node"),
            );
        }
    }

    fn list(&mut self, name: &str, tables: Vec<Table>) {
        if !tables.is_empty() {
            self.config.insert(name.to_owned(), tables.into());
        }
    }

    fn section(&mut self, name: &str) -> &mut Table {
        let section = self.config.entry(name).or_insert_with(|| Table::new().into());
        section.as_table_mut().expect("sections are tables")
    }

    fn note(&mut self, line: &Line, text: &str) {
        self.notes.push(line.remark(text));
    }

    fn listener(&mut self) -> &mut Listener {
        match self.listeners.len() {
            0 => self.default_listener(),
            count => &mut self.listeners[count - 1],
        }
    }

    fn default_listener(&mut self) -> &mut Listener {
        if !self.listeners.first().is_some_and(|it| it.is_default) {
            self.listeners.insert(0, Listener { is_default: true, ..<_>::default() });
        }
        &mut self.listeners[0]
    }
}

impl Listener {
    fn table(mut self) -> Table {
        let scheme = [["tcp", "tls"], ["ws", "wss"]][usize::from(self.is_websocket)]
            [usize::from(self.has_tls)];
        let host = self.host.unwrap_or("0.0.0.0".to_owned());
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        self.keys.insert(
            "url".into(),
            format!("{scheme}://{host}:{}", self.port.unwrap_or(1883)).into(),
        );
        self.keys
            .extend(self.allow_anonymous.map(|it| ("allow_anonymous".to_owned(), anonymous(it))));
        self.keys
    }
}

fn anonymous(is_allowed: bool) -> Value {
    if is_allowed { "always" } else { "never" }.into()
}

/// Mosquitto's `m` is a month of 30 days.
fn expiration(line: &Line) -> Result<String, String> {
    let units = [('h', 1), ('d', 24), ('w', 7 * 24), ('m', 30 * 24), ('y', 365 * 24)];
    let hours = units.iter().find_map(|(unit, hours)| {
        line.word().strip_suffix(*unit)?.parse::<u32>().ok()?.checked_mul(*hours)
    });
    hours
        .map(|hours| format!("{hours}h"))
        .ok_or_else(|| line.remark("expected a number and one of h, d, w, m and y"))
}
