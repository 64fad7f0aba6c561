//! Signs this node's changes of the replicated settings, and verifies those of other nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rustls::pki_types::UnixTime;
use verge_access::directory::Directory;
use verge_config::Config;
use verge_mesh::prover::RelayProver;
use verge_mesh::{IdentitySource, Links, MeshIdentity};
use verge_mesh_proto::settings::{
    Authority, FULL_MESH_SETTINGS_MAX, REVOKED_NODE_PREFIX, SETTINGS_MAX, Setting,
};
use verge_model::NodeId;
use verge_runtime::clock::wall;

/// A change exceeds the stamp of its key by at least this much. Signing a setting again adds 1, and so
/// cannot overtake a change that the signer has not seen.
const STAMP_STEP: u64 = 64;

/// A key and its new value; `None` removes it.
pub type Change = (String, Option<Bytes>);

/// The nodes that may issue settings, and this node's means to check their signatures.
pub struct Issuers {
    names: Vec<NodeId>,
    /// The identity at startup; `None` without a mesh.
    initial: Option<MeshIdentity>,
    /// The identity after reloads, once the links exist.
    current: OnceLock<IdentitySource>,
    /// The key of the latest setting that was refused and has not been accepted since, and why.
    refused: Mutex<Option<(String, String)>>,
}

/// This node's view of the settings.
pub struct Settings {
    node: NodeId,
    issuers: Arc<Issuers>,
    directory: Arc<Directory>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The greatest stamp that was seen or given.
    stamp: u64,
    /// The stamp of each key, and whether it has a value.
    keys: BTreeMap<String, (u64, bool)>,
}

impl Issuers {
    /// The issuers of `settings.issuers`.
    #[must_use]
    pub fn new(config: &Config, identity: Option<MeshIdentity>) -> Arc<Self> {
        let names = config.settings.issuers.clone();
        Arc::new(Self {
            names,
            initial: identity,
            current: OnceLock::new(),
            refused: Mutex::default(),
        })
    }

    /// Uses the links' identity from now on, which follows reloads.
    pub fn follow(&self, links: &Links) {
        self.current.get_or_init(|| links.identity_source());
    }

    /// What authenticates relayed links under the same identity.
    #[must_use]
    pub fn prover(self: &Arc<Self>) -> Arc<RelayProver> {
        let this = Arc::clone(self);
        Arc::new(RelayProver::new(Arc::new(move || this.identity())))
    }

    /// A setting has come by another way than a link.
    pub(crate) fn accepted(&self, key: &str) {
        self.refused.lock().take_if(|it| it.0 == key);
    }

    pub(crate) fn refusal(&self) -> Option<String> {
        Some(self.refused.lock().as_ref()?.1.clone())
    }

    pub(crate) fn identity(&self) -> Option<MeshIdentity> {
        self.current.get().and_then(|current| current()).or_else(|| self.initial.clone())
    }

    pub(crate) fn check(&self, setting: &Setting) -> Result<(), String> {
        if !self.names.contains(&setting.issuer) {
            return Err("its issuer is not in settings.issuers".to_owned());
        }
        let identity = self.identity().ok_or("this node is in no mesh")?;
        let proof = (&setting.certificates[..], &setting.signature[..]);
        // A setting that was signed again is older than the certificate.
        let at =
            UnixTime::since_unix_epoch(Duration::from_millis(signed_at(setting.stamp, wall().0)));
        let at = at.max(verge_mesh::valid_from(&setting.certificates));
        match identity.signer_of(&setting.signed_bytes(), proof, at)? {
            signer if signer == setting.issuer => Ok(()),
            signer => Err(format!("it is signed by {signer}")),
        }
    }
}

/// When a setting was signed, at the latest. Stamps stay ahead once an issuer's clock has been, even beyond
/// its certificate. One that is over a century ahead is taken as it is, so that later ones remain possible.
fn signed_at(stamp: u64, now: u64) -> u64 {
    const CENTURY_MILLIS: u64 = 36_525 * 86_400_000;
    if stamp.saturating_sub(now) < CENTURY_MILLIS { stamp.min(now) } else { stamp }
}

impl Authority for Issuers {
    fn verify(&self, setting: &Setting) -> Result<(), String> {
        let (verdict, mut refused) = (self.check(setting), self.refused.lock());
        refused.take_if(|(key, _)| *key == setting.key);
        verdict.inspect_err(|cause| {
            let line = format!("a setting of {} is refused: {cause}", setting.issuer);
            *refused = Some((setting.key.clone(), line));
        })
    }
}

impl Settings {
    /// A view without settings, which keeps `directory` up to date.
    #[must_use]
    pub fn new(node: NodeId, issuers: Arc<Issuers>, directory: Arc<Directory>) -> Self {
        Self { node, issuers, directory, known: Mutex::default() }
    }

    /// Puts a setting into effect.
    pub fn apply(&self, setting: &Setting) {
        let mut known = self.known.lock();
        known.stamp = known.stamp.max(setting.stamp);
        known.keys.insert(setting.key.clone(), (setting.stamp, setting.value.is_some()));
        if let Err(cause) = self.directory.apply(&setting.key, setting.value.as_deref()) {
            tracing::error!(key = setting.key, cause, "a setting is not understood");
        }
    }

    /// Whether a key has a value.
    #[must_use]
    pub fn has(&self, key: &str) -> bool {
        self.known.lock().keys.get(key).is_some_and(|(_, is_set)| *is_set)
    }

    /// The stamp of a key's value or removal.
    #[must_use]
    pub fn stamp(&self, key: &str) -> Option<u64> {
        self.known.lock().keys.get(key).map(|(stamp, _)| *stamp)
    }

    /// The stamp of a key's removal, while it has no value.
    #[must_use]
    pub fn removed_at(&self, key: &str) -> Option<u64> {
        self.known.lock().keys.get(key).filter(|(_, is_set)| !is_set).map(|it| it.0)
    }

    /// The names of the revoked nodes.
    #[must_use]
    pub fn revoked_nodes(&self) -> Vec<String> {
        let known = self.known.lock();
        let from =
            known.keys.range(REVOKED_NODE_PREFIX.to_owned()..).filter(|(_, (_, is_set))| *is_set);
        from.map_while(|(key, _)| key.strip_prefix(REVOKED_NODE_PREFIX)).map(Into::into).collect()
    }

    /// Whether this node may issue settings. One without a mesh may.
    ///
    /// # Errors
    /// Where to make the change instead.
    pub fn may_issue(&self) -> Result<(), String> {
        let names: Vec<&str> = self.issuers.names.iter().map(NodeId::as_str).collect();
        if self.issuers.initial.is_none() || names.contains(&self.node.as_str()) {
            Ok(())
        } else if names.is_empty() {
            Err("no node may change settings: set settings.issuers on every node".to_owned())
        } else {
            Err(format!("this node may not change settings: use {}", names.join(" or ")))
        }
    }

    /// Stamps and signs changes. It takes up to a millisecond for each.
    ///
    /// # Errors
    /// This node may not issue settings, or a limit would be exceeded.
    pub fn sign(&self, changes: Vec<Change>) -> Result<Vec<Setting>, String> {
        self.sign_within(changes, FULL_MESH_SETTINGS_MAX)
    }

    /// How many keys there are, with the removed ones.
    #[must_use]
    pub fn count(&self) -> usize {
        self.known.lock().keys.len()
    }

    /// Like [`Self::sign`], in a mesh that can have `mesh_max` settings.
    pub fn sign_within(
        &self,
        changes: Vec<Change>,
        mesh_max: usize,
    ) -> Result<Vec<Setting>, String> {
        self.may_issue()?;
        let max = if self.issuers.initial.is_some() { mesh_max } else { SETTINGS_MAX };
        let mut known = self.known.lock();
        let added = changes.iter().filter(|(key, _)| !known.keys.contains_key(key)).count();
        if added > 0 && known.keys.len() + added > max {
            let more = "; a regional node can issue more while all units are leaves";
            let more = if max < SETTINGS_MAX { more } else { "" };
            return Err(format!("there would be more than {max} settings{more}"));
        }
        let replaced = changes.iter().filter_map(|(key, _)| Some(known.keys.get(key)?.0)).max();
        let least = replaced.map_or(0, |stamp| stamp.saturating_add(STAMP_STEP));
        known.stamp = wall().0.max(known.stamp.saturating_add(1)).max(least);
        let stamp = known.stamp;
        drop(known);
        self.signed(changes.into_iter().map(|change| (stamp, change)))
    }

    /// Signs a change that keeps a part of the value with the stamp `base`. It replaces that value, and no later
    /// change that this node has not seen.
    ///
    /// # Errors
    /// This node may not issue settings.
    pub fn sign_amendment(&self, change: Change, base: u64) -> Result<Vec<Setting>, String> {
        self.may_issue()?;
        self.signed(std::iter::once((base.saturating_add(STAMP_STEP), change)))
    }

    /// Signs stored settings as this node. Each then replaces its own copies, and no later change.
    ///
    /// # Errors
    /// This node may not issue settings.
    pub fn sign_again(&self, stored: Vec<Setting>) -> Result<Vec<Setting>, String> {
        self.may_issue()?;
        self.signed(stored.into_iter().map(|it| (it.stamp.saturating_add(1), (it.key, it.value))))
    }

    fn signed(&self, changes: impl Iterator<Item = (u64, Change)>) -> Result<Vec<Setting>, String> {
        let identity = self.issuers.identity();
        if identity.as_ref().is_some_and(|it| it.not_after < verge_runtime::clock::now_secs()) {
            return Err(
                "this node's mesh certificate has expired, so no other would accept the change"
                    .to_owned(),
            );
        }
        let signer =
            identity.as_ref().map(MeshIdentity::signer).transpose().map_err(|it| it.to_string())?;
        let certificates =
            Bytes::from(identity.as_ref().map(MeshIdentity::certificates).unwrap_or_default());
        let sign = |(stamp, (key, value)): (u64, Change)| {
            let (issuer, certificates) = (self.node.clone(), certificates.clone());
            let mut setting =
                Setting { key, stamp, issuer, value, certificates, signature: Bytes::new() };
            if let Some(signer) = &signer {
                setting.signature =
                    signer.sign(&setting.signed_bytes()).map_err(|it| it.to_string())?.into();
            }
            let too_large = "a name is over 1 KiB, or a value over 256 KiB".to_owned();
            if setting.is_within_limits() { Ok(setting) } else { Err(too_large) }
        };
        changes.map(sign).collect()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_stamp_from_a_clock_that_was_ahead_counts_as_now() {
        assert_eq!([5, 1 << 36, u64::MAX].map(|it| super::signed_at(it, 9)), [5, 9, u64::MAX]);
    }
}
