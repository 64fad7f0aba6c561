//! Runs a listener's authentication chain on a CONNECT, before the client has a shard.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use verge_access::context::{Context, NameSource};
use verge_access::password::credentials;
use verge_access::{Client, Login, Template};
use verge_broker_core::shard::api::Admission;
use verge_broker_types::report::logged;
use verge_config::sections::ListenerSection;
use verge_config::security::{BackendKind, OnFailure};
use verge_mqtt_proto::{Connect, ReasonCode};

use super::fetch::FetchError;
use super::grant::{Grant, Outcome};
use super::jwt::Fit;
use super::link::Link;
use super::{Access, PeerCertificate, State};

const NAMELESS: &str = "the credentials name no client, and anonymous clients are not allowed";

/// The access settings of one listener.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ListenerAccess {
    /// The names of its links; empty for the whole chain.
    pub links: Arc<[String]>,
    /// The prefix of its clients' topics.
    pub mountpoint: Option<Arc<Template>>,
}

/// A client's attempt to connect.
#[derive(Clone)]
pub(crate) struct Attempt {
    /// Its ClientId, which may be empty.
    pub client_id: String,
    /// Its User Name, not yet verified.
    pub username: Option<String>,
    pub password: Option<Vec<u8>>,
    /// Its address, or its proxy's.
    pub peer: SocketAddr,
    /// Whether `peer` is a proxy that did not name the client.
    pub behind_proxy: bool,
    /// The URL of its listener.
    pub listener: Arc<str>,
    /// The settings of that listener.
    pub access: ListenerAccess,
    /// Whether it may connect without credentials.
    pub allow_anonymous: bool,
    /// Its verified certificate.
    pub certificate: Option<PeerCertificate>,
}

/// The result of the chain.
#[derive(Debug)]
pub(crate) struct Verdict {
    /// The principal, which is empty for an anonymous client; or the reason code and the cause.
    pub principal: Result<Arc<str>, (ReasonCode, String)>,
    /// The link that decided; `None` if all passed.
    pub link: Option<String>,
    /// What is known of the client.
    pub login: Login,
}

impl ListenerAccess {
    /// The settings of a listener whose configuration was checked.
    #[must_use]
    pub(crate) fn of(section: &ListenerSection) -> Self {
        // An invalid template renders no prefix for anyone, so every client would be refused.
        let unfilled =
            || Template::of_parts(vec![verge_access::template::Part::Value(String::new())]);
        let parse =
            |text: &str| Arc::new(Template::parse(text, &[]).unwrap_or_else(|_| unfilled()));
        Self {
            links: section.auth.as_slice().into(),
            mountpoint: section.mountpoint.as_deref().map(parse),
        }
    }
}

impl Attempt {
    /// What the transport has established.
    #[must_use]
    pub(crate) fn login(&self) -> Login {
        let mut login = Login { behind_proxy: self.behind_proxy, ..Login::default() };
        if let Some(certificate) = &self.certificate {
            certificate.add_to(&mut login);
        }
        login
    }

    /// The value of a placeholder in a request to a back end. `login` is [`Attempt::login`].
    pub(super) fn value<'a>(&'a self, login: &'a Login, name: &str) -> Option<Cow<'a, str>> {
        let (client_id, username) = (&self.client_id, self.username.as_deref());
        match name {
            "password" => str::from_utf8(self.password.as_deref()?).ok().map(Cow::from),
            "cert_pem" => self.certificate.as_ref()?.base64().map(Cow::from),
            "proto_name" => Some("MQTT".into()),
            _ => Client { client_id, username, peer: self.peer, listener: &self.listener, login }
                .value(name),
        }
    }
}

impl Access {
    /// What the shard needs to know about a connection; `None` if there is nothing.
    ///
    /// `connect` is `None` if the first packet is no valid CONNECT. With a chain, the shard then
    /// refuses the client whatever it makes of the packet.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        listener: &Context,
        mut attempt: Attempt,
        connect: Option<&Connect<'_>>,
    ) -> Option<Box<Admission>> {
        let state = self.state();
        let (login, mountpoint) = (attempt.login(), attempt.access.mountpoint.clone());
        let admission = |principal, mut login: Login| {
            login.change_context(|context| {
                (context.client_id, context.payload_bytes_max) =
                    (listener.client_id, listener.payload_bytes_max);
            });
            Some(Box::new(Admission { principal, login, mountpoint }))
        };
        if listener.name == NameSource::Claimed {
            let (principal, login) = unchecked(&attempt, connect);
            return admission(Some(principal), login);
        }
        if !state.has_chain() {
            let is_plain = attempt.certificate.is_none()
                && !attempt.behind_proxy
                && *listener == Context::default();
            return admission(None, login).filter(|it| !is_plain || it.mountpoint.is_some());
        }
        let Some(connect) = connect else {
            return admission(Some(Err(ReasonCode::NotAuthorized)), login);
        };
        if connect.properties.authentication_method.is_some() {
            // The shard runs SCRAM, against `auth.users_file` only.
            let link =
                state.links_of(&attempt.access).find(|link| link.reads(state.users.as_ref()));
            let Some(link) = link else {
                return admission(Some(Err(ReasonCode::BadAuthenticationMethod)), login);
            };
            return admission(None, merged(Grant::default(), Some(link), login));
        }
        let (username, password) = credentials(connect);
        connect.client_id.clone_into(&mut attempt.client_id);
        (attempt.username, attempt.password) = (username.map(Into::into), password.map(Into::into));
        let this = Arc::clone(self);
        let verdict = self.run(async move { this.authenticate(&attempt).await }).await;
        match verdict {
            Some(it) => admission(Some(it.principal.map_err(|(reason, _)| reason)), it.login),
            None => admission(Some(Err(ReasonCode::ServerUnavailable)), login),
        }
    }

    /// Runs the chain. Call it on the access runtime.
    pub(crate) async fn authenticate(&self, attempt: &Attempt) -> Verdict {
        let (state, transport) = (self.state(), attempt.login());
        let (mut link, mut result) = (None, None);
        for candidate in state.links_for(attempt) {
            // After a key set was unavailable, only other JWT links are asked.
            if result.is_some() && candidate.jwt().is_none() {
                break;
            }
            let outcome = candidate.check(attempt, &transport, self).await;
            let is_final = candidate.jwt().is_none() || !matches!(outcome, Outcome::Failed(_));
            let decided = match outcome {
                Outcome::Allow(grant) if grant.name.is_none() && !attempt.allow_anonymous => {
                    Err((ReasonCode::NotAuthorized, NAMELESS.to_owned()))
                }
                Outcome::Allow(grant) => Ok(*grant),
                Outcome::Pass => continue,
                Outcome::Failed(_) if candidate.section.on_failure == OnFailure::Pass => continue,
                Outcome::Deny(cause) => Err((ReasonCode::BadUserNameOrPassword, cause)),
                Outcome::Failed(cause) => Err((ReasonCode::ServerUnavailable, cause)),
                Outcome::Busy => {
                    Err((ReasonCode::ServerBusy, "too many passwords wait".to_owned()))
                }
            };
            (link, result) = (Some(candidate), Some(decided));
            if is_final {
                break;
            }
        }
        let result = result.unwrap_or_else(|| match without_link(attempt) {
            // The user may have been added since a server said that there is none.
            Err((ReasonCode::BadUserNameOrPassword, _))
                if self.directory.is_cut_off() && state.authenticates_by(BackendKind::Builtin) =>
            {
                Err((ReasonCode::ServerUnavailable, FetchError::CutOff.to_string()))
            }
            Ok(_) if state.links_of(&attempt.access).any(|link| link.disowns(attempt)) => {
                Err((ReasonCode::NotAuthorized, "the certificate is of another CA".to_owned()))
            }
            result => result,
        });
        if let Err((_, cause)) = &result {
            tracing::info!(
                client_id = logged(&attempt.client_id),
                user = attempt.username.as_deref().map(logged),
                peer = %attempt.peer,
                link = link.map(|link| link.section.name()),
                cause = logged(cause),
                "authentication failed"
            );
        }
        let (principal, login) = match result {
            Ok(grant) => {
                (Ok(grant.name.clone().unwrap_or_default()), merged(grant, link, transport))
            }
            Err(refusal) => (Err(refusal), transport),
        };
        Verdict { principal, link: link.map(|link| link.section.name().to_owned()), login }
    }
}

impl Access {
    /// What the chain would make of a client that proves `name`, for each link that could allow it: first those
    /// that have its password, then those for certificates, then back ends.
    pub(crate) fn presume(
        &self,
        attempt: &Attempt,
        name: &str,
        takes_certificates: bool,
    ) -> Vec<Verdict> {
        let state = self.state();
        let rank = |link: &Link| match link.section.kind {
            BackendKind::Builtin | BackendKind::PasswordFile | BackendKind::File => {
                link.has_password_of(name, self).then_some(0)
            }
            BackendKind::Certificate => takes_certificates.then_some(1),
            BackendKind::Jwt
            | BackendKind::Http
            | BackendKind::Postgres
            | BackendKind::Mysql
            | BackendKind::Redis
            | BackendKind::Ldap => Some(2),
        };
        let mut links =
            Vec::from_iter(state.links_of(&attempt.access).filter(|link| rank(link).is_some()));
        links.sort_by_key(|link| rank(link));
        let verdict = |link: &Link| {
            let (mut grant, mut transport) = (Grant::default(), attempt.login());
            if link.section.kind == BackendKind::Builtin {
                grant.login.change_context(|context| context.name = NameSource::Builtin);
            } else if link.section.kind == BackendKind::Certificate {
                PeerCertificate::presumed(name).add_to(&mut transport);
            }
            Verdict {
                principal: Ok(name.into()),
                link: Some(link.section.name().to_owned()),
                login: merged(grant, Some(link), transport),
            }
        };
        links.into_iter().map(verdict).collect()
    }
}

impl State {
    /// The links that an attempt passes. Of several for tokens, only those that its token fits best.
    fn links_for<'a>(&'a self, attempt: &'a Attempt) -> Vec<&'a Link> {
        let links = || self.links_of(&attempt.access);
        let has_choice = links().filter_map(Link::jwt).nth(1).is_some();
        let fit = |link: &Link| link.jwt().filter(|_| has_choice).map(|jwt| jwt.fit(attempt));
        let fits: Vec<Option<Fit>> = links().map(fit).collect();
        let best = fits.iter().copied().max().flatten();
        links()
            .zip(fits)
            .filter(|(_, fit)| fit.is_none() || *fit == best)
            .map(|(link, _)| link)
            .collect()
    }

    fn links_of<'a>(&'a self, access: &'a ListenerAccess) -> impl Iterator<Item = &'a Link> {
        let named = |name| self.links.iter().filter(move |link| link.section.name() == name);
        let all = self.links.iter().filter(|_| access.links.is_empty());
        all.chain(access.links.iter().flat_map(move |name| named(name.as_str())))
    }
}

/// The principal and the login of a client whose listener checks no credentials.
pub(crate) fn unchecked(
    attempt: &Attempt,
    connect: Option<&Connect<'_>>,
) -> (Result<Arc<str>, ReasonCode>, Login) {
    let mut login = attempt.login();
    login.change_context(|context| context.name = NameSource::Claimed);
    let principal = match connect.and_then(|connect| connect.properties.authentication_method) {
        Some(_) => Err(ReasonCode::BadAuthenticationMethod),
        None if attempt.allow_anonymous => Ok(Arc::default()),
        None => Err(ReasonCode::NotAuthorized),
    };
    (principal, login)
}

/// The result for a client that every link has passed on.
fn without_link(attempt: &Attempt) -> Result<Grant, (ReasonCode, String)> {
    if attempt.username.is_some() || attempt.password.is_some() {
        Err((ReasonCode::BadUserNameOrPassword, "no link knows the client".to_owned()))
    } else if attempt.allow_anonymous {
        Ok(Grant::default())
    } else {
        Err((
            ReasonCode::NotAuthorized,
            "the client has no credentials that a link accepts".to_owned(),
        ))
    }
}

/// A link's login, with the link's roles and what the transport has established.
fn merged(grant: Grant, link: Option<&Link>, transport: Login) -> Login {
    let Login { certificate, behind_proxy, credentials, expires_at, .. } = transport;
    let mut login = Login { certificate, behind_proxy, ..grant.login };
    login.credentials.extend(credentials);
    login.roles.extend(link.iter().flat_map(|link| &link.section.roles).cloned());
    if let Some(realm) = link.and_then(|link| link.section.realm.as_deref()) {
        login.change_context(|it| (it.realm, it.is_realm_named) = (Some(realm.into()), true));
    }
    if let Some(at) = expires_at {
        login.expire_by(at);
    }
    login
}
