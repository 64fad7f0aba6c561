//! The built-in database: users, their rules, and bans.
//!
//! It is a view of the mesh's replicated settings. Each entry is one setting with a JSON value:
//!
//! | key | value |
//! |---|---|
//! | `user/NAME` | [`User`] |
//! | `acl/clients/ID`, `acl/users/NAME`, `acl/roles/NAME`, `acl/all` | a list of [rules](crate::data) |
//! | `ban/KIND/WHO` | [`Ban`] |

pub mod copies;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ban::{Ban, BanKind, Bans};
use crate::client::Client;
use crate::context::NameSource;
use crate::data;
use crate::hash::PasswordHash;
use crate::rule::{Permission, Request, Rule};
use crate::rule_set::{RuleSet, Verdict};

/// The start of a user's key.
pub const USER_PREFIX: &str = "user/";
/// The start of the key of a list of rules.
pub const ACL_PREFIX: &str = "acl/";
/// The start of a ban's key.
pub const BAN_PREFIX: &str = "ban/";

/// The start of the subject of a role's rules.
pub(crate) const ROLES: &str = "roles/";

/// A built-in user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct User {
    /// `None` for a user that authenticates in another way and only gets roles from here.
    pub password: Option<PasswordHash>,
    /// A superuser skips authorisation.
    pub is_superuser: bool,
    pub roles: Vec<String>,
}

/// The database.
#[derive(Debug, Default)]
pub struct Directory {
    /// Shards read it at CONNECT and on a cache miss. A write changes one entry.
    inner: RwLock<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    has_loose_names: bool,
    has_login_rights: bool,
    users: BTreeMap<String, Arc<User>>,
    /// By key without [`ACL_PREFIX`]: the rules, and their JSON.
    acls: BTreeMap<String, (RuleSet, Box<[u8]>)>,
    bans: Bans,
    /// At a leaf, which has only some users and their rules.
    copies: Option<copies::Copies>,
}

/// The key of a ban. `who` is [normalised](BanKind::normalise).
#[must_use]
pub fn ban_key(kind: BanKind, who: &str) -> String {
    format!("{BAN_PREFIX}{}/{who}", kind.as_str())
}

impl Directory {
    /// Sets or removes an entry. Keys of other features are ignored.
    ///
    /// # Errors
    /// The value is invalid, for example because a later version wrote it. An invalid user is
    /// removed, and an invalid list of rules denies everything.
    pub fn apply(&self, key: &str, value: Option<&[u8]>) -> Result<(), String> {
        let inner = &mut *self.inner.write();
        if let Some(name) = key.strip_prefix(USER_PREFIX) {
            inner.users.remove(name);
            if let Some(value) = value {
                inner.users.insert(name.to_owned(), Arc::new(from_json(value)?));
            }
        } else if let Some(subject) = key.strip_prefix(ACL_PREFIX) {
            inner.acls.remove(subject);
            if let Some(value) = value {
                let parsed = from_json(value).and_then(|list| data::rules(&list));
                let denial = |_| RuleSet::new(vec![Rule::for_all(1, Permission::Deny)]);
                let error = parsed.as_ref().err().cloned();
                inner
                    .acls
                    .insert(subject.to_owned(), (parsed.unwrap_or_else(denial), value.into()));
                return error.map_or(Ok(()), Err);
            }
        } else if let Some((kind, who)) =
            key.strip_prefix(BAN_PREFIX).and_then(|rest| rest.split_once('/'))
        {
            match value {
                Some(value) => inner.bans.insert(from_json(value)?)?,
                None => {
                    inner.bans.remove(from_json(Value::from(kind).to_string().as_bytes())?, who)
                }
            }
        }
        Ok(())
    }

    #[must_use]
    pub fn user(&self, name: &str) -> Option<Arc<User>> {
        self.inner.read().users.get(name).cloned()
    }

    /// All users, by name.
    #[must_use]
    pub fn users(&self) -> Vec<(String, Arc<User>)> {
        self.inner
            .read()
            .users
            .iter()
            .map(|(name, user)| (name.clone(), Arc::clone(user)))
            .collect()
    }

    /// All lists of rules, by key without [`ACL_PREFIX`].
    #[must_use]
    pub fn acls(&self) -> Vec<(String, Value)> {
        let inner = self.inner.read();
        let json = |text: &[u8]| from_json(text).unwrap_or_default();
        inner.acls.iter().map(|(subject, (_, text))| (subject.clone(), json(text))).collect()
    }

    /// The bans that hold at `now`.
    #[must_use]
    pub fn bans(&self, now: u64) -> Vec<Ban> {
        self.inner.read().bans.iter().filter(|ban| ban.is_in_force(now)).cloned().collect()
    }

    /// A ban that holds for a client at `now`.
    #[must_use]
    pub fn ban_of(&self, client: &Client<'_>, now: u64) -> Option<Ban> {
        self.inner.read().bans.find(client, |ban| ban.is_in_force(now)).cloned()
    }

    /// Whether a ban holds at `now` for the [author](verge_model::ClientKey::author) of a message,
    /// whose address and certificate are no longer known. Its name stands for the common name.
    #[must_use]
    pub fn bans_author(&self, author: &str, topic: &str, now: u64) -> bool {
        /// Most levels of a mountpoint that are looked for.
        const LEVELS_MAX: usize = 8;
        let holds = |ban: &Ban| ban.kind != BanKind::Peerhost && ban.is_in_force(now);
        let inner = self.inner.read();
        Client::of_author(author, |client| {
            let is_banned_in = |realm: Option<&str>| {
                let mut login = client.login.clone();
                login.change_context(|context| {
                    context.realm = realm.map(Into::into);
                    if inner.has_loose_names {
                        context.name = NameSource::AsTyped;
                    }
                });
                inner.bans.find(&Client { login: &login, ..*client }, holds).is_some()
            };
            let realm = client.login.context().realm.as_deref();
            // A mounted session from before realms has none in its key, and its topics begin with it.
            let mut mounted =
                topic.match_indices('/').take(LEVELS_MAX).map(|(at, _)| Some(&topic[..at]));
            !inner.bans.is_empty()
                && (is_banned_in(realm) || realm.is_none() && mounted.any(is_banned_in))
        })
    }

    /// Says whether some link admits names as their clients spell them.
    pub fn set_loose_names(&self, has_any: bool) {
        self.inner.write().has_loose_names = has_any;
    }

    /// Says whether some link can make a superuser, or give a login rules of its own.
    pub fn set_login_rights(&self, has_any: bool) {
        self.inner.write().has_login_rights = has_any;
    }

    pub(crate) fn has_login_rights(&self) -> bool {
        self.inner.read().has_login_rights
    }

    /// Visits the rules of a subject, such as `all`, or of each one of a kind, such as `roles/`. `visit` must not use the database.
    pub(crate) fn visit_rules(&self, subject: &str, mut visit: impl FnMut(&str, &RuleSet)) {
        let inner = self.inner.read();
        let is_kind = subject.split_once('/').is_some_and(|(_, name)| name.is_empty());
        let from = inner.acls.range::<str, _>((Bound::Included(subject), Bound::Unbounded));
        for (key, (rules, _)) in from {
            match key.strip_prefix(subject) {
                Some(rest) if rest.is_empty() || is_kind => visit(rest, rules),
                Some(_) | None => break,
            }
        }
    }

    /// Visits all users. `visit` must not use the database.
    pub(crate) fn visit_users(&self, mut visit: impl FnMut(&str, &User)) {
        self.inner.read().users.iter().for_each(|(name, user)| visit(name, user));
    }

    /// The rules of one subject, as they were given.
    #[must_use]
    pub fn acl(&self, subject: &str) -> Option<Value> {
        from_json(&self.inner.read().acls.get(subject)?.1).ok()
    }

    /// The user whose roles a client has. One with a password is that client only if the password
    /// was checked here. One without stands for its name outside the realms that links name.
    pub(crate) fn user_of(&self, client: &Client<'_>) -> Option<Arc<User>> {
        let user = self.user(client.username?)?;
        let is_lent = user.password.is_none() && client.has_shared_name();
        (is_lent || client.login.context().name == NameSource::Builtin).then_some(user)
    }

    /// Asks the rules of the ClientId, of the user, of each role, and those for all.
    pub(crate) fn decide(
        &self,
        client: &Client<'_>,
        roles: &[String],
        request: &Request<'_>,
    ) -> Option<(String, Verdict)> {
        let inner = self.inner.read();
        let is_builtin = client.login.context().name == NameSource::Builtin;
        let name = client.username.filter(|_| is_builtin || client.has_shared_name());
        let mut subjects = [format!("clients/{}", client.client_id)]
            .into_iter()
            .chain(name.map(|name| format!("users/{name}")))
            .chain(roles.iter().map(|role| format!("roles/{role}")))
            .chain(["all".to_owned()]);
        subjects.find_map(|subject| {
            let verdict = inner.acls.get(&subject)?.0.decide(client, roles, request)?;
            Some((subject, verdict))
        })
    }
}

fn from_json<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use verge_model::Principal;

    use super::*;
    use crate::Login;

    fn banning(kind: BanKind, who: &str) -> Directory {
        let (who, directory) = (who.to_owned(), Directory::default());
        let key = ban_key(kind, &who);
        let ban = Ban { kind, who, by: "t".into(), reason: "".into(), at: 0, until: None };
        directory.apply(&key, Some(&serde_json::to_vec(&ban).unwrap())).unwrap();
        directory
    }

    #[test]
    fn security_a_ban_covers_other_spellings_unless_the_stored_one_is_known() {
        let (directory, mut login) = (banning(BanKind::Username, "Car-17"), Login::default());
        login.change_context(|it| it.name = NameSource::AsTyped);
        for name in ["CAR-17", "car-17 "] {
            let exact = Client::named("c", name);
            assert!(directory.ban_of(&Client { login: &login, ..exact }, 0).is_some(), "{name}");
            assert_eq!(directory.ban_of(&exact, 0), None, "{name}");
        }
    }

    #[test]
    fn a_ban_in_one_realm_spares_the_name_in_others() {
        let principal = |realm| Principal::text("u", realm, None);
        let [of_a, of_all] = [Some("a"), None].map(|it| banning(BanKind::Username, &principal(it)));
        for realm in [None, Some("a"), Some("b")] {
            let author = format!("c\0{}", principal(realm));
            assert_eq!(of_a.bans_author(&author, "t", 0), realm == Some("a"));
            assert!(of_all.bans_author(&author, "t", 0));
        }
        assert!(!banning(BanKind::Peerhost, "0.0.0.0/0").bans_author("c", "t", 0));

        let of_a =
            banning(BanKind::Username, &verge_model::Principal::text("car", Some("t/a"), None));
        let bans = |author, topic| of_a.bans_author(author, topic, 0);
        assert_eq!(
            [bans("c\0car", "t/a/x"), bans("c\0car", "t/b/x"), bans("c\0CAR", "t/a/x")],
            [true, false, false]
        );
        of_a.set_loose_names(true);
        assert!(bans("c\0CAR", "t/a/x"));
    }

    #[test]
    fn a_ban_holds_until_it_expires_or_is_removed() {
        let directory = Directory::default();
        let client = Client::named("car-7", "u");
        for (kind, who) in [
            (BanKind::Clientid, "car-7"),
            (BanKind::Username, "u"),
            (BanKind::Peerhost, "192.0.2.9/24"),
            (BanKind::ClientidRe, "^car-"),
        ] {
            let who = kind.normalise(who).unwrap();
            let key = ban_key(kind, &who);
            let ban = Ban { kind, who, by: "t".into(), reason: "".into(), at: 0, until: Some(9) };
            directory.apply(&key, Some(&serde_json::to_vec(&ban).unwrap())).unwrap();
            assert_eq!(directory.ban_of(&client, 8), Some(ban));
            assert_eq!(directory.ban_of(&client, 9), None);
            directory.apply(&key, None).unwrap();
            assert_eq!(directory.ban_of(&client, 8), None);
        }
    }
}
