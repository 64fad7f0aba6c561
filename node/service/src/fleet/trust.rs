//! Replicates an issuer's revocation list and CA certificates, and applies them at other nodes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use verge_mesh::MeshIdentity;
use verge_mesh::enrol::{Session, SessionError};
use verge_mesh::pki::CaFolder;
use verge_mesh::revocation::Lists;
use verge_mesh_proto::settings::Setting;
use verge_model::NodeId;
use verge_runtime::clock::now_secs;

use super::issuer::{issue, publish};
use super::{Cause, Fleet, FleetError, Host, KEY_PREFIX};

/// The revocation lists of the issuer that is named after it, in PEM.
pub(super) const CRL_PREFIX: &str = "crl/";

/// The CA certificates that the issuer named after it trusts, in PEM.
pub(super) const CA_PREFIX: &str = "mesh-ca/";

/// The ids of the authorities whose certificates nodes are to renew at once, separated by commas.
pub(super) const PHASED_OUT_KEY: &str = "mesh-ca-phased-out";

const CRL_AGE_SECS_MAX: i64 = 30 * 86_400;
const CRL_END: &str = "-----END X509 CRL-----";

/// Signs the list again when it is old, and replicates what has changed.
pub(super) async fn announce(
    fleet: &Fleet,
    host: &dyn Host,
    ca: CaFolder<'_>,
) -> Result<(), FleetError> {
    let mut text = std::fs::read_to_string(ca.dir.join("crl.pem")).unwrap_or_default();
    let is_recent =
        |it: &Lists| it.issued_at().is_some_and(|at| now_secs() <= at + CRL_AGE_SECS_MAX);
    let Some(current) = parse(text.as_bytes()).filter(is_recent) else {
        return Ok(ca.renew_crl().map(drop)?);
    };
    let Some(identity) = fleet.authority.identity().filter(|it| now_secs() < it.not_after) else {
        return Ok(());
    };
    // A CA directory that is new, or restored from a backup, must not undo a revocation.
    let published = fleet.value(CRL_PREFIX, fleet.node()).unwrap_or_default();
    for earlier in String::from_utf8_lossy(&published).split_inclusive(CRL_END) {
        if parse(earlier.as_bytes()).is_some_and(|it| it.add_to(&current, now_secs())) {
            text.extend(["\n", earlier.trim(), "\n"]);
        }
    }
    for (prefix, text) in [(CRL_PREFIX, text), (CA_PREFIX, identity.authorities_pem())] {
        if fleet.value(prefix, fleet.node()).is_none_or(|it| it != text) {
            publish(host, format!("{prefix}{}", fleet.node()), text.into()).await?;
        }
    }
    Ok(())
}

/// Puts the replicated lists in force. Those of a former issuer count unless it is revoked.
pub(super) fn apply_lists(fleet: &Fleet) {
    let Some(identity) = fleet.authority.identity() else { return };
    let named = |key: &String| key.strip_prefix(CRL_PREFIX)?.parse().ok();
    let mut issuers: Vec<NodeId> = fleet.settings.lock().keys().filter_map(named).collect();
    issuers.retain(|it| fleet.issuers().contains(it) || !fleet.is_revoked(it));
    let mut all = Lists::default();
    for issuer in issuers {
        match fleet.value(CRL_PREFIX, &issuer).map(|text| parse(&text)) {
            Some(Some(lists)) => all.extend(&lists),
            Some(None) => tracing::error!(%issuer, "an issuer's revocation list is unusable"),
            None => {}
        }
    }
    identity.revocation().set_replicated(all);
    fleet.revoked.notify_one();
}

/// Refuses a node's earlier keys, if the setting names its present one. Development certificates have other keys.
pub(super) fn apply_successor(fleet: &Fleet, setting: &Setting) {
    if let Some(Ok(node)) = setting.key.strip_prefix(KEY_PREFIX).map(str::parse)
        && let Some((key, identity)) = setting.value.as_ref().zip(fleet.authority.identity())
        && !fleet.started_with.mesh.dev
    {
        // A stamp stays ahead once any issuer's clock has been, so the value has the time.
        let (key, at) = successor(key);
        let at = at.unwrap_or((setting.stamp / 1_000).cast_signed());
        identity.revocation().set_successor(node, key, at);
        fleet.revoked.notify_one();
    }
}

/// The fingerprint and the generation in the setting of a replaced node's key.
pub(super) fn successor(value: &[u8]) -> (String, Option<i64>) {
    let text = String::from_utf8_lossy(value);
    let (key, generation) = text.split_once(' ').unwrap_or((&text, ""));
    (key.to_owned(), generation.parse().ok())
}

/// The CA certificates of each issuer.
pub(super) fn announced(fleet: &Fleet) -> Vec<Bytes> {
    fleet.issuers().iter().filter_map(|issuer| fleet.value(CA_PREFIX, issuer)).collect()
}

pub(super) fn phased_out(fleet: &Fleet) -> Option<Setting> {
    fleet.settings.lock().get(PHASED_OUT_KEY).cloned()
}

pub(super) fn is_phased_out(fleet: &Fleet, authority: Option<&str>) -> bool {
    let list = phased_out(fleet).and_then(|it| it.value).unwrap_or_default();
    authority.is_some_and(|id| list.split(|byte| *byte == b',').any(|it| it == id.as_bytes()))
}

impl Fleet {
    /// Has every node renew whose certificate is of another authority than the one with which this issuer signs.
    ///
    /// # Errors
    /// It has no CA, or the setting cannot be stored.
    pub async fn phase_out_other_authorities(&self, host: &dyn Host) -> Result<(), FleetError> {
        let own = self.issuer().ok_or(Cause::from("fleet.ca_dir is not set"))?.ca_id()?;
        let mut others = self.authority.identity().map(|it| it.authority_ids()).unwrap_or_default();
        others.extend(self.records.lock().holders().filter_map(|(_, it)| it.ca.clone()));
        let others = BTreeSet::from_iter(others.into_iter().filter(|it| *it != own));
        issue(
            host,
            vec![(PHASED_OUT_KEY.to_owned(), Some(Vec::from_iter(others).join(",").into()))],
        )
        .await
    }

    /// An issuer, not revoked by name, whose certificate a revocation list in this text names.
    pub fn issuer_revoked_by(&self, text: &str) -> Option<NodeId> {
        let (lists, mut all) = (parse(text.as_bytes())?, self.issuer_certificates().into_iter());
        all.find(|(name, chain)| !self.is_revoked(name) && lists.name_any_of(chain))
            .map(|(name, _)| name)
    }

    /// The newest revocation lists in the files of all revisions, applied or not.
    pub fn revocation_lists(&self) -> Lists {
        self.history.lock().revocation_lists().clone()
    }
}

impl Fleet {
    /// The latest chain of each issuer that is known here.
    pub(super) fn issuer_certificates(&self) -> BTreeMap<NodeId, Bytes> {
        let settings = self.settings.lock();
        let latest = |issuer: &NodeId| {
            let signed =
                settings.values().filter(|it| it.issuer == *issuer).max_by_key(|it| it.stamp);
            Some((issuer.clone(), signed?.certificates.clone()))
        };
        let mut all = BTreeMap::from_iter(self.issuers().iter().filter_map(latest));
        let own = self.authority.identity().filter(|_| self.issuers().contains(self.node()));
        all.extend(own.map(|it| (self.node().clone(), it.certificates().into())));
        all
    }
}

/// Gives the listeners the lists of each revision as soon as it arrives.
pub(super) async fn revoke_clients(fleet: &Fleet, host: &dyn Host) {
    loop {
        fleet.lists_changed.notified().await;
        host.keep_client_lists(&fleet.revocation_lists());
    }
}

/// The name of a session's peer. A node that has missed a change of the CA recognises an issuer by
/// the key of its latest setting.
pub(super) fn identify(
    fleet: &Fleet,
    own: &MeshIdentity,
    session: &Session,
) -> Result<NodeId, SessionError> {
    session.peer_of(own).or_else(|error| {
        let settings = fleet.settings.lock();
        let by_key = |issuer: &NodeId| {
            let latest =
                settings.values().filter(|it| it.issuer == *issuer).max_by_key(|it| it.stamp)?;
            session.peer_by_key(own, &latest.certificates)
        };
        fleet.issuers().iter().find_map(by_key).ok_or(error)
    })
}

/// Signatures are checked on use, because a list may arrive before its CA.
pub(super) fn parse(text: &[u8]) -> Option<Lists> {
    Lists::parse(&verge_mesh::pem::parse_crls(text)?, &[]).ok()
}
