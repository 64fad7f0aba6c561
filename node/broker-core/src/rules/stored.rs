//! What rules store beside their rows: open windows, and the inputs for which they have failed.

use verge_rules::{Destination, Entry, is_next_change};
use verge_storage::key::KeyBuf;
use verge_storage::record::OutboxRecord;
use verge_storage::{Batch, Family, Op, meta};

/// Adds to a batch the dead letter of a rule, with its reason.
pub type KeepLetter = Box<dyn Fn(&Destination, String, &OutboxRecord, &mut Batch) + Send + Sync>;

/// Adds changes of a rule's windows to a batch. Their keys follow its id and a slash.
pub fn store_windows(rule: &str, entries: Vec<Entry>, batch: &mut Batch) {
    let full = |key: &[u8]| {
        KeyBuf::from_slice(&[meta::WINDOWS.prefix, rule.as_bytes(), b"/", key].concat())
    };
    for entry in entries {
        let op = match entry {
            Entry::Put(key, change) => {
                // Changes that follow each other share a row, which costs the store much less.
                let key = full(&key);
                let precedes = |op: &Op| matches!(op, Op::Put { family: Family::Meta, key: last, .. } if is_next_change(last, &key));
                let mut changes = change;
                if let Some(Op::Put { value, .. }) = batch.pop_if(precedes) {
                    let mut earlier = Vec::from(value);
                    earlier.append(&mut changes);
                    changes = earlier;
                }
                Op::Put { family: Family::Meta, key, value: changes.into() }
            }
            Entry::DeletePrefix(prefix) => {
                Op::DeletePrefix { family: Family::Meta, prefix: full(&prefix) }
            }
        };
        batch.push(op);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_that_follow_each_other_share_a_row() {
        let mut batch = Batch::new();
        for (rule, sequence) in [("a", 1_u64), ("a", 2), ("a", 4), ("b", 5)] {
            let put = Entry::Put(sequence.to_be_bytes().into(), vec![sequence as u8]);
            store_windows(rule, vec![put], &mut batch);
        }
        let row = |op: &Op| {
            let Op::Put { key, value, .. } = op else { panic!("{op:?}") };
            (key[key.len() - 1], value.to_vec())
        };
        let rows = Vec::from_iter(batch.ops().iter().map(row));
        assert_eq!(rows, [(2, vec![1, 2]), (4, vec![4]), (5, vec![5])]);
    }
}
