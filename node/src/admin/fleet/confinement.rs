//! `/api/v1/confinement`

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_mesh_proto::grants::confinement::{CONFINEMENT_KEY, Confinement};
use verge_model::Role;
use verge_service::admin::page::ApiError;
use verge_service::fleet::status::UNCONFIRMED_GRANTS;

use super::conflict;
use crate::admin::settings::{Changed, Outcome, changed, invalid};
use crate::admin::{Admin, Body, Shared};

/// Names, and roles, of the back office.
const NAMES_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 256;

/// Most units that are listed as not confined.
const LISTED_MAX: usize = 100;

/// What happens when a unit goes beyond its leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum ConfinementMode {
    Count,
    Enforce,
}

/// How regional nodes confine their units. In a request, what is left out stays as it is.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ConfinementFields {
    mode: Option<ConfinementMode>,
    /// Most clients with a connection or a session at one unit.
    leases_max: Option<u32>,
    /// How many clients from beyond its surroundings a unit may claim.
    claims_per_minute: Option<u32>,
    /// Units whose areas are further apart cannot both have a vehicle.
    roaming_distance_m: Option<u32>,
    /// The names of clients that are no vehicles.
    back_office: Option<Vec<String>>,
    /// Their roles.
    back_office_roles: Option<Vec<String>>,
    /// In a request: begin to enforce although the alarm `grant` names a unit.
    #[serde(default, skip_serializing)]
    force: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ConfinementView {
    confinement: ConfinementFields,
    /// What lets a stolen unit read, publish or claim more, one line each.
    gaps: Vec<String>,
}

/// How regional nodes confine their units
#[utoipa::path(get, path = "/api/v1/confinement", tag = "fleet", responses((status = OK, body = ConfinementView)))]
pub(super) async fn show_confinement(State(admin): Shared) -> Json<ConfinementView> {
    let terms = Confinement::clone(&admin.shared.grants.confinement());
    let mode = if terms.is_enforced { ConfinementMode::Enforce } else { ConfinementMode::Count };
    let confinement = ConfinementFields {
        mode: Some(mode),
        leases_max: Some(terms.leases_max),
        claims_per_minute: Some(terms.claims_per_minute),
        roaming_distance_m: Some(terms.roaming_distance_m),
        back_office: Some(terms.back_office),
        back_office_roles: Some(terms.back_office_roles),
        force: false,
    };
    Json(ConfinementView { confinement, gaps: gaps(&admin) })
}

/// Change how regional nodes confine their units
#[utoipa::path(put, path = "/api/v1/confinement", tag = "fleet", request_body = ConfinementFields,
    responses((status = OK, body = Outcome)))]
pub(super) async fn set_confinement(
    State(admin): Shared,
    Body(fields): Body<ConfinementFields>,
) -> Changed {
    let (before, force) = (admin.shared.grants.confinement(), fields.force);
    let terms = fields.change(Confinement::clone(&before))?;
    if terms.is_enforced && !before.is_enforced && !force {
        let nodes = admin.fleet_nodes().await?.into_iter();
        let mut alarms = nodes.filter_map(|it| it.status).flat_map(|it| it.alarms);
        if let Some(alarm) = alarms
            .find(|alarm| alarm.alarm == "grant" && !alarm.message.starts_with(UNCONFIRMED_GRANTS))
        {
            return Err(conflict(format!(
                "clients may lose messages while the alarm grant is raised: {}; force overrides this",
                alarm.message
            )));
        }
    }
    admin.issue(vec![(CONFINEMENT_KEY.to_owned(), Some(terms.encode()))]).await?;
    let warning = (terms.is_enforced && !admin.shared.grants.is_enforced())
        .then(|| GRANTS_COUNTED.to_owned());
    changed(
        CONFINEMENT_KEY.to_owned(),
        Outcome { set: Some(CONFINEMENT_KEY.to_owned()), warning, ..<_>::default() },
    )
}

const GRANTS_COUNTED: &str = "violations are only counted until fleet.grants is enforce";

fn gaps(admin: &Admin) -> Vec<String> {
    let (grants, mut gaps) = (&admin.shared.grants, Vec::new());
    if !grants.is_enforced() {
        gaps.push(GRANTS_COUNTED.to_owned());
    }
    if admin.shared.lets_anybody_read_all() {
        gaps.push("every unit may read every topic: the permissions allow that to any client, or come from a back end".to_owned());
    }
    gaps.extend(admin.shared.vague_filters().iter().take(LISTED_MAX).map(|filter| {
        format!(
            "every unit may read {filter}: its rule needs a value of the login; use ${{username}}"
        )
    }));
    if admin.has_open_permits() {
        gaps.push("every unit may publish on every topic: confinement is not enforced, or the permissions allow that to any client, or come from a back end".to_owned());
    }
    gaps.extend(admin.unlimited_senders().iter().take(LISTED_MAX).map(|name| {
        format!("every unit may publish on every topic as the rule or function {name}: begin its topic with fixed levels")
    }));
    if grants.all_permits().values().any(|permits| permits.is_widened) {
        gaps.push("units may publish more than their clients, because the permissions have too many filters; use ${username}".to_owned());
    }
    let units = grants.all().into_iter().filter(|(_, grant)| grant.role == Role::Rsu);
    let (mut unconfined, mut peers, mut anywhere) = (Vec::new(), Vec::new(), Vec::new());
    let (mut unlimited, draining) = (Vec::new(), grants.draining().into_keys().collect());
    for (name, grant) in units {
        unlimited.extend(grant.publish.iter().any(|filter| filter == "#").then(|| name.clone()));
        if !grants.confines(name.key()) {
            unconfined.push(name);
        } else if admin.shared.is_peer(name.key()) {
            peers.push(name);
        } else if grant.area.is_none() {
            anywhere.push(name);
        }
    }
    for (names, what) in [
        (unconfined, "not confined, as issuers or by --subscribe '#'"),
        (peers, "not confined, because they are no leaves"),
        (unlimited, "may publish on every topic, by --publish '#'"),
        (draining, "may publish what was withdrawn, until their backlog has left"),
        (anywhere, "can claim a vehicle that is connected anywhere, for lack of an --area"),
    ] {
        let shown = Vec::from_iter(names.iter().take(LISTED_MAX).map(|it| it.as_str())).join(", ");
        let more = names.len().checked_sub(LISTED_MAX).filter(|it| *it > 0);
        let more = more.map(|count| format!(" and {count} more")).unwrap_or_default();
        gaps.extend((!names.is_empty()).then(|| format!("{what}: {shown}{more}")));
    }
    gaps
}

impl ConfinementFields {
    fn change(self, mut terms: Confinement) -> Result<Confinement, ApiError> {
        terms.is_enforced =
            self.mode.map_or(terms.is_enforced, |it| it == ConfinementMode::Enforce);
        for (field, given, value, max) in [
            ("leases_max", self.leases_max, &mut terms.leases_max, 10_000_000),
            ("claims_per_minute", self.claims_per_minute, &mut terms.claims_per_minute, 10_000_000),
            (
                "roaming_distance_m",
                self.roaming_distance_m,
                &mut terms.roaming_distance_m,
                20_000_000,
            ),
        ] {
            *value = given.unwrap_or(*value);
            if !(1..=max).contains(value) {
                return Err(invalid(format!("{field}: 1 to {max}")));
            }
        }
        for (field, given, names) in [
            ("back_office", self.back_office, &mut terms.back_office),
            ("back_office_roles", self.back_office_roles, &mut terms.back_office_roles),
        ] {
            if let Some(given) = given {
                *names = given.into_iter().filter(|it| !it.is_empty()).collect();
            }
            let is_wrong = |it: &String| it.len() > NAME_BYTES_MAX || it.contains(char::is_control);
            if names.len() > NAMES_MAX || names.iter().any(is_wrong) {
                return Err(invalid(format!(
                    "{field}: at most {NAMES_MAX} names of {NAME_BYTES_MAX} bytes, without control characters"
                )));
            }
        }
        Ok(terms)
    }
}
