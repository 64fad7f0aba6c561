//! Changes a part of a setting, such as a user's roles, without undoing what another issuer has changed.
//!
//! The issuer first waits for the others' versions of the setting. Its change then ranks just above the version that it
//! is made of, and is made again if another has crossed it.

use std::time::Duration;

use axum::extract::State;
use axum::http::{Method, StatusCode};
use axum::{Extension, Json};
use serde_json::Value;
use verge_model::NodeId;
use verge_runtime::clock::instant;
use verge_service::admin::page::ApiError;
use verge_service::admin::remote::Call;

use crate::admin::mesh_wide::GATHER_TIMEOUT;
use crate::admin::settings::{Changed, Outcome, changed, unavailable};
use crate::admin::{Admin, Shared};

/// Where an issuer asks another for its stamp of a key.
pub(in crate::admin) const STAMP_PATH: &str = "/mesh/v1/stamp";

/// How long a change takes to reach a linked issuer, with a margin.
const CROSSING_TIME: Duration = Duration::from_millis(500);
const ATTEMPTS_MAX: usize = 8;

/// Orders this node's changes, so that each is made to the result of the one before.
static AMENDING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// What becomes of a change that meets one of another issuer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rank {
    /// The later wins: it sets a password, which must not stay behind.
    ByTime,
    /// It yields, so that it restores nothing that was withdrawn.
    Yields,
}

pub(in crate::admin) async fn stamp(
    State(admin): Shared,
    peer: Option<Extension<NodeId>>,
    Json(key): Json<String>,
) -> Result<Json<Option<u64>>, ApiError> {
    let issuer = peer.filter(|peer| other_issuers(&admin).contains(peer));
    let forbidden =
        || ApiError::new(StatusCode::FORBIDDEN, "the caller is not in settings.issuers");
    issuer.map(|_| Json(admin.settings.stamp(&key))).ok_or_else(forbidden)
}

fn other_issuers(admin: &Admin) -> Vec<NodeId> {
    let mut issuers = admin.fleet().map(|fleet| fleet.issuers().to_vec()).unwrap_or_default();
    issuers.retain(|issuer| issuer.as_str() != admin.node.node_id);
    issuers
}

/// Waits until this node has the other issuers' versions of a key. Returns a warning if one has not answered.
async fn catch_up(admin: &Admin, key: &str) -> Result<Option<String>, ApiError> {
    let issuers = other_issuers(admin);
    if issuers.is_empty() {
        return Ok(None);
    }
    let mut call = Call::new(&Method::POST, STAMP_PATH);
    call.body = Value::from(key).to_string().into();
    let is_issuer = |name: &str| issuers.iter().any(|issuer| issuer.as_str() == name);
    let (stamps, _) = admin
        .gather_from::<Option<u64>>(|member| is_issuer(&member.node_id), &call, GATHER_TIMEOUT)
        .await;
    let (latest, until) =
        (stamps.iter().filter_map(|(_, stamp)| *stamp).max(), instant() + GATHER_TIMEOUT);
    while admin.settings.stamp(key) < latest {
        if instant() > until {
            return Err(unavailable(
                "another issuer has changed this, and its change has not arrived",
            ));
        }
        tokio::time::sleep(CROSSING_TIME / 25).await;
    }
    let silent =
        issuers.iter().find(|issuer| stamps.iter().all(|(name, _)| name != issuer.as_str()));
    Ok(silent.map(|issuer| format!("the issuer {issuer} has not answered: if it has changed this meanwhile, only one of the two changes stays")))
}

/// Sets a key to what `make` gives for the settings in force. That is `None` once they have the change.
pub(super) async fn amend(
    admin: &Admin,
    key: String,
    rank: Rank,
    make: impl Fn() -> Result<Option<Value>, ApiError>,
    warning: Option<&str>,
) -> Changed {
    admin.settings.may_issue().map_err(|cause| ApiError::new(StatusCode::CONFLICT, cause))?;
    let silence = catch_up(admin, &key).await?;
    for _ in 0..ATTEMPTS_MAX {
        let turn = AMENDING.lock().await;
        let base = admin.settings.stamp(&key).filter(|_| rank == Rank::Yields);
        let value = make()?;
        if let Some(value) = &value {
            let change = (key.clone(), Some(value.to_string().into()));
            match base {
                Some(base) => admin.issue_amendment(change, base).await?,
                None => admin.issue(vec![change]).await?,
            }
        }
        drop(turn);
        if value.is_none() || rank == Rank::ByTime || other_issuers(admin).is_empty() {
            let warning = warning.map(str::to_owned).or(silence);
            return changed(key.clone(), Outcome { set: Some(key), warning, ..<_>::default() });
        }
        tokio::time::sleep(CROSSING_TIME).await;
    }
    Err(ApiError::new(StatusCode::CONFLICT, "another issuer keeps changing this: try again"))
}
