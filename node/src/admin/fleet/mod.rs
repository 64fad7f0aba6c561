//! The routes that manage the nodes of a mesh, and this node as the [`Host`] of the fleet's tasks.

mod config;
mod enrolment;
mod link_backlogs;
mod status;

use std::pin::Pin;
use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use tokio::sync::oneshot;
use utoipa_axum::routes;
use verge_broker_core::topic_policy::UPLINK_STREAM;
use verge_config::Config;
use verge_config::internal::Configuration;
use verge_mesh_proto::settings::Setting;
use verge_model::NodeId;
use verge_service::access::settings::Change;
use verge_service::admin::page::ApiError;
use verge_service::admin::remote::{BODY_BYTES_MAX, Remote};
use verge_service::fleet::{Backlog, Cause, Fleet, Host};
use verge_storage::LogKey;

pub(super) use self::link_backlogs::Trends;
pub(super) use self::status::LastAnswers;
use super::drain::Wanted;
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

    fn fleet(&self) -> Result<&Arc<Fleet>, ApiError> {
        self.listeners
            .fleet()
            .ok_or_else(|| conflict("this node was assembled without fleet management"))
    }
}

fn conflict(why: impl ToString) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, why.to_string())
}

impl Host for Admin {
    fn config(&self) -> Config {
        self.listeners.config().config
    }

    fn reload(&self, wanted: Config) -> Result<(), Cause> {
        self.reconfigure(wanted.into())
    }

    fn reconfigure(&self, wanted: Configuration) -> Result<(), Cause> {
        Ok(self.listeners.apply(Ok(wanted)).map(drop)?)
    }

    fn reload_certificates(&self, section: &str) -> Result<(), Cause> {
        self.listeners.reload_certificates(section)
    }

    fn problems(&self, config: &Config) -> Vec<String> {
        crate::preflight::problems(config)
    }

    fn linked(&self) -> Vec<NodeId> {
        self.mesh
            .load()
            .members
            .iter()
            .filter(|it| it.linked)
            .filter_map(|it| it.node_id.parse().ok())
            .collect()
    }

    fn unlinked(&self) -> Vec<NodeId> {
        let mesh = self.mesh.load();
        let members = mesh.members.iter().filter(|it| !it.is_self && !it.linked && it.is_alive());
        members.filter_map(|it| it.node_id.parse().ok()).collect()
    }

    fn has_leaves(&self) -> Pin<Box<dyn Future<Output = bool> + '_>> {
        let topology = self.mailboxes.hub.inspect(|hub| hub.core().topology());
        Box::pin(async { topology.await.ok().flatten().is_some_and(|it| it.leaves > 0) })
    }

    fn region_of(&self, node: &NodeId) -> Option<String> {
        self.mesh.load().members.iter().find(|it| it.node_id == node.as_str())?.region.clone()
    }

    fn drain(&self) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        self.wanted.send_modify(|wanted| {
            *wanted = if *wanted == Wanted::Serving { Wanted::Empty } else { *wanted };
        });
        Box::pin(super::custody::emptied(&self.mailboxes))
    }

    fn remote(&self) -> &Remote {
        &self.remote
    }

    fn merge(&self, settings: Vec<Setting>) {
        self.mailboxes.hub.issue(settings, oneshot::channel().0);
    }

    fn publish(&self, changes: Vec<Change>) -> Pin<Box<dyn Future<Output = bool> + '_>> {
        Box::pin(async { self.issue(changes).await.is_ok() })
    }

    fn backlog(&self) -> Pin<Box<dyn Future<Output = Option<Backlog>> + '_>> {
        Box::pin(async {
            // Every shard must be alive to have followed the grant.
            self.counts().await.ok()?;
            let mut logs = self
                .store
                .logs()
                .ok()
                .filter(|_| self.shared.extensions.delayed.waiting().0 == 0)?;
            logs.retain(|it| {
                matches!(it, LogKey::Forward { .. } | LogKey::Outbox { stream: UPLINK_STREAM })
            });
            logs.into_iter().map(|log| Some((log, self.store.log_bounds(log).ok()?))).collect()
        })
    }

    fn is_drained(&self) -> bool {
        *self.wanted.borrow() != Wanted::Serving
    }
}
