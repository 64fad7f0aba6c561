//! Serves the dashboard's files, which `build.rs` embeds from `node/dashboard`.

use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde::Serialize;
use utoipa::ToSchema;
use verge_config::security::AdminRole;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::ApiError;

use super::Shared;
use super::overview::Cache;

/// Each file's path in URLs, and its content.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/dashboard.rs"));

const TYPES: [(&str, &str); 4] = [
    (".html", "text/html; charset=utf-8"),
    (".js", "text/javascript; charset=utf-8"),
    (".css", "text/css; charset=utf-8"),
    (".svg", "image/svg+xml"),
];

/// What the dashboard needs of a node, beyond the API.
pub(crate) struct Dashboard {
    map_tiles: Option<String>,
    /// The Content-Security-Policy: nothing but map tiles comes from elsewhere.
    policy: String,
    pub(super) overview: Cache,
    pub(super) fleet: super::fleet::LastAnswers,
    pub(super) backlogs: super::fleet::Trends,
    pub(super) alarms: super::alarms::AlarmLog,
    pub(super) history: super::history::Recorded,
}

/// The caller.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Identity {
    name: String,
    role: AdminRole,
    /// `admin.map_tiles`
    map_tiles: Option<String>,
}

impl Dashboard {
    /// `map_tiles` is the URL template of `admin.map_tiles`.
    #[must_use]
    pub(crate) fn new(map_tiles: Option<String>) -> Self {
        let origin = map_tiles.as_deref().and_then(|text| url::Url::parse(text).ok());
        let origin = origin
            .map(|url| format!(" {}", url.origin().ascii_serialization()))
            .unwrap_or_default();
        let policy =
            format!("default-src 'self'; img-src 'self' data:{origin}; frame-ancestors 'none'");
        Self {
            map_tiles,
            alarms: <_>::default(),
            policy,
            overview: Cache::default(),
            fleet: <_>::default(),
            backlogs: <_>::default(),
            history: <_>::default(),
        }
    }
}

pub(super) async fn file(State(admin): Shared, uri: Uri) -> Result<Response, ApiError> {
    let path = if uri.path() == "/" { "/index.html" } else { uri.path() };
    let content = FILES.iter().find(|(name, _)| *name == path);
    let kind = TYPES.iter().find(|(end, _)| path.ends_with(end));
    let ((_, content), (_, kind)) =
        content.zip(kind).ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "no such file"))?;
    let headers = [
        (header::CONTENT_TYPE, *kind),
        (header::CONTENT_SECURITY_POLICY, &admin.dashboard.policy),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    Ok((headers, *content).into_response())
}

/// The caller's name and role
#[utoipa::path(get, path = "/api/v1/whoami", tag = "node", responses((status = OK, body = Identity)))]
pub(super) async fn whoami(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
) -> Json<Identity> {
    Json(Identity {
        name: caller.name,
        role: caller.role,
        map_tiles: admin.dashboard.map_tiles.clone(),
    })
}
