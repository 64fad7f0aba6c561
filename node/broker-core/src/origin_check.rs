//! Checks what another node sends against its [grant](verge_mesh_proto::grants).
//!
//! Messages are not signed, so their origin is only the sender's word. A regional node is believed. A
//! roadside unit is held to its own grant, whatever origin it names, except for what it must pass on:
//! unread messages of shared subscriptions, and Wills while no regional node can publish them.

use verge_mesh_proto::grants::Violation;
use verge_model::{NodeKey, Now, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_warnings::record::{Record, Subject};

use crate::router::ForwardTargets;
use crate::shared::NodeShared;

/// How much of a forwarded message is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Accepted {
    All,
    /// A member of a shared subscription has left it unread. It goes to another, and changes no state.
    ForGroups,
    Nothing,
}

#[inline(never)]
pub(crate) fn forwarded(
    (shared, mesh): (&NodeShared, &verge_mesh_proto::MeshCore),
    from: NodeKey,
    (message, targets): (&Message, &ForwardTargets),
    now: Now,
) -> Accepted {
    let (grants, topic, is_own) = (&shared.grants, message.topic.as_str(), message.id.node == from);
    let is_accepted = match () {
        () if !is_own && grants.is_regional(from) => true,
        () if !is_own && !targets.plain && !targets.groups.is_empty() => {
            return if grants.is_enforced() { Accepted::ForGroups } else { Accepted::All };
        }
        () if !is_own && !message.id.is_will() => {
            !refuses(shared, from, "it published as another node", topic)
        }
        () => {
            !is_own
                && grants.accepts(message.id.node, Some(&message.publisher), topic)
                && mesh.lacked_regional_node(now.mono)
                || accepts_own(shared, from, message, now.wall)
        }
    };
    if is_accepted { Accepted::All } else { Accepted::Nothing }
}

/// Whether a message is taken for which its sender answers.
pub(crate) fn accepts_own(
    shared: &NodeShared,
    from: NodeKey,
    message: &Message,
    now: UnixMillis,
) -> bool {
    let topic = message.topic.as_str();
    let at = || {
        // A SPATEM states no place, so only its record is checked.
        let v2x = Some(&shared.extensions.v2x).filter(|it| it.reads(topic))?;
        let placed = [Subject::Warning, Subject::Map, Subject::Sign];
        placed.iter().find(|it| v2x.stores(topic, **it))?;
        let draft = v2x.draft_of(message, now).filter(|it| placed.contains(&it.key.subject));
        Some(draft?.area?.centre().degrees())
    };
    if !shared.grants.accepts(from, Some(&message.publisher), topic) {
        return !refuses(shared, from, "it published", topic);
    }
    shared.grants.covers(from, at)
        || !refuses(shared, from, "it raised a warning or described a site outside its area", topic)
}

fn refuses(shared: &NodeShared, from: NodeKey, what: &str, topic: &str) -> bool {
    shared.grants.refuses(from, Violation::Message, format_args!("{what} on {topic:?}"))
}

/// Whether a retained value is taken in a repair. A removal has no `author`.
pub(crate) fn accepts_retained(
    shared: &NodeShared,
    from: NodeKey,
    origin: NodeKey,
    author: Option<&str>,
    topic: &str,
) -> bool {
    shared.grants.accepts(from, author, topic) || tolerates(shared, from, origin, topic)
}

/// Whether a warning or site message is merged. The area of the one that it replaces counts too.
pub(crate) fn accepts_record(shared: &NodeShared, from: NodeKey, record: &Record) -> bool {
    let (grants, message) = (&shared.grants, &record.current.message);
    if !grants.is_active() {
        return true;
    }
    let known = shared.warnings().area_of(&record.key);
    let mut areas = record.versions().filter_map(|it| it.area).chain(known);
    let mut topics = record.topics().chain(record.versions().map(|it| &it.message.topic));
    // A version names the publisher of a rule's input, and not the rule.
    let is_accepted = |topic: &str| grants.accepts(from, None, topic);
    let is_covered = areas.all(|area| grants.covers(from, || Some(area.centre().degrees())));
    match is_covered && is_accepted(&message.topic) {
        // Its other versions may be those of other nodes.
        true => {
            !grants.is_enforced()
                || grants.is_regional(from)
                || topics.all(|topic| is_accepted(topic))
        }
        false => tolerates(shared, from, message.id.node, &message.topic),
    }
}

/// Honest units offer other nodes' state too. That is no violation, but is taken only from regional nodes.
fn tolerates(shared: &NodeShared, from: NodeKey, origin: NodeKey, topic: &str) -> bool {
    let grants = &shared.grants;
    match origin == from {
        true => !grants.refuses(
            from,
            Violation::Message,
            format_args!("it offered a stored message on {topic:?}"),
        ),
        false => !grants.is_enforced() || grants.is_regional(from),
    }
}
