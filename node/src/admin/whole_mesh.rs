//! The members that a request for the whole mesh concerns. A leaf knows few, and asks a regional node for the rest.

use std::sync::Arc;

use axum::http::Method;
use serde::Deserialize;
use verge_mesh_proto::MemberState;
use verge_model::{LatLon, Role};
use verge_service::admin::remote::Call;

use super::Admin;
use super::ledger::mesh::Unanswered;
use super::mesh_wide::{GATHER_TIMEOUT, MeshPage, parsed};
use crate::mesh::view::{MemberView, MeshView};

/// Most members that a leaf asks: each costs its backhaul about 3 kB at first, and its answer.
const ASKED_BY_A_LEAF_MAX: usize = 256;

pub(super) struct WholeMesh {
    known: Arc<MeshView>,
    strangers: Vec<MemberView>,
    /// Stands for the members that a leaf leaves out.
    pub(super) left_out: Option<Unanswered>,
}

/// What a regional node says of a member.
#[derive(Deserialize)]
struct Listed {
    node_id: String,
    role: Option<String>,
    region: Option<String>,
    position: Option<LatLon>,
    state: String,
    listeners: Vec<String>,
    draining: bool,
}

impl WholeMesh {
    /// All of them, by name.
    pub(super) fn members(&self) -> Vec<&MemberView> {
        let mut all = Vec::from_iter(self.known.members.iter().chain(&self.strangers));
        all.sort_by_key(|member| &member.node_id);
        all
    }

    fn with(mut self, listed: MeshPage<Listed>) -> Self {
        if listed.total > listed.items.len() {
            return self.without_strangers(format!(
                "a leaf asks only its own peers in a mesh of {} nodes: use a regional node",
                listed.total
            ));
        }
        let is_new =
            |it: &Listed| self.known.members.iter().all(|known| known.node_id != it.node_id);
        self.strangers = listed.items.into_iter().filter(is_new).map(Into::into).collect();
        Self { left_out: None, ..self }
    }

    fn without_strangers(self, reason: String) -> Self {
        Self { left_out: Some(Unanswered { node_id: "other units".to_owned(), reason }), ..self }
    }
}

impl From<Listed> for MemberView {
    fn from(
        Listed { node_id, role, region, position, state, listeners, draining }: Listed,
    ) -> Self {
        let state =
            MemberState::ALL.into_iter().find(|it| it.as_str() == state).unwrap_or_default();
        let state = state.as_str();
        Self { node_id, role, region, position, state, listeners, draining, ..Self::default() }
    }
}

impl Admin {
    /// A leaf without a link to a regional node has only its own members, among which that node is unanswered.
    pub(super) async fn whole_mesh(&self) -> WholeMesh {
        let known = self.mesh.load_full();
        let mut whole =
            WholeMesh { known: Arc::clone(&known), strangers: Vec::new(), left_out: None };
        let is_server = |it: &&MemberView| {
            self.shared.is_leaf()
                && it.linked
                && it.role.as_deref() == Some(Role::Regional.as_str())
        };
        let call = Call::new(&Method::GET, format!("/api/v1/members?limit={ASKED_BY_A_LEAF_MAX}"));
        for server in known.members.iter().filter(is_server) {
            let reply = self.ask_member(server, call.clone(), GATHER_TIMEOUT).await;
            match reply.and_then(|reply| parsed(&reply)) {
                Ok(listed) => return whole.with(listed),
                Err(why) => {
                    let reason = format!("{} did not list them: {why}", server.node_id);
                    whole = whole.without_strangers(reason);
                }
            }
        }
        whole
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn whole(total: usize) -> WholeMesh {
        let own = MemberView { node_id: "b".into(), is_self: true, ..MemberView::default() };
        let known = Arc::new(MeshView { members: vec![own], ..MeshView::default() });
        let items = ["a", "b"].map(
            |name| json!({"node_id": name, "state": "alive", "listeners": [], "draining": false}),
        );
        let page = json!({"items": items, "page": 1, "limit": 2, "total": total});
        WholeMesh { known, strangers: Vec::new(), left_out: None }
            .with(serde_json::from_value(page).unwrap())
    }

    #[test]
    fn a_leaf_asks_all_of_a_small_mesh_and_says_what_it_leaves_out_of_a_large_one() {
        let (small, large) = (whole(2), whole(2_000));
        let members = Vec::from_iter(small.members().iter().map(|it| (&*it.node_id, it.is_self)));
        assert_eq!((members, &small.left_out), (vec![("a", false), ("b", true)], &None));
        assert!(large.members().len() == 1 && large.left_out.is_some());
    }
}
