//! `/api/v1/bans`: bans by ClientId, user, address or certificate.

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use utoipa::{IntoParams, ToSchema};
use verge_access::ban::{Ban, BanKind};
use verge_access::context::ClientIdBinding;
use verge_access::directory::ban_key;
use verge_access::rule::is_odd_name;
use verge_config::terminals::ListenerProtocol;
use verge_config::text::{Span, Text};
use verge_model::principal::{is_valid_part, realm_of_mountpoint};
use verge_model::{Principal, UnixMillis};
use verge_runtime::clock::{rfc3339, wall};
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, Page, PageQuery};

use crate::admin::settings::{Changed, Outcome, invalid, removed};
use crate::admin::{Admin, Body, Shared};

/// The end of the year 9999, the last that RFC 3339 can write.
const UNTIL_MAX: u64 = 253_402_300_799_000;

#[derive(Serialize, ToSchema)]
pub(super) struct BanAnswer {
    #[serde(rename = "as")]
    #[schema(value_type = String)]
    kind: BanKind,
    who: String,
    /// The one realm in which it holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    realm: Option<String>,
    /// Who made it.
    by: String,
    reason: String,
    at: String,
    until: Option<String>,
}

#[derive(Deserialize, ToSchema)]
pub(super) struct NewBan {
    /// `clientid`, `username`, `peerhost`, `clientid_re`, `username_re`, `certificate` or
    /// `cert_common_name`.
    #[serde(rename = "as")]
    #[schema(value_type = String, example = "clientid")]
    kind: BanKind,
    who: String,
    /// Limits a ban of a `username`, `clientid` or `cert_common_name` to one realm.
    realm: Option<String>,
    #[serde(default)]
    reason: String,
    /// RFC 3339, or seconds since 1970.
    #[serde(default)]
    until: Value,
    #[schema(value_type = Option<Value>, example = "10m")]
    duration: Option<Text<Span>>,
    /// Shortens a ban in force, or takes a name as it is although it looks like a mistake.
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RealmQuery {
    /// The realm to which the ban is limited.
    realm: Option<String>,
}

/// Bans in force
#[utoipa::path(get, path = "/api/v1/bans", tag = "bans",
    params(PageQuery),
    responses((status = OK, body = Page<BanAnswer>)))]
pub(super) async fn list(
    State(admin): Shared,
    Query(page): Query<PageQuery>,
) -> Json<Page<BanAnswer>> {
    let (policy, now) = (admin.access.policy(), wall().0);
    let mut bans = policy.directory.bans(now);
    bans.extend(policy.flapping.iter().flat_map(|flapping| flapping.bans(now)));
    bans.sort_by(|one, other| (one.kind, &one.who).cmp(&(other.kind, &other.who)));
    let time = |at| rfc3339(UnixMillis(at));
    let view = |Ban { kind, who, by, reason, at, until }| BanAnswer {
        kind,
        who: Principal::parse(&who).name.unwrap_or_default().to_owned(),
        realm: Principal::parse(&who).realm.map(str::to_owned),
        by,
        reason,
        at: time(at),
        until: until.map(time),
    };
    Json(Page::of(bans.into_iter().map(view).collect(), page))
}

/// Ban clients, and end their connections
#[utoipa::path(post, path = "/api/v1/bans", tag = "bans", request_body = NewBan,
    responses((status = OK, body = Outcome)))]
pub(super) async fn add(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Body(new): Body<NewBan>,
) -> Changed {
    let now = wall();
    let until = match (new.duration, until_of(&new.until).map_err(invalid)?) {
        (Some(_), Some(_)) => return Err(invalid("give until or duration, not both")),
        (duration, until) => until.or(duration.map(|span| (now + span.0.0).0)),
    };
    if until.is_some_and(|until| until <= now.0 || until > UNTIL_MAX) {
        return Err(invalid("until: must be in the future, and before the year 10000"));
    }
    let who = subject(new.kind, &new.who, new.realm.as_deref())?;
    let key = ban_key(new.kind, &who);
    let ban = Ban { kind: new.kind, who, by: caller.name, reason: new.reason, at: now.0, until };
    if !new.force {
        check(&admin, &ban, &new.who)?;
    }
    let config = admin.listeners.config();
    let is_evaded = matches!(ban.kind, BanKind::Clientid | BanKind::ClientidRe)
        && config.restricts_clients()
        && config.listeners.iter().any(|listener| listener.client_id == ClientIdBinding::Any);
    let has_realms = config.auth.chain.iter().any(|link| link.realm.is_some())
        || config.listeners.iter().any(|listener| {
            listener.mountpoint.is_some() || listener.terminals.protocol != ListenerProtocol::Mqtt
        });
    let warning = if is_name(ban.kind) && new.who.contains('/') {
        Some("the name is taken whole: where a list shows USER/CLIENTID, ban one of the two")
    } else if new.realm.is_some() && !has_realms {
        Some(
            "no authenticator or listener of this node has a realm, so this bans nobody here: ban the name without one",
        )
    } else {
        is_evaded.then_some("the same certificate or password returns under another ClientId: ban its username to keep it out")
    };
    admin.set(key, &ban, warning).await
}

/// Refuses a ban that would not do what it seems to. `name` is as it was given.
fn check(admin: &Admin, ban: &Ban, name: &str) -> Result<(), ApiError> {
    if is_name(ban.kind) && is_odd_name(name) {
        return Err(invalid(format!(
            "who: {name:?} has white space at an end; force overrides this"
        )));
    }
    if let Some((user, client_id)) = name.split_once('/').filter(|_| is_name(ban.kind))
        && !client_id.contains('/')
    {
        return Err(invalid(format!(
            "who: {name:?} is how lists show a session: ban the username {user:?}, or the clientid {client_id:?}; force overrides this"
        )));
    }
    let ends = |ban: &Ban| ban.until.unwrap_or(u64::MAX);
    let mut bans = admin.access.directory().bans(ban.at).into_iter();
    match bans
        .find(|other| other.kind == ban.kind && other.who == ban.who && ends(other) > ends(ban))
    {
        Some(longer) => {
            let end = longer.until.map_or("for ever".to_owned(), |until| {
                format!("until {}", rfc3339(UnixMillis(until)))
            });
            Err(ApiError::new(
                StatusCode::CONFLICT,
                format!(
                    "{name:?} is banned {end}, and this would shorten that; force overrides this"
                ),
            ))
        }
        None => Ok(()),
    }
}

fn is_name(kind: BanKind) -> bool {
    matches!(kind, BanKind::Username | BanKind::Clientid | BanKind::CertCommonName)
}

/// Lift a ban
#[utoipa::path(delete, path = "/api/v1/bans/{as}/{*who}", tag = "bans",
    params(("as" = String, Path), ("who" = String, Path), RealmQuery),
    responses((status = OK, body = Outcome)))]
pub(super) async fn remove(
    State(admin): Shared,
    Path((kind, who)): Path<(String, String)>,
    Query(RealmQuery { realm }): Query<RealmQuery>,
) -> Changed {
    let kind: BanKind =
        serde_json::from_value(kind.into()).map_err(|it| invalid(it.to_string()))?;
    let key = ban_key(kind, &subject(kind, &who, realm.as_deref())?);
    let flapping = admin.access.policy().flapping.filter(|_| kind == BanKind::Clientid);
    if flapping.is_some_and(|flapping| flapping.lift(&who)) && !admin.settings.has(&key) {
        return removed(key);
    }
    admin.unset(key).await
}

/// Whom a ban names, in the spelling under which it is kept.
fn subject(kind: BanKind, who: &str, realm: Option<&str>) -> Result<String, ApiError> {
    let who = kind.normalise(who).map_err(invalid)?;
    match realm.map(realm_of_mountpoint) {
        None => Ok(who),
        Some(_) if !is_name(kind) => {
            Err(invalid("realm: needs username, clientid or cert_common_name"))
        }
        Some(realm) if realm.is_empty() || !is_valid_part(realm) => {
            Err(invalid("realm: expected a name"))
        }
        Some(realm) => Ok(Principal::text(&who, Some(realm), None).to_string()),
    }
}

fn until_of(value: &Value) -> Result<Option<u64>, &'static str> {
    if value.is_null() || value == "infinity" {
        return Ok(None);
    }
    let parsed = value.as_str().and_then(|text| OffsetDateTime::parse(text, &Rfc3339).ok());
    let secs = value.as_u64().or_else(|| u64::try_from(parsed?.unix_timestamp()).ok());
    secs.map(|secs| Some(secs.saturating_mul(1_000)))
        .ok_or("until: expected RFC 3339 or Unix seconds")
}
