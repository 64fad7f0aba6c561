//! What has become of an issuer's own tokens, in a file beside its store, so that no restore of that undoes it.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use verge_model::UnixMillis;
use verge_runtime::clock::wall;

use super::record::Invitation;
use crate::fleet::FleetError;
use crate::fleet::state::Dir;

const FILE: &str = "spent-tokens.json";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::fleet) struct Spent {
    /// It is forgotten after this.
    expires: UnixMillis,
    /// The fingerprints of the keys that it has enrolled.
    pub(in crate::fleet) keys: BTreeSet<String>,
    /// It was deleted or replaced.
    pub(in crate::fleet) is_withdrawn: bool,
}

pub(in crate::fleet) struct SpentTokens {
    dir: Dir,
    /// By the token's hash.
    entries: Mutex<BTreeMap<String, Spent>>,
}

impl SpentTokens {
    pub(in crate::fleet) fn open(dir: Dir) -> Result<Self, FleetError> {
        Ok(Self { entries: Mutex::new(dir.load(FILE)?), dir })
    }

    pub(in crate::fleet) fn get(&self, token: &Invitation) -> Spent {
        self.entries.lock().get(&token.hash).cloned().unwrap_or_default()
    }

    pub(in crate::fleet) fn note_use(
        &self,
        token: &Invitation,
        key: String,
    ) -> Result<(), FleetError> {
        self.change(token, |it| it.keys.extend([key]))
    }

    pub(in crate::fleet) fn withdraw(&self, token: &Invitation) -> Result<(), FleetError> {
        self.change(token, |it| it.is_withdrawn = true)
    }

    fn change(
        &self,
        token: &Invitation,
        change: impl FnOnce(&mut Spent),
    ) -> Result<(), FleetError> {
        self.dir.update(FILE, &mut *self.entries.lock(), |all| {
            let new = || Spent { expires: token.expires, ..Spent::default() };
            change(all.entry(token.hash.clone()).or_insert_with(new));
            all.retain(|_, it| wall() < it.expires);
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fleet::units::record::Scope;

    #[test]
    fn uses_and_withdrawals_outlast_the_process_until_their_token_expires() {
        let folder = tempfile::tempdir().unwrap();
        let open = || SpentTokens::open(Dir::of(folder.path())).unwrap();
        let token = |hash: &str, expires| Invitation {
            gives_permits: true,
            hash: hash.into(),
            expires,
            issuer: "desk".parse().unwrap(),
            pin: None,
            scope: Scope::First,
            grant: None,
        };
        let (valid, old) =
            (token("a", wall() + Duration::from_secs(60)), token("b", UnixMillis(1)));
        for it in [&valid, &valid, &old] {
            open().note_use(it, "key".into()).unwrap();
        }
        open().withdraw(&valid).unwrap();
        assert!(open().get(&valid).is_withdrawn);
        assert_eq!((open().get(&valid).keys.len(), open().get(&old)), (1, Spent::default()));
    }
}
