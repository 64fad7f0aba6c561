//! At an issuer, records when a unit has gone away and what it held. A unit that stays costs no write.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::Method;
use verge_mesh_proto::settings::Setting;
use verge_model::{NodeId, UnixMillis};
use verge_runtime::clock::wall;
use verge_runtime::idle::Pace;

use super::record::{Contact, Holder, Part as _};
use crate::admin::remote::Call;
use crate::fleet::routes::RECORD_PATH;
use crate::fleet::{Fleet, Host, way_to};

const LOOK: Duration = Duration::from_secs(2);

/// A unit that is back within this time has only restarted.
const AWAY_MIN: Duration = Duration::from_secs(5);

/// The shortest time between two writes for a unit that comes and goes.
const CONTACT_PERIOD_MIN: Duration = Duration::from_secs(600);

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The units that this process has seen up, and has not recorded as away since.
#[derive(Debug, Default)]
struct Sightings(BTreeMap<NodeId, Sighting>);

#[derive(Debug, Clone, Copy)]
struct Sighting {
    at: UnixMillis,
    /// Whether it has been asked for its own copy of its record.
    was_asked: bool,
}

impl Sightings {
    /// What is to be recorded of a unit that is not up.
    fn due(&self, name: &NodeId, recorded: Option<&Contact>, now: UnixMillis) -> Option<Contact> {
        let at = self.0.get(name).map(|it| it.at);
        let is_due = match (at, recorded) {
            (Some(at), _) if now.since(at) < AWAY_MIN => false,
            (_, None) => true,
            (Some(_), Some(it)) => {
                it.at.is_none_or(|at| now < at || CONTACT_PERIOD_MIN <= now.since(at))
            }
            (None, Some(_)) => false,
        };
        is_due.then(|| Contact { at, ..Contact::default() })
    }
}

pub(in crate::fleet) async fn run(fleet: &Fleet, host: &dyn Host) {
    let (mut seen, mut looks) = (Sightings::default(), Pace::new(LOOK));
    while fleet.issuers().contains(fleet.node()) {
        looks.tick().await;
        let (mut members, mut changes, mut to_ask) = (host.members(), Vec::new(), Vec::new());
        members.retain(|name, _| name != fleet.node());
        seen.0.retain(|name, _| members.contains_key(name));
        for (name, member) in &members {
            let record = fleet.records.lock().get(name);
            let is_granted = fleet.grants.get(name.key()).is_some();
            if member.is_alive {
                let was_asked = seen.0.get(name).is_some_and(|it| it.was_asked);
                let is_unexplained = record.holder.is_none()
                    && (record.token.is_some() || !is_granted && fleet.grants.is_active());
                to_ask.extend((is_unexplained && !was_asked).then_some(name));
                seen.0.insert(
                    name.clone(),
                    Sighting { at: wall(), was_asked: was_asked || is_unexplained },
                );
            } else if !is_granted {
                seen.0.remove(name);
            } else if let Some(contact) = seen.due(name, record.contact.as_ref(), wall()) {
                changes
                    .push(Contact { holds: host.holdings_of(name).await, ..contact }.change(name));
                seen.0.remove(name);
            } else {
                looks.stay_awake_if(
                    seen.0.get(name).is_some_and(|it| wall().since(it.at) < AWAY_MIN),
                );
            }
        }
        if !changes.is_empty() && !host.publish(changes).await {
            tracing::warn!("the last contact with units that are away is not recorded");
        }
        for name in to_ask {
            recall(fleet, host, name).await;
        }
    }
}

/// Asks a unit for the settings of its enrolment, which an issuer lacks after a restore.
pub(in crate::fleet) async fn recall(fleet: &Fleet, host: &dyn Host, name: &NodeId) -> Option<()> {
    let call = Call::new(&Method::GET, RECORD_PATH);
    let reply = host.remote().ask_by(way_to(host, name)?, name.key(), call, ANSWER_TIMEOUT).await?;
    restore(fleet, host, name, &reply.body).await;
    Some(())
}

/// Takes those of a unit's own settings that are genuine, and later than what is known here.
pub(in crate::fleet) async fn restore(
    fleet: &Fleet,
    host: &dyn Host,
    name: &NodeId,
    encoded: &[u8],
) {
    let mut settings: Vec<Setting> = postcard::from_bytes(encoded).unwrap_or_default();
    settings.truncate(own_keys(name).len());
    settings.retain(|it| {
        own_keys(name).contains(&it.key)
            && it.is_within_limits()
            && fleet.settings.lock().get(&it.key).is_none_or(|known| known.stamp < it.stamp)
            && !fleet.is_revoked(&it.issuer)
            && fleet.authority.check(it).is_ok()
    });
    if !settings.is_empty() {
        tracing::info!(node = %name, "a unit has brought back the record of its enrolment");
        host.store(settings).await;
    }
}

/// The keys of the settings that a unit keeps a copy of.
pub(in crate::fleet) fn own_keys(name: &NodeId) -> [String; 2] {
    [Holder::key(name), format!("{}{name}", verge_mesh_proto::grants::GRANT_PREFIX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absence_is_recorded_once_and_a_flapping_unit_rarely() {
        let (name, at): (NodeId, _) = ("a".parse().unwrap(), UnixMillis(1_000_000));
        let seen = Sightings([(name.clone(), Sighting { at, was_asked: false })].into());
        let earlier = |ms| Contact { at: Some(UnixMillis(ms)), ..Contact::default() };
        assert_eq!(seen.due(&name, None, at), None);
        assert_eq!(seen.due(&name, None, at + AWAY_MIN), Some(earlier(at.0)));
        assert_eq!(seen.due(&name, Some(&earlier(900_000)), at + AWAY_MIN), None);
        assert_eq!(
            seen.due(&name, Some(&earlier(900_000)), at + CONTACT_PERIOD_MIN),
            Some(earlier(at.0))
        );
        assert_eq!(Sightings::default().due(&name, Some(&earlier(1)), at), None);
    }
}
