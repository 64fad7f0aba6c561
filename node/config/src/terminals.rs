//! The keys of a listener for terminals that do not speak MQTT.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use verge_model::principal::is_valid_part;
use verge_model::wire::Scheme;

use crate::check::wrong;
use crate::keys::section;
use crate::sections::{Anonymous, ClientCertificate, ListenerSection};
use crate::text::{Span, Text};
use crate::{Config, ConfigError};

const IDLE_MAX: Duration = Duration::from_secs(600);

/// After a protocol's name in a scheme.
const OVER_TLS: &str = "+tls";

/// `listeners.protocol`
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ListenerProtocol {
    #[default]
    Mqtt,
    /// GB/T 32960.3.
    Gbt32960,
    /// JT/T 808.
    Jt808,
    /// Teltonika's codecs.
    Teltonika,
}

impl ListenerProtocol {
    /// Its name in the configuration, which is also its terminals' default realm.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Mqtt => "mqtt",
            Self::Gbt32960 => "gbt32960",
            Self::Jt808 => "jt808",
            Self::Teltonika => "teltonika",
        }
    }

    /// A listener's `tcp://` or `tls://` URL with this protocol in its scheme.
    #[must_use]
    pub fn in_url(self, url: &str) -> String {
        match url.split_once("://").filter(|_| self != Self::Mqtt) {
            Some(("tls", rest)) => format!("{}{OVER_TLS}://{rest}", self.as_str()),
            Some((_, rest)) => format!("{}://{rest}", self.as_str()),
            None => url.to_owned(),
        }
    }
}

section! {
    /// The keys of `[[listeners]]` that concern terminals.
    TerminalKeys {
        /// what its clients speak; a URL such as jt808://HOST:PORT or jt808+tls://HOST:PORT sets it
        protocol: ListenerProtocol,
        /// believe a terminal's VIN, IMEI or phone number without a certificate of that name
        trust_identity: bool,
        /// realm of its terminals; if not set, their authenticator's or the protocol's name
        realm: Option<String>,
        /// how long a terminal may be silent; 10m if not set
        idle_max: Option<Text<Span>>,
        /// answer the reports of GB/T 32960 once they are stored
        answer_reports: bool,
        /// HTTP service that gives terminals of JT/T 808 their codes
        register_url: Option<String>,
    }
}

impl TerminalKeys {
    /// Whether its clients are terminals.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.protocol != ListenerProtocol::Mqtt
    }

    /// How long one may be silent.
    #[must_use]
    pub fn idle_max(&self) -> Duration {
        self.idle_max.map_or(IDLE_MAX, |Text(Span(idle_max))| idle_max)
    }

    /// Whether authenticators check its terminals. Only JT/T 808 has a password for those that `auth` does not name.
    #[must_use]
    pub fn is_checked(&self, section: &ListenerSection, config: &Config) -> bool {
        let has_passwords = !config.auth.chain.is_empty() || config.auth.users_file.is_some();
        let is_open = section.allow_anonymous == Some(Anonymous::Always);
        !section.auth.is_empty()
            || self.protocol == ListenerProtocol::Jt808 && has_passwords && !is_open
    }

    pub(crate) fn check(
        &self,
        section: &ListenerSection,
        config: &Config,
    ) -> Result<(), ConfigError> {
        let url = self.protocol.in_url(&section.url.0.to_string());
        if let Some(Err(cause)) =
            self.register_url.as_ref().map(|url| verge_connect::url::check(url, &["http", "https"]))
        {
            return wrong(format!("listener {url}: register_url: {cause}"));
        }
        self.complaint(section, config)
            .map_or(Ok(()), |cause| wrong(format!("listener {url}: {cause}")))
    }

    fn complaint(&self, section: &ListenerSection, config: &Config) -> Option<&'static str> {
        let (scheme, is_jt808) = (section.url.0.scheme, self.protocol == ListenerProtocol::Jt808);
        let asked = section.client_certificate.unwrap_or(config.tls.client_certificate);
        // A proxy can pass on the subject of a certificate.
        let has_certificates =
            scheme == Scheme::Tls && asked != ClientCertificate::None || section.proxy_protocol;
        let has_codes = is_jt808 && self.is_checked(section, config);
        let is_no_realm = |realm: &str| {
            realm.is_empty() || !is_valid_part(realm) || realm.contains(['/', '+', '#'])
        };
        if !self.is_on() {
            (*self != Self::default()).then_some(
                "trust_identity, realm, idle_max, answer_reports and register_url need a protocol of terminals",
            )
        } else if !matches!(scheme, Scheme::Tcp | Scheme::Tls) {
            Some("protocol: terminals need tcp:// or tls://")
        } else if !(self.trust_identity || has_certificates || has_codes) {
            Some(
                "a terminal's number is no secret: use +tls:// with client certificates, or set trust_identity = true",
            )
        } else if section.trust_username {
            Some("trust_username: for terminals, set trust_identity")
        } else if self.realm.as_deref().is_some_and(is_no_realm) {
            Some("realm: expected a name without /, + or #")
        } else if self.idle_max() < Duration::from_secs(1) {
            Some("idle_max: at least 1s")
        } else if self.answer_reports && self.protocol != ListenerProtocol::Gbt32960 {
            Some("answer_reports: only for gbt32960; other terminals are always answered")
        } else if self.register_url.is_some() && !is_jt808 {
            Some("register_url: only for jt808")
        } else if self.register_url.is_some()
            && !has_codes
            && section.allow_anonymous != Some(Anonymous::Always)
        {
            Some(
                "register_url: nothing checks its codes: add an authenticator to auth.chain, or set allow_anonymous = true",
            )
        } else {
            (config.session.qos_max == 0).then_some("terminals need session.qos_max of 1 or 2")
        }
    }
}

/// Turns a URL such as `jt808+tls://HOST` of a listener into `tls://HOST:6207` and its `protocol`.
pub(crate) fn split_scheme(listener: &mut Map<String, Value>) {
    let url = listener.get("url").and_then(Value::as_str).unwrap_or_default();
    let Some((scheme, rest)) = url.trim().split_once("://") else { return };
    let scheme = scheme.to_ascii_lowercase();
    let (name, transport) =
        scheme.strip_suffix(OVER_TLS).map_or((&*scheme, "tcp"), |name| (name, "tls"));
    let default_port = match name {
        "gbt32960" => 7325,
        "jt808" => 6207,
        "teltonika" => 5027,
        _ => return,
    };
    let rest = rest.trim_end_matches('/');
    let has_port = rest.contains(':') && !rest.ends_with(']');
    let port = if has_port { String::new() } else { format!(":{default_port}") };
    let url = format!("{transport}://{rest}{port}");
    listener.extend([("url".to_owned(), url.into()), ("protocol".to_owned(), name.into())]);
}

#[cfg(test)]
mod tests {
    use verge_model::Role;

    use crate::Loader;

    fn load(listener: &str) -> Result<String, String> {
        let mut loader = Loader::new();
        loader.set("tls.cert=a.pem").and_then(|()| loader.set("tls.key=a.key")).unwrap();
        loader.set(&format!("listeners=[{{{listener}}}]")).map_err(|it| it.to_string())?;
        let loaded = loader.resolve(Role::Rsu).and_then(|it| it.checked());
        let loaded = loaded.map_err(|it| it.to_string())?;
        let section = &loaded.listeners[0];
        Ok(format!("{} {}", section.url.0, section.terminals.protocol.as_str()))
    }

    #[test]
    fn a_scheme_names_the_protocol_and_its_port() {
        let trusting = |url| load(&format!("url='{url}', trust_identity=true")).unwrap();
        assert_eq!(trusting("gbt32960://[::]"), "tcp://[::]:7325 gbt32960");
        assert_eq!(trusting("JT808+TLS://a:1/"), "tls://a:1 jt808");
    }

    #[test]
    fn keys_that_cannot_work_are_named() {
        for (listener, said) in [
            ("url='teltonika://a:1'", "listener teltonika://a:1: a terminal's number is no secret"),
            ("url='teltonika+tls://a:1'", "is no secret"),
            ("url='tcp://a:1', realm='r'", "need a protocol of terminals"),
            ("url='ws://a:1', protocol='jt808'", "terminals need tcp:// or tls://"),
            ("url='jt808://a:1', trust_identity=true, answer_reports=true", "only for gbt32960"),
            ("url='jt808://a:1', trust_identity=true, register_url='a'", "register_url: "),
            ("url='jt808://a:1', trust_identity=true, register_url='http://a'", "nothing checks"),
            ("url='jt808://a:1', trust_identity=true, realm='a/b'", "realm: "),
        ] {
            assert!(load(listener).unwrap_err().contains(said), "{listener}");
        }
    }
}
