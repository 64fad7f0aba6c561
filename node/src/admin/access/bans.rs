//! `/api/v1/bans`: bans by ClientId, user, address or certificate.

use axum::extract::{Path, Query, State};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use utoipa::ToSchema;
use verge_access::ban::{Ban, BanKind};
use verge_access::directory::ban_key;
use verge_config::text::{Span, Text};
use verge_model::UnixMillis;
use verge_runtime::clock::{rfc3339, wall};
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{Page, PageQuery};

use crate::admin::settings::{Changed, Outcome, invalid, removed};
use crate::admin::{Body, Shared};

/// The end of the year 9999, the last that RFC 3339 can write.
const UNTIL_MAX: u64 = 253_402_300_799_000;

#[derive(Serialize, ToSchema)]
pub(super) struct BanAnswer {
    #[serde(rename = "as")]
    #[schema(value_type = String)]
    kind: BanKind,
    who: String,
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
    #[serde(default)]
    reason: String,
    /// RFC 3339, or seconds since 1970.
    #[serde(default)]
    until: Value,
    #[schema(value_type = Option<Value>, example = "10m")]
    duration: Option<Text<Span>>,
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
        who,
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
    let who = new.kind.normalise(&new.who).map_err(invalid)?;
    let key = ban_key(new.kind, &who);
    let ban = Ban { kind: new.kind, who, by: caller.name, reason: new.reason, at: now.0, until };
    admin.set(key, &ban, None).await
}

/// Lift a ban
#[utoipa::path(delete, path = "/api/v1/bans/{as}/{*who}", tag = "bans",
    params(("as" = String, Path), ("who" = String, Path)),
    responses((status = OK, body = Outcome)))]
pub(super) async fn remove(
    State(admin): Shared,
    Path((kind, who)): Path<(String, String)>,
) -> Changed {
    let kind: BanKind =
        serde_json::from_value(kind.into()).map_err(|it| invalid(it.to_string()))?;
    let key = ban_key(kind, &kind.normalise(&who).map_err(invalid)?);
    let flapping = admin.access.policy().flapping.filter(|_| kind == BanKind::Clientid);
    if flapping.is_some_and(|flapping| flapping.lift(&who)) && !admin.settings.has(&key) {
        return removed(key);
    }
    admin.unset(key).await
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
