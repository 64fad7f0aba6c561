//! `tokens.json`, in which earlier releases keep an issuer's join tokens. Its entries become replicated records.
//!
//! The released methods of [`Issuer`] cannot wait for a setting, so they go through this file too.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use verge_model::{NodeId, UnixMillis};
use verge_runtime::clock::{rfc3339, wall};

use super::issuer::{TOKENS_MAX, publish_all};
use super::state::Dir;
use super::token::{Token, TokenView};
use super::units::record::{Holder, Invitation, Part as _, Scope};
use super::{Fleet, FleetError, Host, Issuer};

const TOKENS: &str = "tokens.json";

/// A node's latest token, without its secret. An empty hash deletes the replicated one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    hash: String,
    expires: UnixMillis,
    /// Whether another key may have had the name before.
    replaces: bool,
    /// The fingerprint of the key that has used it.
    key: Option<String>,
}

pub(super) struct TokenFile {
    dir: Dir,
    entries: Mutex<BTreeMap<NodeId, Entry>>,
}

impl TokenFile {
    pub(super) fn open(dir: Dir) -> Result<Self, FleetError> {
        Ok(Self { entries: Mutex::new(dir.load(TOKENS)?), dir })
    }

    /// Moves the entries into the mesh's records.
    pub(super) async fn replicate(&self, fleet: &Fleet, host: &dyn Host) -> Result<(), FleetError> {
        let entries = self.entries.lock().clone();
        if entries.is_empty() {
            return Ok(());
        }
        let (_turn, mut changes) = (fleet.recording.lock().await, Vec::new());
        for (name, Entry { hash, expires, replaces, key }) in entries.clone() {
            let record = fleet.records.lock().get(&name);
            if hash.is_empty() {
                changes.push((Invitation::key(&name), None));
                continue;
            }
            let used = key.filter(|_| record.holder.is_none());
            changes.extend(
                used.map(|key| {
                    Holder { key, token: hash.clone(), ..Holder::default() }.change(&name)
                }),
            );
            if record.token.is_none_or(|it| it.hash != hash) {
                let scope = if replaces {
                    Scope::Replacement(fleet.generation(&name))
                } else {
                    Scope::First
                };
                let issuer = fleet.node().clone();
                changes.push(
                    Invitation {
                        hash,
                        expires,
                        issuer,
                        pin: None,
                        scope,
                        grant: None,
                        gives_permits: false,
                    }
                    .change(&name),
                );
            }
        }
        publish_all(host, changes).await?;
        self.update(|all| all.retain(|name, it| entries.get(name) != Some(it)))
    }

    fn update<R>(
        &self,
        change: impl FnOnce(&mut BTreeMap<NodeId, Entry>) -> R,
    ) -> Result<R, FleetError> {
        self.dir.update(TOKENS, &mut *self.entries.lock(), change)
    }
}

impl Entry {
    fn view(&self, node: &NodeId) -> TokenView {
        let state = match self.key {
            Some(_) => "used",
            None if self.expires <= wall() => "expired",
            None => "unused",
        };
        TokenView {
            node_id: node.to_string(),
            state,
            expires_at: rfc3339(self.expires),
            token: None,
            join: None,
            count: None,
            used: None,
            warning: None,
        }
    }
}

impl Issuer {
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
        let token = Token::new(node.clone(), fleet.node().clone(), pin);
        let entry = Entry { hash: token.hash(), expires: wall() + ttl, replaces, key: None };
        let view = TokenView {
            join: fleet.join_address(),
            token: Some(token.to_string()),
            ..entry.view(node)
        };
        self.token_file.update(|all| {
            let added = (all.len() < TOKENS_MAX).then(|| all.insert(node.clone(), entry));
            added.map(|_| view).ok_or(FleetError::TooManyTokens(TOKENS_MAX))
        })?
    }

    /// Deletes a node's token. False if it has none.
    ///
    /// # Errors
    /// The change cannot be stored.
    pub fn delete_token(&self, node: &NodeId) -> Result<bool, FleetError> {
        let exists = self.tokens().iter().any(|it| it.node_id == node.as_str());
        let deletion =
            Entry { hash: String::new(), expires: UnixMillis(0), replaces: false, key: None };
        self.token_file
            .update(|all| all.extend(exists.then(|| (node.clone(), deletion))))
            .map(|()| exists)
    }

    /// The tokens, by node.
    pub fn tokens(&self) -> Vec<TokenView> {
        let entries = self.token_file.entries.lock().clone();
        let mut all = self
            .fleet
            .get()
            .and_then(std::sync::Weak::upgrade)
            .map(|it| it.tokens())
            .unwrap_or_default();
        all.retain(|it| !it.node_id.parse().is_ok_and(|name: NodeId| entries.contains_key(&name)));
        all.extend(
            entries.iter().filter(|(_, it)| !it.hash.is_empty()).map(|(name, it)| it.view(name)),
        );
        all.sort_by(|a, b| a.node_id.cmp(&b.node_id));
        all
    }
}
