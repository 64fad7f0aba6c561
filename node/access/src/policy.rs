//! The ordered sources that decide a request.
//!
//! A superuser may do anything. Otherwise the rules of the login are asked, then each source, and
//! the first that decides wins. A back end cannot be asked from here: [`Policy::decide`] returns
//! the [`Question`], and the caller calls it again once it has the [`Answer`].

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use verge_model::Principal;

use crate::client::Client;
use crate::context::NameSource;
use crate::directory::copies::{self, Leases};
use crate::directory::{Directory, User};
use crate::flapping::Flapping;
use crate::mark::Witness;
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
    /// Knows the other credentials.
    pub witness: Option<Arc<dyn Witness>>,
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

impl Answer {
    /// The answer of a back end that failed, and lets the next source decide. A later denial then
    /// counts as [`Decision::Unavailable`], because this back end might have allowed the request.
    #[must_use]
    pub fn failed_and_passed() -> Self {
        let mut none = RuleSet::default();
        none.is_stand_in = true;
        Self::Rules(Arc::new(none))
    }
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
            || !self.is_open() && self.directory.holds_only_copies()
    }

    /// Whether a client has one of these roles, from its login, its built-in user or an ACL file.
    #[must_use]
    pub fn has_any_role(&self, client: &Client<'_>, wanted: &[String]) -> bool {
        self.roles_of(client).iter().any(|role| wanted.contains(role))
    }

    /// The roles of a client.
    #[must_use]
    pub fn roles_of(&self, client: &Client<'_>) -> Vec<String> {
        self.roles_as(client, self.directory.user_of(client).as_deref())
    }

    /// Whether a client may do anything.
    #[must_use]
    pub fn is_superuser(&self, client: &Client<'_>) -> bool {
        is_superuser_as(client, self.directory.user_of(client).as_deref())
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
        let need = self.need_of(client.username, client.client_id);
        let leases =
            if self.is_open() { Ok(Leases::default()) } else { self.directory.lease(need) };
        // No entry is evicted while they are held.
        let Ok(_leases) = leases else {
            return match answers.and_then(|answers| answers.get(&copies::QUESTION)) {
                None => Decision::Ask(copies::QUESTION),
                Some(_) => Decision::Unavailable("builtin"),
            };
        };
        let user = self.directory.user_of(client);
        if is_superuser_as(client, user.as_deref()) {
            return decided(Permission::Allow, "superuser", None);
        }
        let roles = self.roles_as(client, user.as_deref());
        let at = |qos| self.ask_sources(client, &roles, &Request { qos, ..*request }, answers);
        let is_denial = |it: &Decision<'_>| matches!(it, Decision::Decided(Permission::Deny, _));
        let first = at(request.qos);
        if request.action != Action::Receive || !is_denial(&first) {
            return first;
        }
        (request.qos + 1..=2).map(at).find(|decision| !is_denial(decision)).unwrap_or(first)
    }

    /// Whether any ACL file judges the publishers of retained messages.
    #[must_use]
    pub fn checks_retain_source(&self) -> bool {
        self.files().any(|rules| rules.checks_retain_source)
    }

    /// False if every ACL file now denies the [author](verge_model::ClientKey::author) of a retained
    /// message its topic. The author's listener is not known, so one file that allows is enough.
    /// Nor is an unverified name, so any name that may publish the topic is enough.
    #[must_use]
    pub fn keeps_retained(&self, author: &str, topic: &str, qos: u8) -> bool {
        Client::of_author(author, |client| {
            let mountpoint = Principal::mountpoint_of(author);
            let unmounted = mountpoint.and_then(|it| topic.strip_prefix(it)?.strip_prefix('/'));
            let roles: Vec<String> = self.roles_in_files(client).collect();
            // A realm that a link names may be no mountpoint, so the whole topic counts too.
            let short = self
                .files()
                .filter(|it| it.listener.is_none())
                .flat_map(|it| Some((it, unmounted?)));
            self.files().map(|it| (it, topic)).chain(short).any(|(rules, topic)| {
                let request = Request { action: Action::Publish, topic, qos, retain: true };
                let allows = |username| {
                    let verdict =
                        rules.decide_whole(&Client { username, ..*client }, &roles, &request);
                    verdict.is_none_or(|verdict| verdict.permission == Permission::Allow)
                };
                allows(client.username)
                    || client.username.is_none()
                        && rules.claimable_names(topic).map(Some).any(allows)
            })
        })
    }

    fn roles_as(&self, client: &Client<'_>, user: Option<&User>) -> Vec<String> {
        let mut roles = client.login.roles.clone();
        roles.extend(user.iter().flat_map(|user| &user.roles).cloned());
        roles.extend(self.roles_in_files(client));
        roles
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &RuleSet> {
        self.sources.iter().filter_map(|source| match source {
            Source::File(_, rules) => Some(&**rules),
            Source::Builtin | Source::Remote(_) => None,
        })
    }

    pub(crate) fn roles_in_files(&self, client: &Client<'_>) -> impl Iterator<Item = String> {
        let name = client.username.filter(|_| client.has_shared_name());
        let is_for = |it: &&RuleSet| it.listener.as_ref().is_none_or(|it| it.0 == client.listener);
        let lists = self.files().filter(is_for).filter_map(move |rules| rules.roles.get(name?));
        lists.flatten().cloned()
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
        let failed = Cell::new(None);
        let found = self.sources.iter().find_map(|source| match source {
            Source::File(path, rules) => Some(of_verdict(ask(rules)?, path.as_str())),
            Source::Builtin => {
                let (subject, verdict) = self.directory.decide(client, roles, request)?;
                Some(of_verdict(verdict, format!("builtin {subject}")))
            }
            Source::Remote(remote) => remote.decide(request, answers, |rules| {
                failed.set(rules.is_stand_in.then_some(remote.name.as_str()).or(failed.get()));
                ask(rules)
            }),
        });
        let decision = found.unwrap_or_else(|| {
            let is_open = self.sources.is_empty() && client.login.rules.is_none();
            let default = if is_open { Permission::Allow } else { Permission::Deny };
            decided(self.no_match.unwrap_or(default), "authz.no_match", None)
        });
        match (decision, failed.get()) {
            (Decision::Decided(Permission::Deny, _), Some(name)) => Decision::Unavailable(name),
            (decision, _) => decision,
        }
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
        let single = || (action, request.filter().to_owned(), request.qos, request.retain);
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

fn is_superuser_as(client: &Client<'_>, user: Option<&User>) -> bool {
    let context = client.login.context();
    // A tenant chooses its own names.
    let is_own = context.realm.is_none() || context.name == NameSource::Builtin;
    client.login.superuser || is_own && user.is_some_and(|user| user.is_superuser)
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

    use crate::hash::PasswordHash;
    use crate::{Login, Template, file};

    fn outcome(policy: &Policy, action: Action, qos: u8, answers: &Answers) -> String {
        let request = Request { action, topic: "a", qos, retain: false };
        match policy.decide(&Client::named("c", "u"), &request, Some(answers)) {
            Decision::Decided(permission, origin) => format!("{permission} {origin}"),
            Decision::Ask(_) => "ask".to_owned(),
            Decision::Unavailable(name) => format!("{name} failed"),
        }
    }

    fn of_file(rules: RuleSet) -> Policy {
        Policy { sources: vec![Source::File("acl".into(), rules.into())], ..Policy::default() }
    }

    fn allows(policy: &Policy, client: &Client<'_>, topic: &str) -> bool {
        let request = Request { action: Action::Publish, topic, qos: 0, retain: false };
        matches!(policy.decide(client, &request, None), Decision::Decided(Permission::Allow, _))
    }

    #[test]
    fn security_a_builtin_user_lends_its_rights_only_where_its_name_means_it() {
        let rules = "[[rules]]\npermission = 'allow'\naction = 'all'\nrole = 'ops'\ntopic = 'ops'";
        let policy = of_file(file::parse(rules).unwrap());
        let hash = PasswordHash::of_emqx(<_>::default(), &"0".repeat(64), "").unwrap();
        for (has_password, name, realm, is_realm_named, wanted) in [
            (true, NameSource::Builtin, Some("a"), true, [true, true]),
            (true, NameSource::Stored, None, false, [false, false]),
            (false, NameSource::Stored, None, false, [true, true]),
            (false, NameSource::Stored, Some("a"), false, [true, false]),
            (false, NameSource::Stored, Some("a"), true, [false, false]),
            (false, NameSource::Claimed, None, false, [false, false]),
        ] {
            let password = has_password.then(|| hash.clone());
            let user = User { password, is_superuser: true, roles: vec!["ops".into()] };
            policy.directory.apply("user/u", Some(&serde_json::to_vec(&user).unwrap())).unwrap();
            let mut login = Login::default();
            login.change_context(|it| {
                (it.name, it.realm, it.is_realm_named) =
                    (name, realm.map(Into::into), is_realm_named);
            });
            let client = Client { login: &login, ..Client::named("c", "u") };
            assert_eq!(["ops", "any"].map(|it| allows(&policy, &client, it)), wanted, "{login:?}");
        }
    }

    #[test]
    fn a_listeners_file_is_for_its_clients_and_sees_the_mountpoint() {
        let client = Client::named("c", "u");
        let rules = file::parse("user u\ntopic a/x").unwrap();
        let rules = rules.of_listener(client.listener.into(), Template::parse("a/", &[]).ok());
        let policy = Policy { no_match: Some(Permission::Allow), ..of_file(rules) };
        assert_eq!(["x", "a/x"].map(|topic| allows(&policy, &client, topic)), [true, false]);
        assert!(allows(&policy, &Client { listener: "tcp://[::]:1", ..client }, "a/x"));
        let keeps = |author, topic| policy.keeps_retained(author, topic, 1);
        assert_eq!(
            [keeps("c\0u", "a/x"), keeps("c\0u", "a/y"), keeps("c", "a/x")],
            [true, false, false]
        );
    }

    #[test]
    fn the_publisher_of_a_retained_message_is_judged_without_its_mountpoint() {
        let policy = of_file(file::parse("user u\ntopic x").unwrap());
        let author = format!("c\0{}", Principal::text("u", Some("north"), Some("t/north/")));
        assert_eq!(
            ["t/north/x", "t/north/y"].map(|it| policy.keeps_retained(&author, it, 1)),
            [true, false]
        );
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
        let passed = known(Answer::failed_and_passed());
        assert_eq!(outcome(&policy, Action::Receive, 2, &passed), "db failed");
        assert_eq!(outcome(&policy, Action::Receive, 0, &pass), "allow acl:1");
        assert_eq!(outcome(&policy, Action::Receive, 2, &pass), "deny authz.no_match");

        let rules = br##"[{"permission": "allow", "action": "all", "topic": "#"}]"##;
        policy.directory.apply("acl/roles/ops", Some(rules)).unwrap();
        policy.directory.apply("user/u", Some(br#"{"roles": ["ops"]}"#)).unwrap();
        assert_eq!(outcome(&policy, Action::Publish, 0, &pass), "allow builtin roles/ops:1");
        assert_eq!(outcome(&Policy::default(), Action::Publish, 0, &pass), "allow authz.no_match");
    }
}
