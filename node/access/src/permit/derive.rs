//! Makes permits of a policy's rules for publishing.
//!
//! As for [reading](crate::readable), an allow rule counts unless it is wide or for the back office, and a deny rule
//! only if it holds for every client.

use std::collections::BTreeMap;

use super::{CLIENT_ID, Holder, NAME, Permit, REALM};
use crate::directory::ROLES;
use crate::policy::{Policy, Source};
use crate::readable::Survey;
use crate::readable::filters::overlap;
use crate::rule::{ANY_QOS, GROUP, Permission, Rule, SUBSCRIPTION, Topics, Who};
use crate::rule_set::RuleSet;
use crate::template::Template;

/// A role with more members is taken for one that any client may have.
const ROLE_MEMBERS_MAX: usize = 32;

/// Most exceptions of one permit. Further ones are left out, which only widens it.
const EXCEPTIONS_MAX: usize = 16;

/// What is known of a mesh's clients besides a policy.
#[derive(Debug, Default)]
pub struct Clients {
    /// The mountpoints of their listeners.
    pub mountpoints: Vec<Template>,
    /// The roles that authenticators give, whatever a client's name.
    pub login_roles: Vec<String>,
    /// ACL files that only some nodes have.
    pub other_files: Vec<Source>,
    /// The names of the back office.
    pub back_office: Vec<String>,
    pub back_office_roles: Vec<String>,
}

/// The clients that a rule is for.
#[derive(Debug, Clone, Default)]
struct Audience {
    /// `None` if names do not tell.
    holders: Option<Vec<Holder>>,
    is_for_some: bool,
    is_back_office: bool,
}

struct Walk<'a> {
    clients: &'a Clients,
    survey: Survey,
    /// The members of each role, up to one too many. `None` if a login can bring any role.
    members: Option<BTreeMap<String, Vec<String>>>,
    permits: Vec<Permit>,
}

impl Clients {
    /// The permits of all clients under a policy.
    #[must_use]
    pub fn permits(&self, policy: &Policy) -> Vec<Permit> {
        let mut whole = policy.clone();
        whole.sources.extend(self.other_files.iter().cloned());
        let mut walk = Walk {
            clients: self,
            survey: Survey::of(&whole, self.back_office_roles.clone()),
            members: (!policy.directory.has_login_rights()).then(|| members_of_roles(&whole)),
            permits: Vec::new(),
        };
        walk.take_policy(policy);
        for source in &self.other_files {
            walk.take_policy(&Policy { sources: vec![source.clone()], ..Policy::default() });
        }
        let Walk { survey, mut permits, .. } = walk;
        permits.retain(|permit| !self.is_back_office(&permit.holder, &survey, policy));
        self.mounted(permits)
    }

    /// Adds each permit under each mountpoint.
    #[must_use]
    pub fn mounted(&self, mut permits: Vec<Permit>) -> Vec<Permit> {
        let mut mounted = Vec::new();
        for template in &self.mountpoints {
            let text = template.render(|name| Some(marker(name).unwrap_or('+').to_string().into()));
            let text = text.unwrap_or_default();
            let prefix = any_level(&text, |level| level.contains('+'));
            // A denial must not match more than its own client's topics.
            let is_exact = !prefix.contains(['+', REALM]);
            for Permit { holder, filter, except } in
                permits.iter().filter(|permit| !permit.is_open())
            {
                let except =
                    except.iter().filter(|_| is_exact).map(|denied| [&*prefix, denied].concat());
                let filter = match holder {
                    // It answers clients of any name and realm.
                    Holder::Sender(_) => {
                        any_level(&prefix, |level| level.contains([NAME, CLIENT_ID, REALM]))
                            + filter
                    }
                    Holder::Anyone | Holder::Name(_) | Holder::ClientId(_) => {
                        [&*prefix, filter].concat()
                    }
                };
                mounted.push(Permit { holder: holder.clone(), filter, except: except.collect() });
            }
        }
        permits.append(&mut mounted);
        permits
    }

    fn is_back_office(&self, holder: &Holder, survey: &Survey, policy: &Policy) -> bool {
        let Holder::Name(name) = holder else { return false };
        let found = survey.readable(policy, &format!("\0{name}"), "");
        self.back_office.contains(name)
            || found.is_superuser
            || !found.back_office.is_empty()
            || found.roles.iter().any(|role| self.back_office_roles.contains(role))
    }
}

impl Walk<'_> {
    fn take_policy(&mut self, policy: &Policy) {
        let (everyone, mut denied) = (Audience::default(), Vec::new());
        if policy.trusts_claimed_names {
            // A message does not carry such a name.
            return self.allow(&Topics::All, &everyone, &denied);
        }
        for source in &policy.sources {
            let is_over = match source {
                Source::File(_, set) if set.listener.is_some() => {
                    self.take_set(set, &Audience::some(None), &mut denied.clone());
                    false
                }
                Source::File(_, set) => self.take_set(set, &everyone, &mut denied),
                Source::Builtin => self.take_builtin(policy, &mut denied),
                // Only the client's own node can ask it.
                Source::Remote(_) => return self.allow(&Topics::All, &everyone, &denied),
            };
            if is_over {
                return;
            }
        }
        let default = if policy.sources.is_empty() { Permission::Allow } else { Permission::Deny };
        if policy.no_match.unwrap_or(default) == Permission::Allow {
            self.allow(&Topics::All, &everyone, &denied);
        }
    }

    fn take_builtin(&mut self, policy: &Policy, denied: &mut Vec<String>) -> bool {
        let directory = &policy.directory;
        for (kind, holder) in
            [("clients/", Holder::ClientId as fn(String) -> Holder), ("users/", Holder::Name)]
        {
            directory.visit_rules(kind, |name, set| {
                self.take_set(
                    set,
                    &Audience::some(Some(vec![holder(name.to_owned())])),
                    &mut denied.clone(),
                );
            });
        }
        directory.visit_rules(ROLES, |role, set| {
            _ = self.take_set(set, &self.role(role), &mut denied.clone())
        });
        let mut is_over = false;
        directory.visit_rules("all", |_, set| {
            is_over = self.take_set(set, &Audience::default(), denied)
        });
        is_over
    }

    /// Returns whether no later rule is reached.
    fn take_set(&mut self, set: &RuleSet, of_set: &Audience, denied: &mut Vec<String>) -> bool {
        for rule in set.rules().iter().filter(|rule| rule.publish) {
            let audience = of_set.clone().and(self.audience(&rule.who));
            for topics in &rule.topics {
                match (rule.permission, topics) {
                    (Permission::Allow, _) => self.allow(topics, &audience, denied),
                    (Permission::Deny, _) if !is_unconditional(rule) => {}
                    (Permission::Deny, Topics::All) => return true,
                    (Permission::Deny, Topics::Pattern(pattern)) => {
                        let is_certain = |name: &str| ["username", "clientid"].contains(&name);
                        denied.extend(pattern.to_filter(|level| {
                            marked(level).filter(|_| level.names().all(is_certain))
                        }));
                    }
                    (Permission::Deny, Topics::Exact(..)) => {}
                }
            }
        }
        if set.otherwise == Some(Permission::Allow) {
            self.allow(&Topics::All, of_set, denied);
        }
        set.otherwise.is_some()
    }

    fn allow(&mut self, topics: &Topics, audience: &Audience, denied: &[String]) {
        let filter = match topics {
            Topics::All => Some("#".to_owned()),
            Topics::Pattern(pattern) | Topics::Exact(_, pattern) => {
                pattern.to_filter(|level| marked(level).or(Some("+".to_owned())))
            }
        };
        let Some(filter) = filter else { return };
        if audience.is_back_office || audience.is_for_some && self.survey.reaches_others(&filter) {
            return;
        }
        let any_name = |text: &str| {
            let levels = text
                .split('/')
                .map(|level| if level.contains([NAME, CLIENT_ID, REALM]) { "+" } else { level });
            Vec::from_iter(levels).join("/")
        };
        let except = denied.iter().filter(|one| overlap(&any_name(one), &any_name(&filter)));
        let except = Vec::from_iter(except.take(EXCEPTIONS_MAX).cloned());
        // Whoever names a client has that client's own topics anyway.
        let holders = audience.holders.clone().filter(|_| !filter.contains([NAME, CLIENT_ID]));
        for holder in holders.unwrap_or_else(|| vec![Holder::Anyone]) {
            self.permits.push(Permit { holder, filter: filter.clone(), except: except.clone() });
        }
    }

    fn audience(&self, who: &Who) -> Audience {
        let each = |who| self.audience(who);
        match who {
            Who::All(all) => all.iter().map(each).fold(Audience::default(), Audience::and),
            Who::Any(any) => {
                let others = any.iter().map(each).filter(|one| !one.is_back_office);
                others.fold(Audience::some(Some(Vec::new())), Audience::or)
            }
            Who::Is(name, _) | Who::Matches(name, _)
                if [SUBSCRIPTION, GROUP, "zone"].contains(&&**name) =>
            {
                Audience::default()
            }
            Who::Is(name, value) => Audience::some(match marker(name) {
                Some(NAME) => Some(vec![Holder::Name(value.clone())]),
                Some(CLIENT_ID) => Some(vec![Holder::ClientId(value.clone())]),
                Some(_) | None => None,
            }),
            Who::Role(role) => self.role(role),
            Who::Anonymous | Who::Matches(..) | Who::Address(_) => Audience::some(None),
        }
    }

    fn role(&self, role: &str) -> Audience {
        let is_among = |roles: &[String]| roles.iter().any(|listed| listed == role);
        let members = self.members.as_ref().filter(|_| !is_among(&self.clients.login_roles));
        let names = members.map(|members| members.get(role).cloned().unwrap_or_default());
        let names = names.filter(|names| names.len() <= ROLE_MEMBERS_MAX);
        Audience {
            is_back_office: is_among(&self.clients.back_office_roles),
            ..Audience::some(names.map(|names| names.into_iter().map(Holder::Name).collect()))
        }
    }
}

impl Audience {
    fn some(holders: Option<Vec<Holder>>) -> Self {
        Self { holders, is_for_some: true, is_back_office: false }
    }

    fn and(self, other: Self) -> Self {
        Self {
            holders: self.holders.or(other.holders),
            is_for_some: self.is_for_some || other.is_for_some,
            is_back_office: self.is_back_office || other.is_back_office,
        }
    }

    fn or(self, other: Self) -> Self {
        Self {
            holders: self.holders.zip(other.holders).map(|(one, other)| [one, other].concat()),
            is_for_some: self.is_for_some && other.is_for_some,
            is_back_office: false,
        }
    }
}

fn members_of_roles(policy: &Policy) -> BTreeMap<String, Vec<String>> {
    let mut members = BTreeMap::<String, Vec<String>>::new();
    let mut add = |name: &str, roles: &[String]| {
        for role in roles {
            let names = members.entry(role.clone()).or_default();
            names.extend((names.len() <= ROLE_MEMBERS_MAX).then(|| name.to_owned()));
        }
    };
    policy.files().flat_map(|set| &set.roles).for_each(|(name, roles)| add(name, roles));
    policy.directory.visit_users(|name, user| add(name, &user.roles));
    members
}

fn is_unconditional(rule: &Rule) -> bool {
    matches!(&rule.who, Who::All(conditions) if conditions.is_empty())
        && rule.qos == ANY_QOS
        && rule.retain.is_none()
}

/// A client's name stands for its common name.
fn marker(placeholder: &str) -> Option<char> {
    match placeholder {
        "username" | "cert_common_name" => Some(NAME),
        "clientid" => Some(CLIENT_ID),
        "realm" => Some(REALM),
        _ => None,
    }
}

/// A level with markers for its placeholders; `None` if a message does not tell one of them.
fn marked(level: &Template) -> Option<String> {
    level.render(|name| Some(marker(name)?.to_string().into()))
}

/// The filter with `+` for each level that is chosen.
fn any_level(filter: &str, is_chosen: impl Fn(&str) -> bool) -> String {
    Vec::from_iter(filter.split('/').map(|level| if is_chosen(level) { "+" } else { level }))
        .join("/")
}
