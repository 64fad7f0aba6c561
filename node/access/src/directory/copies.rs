//! What a leaf knows of [personal settings](verge_model::personal). Internal.
//!
//! A leaf cannot tell a missing entry from one that it has not fetched, and that one may deny. So no request
//! is decided until all entries of its client are known.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use verge_model::personal::{CopyEvent, Group, Kind, Lease, SETTING_KEY_BYTES_MAX};

use super::{Directory, User, from_json};
use crate::Credential;
use crate::mark::Stamp;
use crate::policy::{Policy, Question, Source};

/// What a policy asks for a client whose entries are not known.
pub const QUESTION: Question = Question { source: u64::MAX, request: None };

#[derive(Debug, Default)]
pub(super) struct Copies {
    leases: BTreeMap<String, Weak<Lease>>,
    pins: BTreeMap<String, Weak<Pin>>,
    complete: BTreeSet<Kind>,
    is_served: bool,
    /// Until then the node has all entries, and this is being filled.
    is_in_force: bool,
}

/// Keeps a client's entries at the leaf, as a part of its login.
#[derive(Debug, Default)]
pub struct Leases(Vec<Arc<Lease>>);

impl Leases {
    /// The client was admitted, so its entries are worth keeping after it has left.
    pub fn note_use(&self) {
        let Self(leases) = self;
        leases.iter().for_each(|lease| lease.note_use());
    }
}

impl Credential for Leases {}

/// Keeps a user at a leaf for a message that outlives its connection, also if the copy is not loaded yet.
#[derive(Debug, Default)]
pub struct Pin(Mutex<Option<Arc<Lease>>>);

/// The entries that are needed for something.
#[derive(Debug, Clone, Copy)]
pub enum Need<'a> {
    /// To check a user's password.
    Password(&'a str),
    /// To give a client its roles, and with `has_rules` to ask its rules.
    Requests { name: Option<&'a str>, client_id: &'a str, has_rules: bool },
}

/// The groups of a personal setting.
#[must_use]
pub fn groups_of(kind: Kind, value: &[u8]) -> Vec<Group> {
    let user: User =
        if kind == Kind::User { from_json(value).unwrap_or_default() } else { User::default() };
    let of_kind = user.password.is_none().then_some(Group::Kind(kind));
    of_kind.into_iter().chain(user.roles.into_iter().map(Group::Role)).collect()
}

impl Directory {
    /// From now on only the personal entries that [`Self::take_copy`] has named are known.
    pub fn hold_only_copies(&self) {
        self.inner.write().copies.get_or_insert_default().is_in_force = true;
    }

    #[must_use]
    pub fn holds_only_copies(&self) -> bool {
        self.inner.read().copies.as_ref().is_some_and(|copies| copies.is_in_force)
    }

    /// Whether this is a leaf that can ask no server.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.inner
            .read()
            .copies
            .as_ref()
            .is_some_and(|copies| copies.is_in_force && !copies.is_served)
    }

    /// Returns whether connected clients have to be reviewed.
    ///
    /// # Errors
    /// As [`Self::apply`].
    pub fn take_copy(&self, event: CopyEvent) -> Result<bool, String> {
        let change = |change: &mut dyn FnMut(&mut Copies) -> bool| {
            change(self.inner.write().copies.get_or_insert_default())
        };
        match event {
            CopyEvent::Known { key, value, lease } => {
                // The entry must be in force before it counts as known.
                let applied = self.apply(&key, value.as_deref());
                let is_change = change(&mut |copies| {
                    let is_of_complete =
                        Kind::of(&key).is_some_and(|(kind, _)| copies.complete.contains(&kind));
                    if let Some(pin) = copies.pins.get(&key).and_then(Weak::upgrade) {
                        *pin.0.lock() = lease.upgrade();
                    }
                    let was_known = copies.leases.insert(key.clone(), lease.clone()).is_some();
                    was_known
                        || is_of_complete && value.as_deref().is_some_and(|it| is_of_kind(&key, it))
                });
                applied.map(|()| is_change)
            }
            CopyEvent::Dropped(key) => {
                change(&mut |copies| {
                    copies.pins.remove(&key);
                    copies.leases.remove(&key).is_some()
                });
                // A decision may be cached for a client without a lease, and no change would end it now.
                self.apply(&key, None).map(|()| true)
            }
            CopyEvent::Complete(kind, true) => Ok(change(&mut |it| it.complete.insert(kind))),
            CopyEvent::Complete(kind, false) => Ok(change(&mut |it| it.complete.remove(&kind))),
            CopyEvent::Served(is_served) => {
                self.inner.write().copies.iter_mut().for_each(|it| it.is_served = is_served);
                Ok(false)
            }
            CopyEvent::InForce(true) => {
                self.hold_only_copies();
                Ok(true)
            }
            CopyEvent::InForce(false) => Ok(self.inner.write().copies.take().is_some()),
        }
    }

    /// At a leaf, keeps a user's copy current for as long as the result is held.
    #[must_use]
    pub fn pin(&self, name: &str) -> Option<Arc<Pin>> {
        let (mut inner, key) = (self.inner.write(), Kind::User.key(name));
        let Copies { leases, pins, .. } = inner.copies.as_mut()?;
        pins.get(&key).and_then(Weak::upgrade).or_else(|| {
            let pin = Arc::new(Pin(Mutex::new(leases.get(&key).and_then(Weak::upgrade))));
            pins.insert(key, Arc::downgrade(&pin));
            Some(pin)
        })
    }

    /// Whether a user is known to have no password with this stamp. A leaf without a copy does not know.
    pub(crate) fn has_withdrawn(&self, name: &str, stamp: Stamp) -> bool {
        match self.user(name) {
            Some(user) => user.password.as_ref().is_none_or(|hash| hash.stamp() != stamp),
            None => self.lease(Need::Password(name)).is_ok(),
        }
    }

    /// Takes leases of the entries for a need.
    ///
    /// # Errors
    /// The keys that are not known.
    pub fn lease(&self, need: Need<'_>) -> Result<Leases, Vec<String>> {
        let inner = self.inner.read();
        let Some(copies) = inner.copies.as_ref().filter(|it| it.is_in_force) else {
            return Ok(Leases::default());
        };
        let (mut leases, mut missing) = (Vec::new(), Vec::new());
        for (kind, name) in need.entries() {
            let key = kind.key(name);
            // Users with a password are not among those of a complete kind.
            let is_covered = copies.complete.contains(&kind) && !matches!(need, Need::Password(_));
            match copies.leases.get(&key).and_then(Weak::upgrade) {
                Some(lease) => leases.push(lease),
                None if is_covered || key.len() > SETTING_KEY_BYTES_MAX => {}
                None => missing.push(key),
            }
        }
        if missing.is_empty() { Ok(Leases(leases)) } else { Err(missing) }
    }
}

fn is_of_kind(key: &str, value: &[u8]) -> bool {
    Kind::of(key).is_some_and(|(kind, _)| groups_of(kind, value).contains(&Group::Kind(kind)))
}

impl<'a> Need<'a> {
    fn entries(self) -> impl Iterator<Item = (Kind, &'a str)> {
        let names = match self {
            Self::Password(name) => [Some(name), None, None],
            Self::Requests { name, has_rules: false, .. } => [name, None, None],
            Self::Requests { name, client_id, has_rules: true } => [name, name, Some(client_id)],
        };
        let named = Kind::ALL.into_iter().zip(names).filter_map(|(kind, name)| Some((kind, name?)));
        named.filter(|(_, name)| !name.is_empty())
    }
}

impl Policy {
    /// What this policy needs to decide the requests of a client.
    #[must_use]
    pub fn need_of<'a>(&self, name: Option<&'a str>, client_id: &'a str) -> Need<'a> {
        let has_rules = self.sources.iter().any(|source| matches!(source, Source::Builtin));
        Need::Requests { name, client_id, has_rules }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::{Answer, Answers};
    use crate::{Action, Client, Decision, Permission, Request};

    fn leaf() -> Policy {
        let policy = Policy {
            sources: vec![Source::Builtin],
            no_match: Some(Permission::Allow),
            ..Policy::default()
        };
        policy.directory.hold_only_copies();
        for kind in [Kind::User, Kind::ClientRules] {
            policy.directory.take_copy(CopyEvent::Complete(kind, true)).unwrap();
        }
        policy
    }

    #[test]
    fn security_nothing_is_allowed_while_a_rule_that_may_deny_it_is_not_known() {
        let (policy, client) = (leaf(), Client::named("c", "u"));
        let request = Request { action: Action::Publish, topic: "t", qos: 0, retain: false };
        let failed = Answers::from([(QUESTION, Answer::Failed)]);
        assert_eq!(policy.decide(&client, &request, None), Decision::Ask(QUESTION));
        assert!(matches!(
            policy.decide(&client, &request, Some(&failed)),
            Decision::Unavailable(_)
        ));

        let (lease, rule) =
            (Arc::default(), r#"[{"permission": "deny", "action": "all", "topic": "t"}]"#);
        let known = CopyEvent::Known {
            key: "acl/users/u".into(),
            value: Some(rule.into()),
            lease: Arc::downgrade(&lease),
        };
        assert_eq!(
            [known.clone(), known].map(|it| policy.directory.take_copy(it)),
            [Ok(false), Ok(true)]
        );
        assert!(matches!(
            policy.decide(&client, &request, None),
            Decision::Decided(Permission::Deny, _)
        ));
        drop(lease);
        assert_eq!(policy.decide(&client, &request, None), Decision::Ask(QUESTION));
    }

    #[test]
    fn a_unit_that_becomes_a_leaf_knows_all_until_its_copies_are_in_force() {
        let directory = Directory::default();
        let events = [CopyEvent::Complete(Kind::User, true), CopyEvent::InForce(true)];
        let known = events.into_iter().chain([CopyEvent::InForce(false)]).map(|event| {
            directory.take_copy(event).unwrap();
            directory.lease(Need::Password("u")).is_ok()
        });
        assert_eq!(Vec::from_iter(known), [true, false, true]);
    }

    #[test]
    fn a_pinned_user_stays_and_its_withdrawal_is_known() {
        let (directory, lease) = (leaf().directory, Arc::<Lease>::default());
        let (pin, stamp) = (directory.pin("u"), Stamp::of(&[b"old"]));
        assert!(!directory.has_withdrawn("u", stamp));
        let known =
            CopyEvent::Known { key: "user/u".into(), value: None, lease: Arc::downgrade(&lease) };
        directory.take_copy(known).unwrap();
        assert!(directory.has_withdrawn("u", stamp));
        assert_eq!(Arc::strong_count(&lease), 2);
        drop(pin);
        assert_eq!(Arc::strong_count(&lease), 1);
    }

    #[test]
    fn a_password_is_never_known_to_be_absent_without_asking() {
        assert_eq!(leaf().directory.lease(Need::Password("u")).unwrap_err(), ["user/u"]);
        assert!(Directory::default().lease(Need::Password("u")).is_ok());
    }
}
