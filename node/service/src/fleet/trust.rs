//! Replicates an issuer's revocation list and CA certificates, and applies them at other nodes.

use bytes::Bytes;
use verge_mesh::MeshIdentity;
use verge_mesh::enrol::{Session, SessionError};
use verge_mesh::pki::CaFolder;
use verge_mesh::revocation::Lists;
use verge_mesh_proto::settings::Setting;
use verge_model::NodeId;
use verge_runtime::clock::now_secs;

use super::issuer::publish;
use super::{Fleet, FleetError, Host, KEY_PREFIX};

/// The revocation lists of the issuer that is named after it, in PEM.
pub(super) const CRL_PREFIX: &str = "crl/";

/// The CA certificates that the issuer named after it trusts, in PEM.
pub(super) const CA_PREFIX: &str = "mesh-ca/";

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
fn parse(text: &[u8]) -> Option<Lists> {
    Lists::parse(&verge_mesh::pem::parse_crls(text)?, &[]).ok()
}
