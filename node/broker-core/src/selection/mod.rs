//! Subscriptions that want only some of their filter's messages: `FILTER?EXPRESSION` and `$every/MS/FILTER`.
//!
//! A session has one ordinary subscription to `FILTER`, which routes, permissions and earlier releases see. Its
//! [`Selection`] has the subscriptions that the client has made, and the planner asks it before it writes a row.
//!
//! | file | responsibility |
//! |---|---|
//! | `selector` | splits the text of a SUBSCRIBE |
//! | `expression` | tests user properties |
//! | `thinning` | lets one message pass in each period |
//! | `stored` | rows and registry entries |

mod expression;
mod selector;
pub(crate) mod stored;
mod thinning;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use verge_model::ClientKey;
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::Subscription;
use verge_mqtt_proto::{QoS, RetainHandling};

pub(crate) use self::selector::{Request, Selector};
pub(crate) use self::thinning::Candidate;
use self::thinning::Thinning;
use crate::subscribers::Withheld;

/// Most subscriptions of a session that differ only in `$every/`.
pub(crate) const VARIANTS_MAX: usize = 4;

/// The subscriptions of one session to one filter, of which at least one selects.
#[derive(Debug)]
pub(crate) struct Selection {
    pub(crate) client: ClientKey,
    /// By their periods, each once.
    variants: Box<[Variant]>,
}

/// One subscription as its client has made it.
#[derive(Debug)]
pub(crate) struct Variant {
    pub(crate) selector: Selector,
    pub(crate) options: Subscription,
    /// A lock, because any shard and the hub plan messages for it.
    thinning: Mutex<Thinning>,
}

impl Selection {
    /// `None` if no variant selects.
    pub(crate) fn of(client: ClientKey, mut variants: Vec<Variant>) -> Option<Arc<Self>> {
        variants.sort_by_key(|variant| variant.selector.every_millis);
        variants.dedup_by_key(|variant| variant.selector.every_millis);
        let selects = variants.iter().any(|variant| !variant.selector.is_plain());
        selects.then(|| Arc::new(Self { client, variants: variants.into() }))
    }

    pub(crate) fn variants(&self) -> &[Variant] {
        &self.variants
    }

    /// The subscription that gets all that any variant may want.
    ///
    /// Its Retain Handling is not the default, so that a plain SUBSCRIBE at an earlier release changes it.
    pub(crate) fn merged(&self) -> Subscription {
        let merge = |all: Subscription, one: Subscription| Subscription {
            qos: all.qos.max(one.qos),
            no_local: all.no_local && one.no_local,
            retain_as_published: all.retain_as_published || one.retain_as_published,
            retain_handling: all.retain_handling.min(one.retain_handling),
            id: all.id.or(one.id),
        };
        let merged = self.variants.iter().map(|variant| variant.options).reduce(merge);
        let merged = merged.expect("one variant selects");
        Subscription {
            retain_handling: merged.retain_handling.max(RetainHandling::SendIfNew),
            ..merged
        }
    }

    /// Whether a variant takes a message. Without a `candidate` it is not thinned.
    pub(crate) fn judge(
        &self,
        variant: &Variant,
        message: &Message,
        candidate: Option<&Candidate>,
    ) -> Result<(), Option<Withheld>> {
        let Selector { every_millis, expression } = &variant.selector;
        let period = Duration::from_millis((*every_millis).into());
        if variant.options.no_local && message.publisher == self.client.author() {
            Err(None)
        } else if expression.as_ref().is_some_and(|expression| !expression.holds(message)) {
            Err(Some(Withheld::Filter))
        } else if let Some(candidate) = candidate.filter(|_| !period.is_zero())
            && !variant.thinning.lock().passes(candidate, period)
        {
            Err(Some(Withheld::Thinned))
        } else {
            Ok(())
        }
    }

    /// Whether a variant of at least this QoS wants a message, leaving thinning aside.
    pub(crate) fn wants(&self, message: &Message, qos: QoS) -> bool {
        let mut able = self.variants.iter().filter(|variant| variant.options.qos >= qos);
        able.any(|variant| self.judge(variant, message, None).is_ok())
    }

    /// Whether a retained message is for the variant with these options, or for any if none has them.
    pub(crate) fn wants_retained(&self, message: &Message, options: &Subscription) -> bool {
        let is_any_meant = self.variants.iter().any(|variant| variant.options == *options);
        let mut meant =
            self.variants.iter().filter(|variant| !is_any_meant || variant.options == *options);
        meant.any(|variant| self.judge(variant, message, None).is_ok())
    }
}

/// What has passed does not count.
impl PartialEq for Selection {
    fn eq(&self, other: &Self) -> bool {
        let asked = |variant: &Variant| (variant.selector.clone(), variant.options);
        self.client == other.client
            && self.variants.iter().map(asked).eq(other.variants.iter().map(asked))
    }
}

impl Eq for Selection {}

impl Variant {
    pub(crate) fn new(selector: Selector, options: Subscription) -> Self {
        Self { selector, options, thinning: Mutex::default() }
    }
}
