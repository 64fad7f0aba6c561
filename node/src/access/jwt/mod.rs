//! Authenticates clients by a JSON Web Token (RFC 7519).
//!
//! Text that is no token, or that no key has signed, passes to the next link. A signed token with
//! a wrong claim, or outside its validity, is denied.

mod claims;
mod key_set;
mod keys;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;

use jsonwebtoken::Header;
use verge_access::Login;
use verge_config::security::{BackendSection, TokenPlace};
use verge_runtime::clock::wall;
use verge_runtime::files::Secret;

use self::claims::Demands;
use self::key_set::KeySet;
use self::keys::Key;
use super::Attempt;
use super::backend::Fields;
use super::grant::Outcome;

pub(super) struct Jwt {
    from: TokenPlace,
    keys: Keys,
    demands: Demands,
}

/// How well a token fits a link, without a download. Of several links, only the best are asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    None,
    /// A known key signed it, but the link demands another issuer.
    Key,
    /// It names the link's issuer, whose key may be new.
    Issuer,
    /// Key and issuer are right, but the link demands another audience.
    Both,
    All,
}

enum Keys {
    Fixed(Key),
    Downloaded(Arc<KeySet>),
}

impl Jwt {
    /// `previous` is the link of the same configuration before a reload, whose key set is kept.
    pub(super) fn new(
        section: &BackendSection,
        secret: Option<&Secret>,
        previous: Option<&Self>,
        data_dir: &Path,
    ) -> Result<Self, String> {
        let keys = match (secret, &section.public_key_file, previous.map(|it| &it.keys)) {
            (Some(secret), ..) => Keys::Fixed(Key::of_secret(secret, section.secret_base64)?),
            (None, Some(path), _) => Keys::Fixed(Key::of_file(path)?),
            (None, None, Some(Keys::Downloaded(set))) => Keys::Downloaded(Arc::clone(set)),
            (None, None, _) => Keys::Downloaded(KeySet::new(section, data_dir)?),
        };
        Ok(Self { from: section.from, keys, demands: Demands::of(section)? })
    }

    pub(super) fn refresh_keys(&self) {
        if let Keys::Downloaded(set) = &self.keys {
            set.refresh_if_due();
        }
    }

    /// What is wrong with its key set.
    pub(super) fn trouble(&self) -> Option<&'static str> {
        if let Keys::Downloaded(set) = &self.keys { set.trouble() } else { None }
    }

    pub(super) fn fit(&self, attempt: &Attempt) -> Fit {
        let Some((token, header)) = self.token(attempt) else { return Fit::None };
        let is_signed = match &self.keys {
            Keys::Fixed(key) => key.has_signed(&token, &header),
            Keys::Downloaded(set) => set.has_key_of(&token, &header),
        };
        let claims = unverified_claims(&token).unwrap_or_default();
        match (is_signed, self.demands.is_issuer_of(&claims)) {
            (true, Some(true) | None) if self.demands.is_audience_of(&claims) => Fit::All,
            (true, Some(true) | None) => Fit::Both,
            (true, Some(false)) => Fit::Key,
            (false, Some(true)) => Fit::Issuer,
            (false, Some(false) | None) => Fit::None,
        }
    }

    pub(super) async fn check(&self, attempt: &Attempt, transport: &Login) -> Outcome {
        let Some((token, header)) = self.token(attempt) else { return Outcome::Pass };
        let is_signed = match &self.keys {
            Keys::Fixed(key) => Ok(key.has_signed(&token, &header)),
            Keys::Downloaded(set) => set.has_signed(&token, &header).await,
        };
        match (is_signed, unverified_claims(&token)) {
            (Err(cause), _) => Outcome::Failed(cause),
            (Ok(false), _) => Outcome::Pass,
            // No extension is implemented (RFC 7515, section 4.1.11).
            (Ok(true), _) if header.crit.is_some() => {
                Outcome::deny("the token has a critical header")
            }
            (Ok(true), None) => Outcome::deny("the claims are not a JSON object"),
            (Ok(true), Some(claims)) => self
                .demands
                .grant(&claims, attempt, transport, wall().0)
                .unwrap_or_else(Outcome::Deny),
        }
    }

    fn token<'a>(&self, attempt: &'a Attempt) -> Option<(Cow<'a, str>, Header)> {
        let place = if self.from == TokenPlace::Password { "password" } else { "username" };
        let token = attempt.value(Login::none(), place)?;
        let header = jsonwebtoken::decode_header(&*token).ok()?;
        Some((token, header))
    }
}

fn unverified_claims(token: &str) -> Option<Fields> {
    jsonwebtoken::dangerous::insecure_decode_claims(token).ok()
}
