//! Bans, by ClientId, user, address or certificate.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use crate::client::Client;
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

/// A ban.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ban {
    /// What `who` is.
    #[serde(rename = "as")]
    pub kind: BanKind,
    /// The banned name, network or fingerprint.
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
            self.exact.entry(ban.kind).or_default().insert(ban.who.clone(), ban);
        }
        Ok(())
    }

    pub(crate) fn remove(&mut self, kind: BanKind, who: &str) {
        self.ranges.remove(&(kind, who.to_owned()));
        if let Some(bans) = self.exact.get_mut(&kind) {
            bans.remove(who);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Ban> {
        self.exact.values().flat_map(HashMap::values).chain(self.ranges.values().map(|it| &it.1))
    }

    /// A ban that holds for a client at `now`.
    pub(crate) fn find(&self, client: &Client<'_>, now: u64) -> Option<&Ban> {
        let exact = self.exact.iter().filter_map(|(kind, bans)| {
            if *kind == BanKind::Certificate {
                bans.get(&hex::encode(client.login.certificate.as_ref()?.fingerprint?))
            } else {
                bans.get(&*client.value(kind.as_str())?)
            }
        });
        let ranges = self.ranges.values();
        let ranges = ranges.filter(|(who, _)| who.includes(client, &[], Permission::Deny));
        exact.chain(ranges.map(|(_, ban)| ban)).find(|ban| ban.is_in_force(now))
    }
}
