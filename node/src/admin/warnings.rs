//! `/api/v1/warnings`: lists, raises and withdraws V2X warnings.

use std::cmp::Reverse;

use axum::extract::{Path, Query, State};
use axum::http::{Method, StatusCode};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::routes;
use verge_model::principal::is_valid_part;
use verge_model::{LatLon, Principal};
use verge_runtime::clock::{rfc3339, wall};
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, PAGE_ENTRIES_MAX, Page, PageQuery};
use verge_service::admin::remote::Call;
use verge_warnings::WarningView;

use super::mesh_wide::{MeshPage, NodeQuery, ScopeQuery};
use super::messages::Sender;
use super::{Admin, Api, Body, Shared};
use crate::admin::views::time_of;

/// A warning in force.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(super) struct Warning {
    /// The same at every node.
    id: String,
    /// With `sequence_number`, its action id.
    station_id: u32,
    sequence_number: u16,
    realm: Option<String>,
    /// The levels of its topic within which the action id is unique.
    namespace: String,
    topic: String,
    cause: Option<u8>,
    sub_cause: Option<u8>,
    /// With `lon` and `radius_m`, its area, which includes its event zone.
    lat: f64,
    lon: f64,
    radius_m: u32,
    reference_time: String,
    valid_until: String,
    /// The node that accepted it.
    node: String,
    /// The client, rule or function that published it.
    client_id: String,
    username: Option<String>,
    /// The digest of the certificate that signed it.
    signer: Option<String>,
    /// Whether only its signer and the operator may change it.
    protected: bool,
}

/// A warning to raise.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewWarning {
    /// With any mountpoint.
    #[schema(example = "road/v2x/denm/operator")]
    topic: String,
    lat: f64,
    lon: f64,
    /// ETSI's cause code.
    cause: u8,
    sub_cause: Option<u8>,
    /// Rounded up to one of ETSI's distances; `v2x.relevance_default_m` if left out.
    #[schema(maximum = 50_000)]
    radius_m: Option<u32>,
    /// 600 if left out.
    #[schema(minimum = 1, maximum = 86_400)]
    validity_secs: Option<u32>,
    /// With `sequence_number`, the action id of a warning to update; random if left out.
    station_id: Option<u32>,
    sequence_number: Option<u16>,
    /// The realm that an authentication link names.
    realm: Option<String>,
    #[serde(default)]
    #[schema(inline)]
    format: Format,
}

/// The JSON of its-client, or UPER.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Format {
    #[default]
    Json,
    Uper,
}

pub(super) fn routes() -> Api {
    Api::new().routes(routes!(list, raise)).routes(routes!(withdraw))
}

/// V2X warnings in force
///
/// A regional node has all of them. `scope=mesh` merges the first 1,000 of each node.
#[utoipa::path(get, path = "/api/v1/warnings", tag = "warnings", params(PageQuery, ScopeQuery, NodeQuery),
    responses((status = OK, body = MeshPage<Warning>)))]
async fn list(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Query(page): Query<PageQuery>,
    Query(scope): Query<ScopeQuery>,
) -> Result<Json<MeshPage<Warning>>, ApiError> {
    let own = |page| {
        Page::of(admin.shared.extensions.v2x.warnings.list(wall()), page)
            .map(|it| Warning::of(it, &admin))
    };
    if !scope.is_mesh() {
        return Ok(Json(own(page).into()));
    }
    caller.may_ask_peers()?;
    let call = Call::new(&Method::GET, format!("/api/v1/warnings?limit={PAGE_ENTRIES_MAX}"));
    let (others, unanswered) = admin.gather::<MeshPage<Warning>>(&call).await;
    let Page { items: mut all, total, .. } = own(PageQuery { page: 1, limit: PAGE_ENTRIES_MAX });
    let most = others.iter().map(|(_, it)| it.total).fold(total, usize::max);
    all.extend(others.into_iter().flat_map(|(_, it)| it.items));
    all.sort_by(|a, b| {
        (&a.id, time_of(&b.reference_time)).cmp(&(&b.id, time_of(&a.reference_time)))
    });
    all.dedup_by(|a, b| a.id == b.id);
    Ok(Json(MeshPage {
        total: most.max(all.len()),
        unanswered: Some(unanswered),
        ..Page::of(all, page).into()
    }))
}

/// Raise or update a warning
///
/// The node publishes an unsigned DENM at QoS 1, whatever the permissions of its topic.
#[utoipa::path(post, path = "/api/v1/warnings", tag = "warnings", request_body = NewWarning,
    responses((status = OK, body = Warning)))]
async fn raise(
    State(admin): Shared,
    sender: Sender,
    Body(new): Body<NewWarning>,
) -> Result<Json<Warning>, ApiError> {
    let (v2x, now) = (&admin.shared.extensions.v2x, wall());
    let position = LatLon::new(new.lat, new.lon).map_err(ApiError::invalid)?;
    let action = (
        new.station_id.unwrap_or_else(rand::random),
        new.sequence_number.unwrap_or_else(rand::random),
    );
    let (realm, validity_secs) = (new.realm.as_deref(), new.validity_secs.unwrap_or(600));
    let checks = [
        ((1..=86_400).contains(&validity_secs), "validity_secs: 1 to 86400"),
        (new.radius_m <= Some(50_000), "radius_m: at most 50000"),
        (realm.is_none_or(|it| !it.is_empty() && is_valid_part(it)), "realm: expected a name"),
    ];
    if let Some((_, cause)) = checks.into_iter().find(|(holds, _)| !holds) {
        return Err(ApiError::invalid(cause));
    }
    let id = v2x.warning_id(&new.topic, &author_in(realm), action);
    let id = id.ok_or_else(|| {
        ApiError::invalid("topic: it raises no warnings; see v2x.topics and warnings.topics")
    })?;
    let warning = verge_v2x::Warning {
        originating_station_id: action.0,
        sequence_number: action.1,
        detection_time: v2x
            .warnings
            .find(id, now)
            .map_or(0, |it| it.time.0.saturating_add(1))
            .max(now.0),
        validity_secs,
        relevance_m: new.radius_m,
        cause: Some(new.cause),
        sub_cause: new.sub_cause,
        termination: None,
    };
    let payload = match new.format {
        Format::Json => verge_v2x::denm_json(&warning, position),
        Format::Uper => verge_v2x::denm_uper(&warning, position),
    };
    sender
        .publish_as_operator(&admin, realm, &new.topic, &payload.map_err(ApiError::invalid)?)
        .await?;
    let lost = "the DENM was published, but is not in force: a later version has ended it, or its topic was rewritten";
    let stored =
        v2x.warnings.find(id, now).ok_or_else(|| ApiError::new(StatusCode::CONFLICT, lost))?;
    Ok(Json(Warning::of(stored, &admin)))
}

/// Withdraw a warning
///
/// The node publishes its negation. Its publisher cannot raise it again for its validity, or ten minutes.
#[utoipa::path(delete, path = "/api/v1/warnings/{id}", tag = "warnings", params(("id" = String, Path)),
    responses((status = OK, description = "What was withdrawn", body = Warning)))]
async fn withdraw(
    State(admin): Shared,
    sender: Sender,
    Path(id): Path<String>,
) -> Result<Json<Warning>, ApiError> {
    let warnings = &admin.shared.extensions.v2x.warnings;
    let unknown =
        "no such warning is in force at this node; ask a regional node, or one in its area";
    let view = u64::from_str_radix(&id, 16).ok().and_then(|id| warnings.find(id, wall()));
    let view = view.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, unknown))?;
    let payload = verge_v2x::negation(&view.payload)
        .map_err(|cause| ApiError::new(StatusCode::CONFLICT, cause.to_string()))?;
    sender
        .publish_as_operator(
            &admin,
            Principal::of_author(&view.publisher).1.realm,
            &view.topic,
            &payload,
        )
        .await?;
    if warnings.find(view.id, wall()).is_some() {
        let why = "the warning is still in force; withdraw it at a node with the V2X settings that accepted it";
        return Err(ApiError::new(StatusCode::CONFLICT, why));
    }
    Ok(Json(Warning::of(view, &admin)))
}

fn author_in(realm: Option<&str>) -> String {
    format!("\0{}", Principal::text("", realm, None))
}

/// Some warnings for the map: those that this node has accepted, then the latest of others.
pub(super) fn sample(admin: &Admin, count: usize) -> Vec<Warning> {
    let mut all = admin.shared.extensions.v2x.warnings.list(wall());
    all.sort_by_key(|it| (it.node != admin.shared.node, Reverse(it.time)));
    all.into_iter().take(count).map(|it| Warning::of(it, admin)).collect()
}

impl Warning {
    fn of(view: WarningView, admin: &Admin) -> Self {
        let event =
            verge_v2x::decode(&view.payload, view.time.0).ok().and_then(|it| it.summary.warning);
        let ((client_id, principal), centre) =
            (Principal::of_author(&view.publisher), view.area.centre().degrees());
        Self {
            id: format!("{:016x}", view.id),
            station_id: view.action.0,
            sequence_number: view.action.1,
            realm: principal.realm.map(str::to_owned),
            namespace: view.namespace.into(),
            topic: view.topic.to_string(),
            cause: event.and_then(|it| it.cause),
            sub_cause: event.and_then(|it| it.sub_cause),
            lat: centre.lat,
            lon: centre.lon,
            radius_m: view.area.metres(),
            reference_time: rfc3339(view.time),
            valid_until: rfc3339(view.valid_until),
            node: admin.mesh.load().name_of(view.node),
            client_id: verge_broker_types::report::logged(client_id).to_owned(),
            username: principal.name.filter(|it| is_valid_part(it)).map(str::to_owned),
            signer: view.signer.map(hex::encode),
            protected: view.is_protected,
        }
    }
}
