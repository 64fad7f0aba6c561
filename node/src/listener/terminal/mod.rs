//! Listeners for terminals that do not speak MQTT. Once its CONNECT is made, a terminal is a client like any other.
//!
//! | file | responsibility |
//! |---|---|
//! | `stream` | runs a [`Terminal`] between a socket and whoever reads MQTT from it |
//! | `registry` | asks an HTTP service for the codes of JT/T 808 |

mod registry;
mod stream;

use std::io;
use std::sync::Arc;

use verge_access::context::Context;
use verge_broker_core::shard::api::Admission;
use verge_config::sections::ListenerSection;
use verge_config::terminals::{ListenerProtocol, TerminalKeys};
use verge_config::{Config, ConfigError};
use verge_model::feature::MissingFeature;
use verge_mqtt_proto::{Connect, ReasonCode};
use verge_terminals::{Counts, Protocol, Registered, Terminal, Terms};

use self::registry::Registry;
pub(crate) use self::stream::Translator;
pub(super) use self::stream::Wire;
use super::Doorman;
use super::transport::Socket;
use crate::access::{Attempt, PeerCertificate};

/// The code that EMQX gives a terminal whose code nobody checks.
const UNCHECKED_CODE: &str = "anonymous";

/// The result of a registration of JT/T 808 for "no such terminal".
const UNKNOWN_TERMINAL: u8 = 4;

/// Refuses a listener for terminals in a build without their codecs.
pub(crate) fn check_feature(config: &Config) -> Result<(), ConfigError> {
    let first = config.listeners.iter().position(|listener| listener.terminals.is_on());
    first.filter(|_| !cfg!(feature = "terminals")).map_or(Ok(()), |index| {
        let missing = MissingFeature::new("terminals");
        Err(ConfigError::Conflict(format!("listeners[{index}].protocol: {missing}")))
    })
}

/// What a listener does with terminals.
pub(crate) struct Terminals {
    pub(crate) keys: TerminalKeys,
    pub(crate) counts: Arc<Counts>,
    terms: Arc<Terms>,
    /// Whether authenticators decide, beside the certificate or `trust_identity`.
    is_checked: bool,
    registry: Option<Registry>,
}

impl Terminals {
    /// `None` for a listener of MQTT. The counts of `before` go on.
    pub(super) fn of(
        section: &ListenerSection,
        keys: &TerminalKeys,
        config: &Config,
        before: Option<&Self>,
    ) -> Option<Self> {
        let protocol = match keys.protocol {
            ListenerProtocol::Mqtt => return None,
            ListenerProtocol::Gbt32960 => {
                Protocol::Gbt32960 { answers_reports: keys.answer_reports }
            }
            ListenerProtocol::Jt808 => Protocol::Jt808,
            ListenerProtocol::Teltonika => Protocol::Teltonika,
        };
        let terms = Terms {
            protocol,
            idle_max: keys.idle_max(),
            session_expiry_secs: config.session.v3_expiry.0.secs().unwrap_or(u32::MAX),
            payload_bytes_max: section.payload_bytes_max,
            publish_rate_max: config.session.publish_rate_max.into(),
            publish_bytes_rate_max: config.session.publish_bytes_rate_max,
        };
        Some(Self {
            keys: keys.clone(),
            counts: before.map(|before| Arc::clone(&before.counts)).unwrap_or_default(),
            terms: Arc::new(terms),
            is_checked: keys.is_checked(section, config),
            registry: keys.register_url.as_deref().map(Registry::new),
        })
    }

    /// Talks to a terminal until it logs in. Its CONNECT is the first that the returned stream yields.
    pub(super) async fn greet(
        &self,
        wire: Box<dyn Wire>,
        certificate: Option<&PeerCertificate>,
        doorman: &Doorman,
    ) -> io::Result<Socket> {
        let terminal =
            Terminal::new(Arc::clone(&self.terms), Arc::clone(&self.counts), doorman.clock.now());
        let terminal = terminal.map_err(io::Error::other)?;
        let mut translator = Box::new(Translator::new(wire, terminal, doorman.clock));
        while let Some(asked) = std::future::poll_fn(|cx| translator.poll_greeting(cx)).await? {
            let answer = match &self.registry {
                _ if !self.may_claim(&asked.identity, certificate) => {
                    Registered::Refused(UNKNOWN_TERMINAL)
                }
                Some(registry) => registry.ask(asked.request, &doorman.access).await?,
                None if self.is_checked => Registered::Refused(UNKNOWN_TERMINAL),
                None => Registered::Code(UNCHECKED_CODE.to_owned()),
            };
            translator.handle_registered(&answer);
        }
        Ok(Socket::translated(translator))
    }

    /// Authenticates a terminal: by its certificate or its word, and by the authenticators that apply.
    pub(super) async fn admit(
        &self,
        context: &Context,
        attempt: Attempt,
        connect: &Connect<'_>,
        doorman: &Doorman,
    ) -> Box<Admission> {
        let identity = connect.client_id;
        let may_claim = self.may_claim(identity, attempt.certificate.as_ref());
        let mut admission = Box::new(Admission {
            principal: Some(Ok(identity.into())),
            login: attempt.login(),
            mountpoint: attempt.access.mountpoint.clone(),
        });
        if may_claim && self.is_checked {
            // Without a principal, the shard checks the code against the users file.
            let attempt = Attempt { allow_anonymous: false, ..attempt };
            let context = Context::default();
            admission =
                doorman.access.admit(&context, attempt, Some(connect)).await.unwrap_or_default();
        }
        // Its topics have the name that it claims, so that must be the name that was proven.
        let is_another = matches!(&admission.principal, Some(Ok(name)) if **name != *identity);
        if !may_claim || is_another || admission.principal.is_none() && !doorman.has_users {
            tracing::info!(
                identity,
                "authentication failed: a terminal is not who it claims to be"
            );
            admission.principal = Some(Err(ReasonCode::NotAuthorized));
        }
        admission.login.change_context(|own| {
            let given = self.keys.realm.as_deref().map(Arc::from).or(own.realm.take());
            own.realm = Some(given.unwrap_or_else(|| self.keys.protocol.as_str().into()));
            own.is_realm_named = true;
            own.terminal = Some(self.keys.protocol.as_str());
            own.payload_bytes_max = context.payload_bytes_max;
        });
        admission
    }

    /// Whether nothing but the authenticators stands between a terminal and this identity.
    fn may_claim(&self, identity: &str, certificate: Option<&PeerCertificate>) -> bool {
        let has_code = self.terms.protocol == Protocol::Jt808 && self.is_checked;
        let name = certificate.and_then(PeerCertificate::common_name);
        self.keys.trust_identity || name.map_or(has_code, |name| **name == *identity)
    }
}
