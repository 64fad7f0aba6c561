//! Maps Mosquitto's options to Verge's keys.
//!
//! The result is never more open than its source: a protection that cannot be carried over stops
//! the import. Every other difference gets a note.

use std::collections::BTreeMap;

use toml::{Table, Value};
use verge_config::check::PACKET_BYTES_MAX_RANGE;

use super::bridge::Bridge;
use super::file::Line;
use super::listener::{Listener, Security};
use super::report::Report;
use super::{access, options};

/// Room in a packet for the longest topic and some properties.
const HEADERS_BYTES: i64 = 128 << 10;

/// The result so far.
#[derive(Default)]
struct Import {
    config: Table,
    report: Report,
    /// It takes `port`, `bind_address`, and the options before a file's first `listener`.
    default_listener: Listener,
    /// Those options.
    of_default: Vec<Line>,
    listeners: Vec<Listener>,
    bridges: Vec<Bridge>,
    /// For each file, the places of its latest listener and bridge.
    listener_in: BTreeMap<Option<usize>, usize>,
    bridge_in: BTreeMap<Option<usize>, usize>,
    per_listener_settings: bool,
    security: Security,
    check_retain_source: Option<Line>,
    max_packet_size: Option<Line>,
    message_size_limit: Option<Line>,
}

/// The configuration, and how it differs from its source.
pub(super) fn convert(lines: &[Line]) -> Result<(Table, Report), String> {
    let mut import = Import::default();
    for line in lines {
        let is_taken = match import.bridge_in.get(&line.included) {
            Some(place) => import.bridges[*place].take(line, &mut import.report)?,
            None => false,
        };
        if !is_taken && !import.take_listener(line)? && !import.take(line)? {
            options::leave_out(line, &mut import.report);
        }
    }
    import.finish()
}

impl Import {
    /// Takes an option of the whole broker. False if it is none.
    fn take(&mut self, line: &Line) -> Result<bool, String> {
        let if_positive = || Ok::<_, String>((line.number()? > 0).then(|| line.clone()));
        match line.key.as_str() {
            "connection" => {
                self.bridge_in.insert(line.included, self.bridges.len());
                self.bridges.push(Bridge::new(line, self.bridges.len()));
            }
            "per_listener_settings" => {
                let Security { password_file, acl_file, allow_anonymous } = &self.security;
                let is_late =
                    password_file.is_some() || acl_file.is_some() || allow_anonymous.is_some();
                let is_on = line.flag()?;
                if is_on && is_late || self.per_listener_settings && !is_on {
                    return Err(line.remark("it must come once, before the security options"));
                }
                self.per_listener_settings = is_on;
            }
            "check_retain_source" => self.check_retain_source = Some(line.clone()),
            "allow_zero_length_clientid" | "persistence" if line.flag()? => {}
            "max_packet_size" => self.max_packet_size = if_positive()?,
            "message_size_limit" => self.message_size_limit = if_positive()?,
            "max_inflight_messages" => {
                self.limit(line, ("session", "inflight_max"), u16::MAX.into())?
            }
            "max_queued_messages" => {
                self.limit(line, ("queue", "messages_max"), u32::MAX.into())?
            }
            "max_queued_bytes" => self.limit(line, ("queue", "bytes_max"), i64::MAX)?,
            "persistent_client_expiration" => self.set(("session", "v3_expiry"), expiration(line)?),
            "max_keepalive" if line.number()? > 0 => {
                self.set(("session", "keep_alive_max"), format!("{}s", line.number()?));
            }
            "max_keepalive" => {}
            "max_topic_alias" => {
                self.set(("session", "topic_alias_maximum"), line.number()?);
                if self.listeners.len() > 1 {
                    self.report.note(line, "it applies to every listener");
                }
            }
            "retain_available" => self.set(("session", "retain_available"), line.flag()?),
            "sys_interval" => self.set(("sys", "interval"), format!("{}s", line.number()?.max(0))),
            _ => return self.security.take(line),
        }
        Ok(true)
    }

    /// Takes an option of a listener. False if it is none.
    fn take_listener(&mut self, line: &Line) -> Result<bool, String> {
        match line.key.as_str() {
            "listener" => {
                self.listener_in.insert(line.included, self.listeners.len());
                self.listeners.push(Listener::new(line, &mut self.report)?);
            }
            "port" => self.default_listener.port = Some(line.port()?),
            "bind_address" => self.default_listener.bind(line, line.word(), &mut self.report),
            _ => {
                let place = self.listener_in.get(&line.included).copied();
                let listener =
                    place.map_or(&mut self.default_listener, |it| &mut self.listeners[it]);
                let is_taken = listener.take(line, &mut self.report)?
                    || self.per_listener_settings && listener.security.take(line)?;
                self.of_default.extend((is_taken && place.is_none()).then(|| line.clone()));
                return Ok(is_taken);
            }
        }
        Ok(true)
    }

    fn finish(mut self) -> Result<(Table, Report), String> {
        let mut listeners = self.served_listeners()?;
        let sections = [
            ("tls", access::tls(&mut listeners, &mut self.report)),
            ("auth", access::auth(&mut listeners)),
            (
                "authz",
                access::authz(&mut listeners, self.check_retain_source.as_ref(), &mut self.report)?,
            ),
        ];
        self.config.extend(sections.map(|(name, table)| (name.to_owned(), table.into())));
        if self.config["tls"].get("client_crl").is_some() {
            // As OpenSSL does.
            self.set(("revocation", "stale_crl"), "deny");
            self.set(("revocation", "missing_crl"), "deny");
        }
        self.sizes(&mut listeners)?;
        self.max_qos(&listeners)?;
        self.note_defaults(&listeners);
        self.list("listeners", listeners.into_iter().map(Listener::table).collect());
        let (mut bridges, mut rules) = (Vec::new(), Vec::new());
        for bridge in std::mem::take(&mut self.bridges) {
            bridge.finish(&mut bridges, &mut rules, &mut self.report);
        }
        self.list("bridges", bridges);
        self.list("rules", rules);
        self.config.retain(|_, value| value.as_table().is_none_or(|table| !table.is_empty()));
        Ok((self.config, self.report))
    }

    /// The listeners of the result, each with the security options that apply to it.
    fn served_listeners(&mut self) -> Result<Vec<Listener>, String> {
        let (mut all, mut default) =
            (std::mem::take(&mut self.listeners), std::mem::take(&mut self.default_listener));
        let has_address = default.port.is_some() || default.host.is_some();
        let is_local_only = !has_address && all.is_empty();
        if is_local_only {
            default.host = Some("127.0.0.1".to_owned());
        }
        if has_address || is_local_only {
            all.insert(0, default);
        } else {
            for line in &self.of_default {
                self.report.left_out(line, "no listener line comes before it in its file");
            }
        }
        let first = all[0].line.clone();
        all.retain(|it| !it.is_left_out);
        if all.is_empty() {
            let cause = "no listener can be carried over";
            return Err(first.map_or(cause.to_owned(), |line| line.remark(cause)));
        }
        for Listener { security, .. } in &mut all {
            if !self.per_listener_settings {
                security.clone_from(&self.security);
            }
            // Mosquitto admits anonymous clients by default only while it has no listener.
            match &security.password_file {
                _ if !is_local_only || security.allow_anonymous.is_some() => {}
                Some(line) => self
                    .report
                    .note(line, "anonymous clients are refused: see auth.allow_anonymous"),
                None => security.allow_anonymous = Some(true),
            }
        }
        Ok(all)
    }

    /// `message_size_limit` bounds the payload, and `max_packet_size` the packet.
    fn sizes(&mut self, listeners: &mut [Listener]) -> Result<(), String> {
        let number = |line: &Option<Line>| line.as_ref().map(Line::number).transpose();
        let (packet, payload) = (number(&self.max_packet_size)?, number(&self.message_size_limit)?);
        let wanted = packet.or(payload.map(|it| it.saturating_add(HEADERS_BYTES)));
        let Some((wanted, line)) =
            wanted.zip(self.max_packet_size.clone().or(self.message_size_limit.clone()))
        else {
            self.report
                .notes
                .push("packets are limited to 1 MiB: see session.packet_bytes_max".to_owned());
            return Ok(());
        };
        let (least, most) = PACKET_BYTES_MAX_RANGE.into_inner();
        let allowed = wanted.clamp(least as i64, most as i64);
        if allowed != wanted {
            self.report
                .note(&line, &format!("out of range; session.packet_bytes_max is {allowed}"));
        }
        self.set(("session", "packet_bytes_max"), allowed);
        if let Some(bytes) = payload.into_iter().chain([wanted]).min().filter(|it| *it < allowed) {
            listeners.iter_mut().for_each(|it| it.set("payload_bytes_max", bytes));
        }
        Ok(())
    }

    /// Mosquitto has it for each listener, and the node once. The lowest applies.
    fn max_qos(&mut self, listeners: &[Listener]) -> Result<(), String> {
        let lines = listeners.iter().flat_map(|it| &it.max_qos);
        let all =
            lines.map(|line| Ok((line.number()?, line))).collect::<Result<Vec<_>, String>>()?;
        let Some((lowest, line)) = all.iter().min_by_key(|(qos, _)| *qos).filter(|it| it.0 != 2)
        else {
            return Ok(());
        };
        if all.iter().filter(|(qos, _)| qos == lowest).count() < listeners.len() {
            self.report
                .refuse(line, "listeners differ in it, and the node has one session.qos_max");
        }
        self.set(("session", "qos_max"), *lowest);
        Ok(())
    }

    /// Names what differs although no line of the source says so.
    fn note_defaults(&mut self, listeners: &[Listener]) {
        let notes = [
            (
                listeners.iter().any(Listener::loses_ipv6),
                "listeners without an address take IPv4 only: [::] in listeners.url adds IPv6",
            ),
            (true, "without [[admin.api_keys]], every user of this machine can use the admin API"),
        ];
        self.report.notes.extend(notes.iter().filter(|it| it.0).map(|it| it.1.to_owned()));
    }

    /// Takes a number whose 0 means no limit.
    fn limit(&mut self, line: &Line, key: (&str, &str), most: i64) -> Result<(), String> {
        match line.number()? {
            ..=0 => self.report.left_out(line, &format!("{}.{} always has a limit", key.0, key.1)),
            number => {
                if number > most {
                    self.report.note(line, &format!("out of range; {}.{} is {most}", key.0, key.1));
                }
                self.set(key, number.min(most));
            }
        }
        Ok(())
    }

    /// Sets a key. As in Mosquitto, the last line wins.
    fn set(&mut self, (section, key): (&str, &str), value: impl Into<Value>) {
        let section = self.config.entry(section).or_insert_with(|| Table::new().into());
        section.as_table_mut().expect("sections are tables").insert(key.to_owned(), value.into());
    }

    fn list(&mut self, name: &str, tables: Vec<Table>) {
        if !tables.is_empty() {
            self.config.insert(name.to_owned(), tables.into());
        }
    }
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
