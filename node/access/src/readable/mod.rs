//! The most that a client of some name could read, for a node that has not seen its login.
//!
//! A stolen unit can claim any role, listener or address for a client. So an allow rule counts if its conditions
//! on names hold, and a deny rule only if it holds whatever else is claimed.
//!
//! A *personal* topic is one that a rule ties to a name, as `vehicles/${username}/#` does. A rule for some
//! clients that reaches the personal topics of others, as `vehicles/+/state` then does, is *wide*, and no name opens it.
//! A client that may read all of them, as with `vehicles/#`, is of the *back office*.

mod conditions;
pub mod filters;
#[cfg(test)]
mod tests;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use self::conditions::{Certainty, Conditions, Subject};
use self::filters::{NAME, covers_others, reaches_others};
use crate::client::Client;
use crate::directory::ROLES;
use crate::policy::{Policy, Source};
use crate::rule::{ANY_QOS, Permission, Rule, Topics};
use crate::rule_set::RuleSet;
use crate::template::Template;

/// The placeholders that name one client.
const NAMES: [&str; 3] = ["username", "clientid", "cert_common_name"];

/// A filter that may be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Opening {
    /// With the mountpoint. `#` includes the topics that begin with `$`.
    pub filter: String,
    /// Filters that are denied.
    pub except: Vec<String>,
    /// Whether shared subscriptions are allowed too.
    pub may_share: bool,
    /// On what of the client it depends.
    pub basis: Basis,
}

/// Why a client may read a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Basis {
    /// Any client may be given that.
    Common,
    /// A rule names the client.
    Named,
    /// The filter holds the client's name.
    Personal,
}

/// What a client could read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Readable {
    /// By rules that are not wide.
    pub openings: Vec<Opening>,
    /// The filters of the wide rules that apply to it.
    pub wide: Vec<String>,
    /// Those of them that make it a back-office client.
    pub back_office: Vec<String>,
    /// The open filters in which `+` stands for a value that only its login tells.
    pub vague: Vec<String>,
    /// Those of the ones that its login may make apply.
    pub perhaps_wide: Vec<String>,
    /// Its roles, as far as its name tells them.
    pub roles: Vec<String>,
    /// Whether it is a built-in superuser.
    pub is_superuser: bool,
}

/// What holds for all clients under one policy.
#[derive(Debug, Default)]
pub struct Survey {
    /// The filters of personal topics, with [`NAME`] for the level that holds the name.
    personal: Vec<String>,
    back_office_roles: Vec<String>,
    /// Whether a file grants every subscription, so that honest clients have filters beyond their rights.
    pub filters_at_delivery: bool,
    /// Whether a login can bring rights that no rule here knows.
    pub has_login_rights: bool,
}

impl Opening {
    /// One without exceptions.
    #[must_use]
    pub fn whole(filter: String, basis: Basis) -> Self {
        Self { filter, except: Vec::new(), may_share: true, basis }
    }

    /// Whether it allows all that another one does.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        self.filter == other.filter
            && self.may_share >= other.may_share
            && self.except.iter().all(|it| other.except.contains(it))
    }
}

/// A hash of a policy's own rules for reading. Two nodes with the same one open the same topics.
#[must_use]
pub fn digest(policy: &Policy) -> u64 {
    let mut hasher = DefaultHasher::new();
    format!("{:?} {}", policy.no_match, policy.trusts_claimed_names).hash(&mut hasher);
    for source in &policy.sources {
        match source {
            Source::File(_, set) => set.hash_reading(&mut hasher),
            Source::Builtin => "builtin".hash(&mut hasher),
            Source::Remote(_) => "remote".hash(&mut hasher),
        }
    }
    hasher.finish()
}

impl Survey {
    /// The rules of `back_office_roles` are back-office rules, whatever their filters.
    #[must_use]
    pub fn of(policy: &Policy, back_office_roles: Vec<String>) -> Self {
        let mut personal = Vec::new();
        let mut add = |set: &RuleSet| {
            let allowed = set.rules().iter().filter(|it| it.permission == Permission::Allow);
            personal.extend(allowed.flat_map(|it| &it.topics).filter_map(personal_filter));
        };
        policy.files().for_each(&mut add);
        for subject in [ROLES, "all"] {
            policy.directory.visit_rules(subject, |_, set| add(set));
        }
        personal.sort_unstable();
        personal.dedup();
        Self {
            personal,
            back_office_roles,
            filters_at_delivery: policy.files().any(|set| set.grants_subscriptions),
            has_login_rights: policy.directory.has_login_rights(),
        }
    }

    /// Whether a filter, without a mountpoint, matches personal topics of any name.
    #[must_use]
    pub fn reaches_others(&self, filter: &str) -> bool {
        self.personal.iter().any(|personal| reaches_others(filter, personal))
    }

    /// What a client could read, by its [author](verge_model::ClientKey::author). The empty one stands for anybody.
    #[must_use]
    pub fn readable(&self, policy: &Policy, author: &str, mountpoint: &str) -> Readable {
        Client::of_author(author, |client| {
            let user = client.username.and_then(|name| policy.directory.user(name));
            let mut walk = Walk::new(self, client, mountpoint);
            // A tenant chooses its own names.
            if client.login.context().realm.is_none() {
                walk.found.roles.extend(user.iter().flat_map(|it| it.roles.clone()));
                walk.found.roles.extend(policy.roles_in_files(client));
                walk.found.is_superuser = user.is_some_and(|it| it.is_superuser);
            }
            // Such a mountpoint would lead into the topics of another name.
            let first = |text: &str| text.split('/').next().map(str::to_owned);
            if mountpoint.is_empty()
                || self.personal.iter().all(|it| first(it) != first(mountpoint))
            {
                walk.take_policy(policy);
            }
            walk.found
        })
    }
}

/// Goes through the sources for one client.
struct Walk<'a> {
    survey: &'a Survey,
    client: &'a Client<'a>,
    mountpoint: &'a str,
    denied: Vec<String>,
    /// No later rule is reached.
    is_over: bool,
    found: Readable,
}

impl<'a> Walk<'a> {
    fn new(survey: &'a Survey, client: &'a Client<'a>, mountpoint: &'a str) -> Self {
        let (denied, found) = Default::default();
        Self { survey, client, mountpoint, denied, is_over: false, found }
    }

    fn take_policy(&mut self, policy: &Policy) {
        if policy.trusts_claimed_names {
            // A session's key does not have such a name.
            return self.take_default(Permission::Allow);
        }
        for source in &policy.sources {
            match source {
                Source::File(_, set) if set.listener.is_some() => {
                    self.take_set(set, Conditions::UNKNOWN);
                }
                Source::File(_, set) => self.take_set(set, Conditions::NONE),
                Source::Builtin => self.take_builtin(policy),
                // Only the client's own node can ask it.
                Source::Remote(_) => self.take_default(Permission::Allow),
            }
        }
        let default = if policy.sources.is_empty() { Permission::Allow } else { Permission::Deny };
        self.take_default(policy.no_match.unwrap_or(default));
    }

    fn take_builtin(&mut self, policy: &Policy) {
        let Client { client_id, username, .. } = *self.client;
        // A user's rules apply only under some authenticators.
        let of_user = Conditions { certainty: Certainty::Likely, ..Conditions::NAMED };
        let named = [(format!("clients/{client_id}"), Conditions::NAMED)];
        let named = named.into_iter().chain(username.map(|it| (format!("users/{it}"), of_user)));
        for (subject, conditions) in named {
            policy.directory.visit_rules(&subject, |_, set| self.take_set(set, conditions));
        }
        policy.directory.visit_rules(ROLES, |role, set| {
            // The order of a client's roles is not known.
            let conditions = self.subject().role(role);
            let certainty = conditions.certainty.min(Certainty::Likely);
            self.take_set(set, Conditions { certainty, ..conditions });
        });
        policy.directory.visit_rules("all", |_, set| self.take_set(set, Conditions::NONE));
    }

    fn subject(&self) -> Subject<'_> {
        let (roles, back_office_roles) = (&self.found.roles, &self.survey.back_office_roles);
        Subject { client: self.client, roles, back_office_roles }
    }

    fn take_set(&mut self, set: &RuleSet, of_set: Conditions) {
        // A listener's file sees the mountpoint.
        let prefix = if set.listener.is_some() { "" } else { self.mountpoint };
        for rule in set.rules_for(self.client).into_iter().filter(|rule| rule.subscribe) {
            let conditions = of_set.and(self.subject().conditions(&rule.who));
            for topics in rule.topics.iter().filter(|_| conditions.certainty > Certainty::No) {
                match rule.permission {
                    _ if self.is_over => return,
                    Permission::Allow => self.allow(topics, prefix, conditions),
                    Permission::Deny => self.deny(rule, topics, prefix, conditions),
                }
            }
        }
        if let Some(permission) = set.otherwise.filter(|_| of_set.certainty == Certainty::Yes) {
            self.take_default(permission);
        }
    }

    fn take_default(&mut self, permission: Permission) {
        if permission == Permission::Allow && !self.is_over {
            self.allow(&Topics::All, self.mountpoint, Conditions::NONE);
        }
        self.is_over = true;
    }

    fn allow(&mut self, topics: &Topics, prefix: &str, conditions: Conditions) {
        let Some(Filled { filter, is_personal, is_vague }) = self.fill(topics) else { return };
        let is_wide = conditions.is_of_back_office
            || conditions.is_for_some && self.survey.reaches_others(&filter);
        let is_whole = self.survey.personal.iter().any(|personal| covers_others(&filter, personal));
        let filter = mounted(prefix, &filter);
        if is_wide && conditions.certainty >= Certainty::Likely && !is_vague {
            self.found.back_office.extend(is_whole.then(|| filter.clone()));
            self.found.wide.push(filter);
        } else if is_wide {
            self.found.perhaps_wide.push(filter);
        } else {
            self.found.vague.extend(is_vague.then(|| filter.clone()));
            let basis = match (is_personal, conditions.is_named) {
                (true, _) => Basis::Personal,
                (false, true) => Basis::Named,
                (false, false) => Basis::Common,
            };
            let except = self.denied.iter().filter(|it| filters::overlap(it, &filter));
            let (except, may_share) = (except.cloned().collect(), conditions.may_share);
            self.found.openings.push(Opening { filter, except, may_share, basis });
        }
    }

    fn deny(&mut self, rule: &Rule, topics: &Topics, prefix: &str, conditions: Conditions) {
        if conditions.certainty != Certainty::Yes || rule.qos != ANY_QOS {
            return;
        }
        match (topics, self.fill(topics)) {
            (Topics::All, _) => self.is_over = true,
            (Topics::Pattern(_), Some(filled)) if !filled.is_vague => {
                self.denied.push([prefix, &filled.filter].concat());
            }
            // An exact filter withholds no message.
            (Topics::Pattern(_) | Topics::Exact(..), _) => {}
        }
    }

    /// `None` if the client lacks a value, or has one that matches nothing.
    fn fill(&self, topics: &Topics) -> Option<Filled> {
        let (mut is_personal, mut is_vague) = (false, false);
        let filter = match topics {
            Topics::All => "#".to_owned(),
            Topics::Pattern(pattern) | Topics::Exact(_, pattern) => pattern.to_filter(|level| {
                if !level.names().all(conditions::is_known) {
                    is_vague = true;
                    return Some("+".to_owned());
                }
                is_personal |= has_name(level);
                let text = level.render(|name| self.client.value(name));
                text.filter(|it| !it.contains(['/', '+', '#']))
            })?,
        };
        let is_moved = filter.starts_with('$')
            && matches!(topics, Topics::Pattern(it) if it.prefix(1).is_empty());
        (!is_moved).then_some(Filled { filter, is_personal, is_vague })
    }
}

/// A rule's filter for one client.
struct Filled {
    filter: String,
    is_personal: bool,
    /// `+` stands for a value that only its login tells.
    is_vague: bool,
}

fn has_name(level: &Template) -> bool {
    level.names().any(|name| NAMES.contains(&name))
}

fn personal_filter(topics: &Topics) -> Option<String> {
    let Topics::Pattern(pattern) = topics else { return None };
    let filter = pattern.to_filter(|it| Some(if has_name(it) { NAME } else { "+" }.to_owned()));
    filter.filter(|it| it.contains(NAME))
}

/// A filter under a mountpoint. One without a last `/` joins the first level, which a wildcard then stands for.
fn mounted(prefix: &str, filter: &str) -> String {
    let whole_levels = prefix.rfind('/').map_or("", |at| &prefix[..=at]);
    [if filter.starts_with(['+', '#']) { whole_levels } else { prefix }, filter].concat()
}
