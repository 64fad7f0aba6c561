//! Spares a session the second copy of a message that it has had at another node.

use verge_mesh_proto::RegistryEntry;
use verge_storage::{Batch, StoreRows as _};

use super::{Onward, Served};
use crate::debts;
use crate::planner::Plan;
use crate::shared::NodeShared;

/// Takes the sessions that had a message at its leaf, or as a loan, out of its plan.
pub(crate) fn drop_served(
    shared: &NodeShared,
    onward: &Onward,
    plan: &mut Plan,
    batch: &mut Batch,
) {
    if onward.served.is_empty() {
        return;
    }
    plan.deliveries.retain(|(_, delivery)| {
        let as_loan = Served::at(shared.node, delivery.session);
        let entry = || {
            let header = shared.store().session(delivery.session.0).ok()??;
            RegistryEntry::decode(&header.subscription_clock).ok()
        };
        let has_had = delivery.share.is_none()
            && (shared.leaves.names.has_had(
                delivery.session,
                &onward.served,
                delivery.message.id.node,
                entry,
            ) || onward.served.binary_search(&as_loan).is_ok());
        if has_had {
            debts::delete_delivery(delivery, batch);
        }
        !has_had
    });
}
