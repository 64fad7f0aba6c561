//! Judges the conditions of a rule for a client of which only the names are known.

use super::NAMES;
use crate::client::Client;
use crate::rule::{GROUP, SUBSCRIPTION, Who};

/// Whether conditions hold. More certain is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Certainty {
    No,
    /// The client's login decides.
    Perhaps,
    /// They hold by the client's names, for some of its subscriptions or in some order.
    Likely,
    Yes,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Conditions {
    pub(super) certainty: Certainty,
    /// They leave some clients out.
    pub(super) is_for_some: bool,
    /// They need the client's name.
    pub(super) is_named: bool,
    /// They need a back-office role.
    pub(super) is_of_back_office: bool,
    pub(super) may_share: bool,
}

impl Conditions {
    pub(super) const NONE: Self = Self {
        certainty: Certainty::Yes,
        is_for_some: false,
        is_named: false,
        is_of_back_office: false,
        may_share: true,
    };
    pub(super) const NAMED: Self = Self { is_for_some: true, is_named: true, ..Self::NONE };
    pub(super) const UNKNOWN: Self =
        Self { certainty: Certainty::Perhaps, is_for_some: true, ..Self::NONE };
    const NEVER: Self = Self { certainty: Certainty::No, ..Self::NAMED };

    pub(super) fn and(self, other: Self) -> Self {
        Self {
            certainty: self.certainty.min(other.certainty),
            is_for_some: self.is_for_some || other.is_for_some,
            is_named: self.is_named || other.is_named,
            is_of_back_office: self.is_of_back_office || other.is_of_back_office,
            may_share: self.may_share && other.may_share,
        }
    }

    fn or(self, other: Self) -> Self {
        match (self.certainty, other.certainty) {
            (Certainty::No, _) => other,
            (_, Certainty::No) => self,
            _ => Self {
                certainty: self.certainty.max(other.certainty),
                is_for_some: self.is_for_some && other.is_for_some,
                is_named: self.is_named && other.is_named,
                is_of_back_office: self.is_of_back_office && other.is_of_back_office,
                may_share: self.may_share || other.may_share,
            },
        }
    }
}

pub(super) struct Subject<'a> {
    pub(super) client: &'a Client<'a>,
    /// Those that its name gives it.
    pub(super) roles: &'a [String],
    pub(super) back_office_roles: &'a [String],
}

impl Subject<'_> {
    pub(super) fn conditions(&self, who: &Who) -> Conditions {
        let each = |who| self.conditions(who);
        match who {
            Who::All(all) => all.iter().map(each).fold(Conditions::NONE, Conditions::and),
            Who::Any(any) => any.iter().map(each).fold(Conditions::NEVER, Conditions::or),
            Who::Anonymous if self.client.username.is_some() => Conditions::NEVER,
            // Its listener may trust a name that it claims.
            Who::Anonymous | Who::Address(_) => Conditions::UNKNOWN,
            Who::Is(name, wanted) => self.compare(name, |value| value == wanted),
            Who::Matches(name, regex) => self.compare(name, |value| regex.is_match(value)),
            Who::Role(role) => self.role(role),
        }
    }

    pub(super) fn role(&self, role: &str) -> Conditions {
        let has = |roles: &[String]| roles.iter().any(|it| it == role);
        let certainty = if has(self.roles) { Certainty::Likely } else { Certainty::Perhaps };
        let is_of_back_office = has(self.back_office_roles);
        Conditions { certainty, is_of_back_office, ..Conditions::UNKNOWN }
    }

    fn compare(&self, name: &str, test: impl Fn(&str) -> bool) -> Conditions {
        let of_request = Conditions { certainty: Certainty::Likely, ..Conditions::NONE };
        match name {
            SUBSCRIPTION => Conditions { may_share: test("shared"), ..of_request },
            GROUP => of_request,
            _ if !is_known(name) => Conditions::UNKNOWN,
            _ if !self.client.value(name).is_some_and(|value| test(&value)) => Conditions::NEVER,
            "zone" => Conditions::NONE,
            _ => Conditions { is_named: name != "realm", ..Conditions::NAMED },
        }
    }
}

/// Whether a session's key tells the value of a placeholder. A client's name stands for its common name.
pub(super) fn is_known(placeholder: &str) -> bool {
    NAMES.contains(&placeholder) || ["realm", "zone"].contains(&placeholder)
}
