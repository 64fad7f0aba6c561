//! This node as the [`Host`] of the fleet's tasks.

use std::collections::BTreeMap;
use std::pin::Pin;

use bytes::Bytes;
use tokio::sync::oneshot;
use verge_broker_core::catch_up::Freshness;
use verge_broker_core::custody::Part;
use verge_broker_core::hub::Hub;
use verge_broker_core::hub::reports::Loss;
use verge_broker_core::topic_policy::UPLINK_STREAM;
use verge_config::Config;
use verge_mesh::revocation::Lists;
use verge_mesh_proto::grants::Grant;
use verge_mesh_proto::settings::Setting;
use verge_model::NodeId;
use verge_service::access::settings::Change;
use verge_service::admin::page::ApiError;
use verge_service::admin::remote::Remote;
use verge_service::fleet::units::Member;
use verge_service::fleet::{Backlog, Cause, Host, Task};
use verge_storage::LogKey;

use crate::admin::Admin;
use crate::admin::drain::Wanted;
use crate::mesh::view::MemberView;

impl Host for Admin {
    fn config(&self) -> Config {
        self.listeners.config()
    }

    fn reconfigure(&self, wanted: Config) -> Result<(), Cause> {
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

    fn lacks_settings(&self) -> bool {
        self.shared.catch_up().settings == Freshness::Behind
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
        Box::pin(crate::admin::custody::emptied(&self.mailboxes))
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
            let held = self.mailboxes.hub.inspect(Hub::holdings).await.ok()?.ok()?;
            // These messages are in no log yet.
            let is_logged = [Part::Delayed, Part::Unrouted, Part::WorkQueues]
                .into_iter()
                .all(|part| held[part] == 0);
            let mut logs = self.store.logs().ok().filter(|_| is_logged)?;
            logs.retain(|it| {
                matches!(it, LogKey::Forward { .. } | LogKey::Outbox { stream: UPLINK_STREAM })
            });
            logs.into_iter().map(|log| Some((log, self.store.log_bounds(log).ok()?))).collect()
        })
    }

    fn members(&self) -> BTreeMap<NodeId, Member> {
        let mesh = self.mesh.load();
        mesh.members.iter().filter_map(|it| Some((it.node_id.parse().ok()?, member(it)))).collect()
    }

    fn member(&self, node: &NodeId) -> Option<Member> {
        self.mesh.load().members.iter().find(|it| it.node_id == node.as_str()).map(member)
    }

    fn holdings_of(&self, node: &NodeId) -> Task<'_, BTreeMap<String, u64>> {
        let key = node.key();
        let loss = self.mailboxes.hub.inspect(move |hub| hub.loss_with(key));
        Box::pin(async {
            let Ok(Ok(Loss { held, waiting })) = loss.await else { return BTreeMap::new() };
            let parts =
                held.iter().flat_map(|it| it.parts()).map(|(part, count)| (part.name(), count));
            let parts = parts.chain([("waiting_for_it", waiting)]).filter(|(_, count)| *count > 0);
            parts.map(|(name, count)| (name.to_owned(), count)).collect()
        })
    }

    fn changed_grant(&self, node: &NodeId, changes: &serde_json::Value) -> Result<Grant, Cause> {
        let fields = serde_json::from_value(changes.clone())?;
        super::enrolment::changed_grant(self, node, fields).map_err(cause)
    }

    fn issue_settings(&self, changes: Vec<Change>) -> Task<'_, Result<(), Cause>> {
        Box::pin(async { self.issue(changes).await.map_err(cause) })
    }

    fn store(&self, settings: Vec<Setting>) -> Task<'_, ()> {
        // Its unit brings them again.
        Box::pin(async { drop(self.publish_signed(Ok(settings)).await) })
    }

    fn keep_client_lists(&self, lists: &Lists) {
        if self.listeners.client_revocation().is_some_and(|(check, _)| check.keep(lists)) {
            self.access.publish();
        }
    }

    fn set_revoked(&self, is_revoked: bool) {
        let (from, to) = match is_revoked {
            true => (Wanted::Serving, Wanted::Empty),
            false => (Wanted::Empty, Wanted::Serving),
        };
        if self.wanted.send_if_modified(|wanted| (*wanted == from).then(|| *wanted = to).is_some())
        {
            match is_revoked {
                true => tracing::error!("this node is revoked, and takes no clients"),
                false => tracing::info!("this node is admitted again, and takes clients"),
            }
        }
    }

    fn file_chunk(&self, file: &str, number: u32, last: u32) -> Task<'_, Option<Bytes>> {
        let file = file.parse().ok();
        Box::pin(async move { self.listeners.files()?.chunk((file?, number), last).await })
    }

    fn is_drained(&self) -> bool {
        *self.wanted.borrow() != Wanted::Serving
    }
}

fn member(view: &MemberView) -> Member {
    match view.is_alive() {
        true => Member::alive(view.mesh_addr, view.draining),
        false => Member::away(view.mesh_addr),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn cause(error: ApiError) -> Cause {
    error.text().into()
}
