//! Bans, by ClientId, user, address or certificate.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::{Deserialize, Serialize};
use verge_model::Principal;

use crate::client::Client;
use crate::context::NameSource;
use crate::rule::{Permission, Who};

/// What a ban names. The names are EMQX's, except for certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BanKind {
    /// A ClientId.
    Clientid,
    /// A user name.
    Username,
    /// An address or a CIDR block.
    #[serde(alias = "peerhost_net")]
    Peerhost,
    /// A regular expression for ClientIds.
    ClientidRe,
    /// A regular expression for user names.
    UsernameRe,
    /// The SHA-256 fingerprint of a certificate.
    Certificate,
    /// The common name of a certificate.
    CertCommonName,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ban {
    /// What `who` is.
    #[serde(rename = "as")]
    pub kind: BanKind,
    /// The banned name, network or fingerprint. A name in one realm is a [`Principal`]'s text.
    pub who: String,
    /// The operator who issued it.
    pub by: String,
    /// Free text.
    pub reason: String,
    /// When it was issued, in milliseconds since 1970.
    pub at: u64,
    /// When it ends; `None` for never.
    pub until: Option<u64>,
}

/// All bans, indexed for the check of a client.
#[derive(Debug, Default)]
pub(crate) struct Bans {
    /// Bans of one name or certificate.
    exact: BTreeMap<BanKind, HashMap<String, Ban>>,
    /// The banned user names, each after its [`folded`] form.
    users: BTreeSet<(String, String)>,
    /// Bans of networks and expressions, which are checked one by one.
    ranges: BTreeMap<(BanKind, String), (Who, Ban)>,
}

impl BanKind {
    /// Its name in the API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Clientid => "clientid",
            Self::Username => "username",
            Self::Peerhost => "peerhost",
            Self::ClientidRe => "clientid_re",
            Self::UsernameRe => "username_re",
            Self::Certificate => "certificate",
            Self::CertCommonName => "cert_common_name",
        }
    }

    /// The one spelling of `who` under which a ban is kept.
    ///
    /// # Errors
    /// `who` is not what this kind names.
    pub fn normalise(self, who: &str) -> Result<String, String> {
        if who.is_empty() {
            return Err("who: must not be empty".to_owned());
        }
        if let Some(Who::Address(network)) = self.range(who)? {
            return Ok(network.trunc().to_string());
        }
        if self != Self::Certificate {
            return Ok(who.to_owned());
        }
        let digits = hex::decode(who.replace(':', "")).ok().filter(|bytes| bytes.len() == 32);
        digits.map(hex::encode).ok_or("who: expected a SHA-256 fingerprint".to_owned())
    }

    fn range(self, who: &str) -> Result<Option<Who>, String> {
        match self {
            Self::Peerhost => Who::from_network(who).map(Some),
            Self::ClientidRe => Who::matching("clientid", who).map(Some),
            Self::UsernameRe => Who::matching("username", who).map(Some),
            Self::Clientid | Self::Username | Self::Certificate | Self::CertCommonName => Ok(None),
        }
    }
}

impl Ban {
    /// Whether the ban holds at `now`.
    #[must_use]
    pub fn is_in_force(&self, now: u64) -> bool {
        self.until.is_none_or(|until| now < until)
    }
}

impl Bans {
    pub(crate) fn insert(&mut self, ban: Ban) -> Result<(), String> {
        if let Some(range) = ban.kind.range(&ban.who)? {
            self.ranges.insert((ban.kind, ban.who.clone()), (range, ban));
        } else {
            if ban.kind == BanKind::Username {
                self.users.insert((folded(&ban.who), ban.who.clone()));
            }
            self.exact.entry(ban.kind).or_default().insert(ban.who.clone(), ban);
        }
        Ok(())
    }

    pub(crate) fn remove(&mut self, kind: BanKind, who: &str) {
        self.ranges.remove(&(kind, who.to_owned()));
        if kind == BanKind::Username {
            self.users.remove(&(folded(who), who.to_owned()));
        }
        if let Some(bans) = self.exact.get_mut(&kind) {
            bans.remove(who);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Ban> {
        self.exact.values().flat_map(HashMap::values).chain(self.ranges.values().map(|it| &it.1))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.ranges.is_empty()
    }

    /// A ban that names a client, and `is_wanted`.
    pub(crate) fn find(
        &self,
        client: &Client<'_>,
        is_wanted: impl Fn(&Ban) -> bool,
    ) -> Option<&Ban> {
        if self.is_empty() {
            return None;
        }
        let context = client.login.context();
        let in_realm =
            |name: &str| Some(Principal::text(name, Some(context.realm.as_ref()?), None));
        let exact = self.exact.iter().flat_map(|(kind, bans)| {
            let certificate = client.login.certificate.as_ref();
            let who = match *kind == BanKind::Certificate {
                true => certificate.and_then(|it| it.fingerprint).map(|it| hex::encode(it).into()),
                false => client.value(kind.as_str()),
            };
            let of_realm = who.as_deref().and_then(in_realm).and_then(|who| bans.get(&*who));
            who.and_then(|who| bans.get(&*who)).into_iter().chain(of_realm)
        });
        let typed = client.username.filter(|_| context.name == NameSource::AsTyped);
        let typed =
            typed.into_iter().flat_map(|name| [Some(name.into()), in_realm(name)]).flatten();
        let respelt = typed.flat_map(|name| self.of_any_spelling(folded(&name)));
        let ranges = self.ranges.values();
        let ranges = ranges.filter(|(who, _)| who.includes(client, &[], Permission::Deny));
        exact.chain(respelt).chain(ranges.map(|(_, ban)| ban)).find(|ban| is_wanted(ban))
    }

    fn of_any_spelling(&self, folded: String) -> impl Iterator<Item = &Ban> {
        let from = self.users.range((folded.clone(), String::new())..);
        let names = from.take_while(move |(known, _)| *known == folded);
        names.filter_map(|(_, name)| self.exact.get(&BanKind::Username)?.get(name))
    }
}

/// A name without the differences that directories and databases commonly ignore.
pub(crate) fn folded(name: &str) -> String {
    name.chars().filter(|ch| !ch.is_whitespace()).flat_map(char::to_lowercase).collect()
}
