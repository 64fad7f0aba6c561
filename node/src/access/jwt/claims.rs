//! Checks the claims of a signed token, and takes the client's name and rights from them.

use serde_json::Value;
use verge_access::{Login, Template, data};
use verge_config::security::{BackendSection, TokenPlace};

use crate::access::Attempt;
use crate::access::backend::Fields;
use crate::access::grant::{Outcome, field_at, is_scope, login_of, time_of};

/// The audience of a node for which none is configured.
const OWN_AUDIENCE: &str = "verge";

/// By how many milliseconds an issuer's clock may be ahead, without `leeway`.
const USUAL_LEEWAY: u64 = 60_000;

/// What a link demands of a token's claims.
pub(super) struct Demands {
    section: BackendSection,
    verify_claims: Vec<(String, Template)>,
}

impl Demands {
    pub(super) fn of(section: &BackendSection) -> Result<Self, String> {
        let template = |(claim, text): (&String, &String)| {
            let template =
                Template::parse(text, &[]).map_err(|it| format!("verify_claims: {it}"))?;
            Ok((claim.clone(), template))
        };
        let verify_claims =
            section.verify_claims.iter().map(template).collect::<Result<_, String>>()?;
        Ok(Self { section: section.clone(), verify_claims })
    }

    /// Whether a token names the issuer that the link demands; `None` if it demands no fixed one.
    pub(super) fn is_issuer_of(&self, claims: &Fields) -> Option<bool> {
        let (_, issuer) = self.verify_claims.iter().find(|(claim, _)| claim == "iss")?;
        Some(has(claims, "iss", &issuer.render(|_| None)?))
    }

    /// The outcome at `now`, in milliseconds since 1970; or the cause of a denial.
    pub(super) fn grant(
        &self,
        claims: &Fields,
        attempt: &Attempt,
        transport: &Login,
        now: u64,
    ) -> Result<Outcome, String> {
        let leeway =
            self.section.leeway.map(|it| u64::try_from(it.0.0.as_millis()).unwrap_or(u64::MAX));
        let expires_at = time_of(claims, "exp")?.map(|at| at.saturating_add(leeway.unwrap_or(0)));
        if expires_at.is_some_and(|at| at <= now) {
            return Err("the token has expired".to_owned());
        }
        if time_of(claims, "nbf")?
            .is_some_and(|at| now.saturating_add(leeway.unwrap_or(USUAL_LEEWAY)) < at)
        {
            return Err("the token is not valid yet".to_owned());
        }
        if !self.is_audience_of(claims) {
            return Err("the token is for another audience: see the key audience".to_owned());
        }
        for (claim, template) in &self.verify_claims {
            let wanted = template.render(|name| attempt.value(transport, name));
            if !wanted.is_some_and(|wanted| has(claims, claim, &wanted)) {
                return Err(format!("the claim {claim} is missing or wrong"));
            }
        }
        let login = login_of(claims, &self.section.acl_claim, &self.section.roles_claim)?;
        Ok(Outcome::allow(self.name(claims, attempt)?.as_deref(), Login { expires_at, ..login }))
    }

    /// RFC 7519, section 4.1.3.
    pub(super) fn is_audience_of(&self, claims: &Fields) -> bool {
        match &self.section.audience[..] {
            [] if self.section.verify_claims.contains_key("aud") => true,
            [] => field_at(claims, "aud").is_none() || has(claims, "aud", OWN_AUDIENCE),
            all => all.iter().any(|wanted| wanted == "*" || has(claims, "aud", wanted)),
        }
    }

    /// The client's name. Its User Name counts only if the token confirms it, or the operator
    /// has turned the identity claim off.
    fn name(&self, claims: &Fields, attempt: &Attempt) -> Result<Option<String>, String> {
        let identity = self.section.identity_claim.as_str();
        let is_verified = self.section.verify_claims.values().any(|text| text == "${username}");
        if identity.is_empty() || is_verified {
            return Ok(attempt
                .username
                .clone()
                .filter(|_| self.section.from == TokenPlace::Password));
        }
        let named = |claim| data::scalar(field_at(claims, claim)?).filter(|name| !name.is_empty());
        match [identity, "username"].into_iter().find_map(named) {
            None if identity != "sub" => Err(format!("the token lacks the claim {identity}")),
            name => Ok(name),
        }
    }
}

/// Whether a claim is `wanted`, or is a list or a scope that has it.
fn has(claims: &Fields, claim: &str, wanted: &str) -> bool {
    let is_wanted = |value: &Value| data::scalar(value).is_some_and(|text| text == wanted);
    field_at(claims, claim).is_some_and(|value| {
        let scopes = value.as_str().filter(|_| is_scope(claim));
        is_wanted(value)
            || value.as_array().is_some_and(|list| list.iter().any(is_wanted))
            || scopes.is_some_and(|scopes| scopes.split(' ').any(|scope| scope == wanted))
    })
}
