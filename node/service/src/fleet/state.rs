//! The files in `DATA_DIR/fleet`. Each is replaced in one step, and only its owner can read it.
//!
//! | file | holds |
//! |---|---|
//! | `state.json` | [`State`] |
//! | `node.key`, `mesh.pem`, `listener.pem`, `ca.pem` | the key, its two chains, and the mesh's authorities |
//! | `settings` | the settings of an enrolment, until the store has them |
//! | `files/` | the files of the mesh's configuration |
//! | `record` | the unit's grant and record as its issuer has signed them, for an issuer that is restored |
//! | `node.key.for` | the token and the directory that the key was made for |
//! | `program.json`, `programs/` | the programs that have come through the mesh |
//! | `spent-tokens.json` | an issuer's tokens that are used or withdrawn |
//! | `issuer-ca.pem` | an enrolled issuer's `ca.pem` as it has last followed it |
//! | `tokens.json` | the join tokens of an earlier release, until they are replicated |

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use verge_mesh::enrol::OwnKey;
use verge_mesh_proto::grants::Grant;
use verge_model::NodeId;

use super::FleetError;
use super::layer::Layer;
use super::rollout::Rollout;

pub(super) const STATE: &str = "state.json";
pub(super) const KEY: &str = "node.key";
pub(super) const MESH_CERT: &str = "mesh.pem";
pub(super) const LISTENER_CERT: &str = "listener.pem";
pub(super) const CA: &str = "ca.pem";
pub(super) const SETTINGS: &str = "settings";
pub(super) const RECORD: &str = "record";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct State {
    pub(super) enrolment: Option<Enrolment>,
    /// The last configuration from the mesh that has worked.
    pub(super) good: Layer,
    pub(super) trial: Option<Trial>,
    pub(super) failure: Option<Failure>,
    /// Where each issuer was last known to be.
    pub(super) issuers: BTreeMap<NodeId, SocketAddr>,
    /// Whether an issuer has said that this node is revoked.
    pub(super) is_revoked: bool,
    /// At an issuer.
    pub(super) rollout: Rollout,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Enrolment {
    pub(super) node: NodeId,
    /// The hash of the token that was used.
    pub(super) token: String,
    /// Where it was used.
    pub(super) addresses: Vec<String>,
    pub(super) grant: Grant,
    /// Whom the node trusts, unless its configuration says otherwise.
    pub(super) defaults: BTreeMap<String, String>,
    /// The [origin](super::origin) of the directory; earlier releases record none.
    #[serde(default)]
    pub(super) origin: Option<String>,
}

impl Enrolment {
    pub(super) fn new(node: NodeId, grant: Grant) -> Self {
        let (token, addresses, defaults, origin) = <_>::default();
        Self { node, token, addresses, grant, defaults, origin }
    }
}

/// A configuration that is kept only if the node starts and rejoins with it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) layer: Layer,
    pub(super) epoch: u64,
    /// The issuer that waits for the outcome.
    pub(super) issuer: Option<NodeId>,
    /// Members that were linked before.
    pub(super) peers: usize,
    /// Set before the start. If the next start finds it set, this one has crashed.
    pub(super) has_begun: bool,
}

/// A trial that the node went back from. It is not repeated in its epoch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) epoch: u64,
    pub(super) cause: String,
    /// The issuer that has not heard of it yet.
    pub(super) issuer: Option<NodeId>,
}

impl State {
    pub(super) fn fail_trial(&mut self, cause: String) {
        if let Some(Trial { epoch, issuer, .. }) = self.trial.take() {
            self.failure = Some(Failure { epoch, cause, issuer });
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Dir(PathBuf);

impl Dir {
    pub(super) fn of(data_dir: &Path) -> Self {
        Self(data_dir.join("fleet"))
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(super) fn read(&self, name: &str) -> Result<Option<Vec<u8>>, FleetError> {
        match fs::read(self.path(name)) {
            Ok(bytes) => Ok(Some(bytes)),
            // The store explains a data directory that cannot be used at all.
            Err(error) if error.kind() == io::ErrorKind::NotFound || !self.0.exists() => Ok(None),
            Err(error) => Err(FleetError::File(self.path(name), error)),
        }
    }

    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> Result<(), FleetError> {
        let path = self.path(name);
        let parent = path.parent().unwrap_or(&self.0);
        let made = DirBuilder::new().recursive(true).mode(0o700).create(parent);
        made.and_then(|()| crate::access::copy::keep(&path, bytes))
            .and_then(|()| File::open(parent)?.sync_all())
            .map_err(|error| FleetError::File(path.clone(), error))
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), FleetError> {
        let removed = self.path(name).exists().then(|| fs::remove_file(self.path(name)));
        removed.transpose().map(drop).map_err(|error| FleetError::File(self.path(name), error))
    }

    pub(super) fn load<T: DeserializeOwned + Default>(&self, name: &str) -> Result<T, FleetError> {
        let parsed = self.read(name)?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
        Ok(parsed.map_err(|error| self.damaged(name, error))?.unwrap_or_default())
    }

    /// Changes a value and its file. If the file cannot be written, the value stays as it was.
    pub(super) fn update<T: Serialize + Clone + PartialEq, R>(
        &self,
        name: &str,
        value: &mut T,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<R, FleetError> {
        let mut changed = value.clone();
        let result = change(&mut changed);
        if changed != *value {
            let bytes =
                serde_json::to_vec_pretty(&changed).map_err(|error| self.damaged(name, error))?;
            self.write(name, &bytes)?;
            *value = changed;
        }
        Ok(result)
    }

    /// The node's key, which is made on first use.
    pub(super) fn key(&self) -> Result<OwnKey, FleetError> {
        let stored = self.read(KEY)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let key = OwnKey::new(stored.as_deref()).map_err(|error| self.damaged(KEY, error))?;
        if stored.is_none() {
            self.write(KEY, key.to_pem().as_bytes())?;
        }
        Ok(key)
    }

    pub(super) fn damaged(&self, name: &str, error: impl std::fmt::Display) -> FleetError {
        FleetError::File(self.path(name), io::Error::other(format!("the file is damaged: {error}")))
    }
}
