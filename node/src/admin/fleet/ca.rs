//! `/api/v1/ca`: how far a change of the mesh's CA has come.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use serde::Serialize;
use utoipa::ToSchema;
use verge_service::admin::page::ApiError;
use verge_service::fleet::units::UnitState;

use super::conflict;
use super::enrolment::issuer;
use crate::admin::Shared;
use crate::admin::settings::{Changed, Outcome, changed};

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct CaChange {
    /// The id of the authority with which the answering issuer signs.
    signing: String,
    /// Nodes whose certificates it has signed.
    done: usize,
    /// The others.
    left: Vec<NodeCa>,
}

#[derive(Debug, Serialize, ToSchema)]
struct NodeCa {
    node_id: String,
    state: UnitState,
    /// `null` for a node of an earlier release that has not renewed at a later issuer.
    ca: Option<String>,
}

/// The nodes whose certificates are of another authority than this issuer's
#[utoipa::path(get, path = "/api/v1/ca", tag = "fleet", responses((status = OK, body = CaChange)))]
pub(super) async fn show_ca(State(admin): Shared) -> Result<Json<CaChange>, ApiError> {
    let fleet = admin.fleet()?;
    let signing = issuer(fleet)?.ca_id().map_err(conflict)?;
    let nodes = admin.fleet_nodes().await?.into_iter();
    let mut stated = BTreeMap::from_iter(nodes.filter_map(|it| Some((it.node_id, it.status?.ca?))));
    let mut units = fleet.units(&*admin);
    units.retain(|it| {
        !matches!(
            it.state,
            UnitState::Invited | UnitState::Pending | UnitState::Revoked | UnitState::Retired
        )
    });
    let all = units.into_iter().map(|unit| NodeCa {
        ca: stated.remove(unit.node_id.as_str()).or(unit.ca),
        node_id: unit.node_id.to_string(),
        state: unit.state,
    });
    let (done, left): (Vec<_>, _) = all.partition(|it| it.ca.as_ref() == Some(&signing));
    Ok(Json(CaChange { signing, done: done.len(), left }))
}

/// Make those nodes renew now, or as soon as they are back
#[utoipa::path(post, path = "/api/v1/ca/renew", tag = "fleet", responses((status = OK, body = Outcome)))]
pub(super) async fn renew_certificates(State(admin): Shared) -> Changed {
    let signing = issuer(admin.fleet()?)?.ca_id().map_err(conflict)?;
    admin.fleet()?.phase_out_other_authorities(&*admin).await.map_err(conflict)?;
    changed(
        signing.clone(),
        Outcome { set: Some(format!("renewal under {signing}")), ..<_>::default() },
    )
}
