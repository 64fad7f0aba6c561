//! The issuer's end of enrolment: its CA, and the task that answers applicants.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use verge_config::Config;
use verge_config::fleet::GrantMode;
use verge_config::security::AdminRole;
use verge_mesh::enrol::{Applicant, fingerprint};
use verge_mesh::pki::{self, CaFolder};
use verge_model::{NodeId, Role};
use verge_runtime::clock::{instant, rfc3339, wall};

use super::admission::{Admission, Admitted, Refusal, name_in};
use super::applicant::{Answer, Credentials, Proof, Request};
use super::attempts::{self, Attempts};
use super::state::Dir;
use super::token_file::TokenFile;
use super::units::spent::SpentTokens;
use super::{Cause, Fleet, FleetError, Host, own_ca, trust};
use crate::access::settings::Change;
use crate::admin::audit::Entry;

/// Most tokens that have not expired.
pub(super) const TOKENS_MAX: usize = 16_384;
/// How long after its start an issuer waits for the others, which may have deleted a token.
const CATCH_UP_WAIT_MAX: Duration = Duration::from_secs(30);
const CRL_LOOK: Duration = Duration::from_secs(2);

/// The CA of a node that enrols others.
pub struct Issuer {
    ca_dir: PathBuf,
    passphrase_file: Option<PathBuf>,
    pub(super) token_file: TokenFile,
    pub(super) spent: SpentTokens,
    pub(super) fleet: OnceLock<Weak<Fleet>>,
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
        let this = Self {
            ca_dir,
            passphrase_file,
            spent: SpentTokens::open(dir.clone())?,
            token_file: TokenFile::open(dir)?,
            fleet: OnceLock::new(),
        };
        this.ca().check()?;
        if !this.ca_dir.join("crl.pem").exists() {
            this.ca().renew_crl()?;
        }
        Ok(Some(this))
    }

    /// The id of the authority with which it signs.
    ///
    /// # Errors
    /// Its folder cannot be used.
    pub fn ca_id(&self) -> Result<String, FleetError> {
        Ok(self.ca().id()?)
    }

    /// The applicant's name, and what it gets. `own_settings` are what it has kept of its enrolment.
    pub(super) async fn answer(
        &self,
        (fleet, host): (&Fleet, &dyn Host),
        request: &Request,
        public_key: &[u8],
        from: Option<SocketAddr>,
        own_settings: &[u8],
    ) -> Result<(NodeId, Credentials), Refusal> {
        let (config, identity) = (&host.config(), &fleet.authority.identity().ok_or(Refusal::Key)?);
        let admission =
            Admission { issuer: self, fleet, host, config, identity, request, public_key, from };
        let Admitted { node, chains, grant } = admission.decide(own_settings).await?;
        let is_leaf =
            grant.role == Role::Rsu && !fleet.issuers().contains(&node) && host.has_leaves().await;
        let settings = fleet.first_settings(&node, is_leaf);
        let (authorities, defaults) = (identity.authorities_pem(), defaults(config));
        Ok((node, Credentials { chains, authorities, defaults, settings, grant }))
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
        let Ok((request, own_settings)) = postcard::take_from_bytes::<Request>(&applicant.request)
        else {
            return Answer::Refused("the request is not understood".to_owned());
        };
        let known = match &request.proof {
            Proof::Batch(batch, secret) => {
                let token = fleet.records.lock().get(batch).token;
                let name = name_in(batch, &request.node, &fingerprint(&applicant.public_key));
                token.filter(|it| it.hash == fingerprint(secret.as_bytes())).and(name)
            }
            Proof::Token(_) | Proof::Certificates(..) => {
                fleet.grants.get(request.node.key()).map(|_| request.node.clone())
            }
        };
        let source = attempts::source(applicant.addr.ip(), known);
        if attempts.is_blocked(&source, instant()) {
            return Answer::Deferred("too many attempts have failed in the last minute".to_owned());
        }
        let is_renewal = matches!(request.proof, Proof::Certificates(..));
        if !is_renewal && let Err(error) = self.token_file.replicate(fleet, host).await {
            return Answer::Deferred(error.to_string());
        }
        if !is_renewal && awaits_other_issuers(fleet, host) {
            return Answer::Deferred("the issuer has not caught up with the others".to_owned());
        }
        let (key, from) = (&applicant.public_key, Some(applicant.addr));
        let outcome = self.answer((fleet, host), &request, key, from, own_settings).await;
        let is_audited = match &outcome {
            Ok((_, credentials)) => credentials.chains.is_some(),
            Err(Refusal::Pending(_)) => false,
            Err(_) => attempts.note(source, instant()),
        };
        let node = outcome.as_ref().map_or(&request.node, |(node, _)| node).clone();
        let (status, subject, answer) = match outcome {
            Ok((node, it)) => {
                let answer = match request.proof {
                    Proof::Batch(..) => Answer::Named(node, it.into()),
                    Proof::Token(_) | Proof::Certificates(..) => Answer::Granted(it.into()),
                };
                (200, format!("key {}", fingerprint(key)), answer)
            }
            Err(refusal @ (Refusal::Failed(_) | Refusal::Pending(_))) => {
                (503, refusal.to_string(), Answer::Deferred(refusal.to_string()))
            }
            Err(refusal) => (403, refusal.to_string(), Answer::Refused(refusal.to_string())),
        };
        if is_audited {
            host.remote().audit(&Entry {
                at: rfc3339(wall()),
                caller: format!("node {node}"),
                role: AdminRole::Viewer,
                peer: applicant.addr.to_string(),
                method: if is_renewal { "RENEW" } else { "ENROL" }.to_owned(),
                path: node.to_string(),
                subject: Some(subject),
                status,
            });
        }
        answer
    }
}

fn awaits_other_issuers(fleet: &Fleet, host: &dyn Host) -> bool {
    let is_awaited = |it: &NodeId| {
        it != fleet.node()
            && !fleet.is_revoked(it)
            && host.member(it).is_some()
            && (host.lacks_settings() || !host.linked().contains(it))
    };
    fleet.started_at.elapsed() < CATCH_UP_WAIT_MAX && fleet.issuers().iter().any(is_awaited)
}

/// Answers applicants one at a time.
pub(super) async fn run(
    fleet: &Fleet,
    host: &dyn Host,
    applicants: Option<mpsc::Receiver<Applicant>>,
) {
    let Some((issuer, mut applicants)) = fleet.issuer().zip(applicants) else { return };
    let (mut attempts, mut looks) = (Attempts::default(), tokio::time::interval(CRL_LOOK));
    let mut held = None;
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
            _ = looks.tick() => {
                let outcome = issuer.token_file.replicate(fleet, host).await;
                fleet.note("the join tokens of tokens.json are not replicated", outcome);
                // All development meshes of a user share one CA, and its list.
                if !fleet.started_with.mesh.dev {
                    let revoked = fleet.revoked_nodes();
                    if held.as_ref() != Some(&revoked) {
                        let outcome = issuer.ca().hold_listeners(&revoked).map_err(FleetError::from);
                        held = outcome.is_ok().then_some(revoked);
                        fleet.note("the listener certificates of revoked nodes are not on hold", outcome);
                    }
                    let outcome = own_ca::follow(fleet, host, &issuer.ca_dir);
                    fleet.note("the changes of fleet.ca_dir are not followed", outcome);
                    let outcome = trust::announce(fleet, host, issuer.ca()).await;
                    fleet.note("the revocation list is not published", outcome);
                }
            }
        }
    }
}

pub(super) async fn publish(host: &dyn Host, key: String, value: Bytes) -> Result<(), FleetError> {
    publish_all(host, vec![(key, Some(value))]).await
}

/// Like [`publish_all`], for a request of the admin API.
pub(super) async fn issue(host: &dyn Host, changes: Vec<Change>) -> Result<(), FleetError> {
    Ok(host.issue_settings(changes).await?)
}

pub(super) async fn publish_all(host: &dyn Host, changes: Vec<Change>) -> Result<(), FleetError> {
    let is_stored = host.publish(changes).await;
    if is_stored { Ok(()) } else { Err(Cause::from("a setting cannot be stored").into()) }
}

/// Whom a new node trusts: those that its issuer does.
fn defaults(config: &Config) -> BTreeMap<String, String> {
    let list = |nodes: &[NodeId]| nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(",");
    let (issuers, mut peers) = (&config.settings.issuers, config.admin.peers.clone());
    if !peers.is_empty() {
        peers.extend(issuers.iter().filter(|it| !config.admin.peers.contains(it)).cloned());
    }
    let grants = if config.fleet.grants == GrantMode::Enforce { "enforce" } else { "count" };
    let values = [
        ("settings.issuers", list(issuers)),
        ("admin.peers", list(&peers)),
        ("fleet.grants", grants.to_owned()),
    ];
    values.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}
