//! What is stored about personal settings, as empty rows of the family `meta`.
//!
//! | key after `setting-copy/` | says that |
//! |---|---|
//! | `a` and a key | the leaf knows that the key has no setting |
//! | `k` and a kind's number | the leaf has all of that kind |
//! | `w` | the server has had all settings |

use std::collections::BTreeSet;

use verge_model::personal::Kind;
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::meta::SETTING_COPIES;
use verge_storage::{Batch, Family, Op, Store, StoreError};

/// Rows that are read at once.
const ROWS_A_SCAN: usize = 4_096;

#[derive(Debug, Clone, Copy)]
pub(super) enum Fact<'a> {
    Absent(&'a str),
    Complete(Kind),
    Whole,
}

impl Fact<'_> {
    pub(super) fn store(self, holds: bool, batch: &mut Batch) {
        let rest = match self {
            Self::Absent(key) => [b"a", key.as_bytes()].concat(),
            Self::Complete(kind) => vec![b'k', kind as u8],
            Self::Whole => vec![b'w'],
        };
        let (family, key) =
            (Family::Meta, KeyBuf::from_slice(&[SETTING_COPIES.prefix, &rest].concat()));
        batch.push(match holds {
            true => Op::Put { family, key, value: <_>::default() },
            false => Op::Delete { family, key },
        });
    }
}

/// What a node knew of personal settings when it stopped.
#[derive(Debug, Default)]
pub struct StoredCopies {
    pub(super) absent: Vec<String>,
    pub(super) complete: BTreeSet<Kind>,
    pub(super) was_whole: bool,
}

impl StoredCopies {
    /// The rows of a unit that becomes a leaf. `is_whole`: it has had all settings until now.
    pub(in crate::settings) fn begin(is_whole: bool, batch: &mut Batch) -> Self {
        Self::delete(batch);
        let complete = BTreeSet::from_iter(Kind::ALL.into_iter().filter(|_| is_whole));
        complete.iter().for_each(|kind| Fact::Complete(*kind).store(true, batch));
        Self { complete, ..Self::default() }
    }

    pub(in crate::settings) fn delete(batch: &mut Batch) {
        let prefix = KeyBuf::from_slice(SETTING_COPIES.prefix);
        batch.push(Op::DeletePrefix { family: Family::Meta, prefix });
    }

    /// Reads the rows. Where one is missing, the node only knows less.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn load(store: &dyn Store) -> Result<Self, StoreError> {
        let (mut this, mut range) =
            (Self::default(), Some(KeyRange::prefix(SETTING_COPIES.prefix)));
        while let Some(next) = range {
            let page = store.scan(Family::Meta, &next, ROWS_A_SCAN)?;
            for (key, _) in &page.rows {
                match &key[SETTING_COPIES.prefix.len()..] {
                    [b'a', key @ ..] => this.absent.extend(str::from_utf8(key).map(Into::into)),
                    [b'k', kind] => this.complete.extend(Kind::ALL.get(usize::from(*kind))),
                    [b'w'] => this.was_whole = true,
                    _ => {}
                }
            }
            range = page.rest;
        }
        Ok(this)
    }
}
