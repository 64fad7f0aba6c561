//! What rules store beside their rows: open windows, and the inputs for which they have failed.

use verge_rules::{Destination, Entry};
use verge_storage::internal::meta;
use verge_storage::key::KeyBuf;
use verge_storage::record::OutboxRecord;
use verge_storage::{Batch, Family, Op};

/// Adds to a batch the dead letter of a rule, with its reason.
pub type KeepLetter = Box<dyn Fn(&Destination, String, &OutboxRecord, &mut Batch) + Send + Sync>;

/// Adds changes of a rule's windows to a batch. Their keys follow its id and a slash.
pub fn store_windows(rule: &str, entries: Vec<Entry>, batch: &mut Batch) {
    let full = |key: &[u8]| {
        KeyBuf::from_slice(&[meta::WINDOWS.prefix, rule.as_bytes(), b"/", key].concat())
    };
    for entry in entries {
        batch.push(match entry {
            Entry::Put(key, value) => {
                Op::Put { family: Family::Meta, key: full(&key), value: value.into() }
            }
            Entry::DeletePrefix(prefix) => {
                Op::DeletePrefix { family: Family::Meta, prefix: full(&prefix) }
            }
        });
    }
}
