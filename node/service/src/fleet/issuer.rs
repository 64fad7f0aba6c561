//! The issuer's end of enrolment: its tokens and its answers.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use verge_config::Config;
use verge_config::fleet::GrantMode;
use verge_config::security::AdminRole;
use verge_mesh::enrol::{Applicant, fingerprint};
use verge_mesh::pki::{self, CaFolder, CertifyError, Lifetime, Occasion, Validity};
use verge_mesh_proto::grants::Grant;
use verge_model::{NodeId, Role};
use verge_runtime::clock::{instant, now_secs, rfc3339, wall};

use super::applicant::{Answer, Credentials, Proof, Request};
use super::attempts::{self, Attempts};
use super::state::Dir;
use super::token::{Record, Token, TokenView};
use super::{Cause, Fleet, FleetError, Host, KEY_PREFIX, trust};
use crate::admin::audit::Entry;

const TOKENS: &str = "tokens.json";
const TOKENS_MAX: usize = 16_384;
/// How long after its expiry a token is still told apart from a wrong one.
const TOKEN_MEMORY: Duration = Duration::from_secs(30 * 86_400);
/// The part of a certificate's life after which it is replaced on request. Nodes ask a little later.
const RENEWED_FROM_PERCENT: i64 = 20;
const CRL_LOOK: Duration = Duration::from_secs(2);

/// Why an applicant gets nothing.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the join token is wrong, or was deleted or replaced")]
    WrongToken,
    #[error("the join token has been used already")]
    UsedToken,
    #[error("the join token expired at {0}")]
    ExpiredToken(String),
    #[error("the node is revoked")]
    RevokedNode,
    #[error("the node has no grant")]
    NoGrant,
    #[error("the node's grant has the role {0}, which this program cannot take")]
    OtherProgram(Role),
    #[error(
        "this key is revoked or replaced, or its CA is no longer trusted: remove the node's fleet directory, and enrol it again"
    )]
    Key,
    #[error(
        "the certificate expired too long ago: raise fleet.renew_expired_within at the issuer, or give the node a new join token"
    )]
    LongExpired,
    #[error(transparent)]
    Failed(#[from] FleetError),
}

/// The CA and the tokens of a node that enrols others.
pub struct Issuer {
    ca_dir: PathBuf,
    passphrase_file: Option<PathBuf>,
    dir: Dir,
    tokens: Mutex<BTreeMap<NodeId, Record>>,
}

impl Issuer {
    pub(super) fn open(config: &Config, dir: Dir) -> Result<Option<Self>, FleetError> {
        let is_dev = config.mesh.dev
            && config.mesh.is_on()
            && config.settings.issuers.contains(&config.node.id);
        let ca_dir = match (&config.fleet.ca_dir, std::env::home_dir()) {
            (Some(dir), _) => dir.clone(),
            (None, Some(home)) if is_dev => pki::dev_ca(&home)?,
            (None, _) => return Ok(None),
        };
        let passphrase_file = config.fleet.ca_key_passphrase_file.clone();
        let this = Self { ca_dir, passphrase_file, tokens: Mutex::new(dir.load(TOKENS)?), dir };
        this.ca().check()?;
        if !this.ca_dir.join("crl.pem").exists() {
            this.ca().renew_crl()?;
        }
        Ok(Some(this))
    }

    /// Makes a token, in place of the node's earlier one. `replaces` says that its name is not new.
    ///
    /// # Errors
    /// It cannot be stored.
    pub fn make_token(
        &self,
        fleet: &Fleet,
        node: &NodeId,
        ttl: Duration,
        replaces: bool,
    ) -> Result<TokenView, FleetError> {
        let pin = fleet.authority.identity().map(|it| it.pin()).unwrap_or_default();
        let (token, now) = (Token::new(node.clone(), fleet.node().clone(), pin), wall());
        let record = Record { hash: token.hash(), expires: now + ttl, replaces, key: None };
        let mesh = &fleet.started_with.mesh;
        let join = mesh
            .advertise_name
            .as_ref()
            .map(ToString::to_string)
            .or(mesh.advertise.map(|it| it.to_string()));
        let view = TokenView { join, token: Some(token.to_string()), ..record.view(node, now) };
        self.dir.update(TOKENS, &mut *self.tokens.lock(), |tokens| {
            tokens.retain(|name, it| name != node && now < it.expires + TOKEN_MEMORY);
            let added = (tokens.len() < TOKENS_MAX).then(|| tokens.insert(node.clone(), record));
            added.map(|_| view).ok_or(FleetError::TooManyTokens(TOKENS_MAX))
        })?
    }

    /// Deletes a node's token. False if it has none.
    ///
    /// # Errors
    /// The change cannot be stored.
    pub fn delete_token(&self, node: &NodeId) -> Result<bool, FleetError> {
        self.dir.update(TOKENS, &mut *self.tokens.lock(), |tokens| tokens.remove(node).is_some())
    }

    /// The tokens, by node.
    pub fn tokens(&self) -> Vec<TokenView> {
        self.tokens.lock().iter().map(|(node, it)| it.view(node, wall())).collect()
    }

    pub(super) async fn answer(
        &self,
        (fleet, host): (&Fleet, &dyn Host),
        request: &Request,
        public_key: &[u8],
    ) -> Result<Credentials, Refusal> {
        let (node, config, key) = (&request.node, host.config(), fingerprint(public_key));
        let identity = fleet.authority.identity().ok_or(Refusal::Key)?;
        let granted = || match fleet.grants.get(node.key()) {
            _ if fleet.is_revoked(node) => Err(Refusal::RevokedNode),
            Some(it) if (it.role == Role::Cloud) != request.is_cloud => {
                Err(Refusal::OtherProgram(it.role))
            }
            grant => grant.ok_or(Refusal::NoGrant),
        };
        let successor = fleet.value(KEY_PREFIX, node).map(|it| trust::successor(&it));
        let present = successor.as_ref().and_then(|it| it.1);
        let certify = |grant: &Grant, occasion, generation| {
            let validity = Validity(config.fleet.certificate_lifetime.0.0);
            self.ca()
                .certify(
                    (node, &grant.hosts),
                    (public_key, generation),
                    validity,
                    occasion,
                    Some(&identity),
                )
                .map_err(|error| {
                    if matches!(error, CertifyError::Revoked) {
                        Refusal::Key
                    } else {
                        Refusal::Failed(error.into())
                    }
                })
        };
        let (chains, grant) = match &request.proof {
            Proof::Token(secret) => {
                let (chains, grant, generation) =
                    self.dir.update(TOKENS, &mut *self.tokens.lock(), |tokens| {
                        let record = tokens.get_mut(node).ok_or(Refusal::WrongToken)?;
                        let grant = record.check(secret, &key, wall()).and_then(|()| granted())?;
                        let generation = (record.replaces || successor.is_some())
                            .then(|| now_secs().max(present.unwrap_or(0).saturating_add(1)));
                        let chains = certify(&grant, Occasion::Enrolment, generation)?;
                        record.key = Some(key.clone());
                        Ok::<_, Refusal>((chains, grant, generation))
                    })??;
                if let Some(generation) = generation {
                    publish(
                        host,
                        format!("{KEY_PREFIX}{node}"),
                        format!("{key} {generation}").into(),
                    )
                    .await?;
                    if !config.mesh.dev {
                        trust::announce(fleet, host, self.ca()).await?;
                    }
                }
                (Some(chains), grant)
            }
            Proof::Certificates(chain, hosts) => {
                let is_its_key = identity.enrolled_node(chain, public_key).as_ref() == Some(node)
                    && successor.is_none_or(|it| it.0 == key);
                let life = Lifetime::of(chain).filter(|_| is_its_key).ok_or(Refusal::Key)?;
                let expired_for = u64::try_from(now_secs() - life.at_percent(100)).unwrap_or(0);
                if expired_for > config.fleet.renew_expired_within.0.0.as_secs()
                    && node != fleet.node()
                {
                    return Err(Refusal::LongExpired);
                }
                let grant = granted()?;
                let is_recent = (life.at_percent(0)..life.at_percent(RENEWED_FROM_PERCENT))
                    .contains(&now_secs());
                (
                    (!is_recent || *hosts != grant.hosts)
                        .then(|| certify(&grant, Occasion::Renewal, present))
                        .transpose()?,
                    grant,
                )
            }
        };
        let is_leaf =
            grant.role == Role::Rsu && !fleet.issuers().contains(node) && host.has_leaves().await;
        let settings = fleet.first_settings(is_leaf.then_some(node));
        Ok(Credentials {
            chains,
            authorities: identity.authorities_pem(),
            defaults: defaults(&config),
            settings,
            grant,
        })
    }

    pub(super) fn ca(&self) -> CaFolder<'_> {
        CaFolder { dir: &self.ca_dir, key_passphrase_file: self.passphrase_file.as_deref() }
    }

    async fn serve(
        &self,
        (fleet, host): (&Fleet, &dyn Host),
        applicant: &Applicant,
        attempts: &mut Attempts,
    ) -> Answer {
        let Ok(request) = postcard::from_bytes::<Request>(&applicant.request) else {
            return Answer::Refused("the request is not understood".to_owned());
        };
        let known = fleet.grants.get(request.node.key()).map(|_| request.node.clone());
        let source = attempts::source(applicant.addr.ip(), known);
        if attempts.is_blocked(&source, instant()) {
            return Answer::Deferred("too many attempts have failed in the last minute".to_owned());
        }
        let outcome = self.answer((fleet, host), &request, &applicant.public_key).await;
        let is_audited = outcome
            .as_ref()
            .map_or_else(|_| attempts.note(source, instant()), |it| it.chains.is_some());
        let (status, subject, answer) = match outcome {
            Ok(it) => (
                200,
                format!("key {}", fingerprint(&applicant.public_key)),
                Answer::Granted(it.into()),
            ),
            Err(Refusal::Failed(error)) => {
                (503, error.to_string(), Answer::Deferred(error.to_string()))
            }
            Err(refusal) => (403, refusal.to_string(), Answer::Refused(refusal.to_string())),
        };
        if is_audited {
            host.remote().audit(&Entry {
                at: rfc3339(wall()),
                caller: format!("node {}", request.node),
                role: AdminRole::Viewer,
                peer: applicant.addr.to_string(),
                method: if matches!(request.proof, Proof::Token(_)) { "ENROL" } else { "RENEW" }
                    .to_owned(),
                path: request.node.to_string(),
                subject: Some(subject),
                status,
            });
        }
        answer
    }
}

/// Answers applicants one at a time.
pub(super) async fn run(
    fleet: &Fleet,
    host: &dyn Host,
    applicants: Option<mpsc::Receiver<Applicant>>,
) {
    let Some((issuer, mut applicants)) = fleet.issuer().zip(applicants) else { return };
    let (mut attempts, mut looks) = (Attempts::default(), tokio::time::interval(CRL_LOOK));
    loop {
        tokio::select! {
            Some(applicant) = applicants.recv() => {
                if applicant.answer.is_closed() {
                    continue;
                }
                let answer = issuer.serve((fleet, host), &applicant, &mut attempts).await;
                // An applicant that has gone asks again.
                let _ = applicant.answer.send(postcard::to_stdvec(&answer).unwrap_or_default());
                // The thread's other tasks must not wait for a whole queue.
                tokio::task::yield_now().await;
            }
            // All development meshes of a user share one CA, and its list.
            _ = looks.tick(), if !fleet.started_with.mesh.dev => {
                let outcome = trust::announce(fleet, host, issuer.ca()).await;
                fleet.note("the revocation list is not published", outcome);
            }
            else => return,
        }
    }
}

pub(super) async fn publish(host: &dyn Host, key: String, value: Bytes) -> Result<(), FleetError> {
    let is_stored = host.publish(vec![(key, Some(value))]).await;
    if is_stored { Ok(()) } else { Err(Cause::from("a setting cannot be stored").into()) }
}

/// Whom a new node trusts: those that its issuer does.
fn defaults(config: &Config) -> BTreeMap<String, String> {
    let list = |nodes: &[NodeId]| nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(",");
    let (issuers, mut peers) = (&config.settings.issuers, config.admin.access.peers.clone());
    if !peers.is_empty() {
        peers.extend(issuers.iter().filter(|it| !config.admin.access.peers.contains(it)).cloned());
    }
    let grants = if config.fleet.grants == GrantMode::Enforce { "enforce" } else { "count" };
    let values = [
        ("settings.issuers", list(issuers)),
        ("admin.peers", list(&peers)),
        ("fleet.grants", grants.to_owned()),
        ("mesh.verify_relayed", config.mesh.verify_relayed.to_string()),
    ];
    values.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}
