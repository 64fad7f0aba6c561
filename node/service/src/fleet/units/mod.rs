//! The nodes that a mesh owns, from their invitation to their retirement, whether they run or not.
//!
//! | module | purpose |
//! |---|---|
//! | `record` | the replicated settings |
//! | `invitations` | makes, lists and deletes join tokens |
//! | `spent` | the uses of an issuer's own tokens, outside its store |
//! | `contact` | the task that records when a unit was last there, and what it held |

pub(super) mod contact;
mod invitations;
pub(super) mod record;
pub(super) mod spent;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::Serialize;
use utoipa::ToSchema;
use verge_mesh_proto::grants::GRANT_PREFIX;
use verge_mesh_proto::settings::REVOKED_NODE_PREFIX;
use verge_model::NodeId;
use verge_runtime::clock::{rfc3339, wall};

pub use self::invitations::{Batch, Invite};
use self::record::{Contact, Holder, Invitation, Part as _, Record, Scope, Standing};
use super::issuer::issue;
use super::{Fleet, FleetError, Host};

/// A node that the mesh's membership knows.
#[derive(Debug, Clone)]
pub struct Member {
    pub(super) is_alive: bool,
    pub(super) is_draining: bool,
    pub(super) addr: Option<SocketAddr>,
}

impl Member {
    /// One that is up.
    #[must_use]
    pub fn alive(addr: Option<SocketAddr>, is_draining: bool) -> Self {
        Self { is_alive: true, is_draining, addr }
    }

    /// One that is not.
    #[must_use]
    pub fn away(addr: Option<SocketAddr>) -> Self {
        Self { is_alive: false, is_draining: false, addr }
    }
}

/// Where a unit is in its life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum UnitState {
    /// Nobody has used its token.
    Invited,
    /// It has applied with a batch token, and waits for approval.
    Pending,
    /// It may link, and never has.
    Enrolled,
    /// It is up.
    Active,
    /// It is up, and takes no clients.
    Draining,
    /// It has been up.
    Down,
    /// No node links to it.
    Revoked,
    /// It was taken out of the mesh, or was not approved.
    Retired,
}

/// What is recorded about a node.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct UnitView {
    /// Its name.
    #[schema(value_type = String)]
    pub node_id: NodeId,
    /// Its state.
    pub state: UnitState,
    /// That of its grant; `null` without one.
    pub role: Option<String>,
    /// The same.
    pub region: Option<String>,
    /// The SHA-256 of its public key, if it has enrolled or applied.
    pub key: Option<String>,
    /// The authority of its latest certificate.
    pub ca: Option<String>,
    /// The state of the latest token for its name.
    pub token: Option<&'static str>,
    /// When it enrolled or applied.
    pub enrolled_at: Option<String>,
    /// The address from which it has applied, while it waits for approval.
    pub applied_from: Option<String>,
    /// When it was last up.
    pub last_contact: Option<String>,
    /// What only it has, by its last report, and the messages that wait for it at the answering node.
    pub holds: BTreeMap<String, u64>,
}

impl Record {
    fn state(&self, member: Option<&Member>, is_revoked: bool) -> UnitState {
        let standing = self.holder.as_ref().map(|it| &it.standing);
        let is_invited = self.token.as_ref().is_some_and(|it| it.scope == Scope::First);
        match (standing, member) {
            (Some(Standing::Retired), _) if is_revoked => UnitState::Retired,
            _ if is_revoked => UnitState::Revoked,
            (_, Some(Member { is_alive: true, is_draining: true, .. })) => UnitState::Draining,
            (_, Some(Member { is_alive: true, .. })) => UnitState::Active,
            (Some(Standing::Retired | Standing::Rejected), _) => UnitState::Retired,
            (Some(Standing::Pending(_)), _) => UnitState::Pending,
            _ if member.is_some() || self.contact.is_some() => UnitState::Down,
            (None, _) if is_invited => UnitState::Invited,
            (Some(Standing::Approved | Standing::Enrolled) | None, _) => UnitState::Enrolled,
        }
    }
}

impl Fleet {
    /// Every member, and every name with a grant or a record.
    pub fn units(&self, host: &dyn Host) -> Vec<UnitView> {
        let (members, mut names) =
            (host.members(), BTreeSet::from_iter(self.grants.all().into_keys()));
        let is_unit =
            |it: &Record| it.holder.is_some() || it.token.as_ref().is_none_or(|it| !it.is_batch());
        names.extend(
            self.records.lock().iter().filter(|(_, it)| is_unit(it)).map(|(name, _)| name.clone()),
        );
        names.extend(members.keys().cloned());
        names.into_iter().map(|name| self.view(members.get(&name), name)).collect()
    }

    /// One of them.
    pub fn unit(&self, host: &dyn Host, name: &NodeId) -> Option<UnitView> {
        self.units(host).into_iter().find(|it| it.node_id == *name)
    }

    /// Lets a unit that waits for approval enrol.
    ///
    /// # Errors
    /// It does not wait, or the change cannot be stored.
    pub async fn approve(&self, host: &dyn Host, name: &NodeId) -> Result<(), FleetError> {
        let (_turn, holder) = (self.recording.lock().await, self.records.lock().get(name).holder);
        let waits = |it: &Holder| matches!(it.standing, Standing::Pending(_) | Standing::Approved);
        let holder = holder.filter(waits).ok_or_else(|| FleetError::NotPending(name.clone()))?;
        let is_its = |it: &Record| it.token.as_ref().is_some_and(|it| it.hash == holder.token);
        if !self.records.lock().iter().any(|(_, it)| is_its(it)) {
            return Err(FleetError::TokenGone(name.clone()));
        }
        issue(host, vec![Holder { standing: Standing::Approved, ..holder }.change(name)]).await
    }

    /// Takes a name's token and grant. If a unit can have had it, that is revoked.
    ///
    /// # Errors
    /// The change cannot be stored.
    pub async fn retire(
        &self,
        host: &dyn Host,
        unit: &UnitView,
        by: &str,
    ) -> Result<(), FleetError> {
        let (_turn, name) = (self.recording.lock().await, &unit.node_id);
        let Record { holder, token, contact } = self.records.lock().get(name);
        let token = token.filter(|it| !it.is_batch());
        self.withdraw(token.as_ref())?;
        let mut changes = Vec::from_iter(token.map(|_| (Invitation::key(name), None)));
        changes
            .extend(self.grants.get(name.key()).map(|_| (format!("{GRANT_PREFIX}{name}"), None)));
        match holder {
            Some(holder @ Holder { standing: Standing::Pending(_) | Standing::Approved, .. }) => {
                changes.push(Holder { standing: Standing::Rejected, ..holder }.change(name));
            }
            None if unit.state == UnitState::Invited => {}
            holder => {
                let is_up = matches!(unit.state, UnitState::Active | UnitState::Draining);
                let at = is_up.then(wall).or(contact.and_then(|it| it.at));
                let revocation = serde_json::json!({ "by": by }).to_string();
                changes.extend([
                    Holder { standing: Standing::Retired, ..holder.unwrap_or_default() }
                        .change(name),
                    Contact { at, holds: unit.holds.clone() }.change(name),
                    (format!("{REVOKED_NODE_PREFIX}{name}"), Some(revocation.into())),
                ]);
            }
        }
        issue(host, changes).await
    }

    fn view(&self, member: Option<&Member>, name: NodeId) -> UnitView {
        let (record, grant) = (self.records.lock().get(&name), self.grants.get(name.key()));
        let (holder, contact) =
            (record.holder.clone().unwrap_or_default(), record.contact.clone().unwrap_or_default());
        let is_up = member.is_some_and(|it| it.is_alive);
        UnitView {
            state: record.state(member, self.is_revoked(&name)),
            role: grant.as_ref().map(|it| it.role.to_string()),
            region: grant.map(|it| it.region),
            key: Some(holder.key).filter(|it| !it.is_empty()),
            ca: holder.ca,
            token: record
                .token
                .filter(|it| !it.is_batch())
                .map(|it| self.token_view(&name, &it).state),
            enrolled_at: holder.since.map(rfc3339),
            applied_from: if let Standing::Pending(addr) = holder.standing {
                Some(addr)
            } else {
                None
            },
            last_contact: is_up.then(wall).or(contact.at).map(rfc3339),
            holds: if is_up { BTreeMap::new() } else { contact.holds },
            node_id: name,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_goes_from_invited_to_retired() {
        let token = Invitation {
            gives_permits: true,
            hash: String::new(),
            expires: wall(),
            issuer: "desk".parse().unwrap(),
            pin: None,
            scope: Scope::First,
            grant: None,
        };
        let mut record = Record { token: Some(token), ..Record::default() };
        assert_eq!(record.state(None, false), UnitState::Invited);
        record.holder = Some(Holder::default());
        assert_eq!(record.state(None, false), UnitState::Enrolled);
        assert_eq!(record.state(Some(&Member::alive(None, false)), false), UnitState::Active);
        record.contact = Some(Contact::default());
        assert_eq!(
            [false, true].map(|it| record.state(None, it)),
            [UnitState::Down, UnitState::Revoked]
        );
        record.holder = Some(Holder { standing: Standing::Retired, ..Holder::default() });
        assert_eq!(record.state(Some(&Member::alive(None, true)), true), UnitState::Retired);
    }
}
