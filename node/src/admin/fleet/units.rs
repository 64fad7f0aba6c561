//! `/api/v1/units`: the nodes that the mesh owns, their approval and their retirement.

use axum::extract::{Path, Query, State};
use axum::http::{Method, StatusCode};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::oneshot;
use utoipa::{IntoParams, ToSchema};
use verge_model::NodeId;
use verge_service::admin::audit::Subject;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, Page, PageQuery};
use verge_service::admin::remote::Call;
use verge_service::fleet::Host as _;
use verge_service::fleet::routes::RETIRED_PATH;
use verge_service::fleet::units::{UnitState, UnitView};

use super::conflict;
use super::enrolment::{check_regional_stays, named};
use crate::admin::custody::objection;
use crate::admin::mesh_wide::{GATHER_TIMEOUT, parsed};
use crate::admin::settings::{Changed, Outcome, changed};
use crate::admin::{Admin, Paged, Shared};
use crate::mesh::view::MemberView;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RetireQuery {
    /// Do not wait for a drain, and give up what the node holds and what waits for it.
    #[serde(default)]
    force: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Step {
    /// It hands over what it holds.
    Draining,
    /// It is revoked, and still counts as up.
    Leaving,
    Retired,
}

/// How far a retirement is.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Retirement {
    step: Step,
    /// While it drains, the node's answer to `GET /api/v1/drain`.
    #[schema(value_type = Option<Object>)]
    drain: Option<Value>,
}

pub(super) fn is_up(unit: &UnitView) -> bool {
    matches!(unit.state, UnitState::Active | UnitState::Draining)
}

/// Every node with a grant, a token or a record, and every member
#[utoipa::path(get, path = "/api/v1/units", tag = "fleet", params(PageQuery), responses((status = OK, body = Page<UnitView>)))]
pub(super) async fn units(State(admin): Shared, Query(page): Query<PageQuery>) -> Paged<UnitView> {
    if admin.access.directory().holds_only_copies() {
        return Err(conflict("a leaf has no records of other units: ask a regional node"));
    }
    let mut page = Page::of(admin.fleet()?.units(&*admin), page);
    for unit in page.items.iter_mut().filter(|it| it.node_id.as_str() != admin.node.node_id) {
        if admin.member(&unit.node_id).is_some() {
            unit.holds = admin.holdings_of(&unit.node_id).await;
        }
    }
    Ok(Json(page))
}

/// Let a unit of a batch enrol
#[utoipa::path(post, path = "/api/v1/units/{node}/approve", tag = "fleet", params(("node" = String, Path)),
    responses((status = OK, body = Outcome)))]
pub(super) async fn approve_unit(State(admin): Shared, Path(name): Path<String>) -> Changed {
    admin.settings.may_issue().map_err(conflict)?;
    admin.fleet()?.approve(&*admin, &named(&name)?).await.map_err(conflict)?;
    changed(name.clone(), Outcome { set: Some(format!("approval of {name}")), ..<_>::default() })
}

/// Drain, revoke and forget a node
///
/// Each request takes the steps that are possible. Repeat it until `step` is `retired`.
#[utoipa::path(post, path = "/api/v1/units/{node}/retire", tag = "fleet", params(("node" = String, Path), RetireQuery),
    responses((status = OK, body = Retirement)))]
pub(super) async fn retire_unit(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Query(RetireQuery { force }): Query<RetireQuery>,
) -> Result<(Extension<Subject>, Json<Retirement>), ApiError> {
    admin.settings.may_issue().map_err(conflict)?;
    let (node, fleet) = (named(&name)?, admin.fleet()?);
    let unit = fleet.unit(&*admin, &node);
    let mut unit = unit.ok_or_else(|| {
        ApiError::new(StatusCode::NOT_FOUND, format!("no unit is named '{node}'"))
    })?;
    let member = admin.mesh.load().members.iter().find(|it| it.node_id == name).cloned();
    let answer = |step, drain| {
        Ok((
            Extension(format!("{name}: {step:?}").to_lowercase().into()),
            Json(Retirement { step, drain }),
        ))
    };
    if unit.state != UnitState::Retired {
        check_is_spare(&admin, &node, force)?;
        match member.as_ref() {
            Some(member) if is_up(&unit) && !force && !member.serves_clients() => {
                return Err(conflict(format!(
                    "'{node}' is the cloud tier: stop it first, so that it writes what it has taken; force overrides this"
                )));
            }
            Some(member) if is_up(&unit) && !force => {
                let state = drain(&admin, member, "?stay=true").await.map_err(|why| {
                    conflict(format!(
                        "node '{node}' cannot be drained: {why}; force gives up what it holds"
                    ))
                })?;
                if state["empty"] != true {
                    return answer(Step::Draining, Some(state));
                }
                unit.holds.clear();
            }
            Some(_) if !force => {
                if let Some(why) = objection(&admin, node.key(), &name).await? {
                    return Err(conflict(format!("node '{node}' {why}")));
                }
            }
            Some(_) => unit.holds = admin.holdings_of(&node).await,
            None => {}
        }
        if let Some(member) = member.as_ref().filter(|_| is_up(&unit)) {
            // One that hears neither learns of its revocation when its links have closed.
            let notice = Call::new(&Method::POST, RETIRED_PATH);
            let _ = admin.ask_member(member, notice, GATHER_TIMEOUT).await;
            let _ = drain(&admin, member, "").await;
        }
        fleet.retire(&*admin, &unit, &caller.name).await.map_err(conflict)?;
    }
    let is_gone = match member {
        None => true,
        Some(member) if member.is_alive() || !member.links.is_empty() => false,
        Some(_) => {
            let (done, forgotten) = oneshot::channel();
            admin.mailboxes.hub.forget(node.key(), done);
            forgotten.await == Ok(true)
        }
    };
    answer(if is_gone { Step::Retired } else { Step::Leaving }, None)
}

/// Refuses to retire a node that others depend on.
fn check_is_spare(admin: &Admin, node: &NodeId, force: bool) -> Result<(), ApiError> {
    match admin.shared.grants.get(node.key()) {
        _ if node.as_str() == admin.node.node_id => {
            Err(conflict("a node cannot retire itself: use another issuer"))
        }
        _ if force => Ok(()),
        _ if admin.fleet()?.issuers().contains(node) => Err(conflict(format!(
            "'{node}' is an issuer: remove it from settings.issuers and run `verge ctl reissue-settings` first; force overrides this"
        ))),
        Some(grant) => check_regional_stays(admin, node, &grant, None),
        None => Ok(()),
    }
}

async fn drain(admin: &Admin, member: &MemberView, query: &str) -> Result<Value, String> {
    let call = Call::new(&Method::POST, format!("/api/v1/drain{query}"));
    parsed(&admin.ask_member(member, call, 2 * GATHER_TIMEOUT).await?)
}
