//! The outcome of one link of the chain, and its parsing from claims, responses and rows.

use std::sync::Arc;

use serde_json::Value;
use verge_access::password::name::NAME_BYTES_MAX;
use verge_access::{Login, data};

use super::backend::Fields;

/// Most roles, and most attributes, of one login.
const ENTRIES_MAX: usize = 256;

/// What a link decided.
#[derive(Debug, Clone)]
pub(super) enum Outcome {
    Allow(Box<Grant>),
    /// With the cause.
    Deny(String),
    /// The link does not know the client.
    Pass,
    /// The back end failed, with the cause.
    Failed(String),
    /// Too many passwords wait to be hashed.
    Busy,
}

/// What a link established about a client that it allows.
#[derive(Debug, Clone, Default)]
pub(super) struct Grant {
    /// The name that was verified. Sessions are keyed by it; without one they are anonymous.
    pub(super) name: Option<Arc<str>>,
    pub(super) login: Login,
}

impl Outcome {
    pub(super) fn deny(cause: &str) -> Self {
        Self::Deny(cause.to_owned())
    }

    /// Allows a client of this name, if the name can key a session.
    pub(super) fn allow(name: Option<&str>, login: Login) -> Self {
        if name.is_some_and(|name| name.len() > NAME_BYTES_MAX || name.contains(char::is_control)) {
            return Self::deny("the name is too long, or has control characters");
        }
        Self::Allow(Box::new(Grant {
            name: name.filter(|it| !it.is_empty()).map(Arc::from),
            login,
        }))
    }
}

/// A field by its name, or by a path such as `realm_access.roles`. Names may have dots themselves.
pub(super) fn field_at<'a>(fields: &'a Fields, path: &str) -> Option<&'a Value> {
    let within = |(at, _)| field_at(fields.get(&path[..at])?.as_object()?, &path[at + 1..]);
    fields.get(path).or_else(|| path.match_indices('.').find_map(within)).filter(|it| !it.is_null())
}

/// The roles in a list, in the keys of an object, or in a text: separated by commas, or as JSON.
/// OAuth's scopes are separated by spaces.
fn roles_in(value: &Value, is_scope: bool) -> Vec<String> {
    match value {
        Value::Array(list) => list.iter().filter_map(data::scalar).collect(),
        Value::Object(roles) => roles.keys().cloned().collect(),
        Value::String(text) => serde_json::from_str(text).unwrap_or_else(|_| {
            let roles = text.split(|ch| ch == ',' || is_scope && ch == ' ').map(str::trim);
            roles.filter(|role| !role.is_empty()).map(str::to_owned).collect()
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

/// Whether a claim holds OAuth's scopes (RFC 8693, section 4.2).
pub(super) fn is_scope(claim: &str) -> bool {
    matches!(claim, "scope" | "scp")
}

/// The login that `is_superuser`, `client_attrs` and the named fields describe.
pub(super) fn login_of(fields: &Fields, acl: &str, roles: &str) -> Result<Login, String> {
    let field = |name: &str| field_at(fields, name);
    let rules = field(acl).map(|list| data::rules(list).map_err(|cause| format!("{acl}: {cause}")));
    let roles = field(roles).map(|value| roles_in(value, is_scope(roles))).unwrap_or_default();
    let attributes = field("client_attrs").and_then(Value::as_object).into_iter().flatten();
    let attributes =
        attributes.filter_map(|(name, value)| Some((name.clone(), data::scalar(value)?)));
    let login = Login {
        superuser: field("is_superuser").is_some_and(data::is_true),
        roles,
        attributes: attributes.collect(),
        rules: rules.transpose()?.map(Arc::new),
        ..Login::default()
    };
    if login.roles.len().max(login.attributes.len()) > ENTRIES_MAX {
        return Err(format!("more than {ENTRIES_MAX} roles or attributes"));
    }
    Ok(login)
}

/// A time in seconds since 1970, as milliseconds. `None` if the field is absent.
pub(super) fn time_of(fields: &Fields, name: &str) -> Result<Option<u64>, String> {
    /// A later time is probably in milliseconds: it is beyond the year 9999.
    const SECS_MAX: f64 = 3e11;
    let Some(value) = fields.get(name).filter(|value| !value.is_null()) else { return Ok(None) };
    let secs = data::scalar(value).and_then(|text| text.parse::<f64>().ok());
    let secs = secs.filter(|secs| (0.0..SECS_MAX).contains(secs));
    secs.map(|secs| Some((secs * 1e3) as u64)).ok_or(format!("{name} is not a time in seconds"))
}
