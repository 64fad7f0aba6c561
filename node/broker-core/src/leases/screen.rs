//! Answers the mesh core's questions about leaves.

use std::sync::Arc;

use bytes::Bytes;
use verge_mesh_proto::RegistryEntry;
use verge_mesh_proto::grants::confinement::{LogRow, Passage, Screen, Tenure};
use verge_model::{ClientKey, NodeKey};

use super::frame::{Ask, Change, LeaseFrame};
use super::holdings::mountpoint_of_session;
use super::judge::{Claim, Elsewhere, must_stay};
use crate::leaves::LeafFrame;
use crate::shared::NodeShared;

pub(crate) struct Screening(pub(crate) Arc<NodeShared>);

impl Screening {
    /// The bodies of the frames that hold these changes.
    pub(crate) fn frames_of(changes: Vec<Change>) -> Vec<Vec<u8>> {
        /// A frame ends with the change that reaches this size.
        const FRAME_BYTES: usize = 32 * 1024;
        let (mut frames, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
        for change in changes {
            let (Change::Left(client) | Change::Release(client) | Change::Ask(Ask { client, .. })) =
                &change;
            bytes += 2 * client.principal.len() + client.client_id.len() + 8;
            part.push(change);
            if bytes >= FRAME_BYTES {
                frames.push(LeaseFrame::Changes(std::mem::take(&mut part)));
                bytes = 0;
            }
        }
        frames.extend((!part.is_empty()).then_some(LeaseFrame::Changes(part)));
        frames.into_iter().map(encode).collect()
    }
}

fn encode(frame: LeaseFrame) -> Vec<u8> {
    LeafFrame::Lease(frame).encode()
}

impl Screen for Screening {
    fn opening_frames(&self) -> Vec<Vec<u8>> {
        let Some(all) = self.0.leases.holdings.all() else { return Vec::new() };
        let asks = Self::frames_of(all.into_iter().map(Change::Ask).collect());
        [vec![encode(LeaseFrame::Presenting)], asks, vec![encode(LeaseFrame::Presented)]].concat()
    }

    fn passage(&self, leaf: NodeKey, row: Option<LogRow>, record: &Bytes) -> Passage {
        self.0.leases.table().passage(leaf, row, record, &self.0)
    }

    fn tenure(&self, leaf: NodeKey, client: &ClientKey) -> Tenure {
        self.0.leases.table().tenure(leaf, client)
    }

    fn guarded_owner(
        &self,
        node: NodeKey,
        client: &ClientKey,
        entry: Option<RegistryEntry>,
    ) -> Option<verge_model::Claim> {
        let shared = &*self.0;
        let entry = entry.or_else(|| shared.stored_entry(client))?;
        let session = Elsewhere::of(&entry, node)?;
        let mountpoint = &mountpoint_of_session(client, &session.filters);
        let claim = Claim { leaf: node, client, mountpoint, has_own_rights: false, at: None };
        let rights = shared.leases.table().rights.current(shared);
        must_stay(&claim, &session, &rights, shared).then(|| entry.owner_claim())
    }

    fn withholds_user(&self, leaf: NodeKey, name: &str) -> bool {
        self.0.leases.table().withholds_user(leaf, name, &self.0)
    }
}
