//! Asks an issuer for certificates, with a join token or with earlier certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_config::Config;
use verge_mesh::enrol::{OwnKey, Session, SessionError};
use verge_mesh_proto::grants::Grant;
use verge_mesh_proto::settings::Setting;
use verge_model::{NodeId, Role};
use verge_runtime::clock::instant;
use verge_runtime::systemd;

use super::layer::{Layer, Wanted};
use super::revisions::{History, REVISION_PREFIX};
use super::state::{CA, Enrolment, LISTENER_CERT, MESH_CERT, RECORD, SETTINGS, Trial};
use super::token::Token;
use super::units::contact::own_keys;
use super::{Cause, Fleet, FleetError, Managed, origin};

/// The first and the longest pause between attempts to enrol.
const RETRY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(20));

/// After a long wait, as for approval, the pause is a tenth of that, up to this.
const LONG_PAUSE_MAX: Duration = Duration::from_secs(300);

/// In postcard, as are the next three. Add variants and fields only at the end. The unit's own copy of its
/// record follows a request.
#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) node: NodeId,
    pub(super) is_cloud: bool,
    pub(super) proof: Proof,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Proof {
    /// The token's secret.
    Token(String),
    /// The mesh chain, and the hosts of the listeners' certificate.
    Certificates(Vec<u8>, Vec<String>),
    /// The name and the secret of a batch. A request under that name leaves the unit's to the issuer.
    Batch(NodeId, String),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    Granted(Box<Credentials>),
    Refused(String),
    Deferred(String),
    /// To a unit of a batch.
    Named(NodeId, Box<Credentials>),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Credentials {
    /// For the mesh and for listeners; none if the present ones are recent.
    pub(super) chains: Option<[String; 2]>,
    pub(super) authorities: String,
    pub(super) defaults: BTreeMap<String, String>,
    pub(super) settings: Vec<Setting>,
    pub(super) grant: Grant,
}

impl Credentials {
    pub(super) fn write_certificates(
        &self,
        managed: &Managed,
        node: &NodeId,
    ) -> Result<(), FleetError> {
        let own = self.settings.iter().filter(|it| own_keys(node).contains(&it.key));
        managed
            .dir
            .write(RECORD, &postcard::to_stdvec(&Vec::from_iter(own)).map_err(Cause::from)?)?;
        managed.dir.write(CA, self.authorities.as_bytes())?;
        // The mesh's comes last, because it decides whether the node asks again.
        let Some([mesh, listener]) = &self.chains else { return Ok(()) };
        managed.dir.write(LISTENER_CERT, listener.as_bytes())?;
        managed.dir.write(MESH_CERT, mesh.as_bytes())
    }

    /// Stores all that a new node has got. The mesh's configuration is on trial, like any other.
    pub(super) fn install(
        self,
        managed: &Managed,
        token: &Token,
        addresses: Vec<String>,
    ) -> Result<(), FleetError> {
        self.write_certificates(managed, &token.node)?;
        let Self { grant, defaults, settings, .. } = self;
        managed.dir.write(SETTINGS, &postcard::to_stdvec(&settings).map_err(Cause::from)?)?;
        let mut history = History::default();
        let revisions = settings.iter().filter(|it| it.key.starts_with(REVISION_PREFIX));
        revisions.for_each(|it| history.apply(&it.key, it.value.as_deref()));
        // The running node reports a configuration that is faulty.
        let wanted = Wanted::of(&history, |it| {
            it.includes(token.node.as_str(), grant.role.as_str(), &grant.region)
        })
        .unwrap_or_default();
        wanted.write_files(&managed.dir)?;
        managed.update(|state| {
            // It is of no rollout, so a failure does not keep the node from asking for a turn.
            let trial = Trial { layer: wanted.layer, epoch: u64::MAX, ..Trial::default() };
            state.trial = Some(trial).filter(|it| managed.accepts && !it.layer.values.is_empty());
            if state.trial.is_some() && state.good.values.is_empty() {
                state.good = Layer::closed();
            }
            state.enrolment = Some(Enrolment {
                node: token.node.clone(),
                token: token.hash(),
                addresses,
                grant,
                defaults,
                origin: Some(origin::of(&managed.dir)),
            });
        })
    }
}

/// Enrols a node before its start. Unless it has a certificate, it waits until the issuer can be reached.
pub(super) fn enrol(managed: &Managed, own: &Config, token_file: &Path) -> Result<(), FleetError> {
    let (token, config, addresses) = (Token::read(token_file)?, &own, seeds(own));
    let name = if own.origins.contains_key("node.id") { &config.node.id } else { &token.node };
    let (key, mut pause, mut told) = (key_for(managed, &token, name)?, RETRY.0, String::new());
    let (runtime, began) =
        (tokio::runtime::Builder::new_current_thread().enable_all().build(), instant());
    let (node, credentials) = runtime.map_err(Cause::from)?.block_on(async {
        loop {
            systemd::still_starting();
            let error = match redeem(&token, name, config.node.role, &key, &addresses).await {
                Err(error) if !is_final(&error) && !has_own_certificate(config) => {
                    error.to_string()
                }
                outcome => return outcome,
            };
            // The log is not set up yet, since its configuration comes with the answer.
            if std::mem::replace(&mut told, error) != told {
                eprintln!("waiting to enrol: {told}");
            }
            let long = (began.elapsed() / 10).min(LONG_PAUSE_MAX);
            let until = instant() + pause.max(long).mul_f64(0.5 + rand::random::<f64>());
            while instant() < until {
                tokio::time::sleep(RETRY.1.min(until.saturating_duration_since(instant()))).await;
                systemd::still_starting();
            }
            pause = (pause * 2).min(RETRY.1);
        }
    })?;
    credentials.install(managed, &Token { node, ..token }, addresses)
}

/// The key with which a node that has not enrolled asks for a name.
fn key_for(managed: &Managed, token: &Token, name: &NodeId) -> Result<OwnKey, FleetError> {
    if *name != token.node && !token.is_batch {
        return Err(FleetError::OtherNode(token.node.clone(), name.clone()));
    }
    origin::renew_key(&managed.dir, token)?;
    managed.dir.key()
}

/// Whether a node has a hand-made certificate, with which it runs until it has enrolled.
pub(super) fn has_own_certificate(config: &Config) -> bool {
    config.mesh.cert.as_deref().is_some_and(Path::exists)
}

/// Enrols a running node, and restarts it.
pub(super) async fn enrol_later(fleet: &Fleet) {
    let (managed, config) = (&fleet.managed, &fleet.started_with);
    let Some(file) = config.fleet.join_token_file.as_deref() else { return };
    let (mut pause, mut refused) = (RETRY.0, None);
    while managed.state.lock().enrolment.is_none() {
        let token = Token::read(file);
        let hash = token.as_ref().ok().map(Token::hash);
        let attempt = async {
            let token = token?;
            let (name, role) = (&config.node.id, config.node.role);
            let key = key_for(managed, &token, name)?;
            let (node, given) = redeem(&token, name, role, &key, &seeds(config)).await?;
            given
                .install(managed, &Token { node, ..token }, seeds(config))
                .map(|()| managed.restart())
        };
        if hash.is_none() || hash != refused {
            let outcome = attempt.await;
            refused = hash.filter(|_| outcome.as_ref().is_err_and(is_final));
            fleet.note("the node is not enrolled", outcome);
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY.1);
    }
}

/// `name` is the token's, or the node's own for a batch. Returns the name that it has got.
pub(super) async fn redeem(
    token: &Token,
    name: &NodeId,
    role: Role,
    key: &OwnKey,
    addresses: &[String],
) -> Result<(NodeId, Credentials), FleetError> {
    let proof = match token.is_batch {
        true => Proof::Batch(token.node.clone(), token.secret.clone()),
        false => Proof::Token(token.secret.clone()),
    };
    let request = Request { node: name.clone(), is_cloud: role == Role::Cloud, proof };
    let issuers = std::slice::from_ref(&token.issuer);
    ask((addresses, issuers), &|session| session.peer_by_pin(&token.pin), key, &request, &[]).await
}

type Identify<'a> = &'a dyn Fn(&Session) -> Result<NodeId, SessionError>;

/// Asks at each address in turn, until one of `issuers` grants the request. An issuer's own words are the best error.
pub(super) async fn ask(
    (addresses, issuers): (&[String], &[NodeId]),
    identify: Identify<'_>,
    key: &OwnKey,
    request: &Request,
    own_record: &[u8],
) -> Result<(NodeId, Credentials), FleetError> {
    let bytes = [&postcard::to_stdvec(request).map_err(Cause::from)?, own_record].concat();
    let (mut errors, mut tried) = (Vec::new(), BTreeSet::new());
    for address in addresses {
        let found = tokio::net::lookup_host(address).await.map_err(|error| {
            errors.push(FleetError::Unanswered(
                address.clone(),
                SessionError::Transport(error.to_string()),
            ));
        });
        for addr in Vec::from_iter(found.into_iter().flatten().filter(|it| tried.insert(*it))) {
            match ask_at((addr, issuers), identify, key, &bytes).await {
                Ok((name, given)) => {
                    return Ok((name.unwrap_or_else(|| request.node.clone()), given));
                }
                Err(error) => errors.push(error),
            }
        }
    }
    let rank = |it: &FleetError| {
        (matches!(it, FleetError::Refused(..) | FleetError::Deferred(..)), !is_final(it))
    };
    Err(errors.into_iter().rev().max_by_key(rank).unwrap_or(FleetError::NoAddress))
}

async fn ask_at(
    (addr, issuers): (SocketAddr, &[NodeId]),
    identify: Identify<'_>,
    key: &OwnKey,
    request: &[u8],
) -> Result<(Option<NodeId>, Credentials), FleetError> {
    let unanswered = |error| FleetError::Unanswered(addr.to_string(), error);
    let session = Session::open(addr).await.map_err(unanswered)?;
    let peer = identify(&session).map_err(unanswered)?;
    if !issuers.contains(&peer) {
        return Err(FleetError::OtherIssuer(addr.to_string(), peer));
    }
    let answer = session.ask(key, request).await.map_err(unanswered)?;
    match postcard::from_bytes(&answer).map_err(Cause::from)? {
        Answer::Granted(credentials) => Ok((None, *credentials)),
        Answer::Named(name, credentials) => Ok((Some(name), *credentials)),
        Answer::Refused(why) => Err(FleetError::Refused(peer, why)),
        Answer::Deferred(why) => Err(FleetError::Deferred(peer, why)),
    }
}

/// `mesh.join`
pub(super) fn seeds(config: &Config) -> Vec<String> {
    let names = config.mesh.join.names.iter().map(ToString::to_string);
    config.mesh.join.addrs.iter().map(ToString::to_string).chain(names).collect()
}

/// Whether asking again with the same token is of no use.
pub(super) fn is_final(error: &FleetError) -> bool {
    matches!(
        error,
        FleetError::Refused(..)
            | FleetError::NoAddress
            | FleetError::Unanswered(_, SessionError::OtherMesh)
    )
}
