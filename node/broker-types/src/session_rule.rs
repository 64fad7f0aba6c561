//! `[[sessions]]`: per-session durability level and full-queue policy.
//!
//! Patterns match whole names: `*` matches any text, including none, and `?` one character. Each
//! setting is taken from the first matching rule that sets it.

use std::sync::Arc;

use verge_storage::Promise;

use super::queue::QueuePolicy;

/// Most rules: each is tried at every CONNECT.
pub const SESSION_RULES_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionRule {
    /// Pattern of ClientIds; `None` is any.
    pub clients: Option<Arc<str>>,
    /// Pattern of User Names, or of the principals that certificates prove; `None` is any, and none.
    pub users: Option<Arc<str>>,
    /// What is promised for what the client publishes.
    pub promise: Option<Promise>,
    /// What is done when the session's queue is full. Only rules without a pattern of User Names say
    /// so: a session that is away has none.
    pub queue_policy: Option<QueuePolicy>,
}

/// The rules, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SessionRules(pub Vec<SessionRule>);

impl SessionRules {
    /// Whether User Names are needed.
    #[must_use]
    pub fn of_users(&self) -> bool {
        self.0.iter().any(|rule| rule.users.is_some())
    }

    /// What is promised to a client, if a rule says so.
    #[must_use]
    pub fn promise(&self, client_id: &str, username: Option<&str>) -> Option<Promise> {
        let fits = |rule: &SessionRule| {
            let client = rule.clients.as_deref().is_none_or(|of| matches(of, client_id));
            let user = rule
                .users
                .as_deref()
                .is_none_or(|of| username.is_some_and(|username| matches(of, username)));
            client && user
        };
        self.0.iter().filter(|rule| fits(rule)).find_map(|rule| rule.promise)
    }

    /// What is done when the queue of a client's session is full, if a rule says so.
    #[must_use]
    pub fn queue_policy(&self, client_id: &str) -> Option<QueuePolicy> {
        let rules = self.0.iter().filter(|rule| rule.queue_policy.is_some());
        let mut rules = rules.filter(|rule| rule.users.is_none());
        let fits = |of: &str| matches(of, client_id);
        let found = rules.find(|rule| rule.clients.as_deref().is_none_or(fits))?;
        found.queue_policy
    }
}

/// How fast a session is sent to. 0 is unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeliveryRate {
    /// Messages a second.
    pub messages: u32,
    /// Bytes of their topics, payloads and properties.
    pub bytes: u64,
}

/// The rates that an entry of `[[sessions]]` sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateRule {
    /// As in a [`SessionRule`].
    pub clients: Option<String>,
    /// The same.
    pub users: Option<String>,
    /// [`DeliveryRate::messages`], if it sets that.
    pub messages: Option<u32>,
    /// The same for [`DeliveryRate::bytes`].
    pub bytes: Option<u64>,
}

/// The delivery rates of a node's sessions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeliveryRates {
    /// That of `[session]`.
    pub otherwise: DeliveryRate,
    /// In their order.
    pub rules: Vec<RateRule>,
}

impl DeliveryRates {
    /// Whether any session may have one.
    #[must_use]
    pub fn is_any(&self) -> bool {
        self.otherwise != DeliveryRate::default() || !self.rules.is_empty()
    }

    /// That of a client.
    #[must_use]
    pub fn of(&self, client_id: &str, username: Option<&str>) -> DeliveryRate {
        let fits = |rule: &&RateRule| {
            rule.clients.as_deref().is_none_or(|of| matches(of, client_id))
                && rule
                    .users
                    .as_deref()
                    .is_none_or(|of| username.is_some_and(|name| matches(of, name)))
        };
        let fitting = || self.rules.iter().filter(fits);
        DeliveryRate {
            messages: fitting().find_map(|rule| rule.messages).unwrap_or(self.otherwise.messages),
            bytes: fitting().find_map(|rule| rule.bytes).unwrap_or(self.otherwise.bytes),
        }
    }
}

/// Whether a name fits a pattern, in time of at most their lengths multiplied.
fn matches(pattern: &str, name: &str) -> bool {
    let (pattern, name): (Vec<char>, Vec<char>) =
        (pattern.chars().collect(), name.chars().collect());
    let (mut p, mut n) = (0, 0);
    // The last `*`, and what it stands for up to now.
    let mut star: Option<(usize, usize)> = None;
    while n < name.len() {
        match pattern.get(p) {
            Some('*') => {
                star = Some((p, n));
                p += 1;
            }
            Some(c) if *c == '?' || *c == name[n] => {
                p += 1;
                n += 1;
            }
            Some(_) | None => {
                let Some((at, upto)) = star else { return false };
                star = Some((at, upto + 1));
                (p, n) = (at + 1, upto + 1);
            }
        }
    }
    pattern[p..].iter().all(|c| *c == '*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_of_whole_names() {
        for (pattern, name, wanted) in [
            ("*", "", true),
            ("*", "any", true),
            ("car-?", "car-7", true),
            ("car-?", "car-77", false),
            ("car-*", "car-", true),
            ("car-*", "a car-1", false),
            ("*-light", "a-b-light", true),
            ("*-light", "a-light-b", false),
            ("a*b*c", "a__b__b__c", true),
            ("a*b*c", "a__c__b", false),
            ("", "", true),
            ("", "x", false),
            ("?", "ü", true),
        ] {
            assert_eq!(matches(pattern, name), wanted, "{pattern} {name}");
        }
    }

    #[test]
    fn each_delivery_rate_is_of_the_first_rule_that_sets_it() {
        let rule = |clients: &str, messages, bytes| RateRule {
            clients: Some(clients.into()),
            users: None,
            messages,
            bytes,
        };
        let rules = vec![rule("desk", Some(0), None), rule("*e*", Some(5), Some(6))];
        let rates = DeliveryRates { otherwise: DeliveryRate { messages: 1, bytes: 2 }, rules };
        let of = |client| rates.of(client, None);
        assert_eq!(
            ["desk", "bike", "car"].map(of).map(|it| (it.messages, it.bytes)),
            [(0, 6), (5, 6), (1, 2)]
        );
    }

    #[test]
    fn security_a_pattern_of_many_stars_ends_soon() {
        let pattern = "*a".repeat(100) + "b";
        assert!(!matches(&pattern, &"a".repeat(10_000)));
    }

    #[test]
    fn the_first_rule_that_fits_decides() {
        let rule = |clients: Option<&str>, users: Option<&str>, promise| SessionRule {
            clients: clients.map(Into::into),
            users: users.map(Into::into),
            promise: Some(promise),
            queue_policy: None,
        };
        let rules = SessionRules(vec![
            rule(Some("light-*"), Some("city"), Promise::Synced),
            rule(None, Some("city"), Promise::Buffered),
            rule(Some("probe-*"), None, Promise::Memory),
        ]);
        assert!(rules.of_users());
        for (client, user, wanted) in [
            ("light-1", Some("city"), Some(Promise::Synced)),
            ("other", Some("city"), Some(Promise::Buffered)),
            ("light-1", None, None),
            ("probe-1", None, Some(Promise::Memory)),
            ("probe-1", Some("city"), Some(Promise::Buffered)),
        ] {
            assert_eq!(rules.promise(client, user), wanted, "{client} {user:?}");
        }
    }

    #[test]
    fn a_rule_that_says_nothing_of_a_thing_leaves_it_to_the_next() {
        let rule = |clients: &str, promise, queue_policy| SessionRule {
            clients: Some(clients.into()),
            users: None,
            promise,
            queue_policy,
        };
        let rules = SessionRules(vec![
            rule("car-*", Some(Promise::Memory), None),
            rule("car-1*", None, Some(QueuePolicy::DropOldest)),
            rule("*", Some(Promise::Synced), Some(QueuePolicy::Reject)),
        ]);
        for (client, promise, policy) in [
            ("car-12", Promise::Memory, QueuePolicy::DropOldest),
            ("car-2", Promise::Memory, QueuePolicy::Reject),
            ("x", Promise::Synced, QueuePolicy::Reject),
        ] {
            assert_eq!(rules.promise(client, None), Some(promise), "{client}");
            assert_eq!(rules.queue_policy(client), Some(policy), "{client}");
        }
    }
}
