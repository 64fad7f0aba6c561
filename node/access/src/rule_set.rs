//! An ordered list of rules, of which the first that applies decides.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::OnceLock;

use crate::client::Client;
use crate::rule::{Action, Permission, Request, Rule, Topics};
use crate::template::Template;

/// Most leading topic levels that the index uses.
const PREFIX_LEVELS_MAX: usize = 4;

/// Lists up to this length are searched without an index.
const UNINDEXED_MAX: usize = 16;

/// Rules in order.
#[derive(Debug, Clone, Default)]
pub struct RuleSet {
    rules: Vec<Rule>,
    index: Option<Box<Index>>,
    /// A hash of the rules that apply to subscribing.
    rules_digest: OnceLock<u64>,
    slip: OnceLock<Option<String>>,
    /// The decision if no rule applies; `None` passes the request to the next source.
    pub(crate) otherwise: Option<Permission>,
    /// Grants every plain SUBSCRIBE and checks deliveries only, as Mosquitto does.
    pub(crate) grants_subscriptions: bool,
    /// The roles that the list gives to user names.
    pub(crate) roles: BTreeMap<String, Vec<String>>,
    /// The listener whose clients it is for, and that listener's mountpoint.
    pub(crate) listener: Option<Box<(String, Option<Template>)>>,
    /// Whether a retained message is withheld once the list denies its publisher.
    pub(crate) checks_retain_source: bool,
    /// Whether an anonymous publisher may have had any name.
    names_are_claimed: bool,
    /// It stands for a back end that failed.
    pub(crate) is_stand_in: bool,
}

/// Positions of rules, ascending. A rule is in one of the three maps.
#[derive(Debug, Clone, Default)]
struct Index {
    by_user: HashMap<String, Vec<usize>>,
    by_client: HashMap<String, Vec<usize>>,
    /// By the literal start of each of the rule's topics.
    by_prefix: HashMap<String, Vec<usize>>,
}

/// The decision of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict {
    /// The decision.
    pub permission: Permission,
    /// The [number](Rule::number) of the rule; `None` for the list's default.
    pub rule: Option<usize>,
}

impl RuleSet {
    /// A list that passes requests on if none of its rules applies.
    #[must_use]
    pub fn new(rules: Vec<Rule>) -> Self {
        let index = (rules.len() > UNINDEXED_MAX).then(|| Box::new(Index::of(&rules)));
        Self { rules, index, ..Self::default() }
    }

    /// The first rule whose name is empty or has white space at an end, so that it misses whom it means.
    #[must_use]
    pub fn slip(&self) -> Option<&str> {
        let of = |rule: &Rule| {
            Some(format!(
                "rule {}: the name {:?} is empty or has white space at an end",
                rule.number,
                rule.who.odd_name()?
            ))
        };
        self.slip.get_or_init(|| self.rules.iter().find_map(of)).as_deref()
    }

    /// The same list for the clients of one listener only. It sees their topics with the mountpoint.
    #[must_use]
    pub fn of_listener(self, url: String, mountpoint: Option<Template>) -> Self {
        Self { listener: Some(Box::new((url, mountpoint))), ..self }
    }

    /// The same list, which may also [judge the publishers](crate::Policy::keeps_retained) of retained messages.
    #[must_use]
    pub fn checking_retain_source(self, names_are_claimed: bool) -> Self {
        Self { checks_retain_source: true, names_are_claimed, ..self }
    }

    /// The names that the publisher of a topic may have claimed, of those that the list tells apart.
    pub(crate) fn claimable_names<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = &'a str> {
        let named = self.rules.iter().filter_map(|rule| rule.who.required("username"));
        topic.split('/').chain(named).take(if self.names_are_claimed { usize::MAX } else { 0 })
    }

    pub(crate) fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Feeds all that decides a subscription to a hasher.
    pub(crate) fn hash_reading(&self, hasher: &mut DefaultHasher) {
        let rules = self.rules_digest.get_or_init(|| {
            let mut hasher = DefaultHasher::new();
            for Rule { permission, who, qos, topics, .. } in
                self.rules.iter().filter(|it| it.subscribe)
            {
                format!("{permission:?} {who:?} {qos} {topics:?}").hash(&mut hasher);
            }
            hasher.finish()
        });
        let Self { otherwise, grants_subscriptions, roles, listener, .. } = self;
        format!("{rules} {otherwise:?} {grants_subscriptions} {}", listener.is_some()).hash(hasher);
        roles.iter().for_each(|(role, names)| format!("{role:?} {names:?}").hash(hasher));
    }

    /// In order, all rules but those for other names and ClientIds.
    pub(crate) fn rules_for(&self, client: &Client<'_>) -> Vec<&Rule> {
        let Some(index) = &self.index else { return self.rules.iter().collect() };
        let of_user = client.username.and_then(|user| index.by_user.get(user));
        let lists = index.by_prefix.values().chain(of_user);
        let places = lists.chain(index.by_client.get(client.client_id)).flatten();
        BTreeSet::from_iter(places).into_iter().map(|place| &self.rules[*place]).collect()
    }

    /// The number of rules.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rules.len()
    }

    /// Whether there is no rule.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Decides a request; `None` passes it to the next source.
    #[must_use]
    pub fn decide(
        &self,
        client: &Client<'_>,
        roles: &[String],
        request: &Request<'_>,
    ) -> Option<Verdict> {
        match self.listener.as_deref() {
            Some((url, _)) if url != client.listener => None,
            Some((_, Some(mountpoint))) => {
                let (head, filter) =
                    request.topic.split_at(request.topic.len() - request.filter().len());
                let topic =
                    format!("{head}{}{filter}", mountpoint.mountpoint(client).unwrap_or_default());
                self.decide_whole(client, roles, &Request { topic: &topic, ..*request })
            }
            Some((_, None)) | None => self.decide_whole(client, roles, request),
        }
    }

    /// Decides a request as it is, whatever the client's listener.
    pub(crate) fn decide_whole(
        &self,
        client: &Client<'_>,
        roles: &[String],
        request: &Request<'_>,
    ) -> Option<Verdict> {
        if self.grants_subscriptions && request.action == Action::Subscribe {
            return Some(Verdict { permission: Permission::Allow, rule: None });
        }
        let applies = |place: &usize| self.rules[*place].applies(client, roles, request);
        let first = match &self.index {
            None => (0..self.rules.len()).find(applies),
            Some(index) => index
                .candidates(client, request.filter())
                .filter_map(|places| places.iter().copied().find(applies))
                .min(),
        };
        match first.map(|place| &self.rules[place]) {
            Some(rule) => Some(Verdict { permission: rule.permission, rule: Some(rule.number) }),
            None => self.otherwise.map(|permission| Verdict { permission, rule: None }),
        }
    }
}

impl Index {
    fn of(rules: &[Rule]) -> Self {
        let mut index = Self::default();
        for (place, rule) in rules.iter().enumerate() {
            if let Some(user) = rule.who.required("username") {
                index.by_user.entry(user.to_owned()).or_default().push(place);
            } else if let Some(client_id) = rule.who.required("clientid") {
                index.by_client.entry(client_id.to_owned()).or_default().push(place);
            } else {
                for topics in &rule.topics {
                    let prefix = match topics {
                        Topics::All => String::new(),
                        Topics::Pattern(it) | Topics::Exact(_, it) => it.prefix(PREFIX_LEVELS_MAX),
                    };
                    let places = index.by_prefix.entry(prefix).or_default();
                    if places.last() != Some(&place) {
                        places.push(place);
                    }
                }
            }
        }
        index
    }

    /// The lists that together hold every rule that may apply.
    fn candidates<'a>(
        &'a self,
        client: &Client<'_>,
        topic: &'a str,
    ) -> impl Iterator<Item = &'a Vec<usize>> {
        let ends = topic.match_indices('/').map(|(at, _)| at).chain([topic.len()]);
        let ends = [0].into_iter().chain(ends.take(PREFIX_LEVELS_MAX));
        let of_user = client.username.and_then(|user| self.by_user.get(user));
        let of_client = self.by_client.get(client.client_id);
        ends.filter_map(move |end| self.by_prefix.get(&topic[..end]))
            .chain(of_user)
            .chain(of_client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rule::Who;

    #[test]
    fn the_index_finds_the_same_rule_as_a_scan() {
        let filters =
            ["a/b/c/d/e", "a/+", "/a", "a/${username}/#", "eq a/#", "b", "a/b/#", "+/b", "#"];
        let who = [("username", "u"), ("zone", "default"), ("clientid", "c"), ("username", "v")];
        let topics = ["a", "a/b", "a/u", "a/#", "a/+", "/a", "b", "b/b", "a/b/c/d/e", "$SYS/b"];
        for start in 0..36 {
            let rules = (start..start + 20).map(|number| {
                let (name, value) = who[number % who.len()];
                Rule {
                    who: Who::Is(name.into(), value.into()),
                    topics: vec![Topics::parse(filters[number % filters.len()]).unwrap()],
                    ..Rule::for_all(number, Permission::Allow)
                }
            });
            let indexed = RuleSet::new(rules.collect());
            assert!(indexed.index.is_some());
            let scanned = RuleSet { index: None, ..indexed.clone() };
            for client in [Client::named("c", "u"), Client::named("d", "v"), Client::named("d", "")]
            {
                for (topic, action) in topics.iter().flat_map(|it| Action::ALL.map(|a| (it, a))) {
                    let request = Request { action, topic, qos: 0, retain: false };
                    let wanted = scanned.decide(&client, &[], &request);
                    assert_eq!(indexed.decide(&client, &[], &request), wanted, "{request:?}");
                }
            }
        }
    }
}
