//! What a node lets subscribers ask for, and how much it has kept from them for that.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::RwLock;
use verge_broker_types::session_rule::DeliveryRates;

/// EMQX's prefixes for what Verge does not have. They are valid filters here, which match nothing.
const UNSUPPORTED: [&str; 4] = ["$stream/", "$s/", "$q/", "$file-response/"];

/// Why a message that matched is not sent. None opens a pending delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Withheld {
    /// A subscription's expression does not hold.
    Filter,
    /// Its period of `$every/` has had a message.
    Thinned,
    /// It has QoS 0, and exceeds its session's delivery rate.
    Rate,
}

impl Withheld {
    /// Every reason.
    pub const ALL: [Self; 3] = [Self::Filter, Self::Thinned, Self::Rate];

    /// Its name in metrics and events.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Filter => "subscription_filter",
            Self::Thinned => "thinned",
            Self::Rate => "deliver_rate",
        }
    }
}

/// The keys of `[session]` that concern subscribers.
#[derive(Debug, Clone, Default)]
pub struct SubscriberSettings {
    /// Whether a `?` in a filter begins an expression.
    pub has_expressions: bool,
    /// Whether a filter for something that Verge does not have gets 0x8F.
    pub refuses_unsupported: bool,
    /// How fast sessions are sent to.
    pub rates: Arc<DeliveryRates>,
}

/// The settings in force, and the counts.
#[derive(Debug, Default)]
pub struct Subscribers {
    has_expressions: AtomicBool,
    refuses_unsupported: AtomicBool,
    /// Stays set once there were any, because connections keep theirs until their shard reviews them.
    has_rates: AtomicBool,
    rates: RwLock<Arc<DeliveryRates>>,
    was_warned_of: [AtomicBool; UNSUPPORTED.len()],
    was_warned_of_expressions: AtomicBool,
    withheld: [AtomicU64; Withheld::ALL.len()],
    /// For how many keys the subscriptions with `$every/` have taken room.
    pub(crate) thinning_keys: Arc<AtomicUsize>,
}

impl Subscribers {
    /// Takes over settings. Each shard applies the rates to its connections when it is configured next.
    pub fn configure(&self, settings: SubscriberSettings) {
        self.has_expressions.store(settings.has_expressions, Ordering::Relaxed);
        self.refuses_unsupported.store(settings.refuses_unsupported, Ordering::Relaxed);
        self.has_rates.fetch_or(settings.rates.is_any(), Ordering::Relaxed);
        *self.rates.write() = settings.rates;
    }

    /// How many messages were not sent for a reason.
    #[must_use]
    pub fn withheld(&self, reason: Withheld) -> u64 {
        self.withheld[reason as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self, reason: Withheld) {
        self.withheld[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn has_expressions(&self) -> bool {
        self.has_expressions.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn has_rates(&self) -> bool {
        self.has_rates.load(Ordering::Relaxed)
    }

    pub(crate) fn rates(&self) -> Arc<DeliveryRates> {
        Arc::clone(&self.rates.read())
    }

    /// Whether a filter is refused because it asks for what this node does not have. The first of each kind is logged.
    #[inline]
    pub(crate) fn refuses(&self, filter: &str) -> bool {
        (filter.starts_with('$') || memchr::memchr(b'?', filter.as_bytes()).is_some())
            && self.refuses_unusual(filter)
    }

    #[cold]
    fn refuses_unusual(&self, filter: &str) -> bool {
        let is_first = |was_warned: &AtomicBool| !was_warned.swap(true, Ordering::Relaxed);
        let has_expression =
            filter.split_once('?').is_some_and(|(_, rest)| rest.contains(['=', '<', '>']));
        if has_expression && is_first(&self.was_warned_of_expressions) {
            tracing::warn!(
                "a client's filter has ?KEY=VALUE, which is part of its topic unless session.subscription_filters is set"
            );
        }
        let filter = crate::router::parts::FilterParts::of(filter).filter;
        let Some(kind) = UNSUPPORTED.iter().position(|prefix| filter.starts_with(prefix)) else {
            return false;
        };
        let is_refused = self.refuses_unsupported.load(Ordering::Relaxed);
        if is_first(&self.was_warned_of[kind]) {
            tracing::warn!(
                prefix = UNSUPPORTED[kind],
                is_refused,
                "a client has subscribed to a feature of EMQX that Verge does not have; see session.unsupported_filters"
            );
        }
        is_refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_refused_only_where_that_is_configured() {
        let subscribers = Subscribers::default();
        assert!(!subscribers.refuses("$stream/a"));
        subscribers.configure(SubscriberSettings { refuses_unsupported: true, ..<_>::default() });
        let refused = ["$stream/a", "$s/0/a", "$q/a", "$streams/a", "a?b=1"]
            .map(|it| subscribers.refuses(it));
        assert_eq!(refused, [true, true, true, false, false]);
    }
}
