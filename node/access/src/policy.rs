//! The ordered sources that decide a request.
//!
//! A superuser may do anything. Otherwise the rules of the login are asked, then each source, and
//! the first that decides wins. A back end cannot be asked from here: [`Policy::decide`] returns
//! the [`Question`], and the caller calls it again once it has the [`Answer`].

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::client::Client;
use crate::directory::Directory;
use crate::flapping::Flapping;
use crate::rule::{Action, Permission, Request};
use crate::rule_set::{RuleSet, Verdict};

/// Everything that a shard needs to admit a client and authorise its requests.
#[derive(Debug, Clone, Default)]
pub struct Policy {
    /// The sources, in order.
    pub sources: Vec<Source>,
    /// The decision if no source has one. By default a client is denied if any source or any
    /// rule of its login exists.
    pub no_match: Option<Permission>,
    /// Whether a denied PUBLISH or SUBSCRIBE ends the connection.
    pub disconnects: bool,
    /// Whether an unverified User Name counts, because the node has no way to verify any client.
    pub trusts_claimed_names: bool,
    /// Built-in users, rules and bans.
    pub directory: Arc<Directory>,
    /// The detector of flapping clients, if it is enabled.
    pub flapping: Option<Arc<Flapping>>,
    /// Denied requests.
    pub denials: Arc<Denials>,
}

/// A source of decisions.
#[derive(Debug, Clone)]
pub enum Source {
    /// An ACL file, and its path.
    File(String, Arc<RuleSet>),
    /// The built-in database.
    Builtin,
    /// A back end.
    Remote(Remote),
}

/// A back end that the node asks on a shard's behalf.
#[derive(Debug, Clone)]
pub struct Remote {
    /// Identifies it in a [`Question`]. A reload assigns new ids, which discards cached answers.
    pub id: u64,
    /// Its name in the configuration.
    pub name: String,
    /// Whether it decides single requests (HTTP), or returns all rules of a client (a database).
    pub per_request: bool,
    /// If false, it allows every delivery without being asked.
    pub checks_deliveries: bool,
}

/// A question for a back end about one client.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Question {
    /// The [id](Remote::id) of the back end.
    pub source: u64,
    /// Action, topic, QoS and RETAIN flag; `None` asks for the client's rules.
    pub request: Option<(Action, String, u8, bool)>,
}

/// A back end's answer.
#[derive(Debug, Clone)]
pub enum Answer {
    /// A decision.
    Decided(Permission),
    /// The client's rules.
    Rules(Arc<RuleSet>),
    /// The next source decides.
    Pass,
    /// The back end failed.
    Failed,
}

/// The answers that are known for one client.
pub type Answers = HashMap<Question, Answer>;

/// The result of [`Policy::decide`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision<'a> {
    /// The request is decided.
    Decided(Permission, Origin<'a>),
    /// A back end must be asked first.
    Ask(Question),
    /// This back end failed. The request is not granted, but may be later.
    Unavailable(&'a str),
}

/// What decided a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin<'a> {
    /// The source.
    pub source: Cow<'a, str>,
    /// The line or position of its rule.
    pub rule: Option<usize>,
}

/// Counts of denied requests, by action.
#[derive(Debug, Default)]
pub struct Denials([AtomicU64; Action::ALL.len()]);

impl Policy {
    /// Whether every client whose login has no rules may do anything.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.sources.is_empty() && self.no_match != Some(Permission::Deny)
    }

    /// Whether a decision may have to wait for a back end.
    #[must_use]
    pub fn has_remote(&self) -> bool {
        self.sources.iter().any(|source| matches!(source, Source::Remote(_)))
    }

    /// Decides a request.
    ///
    /// A subscription at one QoS also receives messages at lower ones, so a delivery is allowed
    /// if the topic may be subscribed to at its QoS or a higher one.
    #[must_use]
    pub fn decide(
        &self,
        client: &Client<'_>,
        request: &Request<'_>,
        answers: Option<&Answers>,
    ) -> Decision<'_> {
        let user = client.username.and_then(|name| self.directory.user(name));
        if client.login.superuser || user.as_ref().is_some_and(|user| user.is_superuser) {
            return decided(Permission::Allow, "superuser", None);
        }
        let mut roles = client.login.roles.clone();
        roles.extend(user.iter().flat_map(|user| &user.roles).cloned());
        for source in &self.sources {
            if let (Source::File(_, rules), Some(name)) = (source, client.username) {
                roles.extend(rules.roles.get(name).into_iter().flatten().cloned());
            }
        }
        let at = |qos| self.ask_sources(client, &roles, &Request { qos, ..*request }, answers);
        let is_denial = |it: &Decision<'_>| matches!(it, Decision::Decided(Permission::Deny, _));
        let first = at(request.qos);
        if request.action != Action::Receive || !is_denial(&first) {
            return first;
        }
        (request.qos + 1..=2).map(at).find(|decision| !is_denial(decision)).unwrap_or(first)
    }

    fn ask_sources(
        &self,
        client: &Client<'_>,
        roles: &[String],
        request: &Request<'_>,
        answers: Option<&Answers>,
    ) -> Decision<'_> {
        let ask = |rules: &RuleSet| rules.decide(client, roles, request);
        if let Some(verdict) = client.login.rules.as_deref().and_then(ask) {
            return of_verdict(verdict, "login");
        }
        let found = self.sources.iter().find_map(|source| match source {
            Source::File(path, rules) => Some(of_verdict(ask(rules)?, path.as_str())),
            Source::Builtin => {
                let (subject, verdict) = self.directory.decide(client, roles, request)?;
                Some(of_verdict(verdict, format!("builtin {subject}")))
            }
            Source::Remote(remote) => remote.decide(request, answers, ask),
        });
        found.unwrap_or_else(|| {
            let is_open = self.sources.is_empty() && client.login.rules.is_none();
            let default = if is_open { Permission::Allow } else { Permission::Deny };
            decided(self.no_match.unwrap_or(default), "authz.no_match", None)
        })
    }
}

impl Remote {
    fn decide(
        &self,
        request: &Request<'_>,
        answers: Option<&Answers>,
        ask: impl Fn(&RuleSet) -> Option<Verdict>,
    ) -> Option<Decision<'_>> {
        let name = self.name.as_str();
        if request.action == Action::Receive && !self.checks_deliveries {
            return Some(decided(Permission::Allow, name, None));
        }
        // EMQX's contract has two actions.
        let action =
            if request.action == Action::Publish { Action::Publish } else { Action::Subscribe };
        let single = || (action, request.topic.to_owned(), request.qos, request.retain);
        let question = Question { source: self.id, request: self.per_request.then(single) };
        match answers.and_then(|answers| answers.get(&question)) {
            None => Some(Decision::Ask(question)),
            Some(Answer::Decided(permission)) => Some(decided(*permission, name, None)),
            Some(Answer::Rules(rules)) => Some(of_verdict(ask(rules)?, name)),
            Some(Answer::Pass) => None,
            Some(Answer::Failed) => Some(Decision::Unavailable(name)),
        }
    }
}

fn of_verdict<'a>(verdict: Verdict, source: impl Into<Cow<'a, str>>) -> Decision<'a> {
    decided(verdict.permission, source, verdict.rule)
}

fn decided<'a>(
    permission: Permission,
    source: impl Into<Cow<'a, str>>,
    rule: Option<usize>,
) -> Decision<'a> {
    Decision::Decided(permission, Origin { source: source.into(), rule })
}

impl Denials {
    /// Counts a denied request.
    pub fn add(&self, action: Action) {
        self.0[action as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// The count of an action.
    #[must_use]
    pub fn get(&self, action: Action) -> u64 {
        self.0[action as usize].load(Ordering::Relaxed)
    }
}

impl fmt::Display for Origin<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source)?;
        self.rule.map_or(Ok(()), |rule| write!(f, ":{rule}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file;

    fn outcome(policy: &Policy, action: Action, qos: u8, answers: &Answers) -> String {
        let request = Request { action, topic: "a", qos, retain: false };
        match policy.decide(&Client::named("c", "u"), &request, Some(answers)) {
            Decision::Decided(permission, origin) => format!("{permission} {origin}"),
            Decision::Ask(_) => "ask".to_owned(),
            Decision::Unavailable(name) => format!("{name} failed"),
        }
    }

    #[test]
    fn sources_are_asked_in_order() {
        let rules = file::parse(r#"{allow, all, {subscribe, [{qos, 1}]}, ["a"]}."#).unwrap();
        let remote =
            Remote { id: 7, name: "db".into(), per_request: false, checks_deliveries: true };
        let sources =
            vec![Source::File("acl".into(), rules.into()), Source::Remote(remote), Source::Builtin];
        let policy = Policy { sources, ..Policy::default() };
        let known = |answer| Answers::from([(Question { source: 7, request: None }, answer)]);
        let pass = known(Answer::Pass);
        assert_eq!(outcome(&policy, Action::Subscribe, 1, &Answers::new()), "allow acl:1");
        assert_eq!(outcome(&policy, Action::Publish, 1, &Answers::new()), "ask");
        assert_eq!(outcome(&policy, Action::Publish, 1, &known(Answer::Failed)), "db failed");
        assert_eq!(outcome(&policy, Action::Subscribe, 0, &pass), "deny authz.no_match");
        assert_eq!(outcome(&policy, Action::Receive, 0, &pass), "allow acl:1");
        assert_eq!(outcome(&policy, Action::Receive, 2, &pass), "deny authz.no_match");

        let rules = br##"[{"permission": "allow", "action": "all", "topic": "#"}]"##;
        policy.directory.apply("acl/roles/ops", Some(rules)).unwrap();
        policy.directory.apply("user/u", Some(br#"{"roles": ["ops"]}"#)).unwrap();
        assert_eq!(outcome(&policy, Action::Publish, 0, &pass), "allow builtin roles/ops:1");
        assert_eq!(outcome(&Policy::default(), Action::Publish, 0, &pass), "allow authz.no_match");
    }
}
