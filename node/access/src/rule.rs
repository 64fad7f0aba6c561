//! One authorisation rule, and the request that it is compared with.

use std::fmt;

use ipnet::IpNet;
use regex_lite::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use crate::client::Client;
use crate::pattern::Pattern;

/// Largest compiled regular expression of a rule or ban.
const REGEX_BYTES_MAX: usize = 64 * 1024;

/// The bit mask of all three QoS levels.
pub const ANY_QOS: u8 = 0b111;

/// The effect of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Permission {
    /// The request is granted.
    Allow,
    /// The request is refused.
    Deny,
}

/// What a client wants to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Action {
    /// Publish to a topic, now, later or as its Will.
    Publish,
    /// Subscribe to a filter.
    Subscribe,
    /// Subscribe to a filter that takes messages from other clients: shared or exclusive.
    Share,
    /// Receive a message through any subscription.
    Receive,
}

impl Action {
    /// Every action.
    pub const ALL: [Self; 4] = [Self::Publish, Self::Subscribe, Self::Share, Self::Receive];

    /// Its name in logs and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Publish => "publish",
            Self::Subscribe => "subscribe",
            Self::Share => "share",
            Self::Receive => "receive",
        }
    }
}

/// Whether a name is empty or has white space at an end, as after a slip in typing or copying.
#[must_use]
pub fn is_odd_name(name: &str) -> bool {
    name.is_empty() || name.trim() != name
}

/// A request to authorise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request<'a> {
    pub action: Action,
    /// The topic or filter, without a prefix of scope. For [`Action::Share`] it may begin with
    /// `$share/GROUP/` or `$exclusive/`, which rules can then ask for.
    pub topic: &'a str,
    /// From 0 to 2.
    pub qos: u8,
    /// The RETAIN flag of a publication.
    pub retain: bool,
}

/// The names under which [`Who`] compares the kind of a subscription, and its group.
pub(crate) const SUBSCRIPTION: &str = "subscription";
pub(crate) const GROUP: &str = "group";

impl<'a> Request<'a> {
    /// The topic or filter, without `$share/GROUP/` or `$exclusive/`.
    #[must_use]
    pub fn filter(&self) -> &'a str {
        self.split().2
    }

    /// The kind of subscription, its group, and the filter.
    fn split(&self) -> (&'static str, Option<&'a str>, &'a str) {
        if self.action != Action::Share {
            return ("plain", None, self.topic);
        }
        let shared = self.topic.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
        match (shared, self.topic.strip_prefix("$exclusive/")) {
            (Some((group, filter)), _) => ("shared", Some(group), filter),
            (None, Some(filter)) => ("exclusive", None, filter),
            (None, None) => ("shared", None, self.topic),
        }
    }

    /// Whether a condition on the subscription holds; `None` if `name` is about the client.
    fn meets(
        &self,
        name: &str,
        permission: Permission,
        test: impl Fn(&str) -> bool,
    ) -> Option<bool> {
        let (kind, group, _) = [SUBSCRIPTION, GROUP].contains(&name).then(|| self.split())?;
        Some(match self.action {
            Action::Subscribe | Action::Share if name == GROUP => group.is_some_and(test),
            Action::Subscribe | Action::Share => test(kind),
            // Permission for a subscription is permission for its messages.
            Action::Receive | Action::Publish => permission == Permission::Allow,
        })
    }
}

/// A rule. It decides a request if all of its conditions hold.
#[derive(Debug, Clone)]
pub struct Rule {
    /// Its line in a file, or its position in a list, from 1.
    pub number: usize,
    /// The decision.
    pub permission: Permission,
    /// The clients that it applies to.
    pub who: Who,
    /// Whether it applies to publishing.
    pub publish: bool,
    /// Whether it applies to subscribing and receiving.
    pub subscribe: bool,
    /// The QoS levels that it applies to, one bit each.
    pub qos: u8,
    /// The RETAIN flag that a publication must have.
    pub retain: Option<bool>,
    /// The topics that it applies to; any one must match.
    pub topics: Vec<Topics>,
}

/// The topics of a rule.
#[derive(Debug, Clone)]
pub enum Topics {
    /// Every topic, including those that start with `$`.
    All,
    /// Those that a pattern covers.
    Pattern(Pattern),
    /// Exactly this text (EMQX's `eq`), with its form as a filter.
    Exact(String, Pattern),
}

/// The clients that a rule applies to.
#[derive(Debug, Clone)]
pub enum Who {
    /// Clients for which all conditions hold. With no condition, every client.
    All(Vec<Who>),
    /// Clients for which any condition holds.
    Any(Vec<Who>),
    /// Clients without a user name.
    Anonymous,
    /// Clients whose placeholder, named first, has this value.
    Is(String, String),
    /// Clients whose placeholder, named first, matches this unanchored expression.
    Matches(String, Regex),
    /// Clients from a network.
    Address(IpNet),
    /// Clients with a role.
    Role(String),
}

impl Rule {
    /// A rule for every client, action and topic.
    #[must_use]
    pub(crate) fn for_all(number: usize, permission: Permission) -> Self {
        Self {
            number,
            permission,
            who: Who::All(Vec::new()),
            publish: true,
            subscribe: true,
            qos: ANY_QOS,
            retain: None,
            topics: vec![Topics::All],
        }
    }

    /// Whether the rule decides a request of a client with these roles.
    #[must_use]
    pub fn applies(&self, client: &Client<'_>, roles: &[String], request: &Request<'_>) -> bool {
        let is_for_action = match request.action {
            Action::Publish => self.publish && self.retain.is_none_or(|it| it == request.retain),
            Action::Subscribe | Action::Share | Action::Receive => self.subscribe,
        };
        is_for_action
            && self.qos & (1 << request.qos) != 0
            && self.who.holds(client, roles, self.permission, Some(request))
            && self.topics.iter().any(|topics| topics.include(client, request, self.permission))
    }
}

impl Topics {
    /// Parses a filter; the prefix `eq ` makes it exact.
    ///
    /// # Errors
    /// It is not a topic filter.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.strip_prefix("eq ") {
            Some(exact) => Self::exact(exact),
            None => Pattern::parse(text).map(Self::Pattern),
        }
    }

    pub(crate) fn exact(text: &str) -> Result<Self, String> {
        Ok(Self::Exact(text.to_owned(), Pattern::plain(text)?))
    }

    fn include(&self, client: &Client<'_>, request: &Request<'_>, permission: Permission) -> bool {
        match self {
            Self::All => true,
            // Permission for exactly one filter is permission for the messages that it matches.
            Self::Exact(_, pattern)
                if request.action == Action::Receive && permission == Permission::Allow =>
            {
                pattern.covers(request.topic, client, permission)
            }
            Self::Exact(text, _) => text == request.filter(),
            Self::Pattern(pattern) => pattern.covers(request.filter(), client, permission),
        }
    }
}

impl Who {
    /// Clients whose placeholder matches a regular expression.
    ///
    /// # Errors
    /// The expression is invalid or too large.
    pub fn matching(name: &str, expression: &str) -> Result<Self, String> {
        let regex = RegexBuilder::new(expression).size_limit(REGEX_BYTES_MAX).build();
        let regex = regex.map_err(|error| format!("regular expression {expression:?}: {error}"))?;
        Ok(Self::Matches(name.to_owned(), regex))
    }

    /// Clients from an address or a CIDR block.
    ///
    /// # Errors
    /// The text is neither.
    pub(crate) fn from_network(text: &str) -> Result<Self, String> {
        let single = |_| text.parse::<std::net::IpAddr>().map(|ip| ip.to_canonical().into());
        let network = text.parse::<IpNet>().or_else(single);
        network.map(Self::Address).map_err(|_| format!("{text:?} is not an address or network"))
    }

    /// Whether a client is among them. A proxy's address counts only against its clients.
    #[must_use]
    pub fn includes(&self, client: &Client<'_>, roles: &[String], permission: Permission) -> bool {
        self.holds(client, roles, permission, None)
    }

    fn holds(
        &self,
        client: &Client<'_>,
        roles: &[String],
        permission: Permission,
        request: Option<&Request<'_>>,
    ) -> bool {
        let includes = |who: &Self| who.holds(client, roles, permission, request);
        let compare = |name: &str, test: &dyn Fn(&str) -> bool| {
            let of_request = request.and_then(|request| request.meets(name, permission, test));
            of_request.unwrap_or_else(|| client.value(name).is_some_and(|value| test(&value)))
        };
        match self {
            Self::All(all) => all.iter().all(includes),
            Self::Any(any) => any.iter().any(includes),
            Self::Anonymous => client.username.is_none(),
            Self::Is(name, wanted) => compare(name, &|value| value == wanted),
            Self::Matches(name, regex) => compare(name, &|value| regex.is_match(value)),
            Self::Address(network) => {
                network.contains(&client.peer.ip().to_canonical())
                    && (permission == Permission::Deny || !client.login.behind_proxy)
            }
            Self::Role(role) => roles.contains(role),
        }
    }

    /// The clients for whom a placeholder has a value. A password file admits a user under its
    /// name after SASLprep, so that spelling counts too.
    pub(crate) fn having(placeholder: &str, value: &str) -> Self {
        let is = |value: &str| Self::Is(placeholder.to_owned(), value.to_owned());
        let prepared = (placeholder == "username").then(|| crate::password::name::prepare(value));
        match prepared.flatten().filter(|name| name.as_str() != value) {
            Some(name) => Self::Any(vec![is(value), is(name.as_str())]),
            None => is(value),
        }
    }

    /// A name in it that is empty, or has white space at an end.
    pub(crate) fn odd_name(&self) -> Option<&str> {
        match self {
            Self::All(parts) | Self::Any(parts) => parts.iter().find_map(Self::odd_name),
            Self::Is(_, name) | Self::Role(name) => is_odd_name(name).then_some(name),
            Self::Anonymous | Self::Matches(..) | Self::Address(_) => None,
        }
    }

    /// The one value of a placeholder that all of these clients have, if there is one.
    pub(crate) fn required(&self, placeholder: &str) -> Option<&str> {
        match self {
            Self::Is(name, value) if name == placeholder => Some(value),
            Self::All(all) => all.iter().find_map(|who| who.required(placeholder)),
            Self::Any(any) if any.len() == 1 => any[0].required(placeholder),
            Self::Any(_)
            | Self::Anonymous
            | Self::Is(..)
            | Self::Matches(..)
            | Self::Address(_)
            | Self::Role(_) => None,
        }
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
        })
    }
}
