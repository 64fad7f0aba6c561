//! The routes that change who may do what.

mod acl;
pub(super) mod amend;
mod bans;
mod explain;
mod import;
mod nodes;
mod users;

use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use utoipa_axum::router::UtoipaMethodRouterExt as _;
use utoipa_axum::routes;
use verge_mesh_proto::settings::VALUE_BYTES_MAX;
use verge_service::admin::page::ApiError;

pub(super) use self::explain::without_delay;
use super::{Admin, Api};

/// Largest file of users.
const IMPORT_BYTES_MAX: usize = 64 << 20;

/// Refuses a list that would leave out what a leaf has not fetched.
fn require_all(admin: &Admin) -> Result<(), ApiError> {
    let why = "this unit has only the users and rules of its own clients: ask a regional node";
    match admin.access.directory().holds_only_copies() {
        true => Err(ApiError::new(StatusCode::CONFLICT, why)),
        false => Ok(()),
    }
}

pub(super) fn routes() -> Api {
    let limit = DefaultBodyLimit::max;
    Api::new()
        .routes(routes!(users::list, users::add))
        .routes(routes!(users::set, users::remove))
        .routes(routes!(import::import).layer(limit(IMPORT_BYTES_MAX)))
        .routes(routes!(acl::list))
        .routes(routes!(acl::set, acl::add, acl::remove).layer(limit(VALUE_BYTES_MAX)))
        .routes(routes!(bans::list, bans::add))
        .routes(routes!(bans::remove))
        .routes(routes!(nodes::list))
        .routes(routes!(nodes::revoke, nodes::admit))
        .routes(routes!(nodes::reissue))
        .routes(routes!(explain::test))
}
