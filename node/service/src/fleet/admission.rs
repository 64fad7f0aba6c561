//! Decides whether an applicant gets certificates, and records who has enrolled.

use std::net::SocketAddr;

use verge_config::Config;
use verge_mesh::MeshIdentity;
use verge_mesh::enrol::fingerprint;
use verge_mesh::pki::{CertifyError, Lifetime, Occasion, Validity};
use verge_mesh_proto::grants::{GRANT_PREFIX, Grant};
use verge_model::{NodeId, Role};
use verge_runtime::clock::{now_secs, rfc3339, wall};

use super::applicant::{Proof, Request};
use super::issuer::publish_all;
use super::units::contact;
use super::units::record::{Holder, Invitation, Part as _, Scope, Standing};
use super::{Fleet, FleetError, Host, Issuer, KEY_PREFIX, trust};

/// The part of a certificate's life after which it is replaced on request. Nodes ask a little later.
const RENEWED_FROM_PERCENT: i64 = 20;

/// The digits of its key's fingerprint that end the name of a unit of a batch.
pub const NAME_DIGITS: usize = 8;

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
        "this key is that of '{0}', as in a copy of its disk: remove the node's fleet directory"
    )]
    SharedKey(NodeId),
    #[error(
        "the certificate expired too long ago: raise fleet.renew_expired_within at the issuer, or give the node a new join token"
    )]
    LongExpired,
    #[error(
        "a unit with this token needs a node.id that begins with '{0}-' and is not in use, or none"
    )]
    Name(NodeId),
    #[error("the operator has not approved this unit")]
    Rejected,
    /// Unlike the others but the last, it is not final.
    #[error("it waits for `verge ctl units approve {0}`")]
    Pending(NodeId),
    #[error(transparent)]
    Failed(#[from] FleetError),
}

/// One request at an issuer.
pub(super) struct Admission<'a> {
    pub(super) issuer: &'a Issuer,
    pub(super) fleet: &'a Fleet,
    pub(super) host: &'a dyn Host,
    pub(super) config: &'a Config,
    pub(super) identity: &'a MeshIdentity,
    pub(super) request: &'a Request,
    pub(super) public_key: &'a [u8],
    pub(super) from: Option<SocketAddr>,
}

pub(super) struct Admitted {
    pub(super) node: NodeId,
    /// `None` if the present ones are recent.
    pub(super) chains: Option<[String; 2]>,
    pub(super) grant: Grant,
}

impl Admission<'_> {
    /// `own_settings` are what a unit has kept of its enrolment.
    pub(super) async fn decide(&self, own_settings: &[u8]) -> Result<Admitted, Refusal> {
        let _turn = self.fleet.recording.lock().await;
        match &self.request.proof {
            Proof::Token(secret) => self.redeem(secret).await,
            Proof::Batch(batch, secret) => self.redeem_batch(batch, secret).await,
            Proof::Certificates(chain, hosts) => self.renew(chain, hosts, own_settings).await,
        }
    }

    /// The key that has used a token may use it again, since its answer may have been lost.
    async fn redeem(&self, secret: &str) -> Result<Admitted, Refusal> {
        let (fleet, node) = (self.fleet, &self.request.node);
        let token =
            self.token(node, secret).filter(|it| !it.is_batch()).ok_or(Refusal::WrongToken)?;
        if token.scope == Scope::First && fleet.user_of(node, &token).is_none() {
            contact::recall(fleet, self.host, node).await;
        }
        let user = fleet.user_of(node, &token);
        if user.as_ref().map_or_else(|| self.is_used_up(node, &token), |it| *it != self.key()) {
            return Err(Refusal::UsedToken);
        }
        check_expiry(&token)?;
        self.enrol(node.clone(), &token, user.is_some()).await
    }

    async fn redeem_batch(&self, batch: &NodeId, secret: &str) -> Result<Admitted, Refusal> {
        let (fleet, token) = (self.fleet, self.token(batch, secret).ok_or(Refusal::WrongToken)?);
        let Scope::Batch { needs_approval, .. } = token.scope else {
            return Err(Refusal::WrongToken);
        };
        match self.holder().filter(|(_, it)| it.token == token.hash) {
            Some((node, holder)) => match holder.standing {
                Standing::Pending(_) => Err(Refusal::Pending(node)),
                Standing::Rejected | Standing::Retired => Err(Refusal::Rejected),
                Standing::Approved => self.enrol(node, &token, false).await,
                Standing::Enrolled => self.enrol(node, &token, true).await,
            },
            None if self.is_used_up(batch, &token) => Err(Refusal::UsedToken),
            None => {
                check_expiry(&token)?;
                let is_free = |it: &NodeId| {
                    fleet.unit(self.host, it).is_none()
                        && !fleet.issuers().contains(it)
                        && !self.config.admin.peers.contains(it)
                        && !fleet.is_revoked(it)
                        && fleet.deleted_grant(it).is_none()
                };
                let node = name_in(batch, &self.request.node, &self.key()).filter(is_free);
                let node = node.ok_or_else(|| Refusal::Name(batch.clone()))?;
                if !needs_approval {
                    return self.enrol(node, &token, false).await;
                }
                self.check_key_is_free(&node)?;
                let standing =
                    Standing::Pending(self.from.map(|it| it.ip().to_string()).unwrap_or_default());
                publish_all(
                    self.host,
                    vec![Holder { standing, ..self.new_holder(&token) }.change(&node)],
                )
                .await?;
                Err(Refusal::Pending(node))
            }
        }
    }

    /// Gives the key a name. Nothing changes unless it gets its certificates.
    async fn enrol(
        &self,
        node: NodeId,
        token: &Invitation,
        is_repeated: bool,
    ) -> Result<Admitted, Refusal> {
        let fleet = self.fleet;
        self.check_key_is_free(&node)?;
        let changed = token
            .grant
            .as_ref()
            .filter(|_| !is_repeated)
            .map(|it| self.host.changed_grant(&node, it));
        let mut changed = changed.transpose().map_err(FleetError::from)?;
        if let Some(grant) = changed.as_mut().filter(|_| token.is_batch() && !token.gives_permits) {
            // As that token has always meant. With `#` it raises the alarm of unconfirmed grants.
            grant.publish.extend(grant.has_only_permits().then(|| "#".to_owned()));
            grant.permits_after = None;
        }
        let grant = self.granted(&node, changed.clone())?;
        let present = fleet.generation(&node);
        let replaces = matches!(token.scope, Scope::Replacement(_))
            || fleet.value(KEY_PREFIX, &node).is_some();
        let generation = replaces.then(|| now_secs().max(present.unwrap_or(0).saturating_add(1)));
        let chains = self.certify(&node, &grant, Occasion::Enrolment, generation)?;
        self.issuer.spent.note_use(token, self.key())?;
        let ca = self.issuer.ca().id().ok();
        let before = fleet.records.lock().get(&node).holder;
        let first_token = before.map(|it| it.first_token.unwrap_or(it.token));
        let first_token = first_token.filter(|it| *it != token.hash);
        let mut changes = vec![Holder { ca, first_token, ..self.new_holder(token) }.change(&node)];
        changes.extend(changed.map(|it| (format!("{GRANT_PREFIX}{node}"), Some(it.encode()))));
        changes.extend(generation.map(|it| {
            (format!("{KEY_PREFIX}{node}"), Some(format!("{} {it}", self.key()).into()))
        }));
        publish_all(self.host, changes).await?;
        if replaces && !self.config.mesh.dev {
            trust::announce(fleet, self.host, self.issuer.ca()).await?;
        }
        Ok(Admitted { node, chains: Some(chains), grant })
    }

    async fn renew(
        &self,
        chain: &[u8],
        hosts: &[String],
        own_settings: &[u8],
    ) -> Result<Admitted, Refusal> {
        let (fleet, node) = (self.fleet, &self.request.node);
        let successor = fleet.value(KEY_PREFIX, node).map(|it| trust::successor(&it).0);
        let is_its_key = self.identity.enrolled_node(chain, self.public_key).as_ref() == Some(node)
            && successor.is_none_or(|it| it == self.key());
        let life = Lifetime::of(chain).filter(|_| is_its_key).ok_or(Refusal::Key)?;
        let expired_for = u64::try_from(now_secs() - life.at_percent(100)).unwrap_or(0);
        if expired_for > self.config.fleet.renew_expired_within.0.0.as_secs()
            && node != fleet.node()
        {
            return Err(Refusal::LongExpired);
        }
        contact::restore(fleet, self.host, node, own_settings).await;
        let grant = self.granted(node, None)?;
        let (had, own) = (self.identity.authority_of(chain), self.issuer.ca().id().ok());
        let is_recent =
            (life.at_percent(0)..life.at_percent(RENEWED_FROM_PERCENT)).contains(&now_secs());
        let is_due = !is_recent
            || hosts != grant.hosts
            || had != own && trust::is_phased_out(fleet, had.as_deref());
        let chains = is_due
            .then(|| self.certify(node, &grant, Occasion::Renewal, fleet.generation(node)))
            .transpose()?;
        let before = fleet.records.lock().get(node).holder;
        let after = Holder {
            key: self.key(),
            ca: if is_due { own } else { had },
            standing: Standing::Enrolled,
            ..before.clone().unwrap_or_default()
        };
        // An issuer whose own certificate has expired can sign nothing before it has the next.
        if before.as_ref() != Some(&after) && !self.host.publish(vec![after.change(node)]).await {
            tracing::debug!(%node, "a renewal is not recorded");
        }
        Ok(Admitted { node: node.clone(), chains, grant })
    }

    fn key(&self) -> String {
        fingerprint(self.public_key)
    }

    fn token(&self, name: &NodeId, secret: &str) -> Option<Invitation> {
        let token = self.fleet.records.lock().get(name).token;
        token.filter(|it| {
            it.issuer == *self.fleet.node()
                && it.hash == fingerprint(secret.as_bytes())
                && !self.issuer.spent.get(it).is_withdrawn
        })
    }

    /// Whether other keys have all its uses.
    fn is_used_up(&self, name: &NodeId, token: &Invitation) -> bool {
        self.fleet.uses_of(name, token) >= token.count()
            && !self.issuer.spent.get(token).keys.contains(&self.key())
    }

    /// The name that the key has.
    fn holder(&self) -> Option<(NodeId, Holder)> {
        let (records, key) = (self.fleet.records.lock(), self.key());
        records.holders().find(|(_, it)| it.key == key).map(|(name, it)| (name.clone(), it.clone()))
    }

    fn new_holder(&self, token: &Invitation) -> Holder {
        Holder {
            key: self.key(),
            token: token.hash.clone(),
            since: Some(wall()),
            ..Holder::default()
        }
    }

    fn check_key_is_free(&self, node: &NodeId) -> Result<(), Refusal> {
        let other = self.holder().filter(|(name, _)| name != node);
        other.map_or(Ok(()), |(name, _)| Err(Refusal::SharedKey(name)))
    }

    fn granted(&self, node: &NodeId, changed: Option<Grant>) -> Result<Grant, Refusal> {
        match changed.or_else(|| self.fleet.grants.get(node.key())) {
            _ if self.fleet.is_revoked(node) => Err(Refusal::RevokedNode),
            Some(it) if (it.role == Role::Cloud) != self.request.is_cloud => {
                Err(Refusal::OtherProgram(it.role))
            }
            grant => grant.ok_or(Refusal::NoGrant),
        }
    }

    fn certify(
        &self,
        node: &NodeId,
        grant: &Grant,
        occasion: Occasion,
        generation: Option<i64>,
    ) -> Result<[String; 2], Refusal> {
        let validity = Validity(self.config.fleet.certificate_lifetime.0.0);
        let (named, key) = ((node, &*grant.hosts), (self.public_key, generation));
        self.issuer.ca().certify(named, key, validity, occasion, Some(self.identity)).map_err(
            |error| {
                if matches!(error, CertifyError::Revoked) {
                    Refusal::Key
                } else {
                    Refusal::Failed(error.into())
                }
            },
        )
    }
}

fn check_expiry(token: &Invitation) -> Result<(), Refusal> {
    if wall() < token.expires { Ok(()) } else { Err(Refusal::ExpiredToken(rfc3339(token.expires))) }
}

/// The name that a unit asks for, or else one from its key, which no other issuer and no restored one gives twice.
pub(super) fn name_in(batch: &NodeId, asked: &NodeId, key: &str) -> Option<NodeId> {
    match asked.as_str().strip_prefix(batch.as_str())? {
        "" => format!("{batch}-{}", key.get(..NAME_DIGITS)?).parse().ok(),
        rest => rest.starts_with('-').then(|| asked.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_a_batch_gives_only_names_below_its_own() {
        let name = |asked: &str| {
            name_in(&"rsu".parse().unwrap(), &asked.parse().unwrap(), "0123456789")
                .map(|it| it.to_string())
        };
        assert_eq!(
            ["rsu", "rsu-a8"].map(name),
            [Some("rsu-01234567".into()), Some("rsu-a8".into())]
        );
        assert_eq!(["rsux", "regional-1"].map(name), [None, None]);
    }
}
