//! The routes that manage the nodes of a mesh.

mod ca;
mod config;
mod confinement;
mod enrolment;
mod host;
mod link_backlogs;
pub(crate) mod permits;
mod risks;
mod secrets;
mod status;
mod units;

use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use utoipa_axum::routes;
use verge_service::admin::page::ApiError;
use verge_service::admin::remote::BODY_BYTES_MAX;
use verge_service::fleet::Fleet;

pub(super) use self::link_backlogs::Trends;
pub(super) use self::status::LastAnswers;
use super::{Admin, Api};

pub(super) fn routes() -> Api {
    Api::new()
        .routes(routes!(config::show_config, config::change_config))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .routes(routes!(config::config_history))
        .routes(routes!(enrolment::join_tokens, enrolment::make_join_token))
        .routes(routes!(enrolment::delete_join_token))
        .routes(routes!(enrolment::grants))
        .routes(routes!(enrolment::set_grant, enrolment::delete_grant))
        .routes(routes!(confinement::show_confinement, confinement::set_confinement))
        .routes(routes!(units::units))
        .routes(routes!(units::approve_unit))
        .routes(routes!(units::retire_unit))
        .routes(routes!(ca::show_ca))
        .routes(routes!(ca::renew_certificates))
        .routes(routes!(super::alarms::alarm_history))
        .routes(routes!(status::status))
        .routes(routes!(status::fleet))
        .routes(routes!(status::alarms))
        .routes(routes!(status::recent_logs))
        .routes(routes!(status::audit))
        .routes(routes!(status::prometheus_targets))
}

impl Admin {
    fn has_regional(&self, region: &str) -> bool {
        let wanted = (Some(verge_model::Role::Regional.as_str()), Some(region));
        self.mesh
            .load()
            .members
            .iter()
            .any(|it| (it.role.as_deref(), it.region.as_deref()) == wanted)
    }

    pub(super) fn fleet(&self) -> Result<&Arc<Fleet>, ApiError> {
        self.listeners
            .fleet()
            .ok_or_else(|| conflict("this node was assembled without fleet management"))
    }
}

fn conflict(why: impl ToString) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, why.to_string())
}
