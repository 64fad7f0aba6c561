//! `/api/v1/sites`: the intersections and road signs that a node keeps.

use axum::Json;
use axum::extract::{Query, State};
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::routes;
use verge_broker_types::report::logged;
use verge_model::Principal;
use verge_model::principal::is_valid_part;
use verge_runtime::clock::{rfc3339, wall};
use verge_service::admin::page::{Page, PageQuery};
use verge_warnings::SiteView;

use super::mesh_wide::NodeQuery;
use super::{Admin, Api, Shared};

/// A MAPEM, SPATEM or IVIM in force.
#[derive(Debug, Clone, Serialize, ToSchema)]
struct Site {
    /// The same at every node.
    id: String,
    /// `mapem`, `spatem` or `ivim`.
    #[serde(rename = "type")]
    kind: &'static str,
    realm: Option<String>,
    /// The levels of its topic within which its ids are unique.
    namespace: String,
    topic: String,
    /// With `lon` and `radius_m`, its place.
    lat: f64,
    lon: f64,
    radius_m: u32,
    valid_until: String,
    /// The node that accepted it.
    node: String,
    /// The client, radio, rule or function that published it.
    client_id: String,
    username: Option<String>,
    /// What it counts against `warnings.stored_max`.
    units: usize,
    /// Whether only signers and `warnings.roles` may change it.
    protected: bool,
}

pub(super) fn routes() -> Api {
    Api::new().routes(routes!(sites))
}

/// Intersections and road signs in force
///
/// A regional node has all MAPEMs and IVIMs.
#[utoipa::path(get, path = "/api/v1/sites", tag = "warnings", params(PageQuery, NodeQuery),
    responses((status = OK, body = Page<Site>)))]
async fn sites(State(admin): Shared, Query(page): Query<PageQuery>) -> Json<Page<Site>> {
    let all = admin.shared.extensions.v2x.warnings.sites(wall());
    Json(Page::of(all, page).map(|it| Site::of(it, &admin)))
}

impl Site {
    fn of(view: SiteView, admin: &Admin) -> Self {
        let (client_id, principal) = Principal::of_author(&view.publisher);
        let centre = view.area.centre().degrees();
        Self {
            id: format!("{:016x}", view.id),
            kind: view.kind,
            realm: principal.realm.map(str::to_owned),
            namespace: view.namespace.into(),
            topic: view.topic.to_string(),
            lat: centre.lat,
            lon: centre.lon,
            radius_m: view.area.metres(),
            valid_until: rfc3339(view.valid_until),
            node: admin.mesh.load().name_of(view.node),
            client_id: logged(client_id).to_owned(),
            username: principal.name.filter(|it| is_valid_part(it)).map(str::to_owned),
            units: view.units,
            protected: view.is_protected,
        }
    }
}
