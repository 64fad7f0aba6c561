//! A [`Selection`] as a row, and as members of its session's registry entry.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::SelectorEntry;
use verge_mesh_proto::crdt::sessions::SubscriptionEntry;
use verge_model::ClientKey;
use verge_mqtt_proto::TopicFilter;
use verge_mqtt_proto::session::Subscription;
use verge_storage::key::KeyBuf;
use verge_storage::meta::SELECTIONS;
use verge_storage::{Batch, Family, KeyRange, Op, Store, StoreError};

use super::expression::Expression;
use super::{Selection, Selector, Variant};
use crate::record::{subscription_from_entry, subscription_to_entry};

/// Rows that are read at once.
const PAGE_ROWS: usize = 1_024;

#[derive(Serialize, Deserialize)]
struct Row {
    client: ClientKey,
    variants: Vec<StoredVariant>,
}

#[derive(Serialize, Deserialize)]
struct StoredVariant {
    every_millis: u32,
    /// Empty if it has none.
    expression: String,
    options: Subscription,
}

/// A row that was read.
pub(crate) struct Loaded {
    pub(crate) session: SessionNo,
    pub(crate) filter: TopicFilter,
    pub(crate) selection: Arc<Selection>,
}

impl StoredVariant {
    fn of(Variant { selector, options, .. }: &Variant) -> Self {
        let expression = selector.expression.as_ref().map_or("", Expression::text).to_owned();
        Self { every_millis: selector.every_millis, expression, options: *options }
    }

    fn read(self) -> Option<Variant> {
        let text = Some(self.expression).filter(|text| !text.is_empty());
        let expression = text.as_deref().map(Expression::parse).transpose().ok()?;
        Some(Variant::new(Selector { every_millis: self.every_millis, expression }, self.options))
    }
}

fn key_of(no: SessionNo, filter: &str) -> KeyBuf {
    KeyBuf::from_slice(&[SELECTIONS.prefix, &no.0.to_be_bytes(), filter.as_bytes()].concat())
}

/// Writes the row of a session's filter, or deletes it.
pub(crate) fn put(
    no: SessionNo,
    filter: &TopicFilter,
    selection: Option<&Selection>,
    batch: &mut Batch,
) {
    let (family, key) = (Family::Meta, key_of(no, filter.as_str()));
    let Some(Selection { client, variants }) = selection else {
        return batch.push(Op::Delete { family, key });
    };
    let row =
        Row { client: client.clone(), variants: variants.iter().map(StoredVariant::of).collect() };
    let value = postcard::to_stdvec(&row).expect("text and numbers can be encoded").into();
    batch.push(Op::Put { family, key, value });
}

/// The rows of one session, or of all. One that cannot be understood lets all messages pass.
pub(crate) fn load<S: Store + ?Sized>(
    store: &S,
    of: Option<SessionNo>,
) -> Result<Vec<Loaded>, StoreError> {
    let prefix = of.map_or(KeyBuf::from_slice(SELECTIONS.prefix), |no| key_of(no, ""));
    let (mut all, mut rest) = (Vec::new(), Some(KeyRange::prefix(&prefix)));
    while let Some(range) = rest {
        let page = store.scan(Family::Meta, &range, PAGE_ROWS)?;
        all.extend(page.rows.iter().filter_map(|(key, value)| read(key, value)));
        rest = page.rest;
    }
    Ok(all)
}

fn read(key: &[u8], value: &Bytes) -> Option<Loaded> {
    let (no, filter) = key.strip_prefix(SELECTIONS.prefix)?.split_first_chunk()?;
    let Row { client, variants } = postcard::from_bytes(value).ok()?;
    let variants = variants.into_iter().map(StoredVariant::read).collect::<Option<_>>()?;
    Some(Loaded {
        session: SessionNo(u64::from_be_bytes(*no)),
        filter: TopicFilter::parse(str::from_utf8(filter).ok()?).ok()?,
        selection: Selection::of(client, variants)?,
    })
}

impl Selection {
    /// What stands for it in a registry entry, beside the subscription to `filter`.
    pub(crate) fn to_entries(
        &self,
        filter: &TopicFilter,
    ) -> impl Iterator<Item = SubscriptionEntry> {
        self.variants.iter().map(StoredVariant::of).map(move |variant| {
            let StoredVariant { every_millis, expression, options } = variant;
            let subscription = subscription_to_entry(filter, &options, false);
            SelectorEntry { subscription, every_millis, expression }.into_member()
        })
    }

    /// What a registry entry selects of a subscription. An earlier release may have changed that since, and then it is
    /// for all messages.
    pub(crate) fn from_entries(
        selectors: Vec<SelectorEntry>,
        client: &ClientKey,
        subscription: &Subscription,
    ) -> Option<Arc<Self>> {
        let read = |SelectorEntry { subscription, every_millis, expression }| {
            let (_, options, _) = subscription_from_entry(&subscription).ok()?;
            StoredVariant { every_millis, expression, options }.read()
        };
        let variants = selectors.into_iter().map(read).collect::<Option<_>>()?;
        Self::of(client.clone(), variants).filter(|selection| selection.merged() == *subscription)
    }
}
