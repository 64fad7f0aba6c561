//! Authenticates and authorises a client of another protocol, as an MQTT listener and its shard would.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::oneshot;
use verge_access::context::{ClientIdBinding, NameSource};
use verge_access::mark::Mark;
use verge_access::password::{PasswordCheck, PasswordVerdict, credentials, name};
use verge_access::{Action, Client, Login, Request};
use verge_config::sections::{Anonymous, ClientCertificate};
use verge_model::principal::realm_of_mountpoint;
use verge_mqtt_proto::{Connect, ProtocolVersion, ReasonCode};

use super::room::Seats;
use super::{Doorman, Listener};
use crate::access::users::PasswordThreads;
use crate::access::{Access, Attempt, PeerCertificate};

pub(crate) struct Guests {
    pub(crate) doorman: Doorman,
    pub(crate) has_tls: bool,
    pub(crate) passwords: Option<PasswordThreads>,
    /// The listeners whose access settings apply now. They authenticate alike, but a rule may name one.
    pub(crate) listeners: Box<dyn Fn() -> Vec<Arc<Listener>> + Send + Sync>,
}

/// What a CONNECT would have.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Credentials {
    /// If there is none: the certificate's common name, the user name, or the authenticated name.
    pub(crate) client_id: Option<String>,
    pub(crate) username: Option<String>,
    pub(crate) password: Option<Vec<u8>>,
    /// The address is a proxy's.
    pub(crate) behind_proxy: bool,
}

/// An authenticated client.
pub(crate) struct Guest {
    client_id: String,
    username: Option<String>,
    peer: SocketAddr,
    listener: Arc<str>,
    login: Login,
    mountpoint: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Other credentials might do.
    Unknown,
    Forbidden,
    /// A back end has failed, or is busy.
    Unavailable,
}

impl Guests {
    pub(crate) fn access(&self) -> &Arc<Access> {
        &self.doorman.access
    }

    /// Whether a TLS handshake asks for a certificate now.
    pub(crate) fn client_certificate(&self) -> ClientCertificate {
        (self.listeners)()
            .first()
            .map_or(ClientCertificate::Required, |it| it.terms.load().client_certificate)
    }

    /// One of the sockets that the node's clients share, until it is dropped.
    pub(crate) fn take_socket(&self) -> Option<impl Send + use<>> {
        let seat = Seats::default().take(1).filter(|_| !self.doorman.shared.memory.is_full())?;
        self.doorman.room.place(seat, true).ok()
    }

    pub(crate) async fn admit(
        &self,
        peer: SocketAddr,
        certificate: Option<PeerCertificate>,
        given: &Credentials,
    ) -> Result<Guest, Refusal> {
        let Doorman { shared, clock, connect_timeout, .. } = &self.doorman;
        let listeners = (self.listeners)();
        let listener = listeners.first().ok_or(Refusal::Unavailable)?;
        let (failures, claimed) =
            (&shared.failed_logins, given.username.as_deref().unwrap_or_default());
        let delay = failures.delay(peer.ip(), claimed, clock.now().mono);
        if given.password.is_some() && !delay.is_zero() {
            tokio::time::sleep(delay.min(*connect_timeout / 2)).await;
        }
        let mut attempt =
            Attempt { certificate, behind_proxy: given.behind_proxy, ..listener.attempt(peer) };
        attempt.allow_anonymous &=
            !given.behind_proxy || listener.terms.load().anonymous != Anonymous::Loopback;
        self.authenticate(listener, attempt, given).await.map_err(|reason| {
            if reason == ReasonCode::BadUserNameOrPassword {
                failures.note(peer.ip(), claimed, clock.now().mono);
            }
            let is_busy = matches!(reason, ReasonCode::ServerBusy | ReasonCode::ServerUnavailable);
            if is_busy { Refusal::Unavailable } else { Refusal::Unknown }
        })
    }

    /// Whether a guest is still admitted, may subscribe to a topic, and may receive it, at each listener.
    pub(crate) async fn may_read(&self, guest: &Arc<Guest>, topic: &str) -> Result<(), Refusal> {
        let (access, now) = (Arc::clone(self.access()), self.doorman.clock.now().wall.0);
        if access.policy().withdrawal(guest.username.as_deref(), &guest.login).is_some()
            || guest.login.expires_at.is_some_and(|at| at <= now)
        {
            return Err(Refusal::Unknown);
        }
        if access.directory().ban_of(&guest.client(), now).is_some() {
            return Err(Refusal::Forbidden);
        }
        let denial = if guest.username.is_some() { Refusal::Forbidden } else { Refusal::Unknown };
        let (guest, topic) = (Arc::clone(guest), topic.to_owned());
        let listeners =
            Some((self.listeners)()).filter(|it| !it.is_empty()).ok_or(Refusal::Unavailable)?;
        let decided = self.access().run(async move {
            for listener in &listeners {
                let client = Client { listener: listener.url(), ..guest.client() };
                for action in [Action::Subscribe, Action::Receive] {
                    let request = Request { action, topic: &topic, qos: 1, retain: false };
                    if !access.decide(&client, &request).await.0.ok_or(Refusal::Unavailable)? {
                        access.policy().denials.add(action);
                        return Err(denial);
                    }
                }
            }
            Ok(())
        });
        decided.await.unwrap_or(Err(Refusal::Unavailable))
    }

    async fn authenticate(
        &self,
        listener: &Listener,
        attempt: Attempt,
        given: &Credentials,
    ) -> Result<Guest, ReasonCode> {
        let terms = listener.terms.load_full();
        let needs_certificate = (self.has_tls || listener.live.is_some())
            && terms.client_certificate == ClientCertificate::Required;
        if needs_certificate && attempt.certificate.is_none() {
            return Err(ReasonCode::NotAuthorized);
        }
        let subject = attempt.certificate.as_ref().and_then(|it| it.common_name()).cloned();
        let (peer, allow_anonymous) = (attempt.peer, attempt.allow_anonymous);
        let connect = Connect {
            version: ProtocolVersion::V5,
            is_bridge: false,
            clean_start: true,
            keep_alive_secs: 0,
            client_id: given
                .client_id
                .as_deref()
                .or(subject.as_deref())
                .or(given.username.as_deref())
                .unwrap_or_default(),
            will: None,
            username: given.username.as_deref(),
            password: given.password.as_deref(),
            properties: <_>::default(),
        };
        let admission = self.access().admit(&terms.context, attempt, Some(&connect)).await;
        let (decided, mut login) =
            admission.map(|admitted| (admitted.principal, admitted.login)).unwrap_or_default();
        let decided = decided.or(subject.clone().map(Ok));
        let name = match decided {
            Some(decided) => decided?,
            None => self.check_password(&connect, allow_anonymous, &mut login).await?,
        };
        let is_trusted = self.access().policy().trusts_claimed_names
            || login.context().name == NameSource::Claimed;
        let username = Some(&*name)
            .filter(|it| !it.is_empty())
            .or(credentials(&connect).0.filter(|_| is_trusted));
        let claimed = given.client_id.as_deref().or(given.username.as_deref());
        if terms.context.client_id == ClientIdBinding::Match
            && claimed.is_some_and(|it| Some(it) != username)
        {
            return Err(ReasonCode::NotAuthorized);
        }
        // Bans and rules see the ClientId that was authenticated.
        let client_id = match terms.context.client_id == ClientIdBinding::Any {
            true => {
                Some(connect.client_id).filter(|it| !it.is_empty()).or(username).unwrap_or_default()
            }
            false => username.ok_or(ReasonCode::NotAuthorized)?,
        };
        let mut guest = Guest {
            client_id: client_id.into(),
            username: username.map(Into::into),
            peer,
            listener: Arc::clone(listener.url()),
            login,
            mountpoint: String::new(),
        };
        if let Some(template) = &terms.access.mountpoint {
            guest.mountpoint =
                template.mountpoint(&guest.client()).ok_or(ReasonCode::NotAuthorized)?;
            guest.login.change_context(|context| {
                context.realm.get_or_insert_with(|| realm_of_mountpoint(&guest.mountpoint).into());
            });
        }
        Ok(guest)
    }

    /// The principal of a client without a certificate, on a node without a chain.
    async fn check_password(
        &self,
        connect: &Connect<'_>,
        allow_anonymous: bool,
        login: &mut Login,
    ) -> Result<Arc<str>, ReasonCode> {
        let (user, password) = credentials(connect);
        let users = self.access().users().zip(self.passwords.as_ref());
        let Some((users, threads)) = users.filter(|_| user.is_some() || password.is_some()) else {
            return allow_anonymous.then(Arc::default).ok_or(ReasonCode::NotAuthorized);
        };
        let name = user.and_then(name::prepare).ok_or(ReasonCode::BadUserNameOrPassword)?;
        let principal = name.to_principal();
        let mark = users.stamp_of(name.as_str()).map(Mark::File);
        login.credentials.extend(mark.map(|mark| Arc::new(mark) as _));
        let check = PasswordCheck { name, password: password.unwrap_or_default().into() };
        if users.was_right(&check, self.doorman.clock.now().mono) {
            return Ok(principal);
        }
        let (done, verdict) = oneshot::channel();
        threads.check(check, |it| _ = done.send(it));
        match verdict.await {
            Ok(PasswordVerdict::Right) => Ok(principal),
            Ok(PasswordVerdict::Wrong) => Err(ReasonCode::BadUserNameOrPassword),
            Ok(PasswordVerdict::Busy) | Err(_) => Err(ReasonCode::ServerBusy),
        }
    }
}

impl Guest {
    /// A name without the client's mountpoint; `None` if it lies outside.
    pub(crate) fn unmounted<'a>(&self, name: &'a str) -> Option<&'a str> {
        name.strip_prefix(&self.mountpoint)
    }

    fn client(&self) -> Client<'_> {
        let Self { client_id, username, peer, listener, login, .. } = self;
        Client { client_id, username: username.as_deref(), peer: *peer, listener, login }
    }
}
