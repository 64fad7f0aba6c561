//! What issuers record about units, as replicated settings in JSON. Leaves get none of them.
//!
//! Facts that change independently have keys of their own, so that one write undoes no other.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use verge_mesh_proto::grants::UNIT_PREFIX;
use verge_model::{NodeId, UnixMillis};

use crate::access::settings::Change;

/// One of the settings of a name.
pub(in crate::fleet) trait Part: Serialize + DeserializeOwned {
    /// The level of its key between [`UNIT_PREFIX`] and the name.
    const KIND: &str;

    fn key(name: &NodeId) -> String {
        format!("{UNIT_PREFIX}{}/{name}", Self::KIND)
    }

    fn change(&self, name: &NodeId) -> Change {
        (Self::key(name), Some(serde_json::to_vec(self).expect("it has text keys only").into()))
    }
}

/// The key that has a name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::fleet) struct Holder {
    /// Its fingerprint.
    pub(in crate::fleet) key: String,
    /// The hash of the token that it has used.
    pub(in crate::fleet) token: String,
    /// That of the name's first key, if this one has replaced it.
    pub(in crate::fleet) first_token: Option<String>,
    pub(in crate::fleet) since: Option<UnixMillis>,
    /// The authority of its latest certificate.
    pub(in crate::fleet) ca: Option<String>,
    pub(in crate::fleet) standing: Standing,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::fleet) enum Standing {
    /// It has applied from this address, and waits for approval.
    Pending(String),
    /// It gets its certificates when it asks next.
    Approved,
    Rejected,
    #[default]
    Enrolled,
    Retired,
}

/// A join token, without its secret. Those of a name and of a batch are stored alike.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::fleet) struct Invitation {
    pub(in crate::fleet) hash: String,
    pub(in crate::fleet) expires: UnixMillis,
    /// The only node that redeems it.
    pub(in crate::fleet) issuer: NodeId,
    /// Unknown for a token of an earlier release.
    pub(in crate::fleet) pin: Option<String>,
    pub(in crate::fleet) scope: Scope,
    /// The changes of the grant, as the API takes them, which apply when it is redeemed.
    pub(in crate::fleet) grant: Option<serde_json::Value>,
    /// False for a token of `742e8a18`, whose units may run that release and would not know what permits refuse.
    #[serde(default)]
    pub(in crate::fleet) gives_permits: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::fleet) enum Scope {
    /// The first unit of a name.
    First,
    /// A unit that takes the place of the key of this generation, if that is known.
    Replacement(Option<i64>),
    /// Units whose names begin with the token's.
    Batch { count: usize, needs_approval: bool },
}

/// What was known of a unit when it last went away.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::fleet) struct Contact {
    pub(in crate::fleet) at: Option<UnixMillis>,
    pub(in crate::fleet) holds: BTreeMap<String, u64>,
}

impl Part for Holder {
    const KIND: &str = "holder";
}

impl Part for Invitation {
    const KIND: &str = "token";
}

impl Part for Contact {
    const KIND: &str = "contact";
}

/// All that is recorded under one name.
#[derive(Debug, Clone, Default)]
pub(in crate::fleet) struct Record {
    pub(in crate::fleet) holder: Option<Holder>,
    pub(in crate::fleet) token: Option<Invitation>,
    pub(in crate::fleet) contact: Option<Contact>,
}

#[derive(Debug, Default)]
pub(in crate::fleet) struct Records(BTreeMap<NodeId, Record>);

impl Records {
    /// Takes a setting. One of a later release is skipped.
    pub(in crate::fleet) fn apply(&mut self, key: &str, value: Option<&[u8]>) {
        fn parsed<T: Part>(value: Option<&[u8]>) -> Option<T> {
            serde_json::from_slice(value?).ok()
        }
        let Some((kind, name)) = key.strip_prefix(UNIT_PREFIX).and_then(|it| it.split_once('/'))
        else {
            return;
        };
        let Ok(name) = name.parse::<NodeId>() else { return };
        let record = self.0.entry(name.clone()).or_default();
        match kind {
            Holder::KIND => record.holder = parsed(value),
            Invitation::KIND => record.token = parsed(value),
            Contact::KIND => record.contact = parsed(value),
            _ => {}
        }
        if matches!(record, Record { holder: None, token: None, contact: None }) {
            self.0.remove(&name);
        }
    }

    pub(in crate::fleet) fn get(&self, name: &NodeId) -> Record {
        self.0.get(name).cloned().unwrap_or_default()
    }

    pub(in crate::fleet) fn iter(&self) -> impl Iterator<Item = (&NodeId, &Record)> {
        self.0.iter()
    }

    pub(in crate::fleet) fn holders(&self) -> impl Iterator<Item = (&NodeId, &Holder)> {
        self.0.iter().filter_map(|(name, it)| Some((name, it.holder.as_ref()?)))
    }

    /// How many units have used a token, or wait for approval with it.
    pub(in crate::fleet) fn uses_of(&self, token: &Invitation, enrolled_min: usize) -> usize {
        let has_used =
            |it: &Holder| it.token == token.hash || it.first_token.as_ref() == Some(&token.hash);
        let (mut enrolled, mut waiting) = (0, 0);
        for (_, holder) in self.holders().filter(|(_, it)| has_used(it)) {
            match holder.standing {
                Standing::Enrolled | Standing::Retired => enrolled += 1,
                Standing::Pending(_) | Standing::Approved => waiting += 1,
                Standing::Rejected => {}
            }
        }
        enrolled_min.max(enrolled) + waiting
    }
}

impl Invitation {
    /// How many keys it enrols.
    pub(in crate::fleet) fn count(&self) -> usize {
        if let Scope::Batch { count, .. } = self.scope { count } else { 1 }
    }

    pub(in crate::fleet) fn is_batch(&self) -> bool {
        matches!(self.scope, Scope::Batch { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_change_apart_and_a_name_without_any_is_forgotten() {
        let (mut records, name) = (Records::default(), "a".parse().unwrap());
        let holder = Holder { key: "k".into(), ..Holder::default() };
        for (key, value) in [holder.change(&name), Contact::default().change(&name)] {
            records.apply(&key, value.as_deref());
        }
        records.apply(&Contact::key(&name), None);
        records.apply(&format!("{UNIT_PREFIX}later/a"), Some(b"{}"));
        assert_eq!((records.get(&name).holder, records.get(&name).contact), (Some(holder), None));
        records.apply(&Holder::key(&name), None);
        assert_eq!(records.iter().count(), 0);
    }
}
