//! Keeps the [selections](crate::selection) of a session in step with its subscriptions.

use std::collections::BTreeMap;
use std::sync::Arc;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::crdt::sessions::SubscriptionEntry;
use verge_mesh_proto::{ENTRY_BYTES_MAX, ENTRY_SUBSCRIPTIONS_MAX, SelectorEntry};
use verge_model::Now;
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{StreamTag, Subscription};
use verge_mqtt_proto::{QoS, ReasonCode, TopicFilter, matches};
use verge_storage::{Batch, StoreError};

use crate::router::parts::FilterParts;
use crate::selection::{Selection, Selector, VARIANTS_MAX, Variant, stored};
use crate::shard::Shard;
use crate::shard::session::Session;
use crate::shared::NodeShared;

/// The most that a member of a registry entry takes beside its text.
const MEMBER_BYTES: usize = 48;

/// What an entry keeps for its claims and segments.
const ENTRY_RESERVE_BYTES: usize = 4 * 1024;

/// Those of one session, by filter.
#[derive(Debug, Default)]
pub(in crate::shard) struct Selections(BTreeMap<TopicFilter, Arc<Selection>>);

/// A session's subscriptions to a filter on one of its client's streams.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) struct Slot<'a> {
    pub(in crate::shard) no: SessionNo,
    pub(in crate::shard) tag: StreamTag,
    pub(in crate::shard) filter: &'a TopicFilter,
}

impl Session {
    #[inline]
    pub(in crate::shard) fn selection(&self, filter: &TopicFilter) -> Option<&Arc<Selection>> {
        self.extras.selections()?.0.get(filter)
    }

    /// Whether its expressions rule out a message at this QoS that the planner has not judged for it.
    pub(in crate::shard) fn rules_out(&self, message: &Message, qos: QoS) -> bool {
        let matching = || {
            let has_topic = |filter: &&TopicFilter| {
                matches(FilterParts::of(filter.as_str()).filter, message.topic.as_str())
            };
            self.wanted().filter(|filter| filter.share().is_none()).filter(has_topic)
        };
        let refuses = |filter| self.selection(filter).is_some_and(|one| !one.wants(message, qos));
        self.extras.selections().is_some() && matching().next().is_some() && matching().all(refuses)
    }

    /// It takes effect when the subscription is routed next.
    pub(in crate::shard) fn set_selection(
        &mut self,
        filter: &TopicFilter,
        selection: Option<Arc<Selection>>,
        shared: &NodeShared,
        batch: &mut Batch,
    ) {
        if self.selection(filter) == selection.as_ref() {
            return;
        }
        if self.stored.header {
            shared.selection_rows.note_written();
            stored::put(self.no, filter, selection.as_deref(), batch);
        }
        let Selections(all) = &mut **self.extras.change().selections.get_or_insert_default();
        match selection {
            Some(selection) => all.insert(filter.clone(), selection),
            None => all.remove(filter),
        };
        self.extras.change().selections.take_if(|all| all.0.is_empty());
        self.extras.shrink();
    }

    /// Takes over those of its registry entry, for the subscriptions that it has from there.
    pub(in crate::shard) fn adopt_selections(&mut self, shared: &NodeShared, batch: &mut Batch) {
        let mut selectors = BTreeMap::<String, Vec<SelectorEntry>>::new();
        for selector in self.entry.iter().flat_map(|entry| entry.selectors()) {
            selectors.entry(selector.subscription.filter.clone()).or_default().push(selector);
        }
        if selectors.is_empty() && self.extras.selections().is_none() {
            return;
        }
        for (filter, options) in Vec::from_iter(
            self.subscriptions.iter().map(|(filter, options)| (filter.clone(), *options)),
        ) {
            let own = selectors.remove(filter.as_str()).unwrap_or_default();
            let selection = Selection::from_entries(own, &self.client, &options);
            self.set_selection(&filter, selection, shared, batch);
        }
    }

    /// What its registry entry has for a filter, beside the subscription.
    pub(in crate::shard) fn selector_entries(
        &self,
        filter: &TopicFilter,
    ) -> Vec<SubscriptionEntry> {
        let selection = self.selection(filter).filter(|_| self.kept(filter).is_some());
        selection.into_iter().flat_map(|selection| selection.to_entries(filter)).collect()
    }

    /// Call it once its subscriptions are read. An earlier release may have changed those since.
    pub(in crate::shard) fn restore_selections(
        &mut self,
        loaded: Vec<stored::Loaded>,
        batch: &mut Batch,
    ) {
        for stored::Loaded { filter, selection, .. } in loaded {
            if self.subscriptions.get(&filter) == Some(&selection.merged()) {
                self.extras.change().selections.get_or_insert_default().0.insert(filter, selection);
            } else {
                stored::put(self.no, &filter, None, batch);
            }
        }
    }

    pub(in crate::shard) fn delete_selections(&self, batch: &mut Batch) {
        for filter in self.extras.selections().into_iter().flat_map(|all| all.0.keys()) {
            stored::put(self.no, filter, None, batch);
        }
    }

    /// Whether it has a subscription to a filter with this period.
    pub(in crate::shard) fn has_period(&self, filter: &TopicFilter, every_millis: u32) -> bool {
        self.variants_but(filter, every_millis).1
    }

    /// Whether its registry entry can carry all its subscriptions to another node, with these for a filter. A variant of
    /// a selection is a member of its own there.
    fn entry_has_room(&self, filter: &TopicFilter, variants: &[Variant]) -> bool {
        let others = self.wanted().filter(|other| *other != filter);
        let others =
            others.map(|other| (other, self.selection(other).map_or(&[][..], |it| it.variants())));
        let selects = variants.iter().any(|variant| !variant.selector.is_plain());
        let (mut members, mut bytes) = (0, ENTRY_RESERVE_BYTES);
        for (filter, variants) in others.chain([(filter, if selects { variants } else { &[] })]) {
            let expressions = variants.iter().filter_map(|it| it.selector.expression.as_ref());
            members += 1 + variants.len();
            bytes += (1 + variants.len()) * (MEMBER_BYTES + filter.as_str().len());
            bytes += expressions.map(|expression| expression.text().len()).sum::<usize>();
        }
        self.entry.is_none() || members <= ENTRY_SUBSCRIPTIONS_MAX && bytes <= ENTRY_BYTES_MAX
    }

    /// Its subscriptions to a filter but the one with this period, and whether there is that one.
    fn variants_but(&self, filter: &TopicFilter, every_millis: u32) -> (Vec<Variant>, bool) {
        let copy = |variant: &Variant| Variant::new(variant.selector.clone(), variant.options);
        let mut all = match (self.subscription_to(filter), self.selection(filter)) {
            (None, _) => Vec::new(),
            (Some((_, options)), None) => vec![Variant::new(Selector::default(), options)],
            (Some(_), Some(selection)) => selection.variants().iter().map(copy).collect(),
        };
        let existed =
            all.extract_if(.., |variant| variant.selector.every_millis == every_millis).count() > 0;
        (all, existed)
    }
}

/// The stored selections of a session.
pub(in crate::shard) fn load(
    no: SessionNo,
    shared: &NodeShared,
) -> Result<Vec<stored::Loaded>, StoreError> {
    match shared.selection_rows.may_exist() {
        true => stored::load(shared.store(), Some(no)),
        false => Ok(Vec::new()),
    }
}

/// Adds or replaces a subscription. Returns whether it replaces one.
#[inline]
pub(in crate::shard) fn subscribe(
    shard: &mut Shard,
    slot: Slot<'_>,
    selector: Selector,
    options: Subscription,
    now: Now,
) -> Result<bool, ReasonCode> {
    let Slot { no, tag, filter } = slot;
    let session = shard.sessions.get(&no);
    let Some(session) =
        session.filter(|session| !selector.is_plain() || session.extras.selections().is_some())
    else {
        return shard.add_subscription(no, tag, filter, options, now);
    };
    let (mut variants, existed) = session.variants_but(filter, selector.every_millis);
    variants.push(Variant::new(selector, options));
    if variants.len() > VARIANTS_MAX || !session.entry_has_room(filter, &variants) {
        return Err(ReasonCode::QuotaExceeded);
    }
    let merged = replace(shard, slot, variants).unwrap_or(options);
    let added = shard.add_subscription(no, tag, filter, merged, now);
    if added.is_err() {
        replace(shard, slot, Vec::new());
    }
    added.map(|had_filter| had_filter && existed)
}

/// Removes the subscription with this period.
#[inline]
pub(in crate::shard) fn unsubscribe(
    shard: &mut Shard,
    slot: Slot<'_>,
    every_millis: u32,
    now: Now,
) -> ReasonCode {
    let Slot { no, tag, filter } = slot;
    let session = shard.sessions.get(&no);
    let Some(session) =
        session.filter(|session| every_millis > 0 || session.selection(filter).is_some())
    else {
        return shard.unsubscribe_one(no, tag, filter, now);
    };
    let ((variants, existed), held) =
        (session.variants_but(filter, every_millis), session.subscription_to(filter));
    let Some((held_on, _)) = held.filter(|_| existed) else {
        return ReasonCode::NoSubscriptionExisted;
    };
    let Some(first) = variants.first().map(|variant| variant.options) else {
        return shard.unsubscribe_one(no, tag, filter, now);
    };
    let merged = replace(shard, slot, variants).unwrap_or(first);
    shard.set_subscription(no, held_on, filter, merged, now);
    shard.event_subscription(no, filter, None, now);
    ReasonCode::Success
}

/// Returns the subscription that stands for the variants, if any selects.
fn replace(shard: &mut Shard, slot: Slot<'_>, variants: Vec<Variant>) -> Option<Subscription> {
    let session = shard.sessions.get_mut(&slot.no)?;
    let selection = Selection::of(session.client.clone(), variants);
    let merged = selection.as_deref().map(Selection::merged);
    session.set_selection(slot.filter, selection, &shard.shared, &mut shard.turn.batch);
    merged
}
