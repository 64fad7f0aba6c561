//! Decides whether a turn's batch may wait for others.
//!
//! It counts the rows and effects of publications that may wait. Anything else in the turn, except
//! the deletes of completed deliveries, makes the batch urgent.

use verge_model::Class;
use verge_storage::{Family, LogKey, Op};

/// The rows and effects of this turn that may wait.
#[derive(Debug, Default)]
pub(in crate::shard) struct Patience {
    rows: usize,
    effects: usize,
    /// A connected subscriber waits for a commit, of this shard or of another.
    pub(in crate::shard) is_urgent: bool,
}

impl Patience {
    pub(super) fn allow(&mut self, rows: &[Op], effects: usize) {
        let may_wait = |op: &&Op| match op {
            Op::Put { family, .. } => matches!(family, Family::Queue | Family::Message),
            Op::Append { log: LogKey::Forward { class, .. }, .. } => Class::may_wait(*class),
            Op::Append { log: LogKey::Outbox { .. }, .. } => true,
            Op::Delete { .. } | Op::DeletePrefix { .. } | Op::Release { .. } | Op::Trim { .. } => {
                false
            }
        };
        self.rows += rows.iter().filter(may_wait).count();
        self.effects += effects;
    }

    /// Whether a batch with these rows and so many effects may wait.
    pub(super) fn covers(&self, rows: &[Op], effects: usize) -> bool {
        !self.is_urgent
            && effects == self.effects
            && rows.iter().filter(|op| !op.settles()).count() == self.rows
    }
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;
    use verge_storage::Batch;

    use super::*;

    #[test]
    fn one_row_or_effect_that_may_not_wait_makes_a_batch_urgent() {
        let (mut patience, mut batch) = (Patience::default(), Batch::new());
        batch.append_forward(NodeKey(1), Class::Bulk, "message".into());
        assert!(!patience.covers(batch.ops(), 0));
        patience.allow(batch.ops(), 1);
        assert_eq!([1, 2].map(|effects| patience.covers(batch.ops(), effects)), [true, false]);
        batch.append_forward(NodeKey(1), Class::Safety, "from a rule".into());
        patience.allow(&batch.ops()[1..], 0);
        assert!(!patience.covers(batch.ops(), 1));
    }
}
