//! Authenticates clients by a JSON Web Token (RFC 7519).
//!
//! Text that is no token, or that no key has signed, passes to the next link. A signed token with
//! a wrong claim, or outside its validity, is denied.

mod key_set;
mod keys;

use std::sync::Arc;

use jsonwebtoken::Header;
use serde_json::Value;
use verge_access::{Login, Template, data};
use verge_config::security::{BackendSection, TokenPlace};
use verge_runtime::clock::wall;
use verge_runtime::files::Secret;

use self::key_set::KeySet;
use self::keys::Key;
use super::Attempt;
use super::backend::Fields;
use super::grant::{Outcome, login_of, time_of};

pub(super) struct Jwt {
    section: BackendSection,
    keys: Keys,
    verify_claims: Vec<(String, Template)>,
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
    ) -> Result<Self, String> {
        let keys = match (secret, &section.public_key_file, previous.map(|it| &it.keys)) {
            (Some(secret), ..) => Keys::Fixed(Key::of_secret(secret, section.secret_base64)?),
            (None, Some(path), _) => Keys::Fixed(Key::of_file(path)?),
            (None, None, Some(Keys::Downloaded(set))) => Keys::Downloaded(Arc::clone(set)),
            (None, None, _) => Keys::Downloaded(KeySet::new(section)?),
        };
        let template = |(claim, text): (&String, &String)| {
            let template =
                Template::parse(text, &[]).map_err(|it| format!("verify_claims: {it}"))?;
            Ok((claim.clone(), template))
        };
        let verify_claims =
            section.verify_claims.iter().map(template).collect::<Result<_, String>>()?;
        Ok(Self { section: section.clone(), keys, verify_claims })
    }

    pub(super) fn refresh_keys(&self) {
        if let Keys::Downloaded(set) = &self.keys {
            set.refresh_if_due();
        }
    }

    pub(super) async fn check(&self, attempt: &Attempt, transport: &Login) -> Outcome {
        let token = match self.section.from {
            TokenPlace::Password => attempt.value(transport, "password"),
            TokenPlace::Username => attempt.value(transport, "username"),
        };
        let token = token.unwrap_or_default();
        let Ok(header) = jsonwebtoken::decode_header(&*token) else { return Outcome::Pass };
        match self.is_signed(&token, &header).await {
            Ok(true) => {}
            Ok(false) => return Outcome::Pass,
            Err(cause) => return Outcome::Failed(cause),
        }
        // The signature was verified above.
        let claims = jsonwebtoken::dangerous::insecure_decode_claims::<Fields>(&*token);
        let claims = claims.map_err(|_| "the claims are not a JSON object".to_owned());
        claims
            .and_then(|claims| self.grant(&claims, attempt, transport))
            .unwrap_or_else(Outcome::Deny)
    }

    async fn is_signed(&self, token: &str, header: &Header) -> Result<bool, String> {
        match &self.keys {
            Keys::Fixed(key) => Ok(key.has_signed(token, header)),
            Keys::Downloaded(set) => set.has_signed(token, header).await,
        }
    }

    fn grant(
        &self,
        claims: &Fields,
        attempt: &Attempt,
        transport: &Login,
    ) -> Result<Outcome, String> {
        let (now, expires_at) = (wall().0, time_of(claims, "exp")?);
        if expires_at.is_some_and(|at| at <= now) {
            return Err("the token has expired".to_owned());
        }
        if time_of(claims, "nbf")?.is_some_and(|at| now < at) {
            return Err("the token is not valid yet".to_owned());
        }
        for (claim, template) in &self.verify_claims {
            let wanted = template.render(|name| attempt.value(transport, name));
            let is_wanted = |value: &Value| wanted.is_some() && data::scalar(value) == wanted;
            let holds = claims.get(claim).is_some_and(|value| match value.as_array() {
                Some(list) => claim == "aud" && list.iter().any(is_wanted),
                None => is_wanted(value),
            });
            if !holds {
                return Err(format!("the claim {claim} is missing or wrong"));
            }
        }
        let login = login_of(claims, &self.section.acl_claim, &self.section.roles_claim)?;
        Ok(Outcome::allow(self.name(claims, attempt).as_deref(), Login { expires_at, ..login }))
    }

    /// The client's name. Its User Name counts only if the token confirms it, or the operator
    /// has turned the identity claim off.
    fn name(&self, claims: &Fields, attempt: &Attempt) -> Option<String> {
        let identity = self.section.identity_claim.as_str();
        let is_verified = self.section.verify_claims.values().any(|text| text == "${username}");
        let claimed =
            attempt.username.clone().filter(|_| self.section.from == TokenPlace::Password);
        if identity.is_empty() || is_verified {
            return claimed;
        }
        [identity, "username"].into_iter().find_map(|claim| data::scalar(claims.get(claim)?))
    }
}
