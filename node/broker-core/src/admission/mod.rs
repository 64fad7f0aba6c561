//! The one entrance for new messages: [`admit`] applies each [`Policy`] that concerns an [`Origin`].
//!
//! To add an origin or a policy, add its variant. The compiler then asks for its row in `table`, its
//! check here, a decision for bursts, and its row in `shard/tests/publish/admission.rs`.
//!
//! Admission decides whether a message may be published. Whether its recipients have room is known
//! only after routing. A message from another node is not new, and `origin_check` checks it.

mod draft;
mod table;

use verge_mqtt_proto::{PublishProperties, QoS, TopicName};
use verge_things::Reserved;
use verge_v2x::{Unverified, Verdict};

pub(crate) use self::draft::Draft;
pub(crate) use self::table::{Origin, Policy};
use crate::extension::counts::Counted;
use crate::extension::delayed::is_reserved;
use crate::meter::property_bytes;
use crate::shared::NodeShared;

/// A message that asks to be published.
#[derive(Debug)]
pub(crate) struct Publication<'a> {
    pub(crate) origin: Origin,
    /// Of a message that is no PUBLISH, if it has one.
    pub(crate) author: Option<&'a str>,
    /// The topic as its publisher knows it: rewritten, and without `$delayed/SECONDS/`.
    pub(crate) named: &'a str,
    /// Set by [`admit`] if the publisher has a mountpoint.
    pub(crate) mounted: Option<TopicName>,
    pub(crate) payload: &'a [u8],
    /// Those of a client's PUBLISH.
    pub(crate) properties: Option<&'a PublishProperties<'a>>,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
}

impl Publication<'_> {
    /// The topic under which the message is routed.
    #[inline(always)]
    pub(crate) fn topic(&self) -> &str {
        self.mounted.as_ref().map_or(self.named, TopicName::as_str)
    }

    /// Those of its properties whose length a publisher chooses.
    pub(crate) fn property_bytes(&self) -> usize {
        self.properties.map_or(0, property_bytes)
    }
}

/// What policies need to know of a message's publisher. The defaults are those of the node itself.
pub(crate) trait Applicant {
    fn shared(&self) -> &NodeShared;

    fn exceeds_payload_max(&self, _bytes: usize) -> bool {
        false
    }

    fn is_beyond_quota(&mut self) -> bool {
        false
    }

    /// Takes the message from its realm's rates, unless that exceeds them.
    fn is_beyond_rate(&mut self, _: &Publication<'_>) -> bool {
        false
    }

    fn is_banned(&self, _topic: &str) -> bool {
        false
    }

    fn permission(&mut self, _: &Publication<'_>) -> Result<(), Refusal> {
        Ok(())
    }

    fn mountpoint(&self) -> Option<&str> {
        None
    }

    /// Asked once, and only for a topic whose signatures are verified.
    fn signature(&mut self, _: &Publication<'_>) -> Signature {
        Signature::Unknown
    }

    /// False if a cache knows that the topic has no validation.
    fn may_have_schema(&mut self, _topic: &str) -> bool {
        true
    }
}

impl Applicant for &NodeShared {
    fn shared(&self) -> &NodeShared {
        self
    }
}

/// What is known of a payload's signature.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Signature {
    /// Nobody has verified it.
    Unknown,
    /// The operator needs none.
    Waived,
    Verified(Verdict),
}

/// Shows that a message has passed [`admit`]. Planning one without a PUBLISH, or delaying one, takes it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Admitted {
    verdict: Option<Verdict>,
}

impl Admitted {
    /// The verdict on the message's signature, if it was verified.
    pub(crate) fn verdict(self) -> Option<Verdict> {
        self.verdict
    }
}

/// Why a message is not published.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the payload is larger than the listener accepts")]
    TooLarge,
    #[error("its publisher is banned, or its credential withdrawn")]
    Banned,
    #[error("the queues of its realm are full")]
    Quota,
    #[error("its realm publishes too fast")]
    Rate,
    #[error("topic: only the node publishes there")]
    Reserved,
    #[error("topic: it belongs to shadows and jobs")]
    ThingTopic,
    #[error("publishing was denied")]
    Denied,
    #[error("an authorisation back end has not answered yet")]
    Undecided,
    #[error("an authorisation back end has failed")]
    Unavailable,
    #[error("topic: it is not valid under the mountpoint")]
    Unmountable,
    #[error("topic: it is outside this node's grant")]
    NotGranted,
    #[error("the topic requires a signature")]
    Unsigned(Option<Unverified>),
    #[error("a validation refused its message")]
    Invalid { validation: Box<str> },
    /// Found when the warning is merged, after admission.
    #[error(transparent)]
    Warning(#[from] verge_warnings::accept::Refusal),
}

/// Applies the policies of a publication's origin in their order, up to the first that refuses it.
///
/// It is inlined, so that for a PUBLISH an unused policy costs one branch.
#[inline(always)]
pub(crate) fn admit(
    publication: &mut Publication<'_>,
    applicant: &mut impl Applicant,
) -> Result<Admitted, Refusal> {
    let (origin, mut admitted) = (publication.origin, Admitted { verdict: None });
    Policy::try_each(
        #[inline(always)]
        |policy| match policy.applies_to(origin) {
            true => check(policy, publication, applicant, &mut admitted),
            false => Ok(()),
        },
    )?;
    Ok(admitted)
}

#[inline(always)]
fn check(
    policy: Policy,
    publication: &mut Publication<'_>,
    applicant: &mut impl Applicant,
    admitted: &mut Admitted,
) -> Result<(), Refusal> {
    let &mut Publication { origin, named, payload, qos, retain, .. } = publication;
    match policy {
        Policy::Size => {
            if applicant.exceeds_payload_max(payload.len()) {
                return Err(Refusal::TooLarge);
            }
        }
        Policy::Ban => {
            if applicant.is_banned(named) {
                return Err(Refusal::Banned);
            }
        }
        Policy::Quota => {
            let is_kept = origin != Origin::Client || qos != QoS::AtMostOnce;
            if is_kept && applicant.is_beyond_quota() {
                return Err(Refusal::Quota);
            }
        }
        // "Server implementations MAY use Topic Names that start with a leading $ character for
        // other purposes." (4.7.2)
        Policy::ReservedTopic => {
            let extensions = &applicant.shared().extensions;
            if named.starts_with('$')
                && (is_reserved(named)
                    || extensions.v2x.reserves(named)
                    || named.starts_with(crate::keep_alive::OPTIONS_PREFIX))
            {
                extensions.counts.add(Counted::SysRefused);
                return Err(Refusal::Reserved);
            }
        }
        // A rule's topic may come from a client's payload, and so name any thing. A bridge may make
        // requests, but only the node answers them.
        Policy::ThingTopic => {
            if applicant.shared().things.is_on()
                && let Some(topic) = Reserved::of(named)
                && (origin != Origin::Bridge || topic.request().is_none())
            {
                return Err(Refusal::ThingTopic);
            }
        }
        Policy::Permission => applicant.permission(publication)?,
        Policy::Mountpoint => {
            // A Will on a reserved topic stays there, and is refused when it is due.
            let is_own =
                || is_reserved(named) || named.starts_with(crate::keep_alive::OPTIONS_PREFIX);
            if let Some(prefix) = applicant.mountpoint().filter(|_| !is_own()) {
                let mounted = TopicName::parse(&[prefix, named].concat());
                publication.mounted = Some(mounted.map_err(|_| Refusal::Unmountable)?);
            }
        }
        Policy::Rate => {
            if applicant.is_beyond_rate(publication) {
                return Err(Refusal::Rate);
            }
        }
        Policy::Grant => {
            let shared = applicant.shared();
            if shared.grants.is_enforced()
                && !shared.is_granted_topic(publication.author, publication.topic())
            {
                return Err(Refusal::NotGranted);
            }
        }
        Policy::Signature => {
            let signed = &applicant.shared().extensions.v2x.signed;
            if signed.is_on() && signed.verifies(publication.topic()) {
                let is_required = signed.requires(publication.topic(), payload, retain);
                admitted.verdict = judge(applicant.signature(publication), is_required)?;
            }
        }
        Policy::Schema => {
            if applicant.shared().sql.has_validations()
                && applicant.may_have_schema(publication.topic())
            {
                applicant.shared().sql.validate(publication.topic(), payload, retain)?;
            }
        }
    }
    Ok(())
}

/// A message that found the verifier overloaded is refused on any verified topic, so that it comes again.
fn judge(signature: Signature, is_required: bool) -> Result<Option<Verdict>, Refusal> {
    match signature {
        Signature::Unknown if is_required => Err(Refusal::Unsigned(None)),
        Signature::Unknown | Signature::Waived => Ok(None),
        Signature::Verified(Err(cause)) if is_required || cause == Unverified::Overloaded => {
            Err(Refusal::Unsigned(Some(cause)))
        }
        Signature::Verified(verdict) => Ok(Some(verdict)),
    }
}
