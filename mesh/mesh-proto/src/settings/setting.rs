//! One signed setting, and its row in the store.
//!
//! The row is in the `meta` family. Its key is `setting/` and the setting's key; its value is the
//! byte 1 and the setting in postcard.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::NodeId;
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::{Batch, Family, Op, Store, StoreError, meta};

/// Longest key.
pub const KEY_BYTES_MAX: usize = 1_024;

/// Largest value.
pub const VALUE_BYTES_MAX: usize = 256 * 1024;

/// Largest certificate chain and signature together.
const PROOF_BYTES_MAX: usize = 16 * 1024;

const ROW_PREFIX: &[u8] = meta::SETTINGS.prefix;
const ROW_VERSION: u8 = 1;

/// Rows that are read at once.
const ROWS_A_SCAN: usize = 4_096;

/// The value of one key, as an issuer signed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    pub key: String,
    /// Milliseconds since 1970, and above every stamp that the issuer had seen.
    pub stamp: u64,
    /// The node that issued it.
    pub issuer: NodeId,
    /// The value; `None` for a removal.
    pub value: Option<Bytes>,
    /// The issuer's certificate chain; empty at a node without a mesh.
    pub certificates: Bytes,
    /// The issuer's signature of [`Setting::signed_bytes`].
    pub signature: Bytes,
}

/// Decides which settings from other nodes are genuine.
pub trait Authority: Send + Sync {
    /// Checks that the issuer may issue settings, and has signed this one.
    ///
    /// # Errors
    /// Why the setting is refused.
    fn verify(&self, setting: &Setting) -> Result<(), String>;
}

impl Setting {
    /// What the issuer signs. The prefix keeps it apart from anything that TLS signs.
    #[must_use]
    pub fn signed_bytes(&self) -> Vec<u8> {
        let fields = (&self.key, self.stamp, &self.issuer, &self.value);
        postcard::to_extend(&fields, b"verge setting 1\0".to_vec()).expect("a vector can grow")
    }

    /// Whether other nodes accept its size.
    #[must_use]
    pub fn is_within_limits(&self) -> bool {
        (1..=KEY_BYTES_MAX).contains(&self.key.len())
            && self.value.as_ref().is_none_or(|value| value.len() <= VALUE_BYTES_MAX)
            && self.certificates.len() + self.signature.len() <= PROOF_BYTES_MAX
    }

    /// Adds its row to a batch.
    pub fn store(&self, batch: &mut Batch) {
        let key = Self::row_key(&self.key);
        let value = postcard::to_extend(self, vec![ROW_VERSION]).expect("a vector can grow");
        batch.push(Op::Put { family: Family::Meta, key, value: value.into() });
    }

    /// Reads all stored settings.
    ///
    /// # Errors
    /// A row is unreadable. It could be a ban or a removal, so it is not skipped.
    pub fn load_all(store: &dyn Store) -> Result<Vec<Self>, StoreError> {
        let (mut all, mut range) = (Vec::new(), Some(KeyRange::prefix(ROW_PREFIX)));
        while let Some(next) = range {
            let page = store.scan(Family::Meta, &next, ROWS_A_SCAN)?;
            if let Some(error) = page.damaged {
                return Err(error);
            }
            for (key, row) in page.rows {
                let body = row.strip_prefix(&[ROW_VERSION]);
                all.push(body.and_then(|body| postcard::from_bytes(body).ok()).ok_or_else(
                    || StoreError::Io { detail: format!("{} is unreadable", key.escape_ascii()) },
                )?);
            }
            range = page.rest;
        }
        Ok(all)
    }

    pub(super) fn row_key(key: &str) -> KeyBuf {
        KeyBuf::from_slice(&[ROW_PREFIX, key.as_bytes()].concat())
    }

    /// About what it takes in a frame.
    pub(super) fn bytes(&self) -> usize {
        let value = self.value.as_ref().map_or(0, Bytes::len);
        self.key.len() + value + self.certificates.len() + self.signature.len()
    }

    /// Orders the versions of one key. At equal stamps a removal wins.
    pub(super) fn precedence(&self) -> impl Ord + '_ {
        (self.stamp, self.value.is_none(), self.issuer.as_str(), &self.value)
    }
}
