//! `/api/v1/usage`, and the metrics of realms.

use std::collections::BTreeMap;

use axum::extract::{Query, State};
use axum::http::{Method, Uri};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use utoipa::{IntoParams, ToSchema};
use verge_broker_core::mail::Mail;
use verge_broker_core::realms::Realms;
use verge_broker_core::usage::{Amount, Amounts};
use verge_model::Millis;
use verge_service::admin::guard::Caller;
use verge_service::admin::metrics::family;
use verge_service::admin::page::{ApiError, PAGE_ENTRIES_MAX, Page, PageQuery};
use verge_service::admin::remote::Call;

use super::ledger::mesh::Unanswered;
use super::mesh_wide::{MeshPage, WideQuery, without};
use super::{Admin, Shared, answer_of};

/// Most realms whose use of their quotas is in the metrics.
const GAUGED_MAX: usize = 1_000;

const NOT_METERED: &str = "it counts no usage: set usage.interval";

const COUNTERS: [(Amount, &str, &str); 9] = [
    (
        Amount::ConnectionSeconds,
        "realm_connection_seconds_total",
        "Time for which a realm's clients were connected",
    ),
    (
        Amount::SessionSeconds,
        "realm_session_seconds_total",
        "Time for which this node owned a realm's sessions",
    ),
    (Amount::MessagesIn, "realm_messages_in_total", "PUBLISH packets from a realm's clients"),
    (Amount::MessagesOut, "realm_messages_out_total", "PUBLISH packets to a realm's clients"),
    (Amount::BytesIn, "realm_bytes_in_total", "Bytes of MQTT packets from a realm's clients"),
    (Amount::BytesOut, "realm_bytes_out_total", "Bytes of MQTT packets to a realm's clients"),
    (
        Amount::Refused,
        "realm_refused_total",
        "Connections and messages that a realm's quotas refused",
    ),
    (Amount::RuleActions, "realm_rule_actions_total", "Actions of rules for a realm's messages"),
    (Amount::FunctionFuel, "realm_function_fuel_total", "Fuel of functions for a realm's clients"),
];

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RealmQuery {
    /// Only realms that begin so.
    #[serde(default)]
    realm: String,
}

/// What a realm has used since each node started.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(super) struct RealmUsage {
    /// Empty for clients without one, and `*` for those beyond a node's 4,096.
    realm: String,
    connection_seconds: u64,
    session_seconds: u64,
    messages_in: u64,
    messages_out: u64,
    bytes_in: u64,
    bytes_out: u64,
    refused: u64,
    rule_actions: u64,
    function_fuel: u64,
}

impl RealmUsage {
    fn of(realm: &str, used: &Amounts) -> Self {
        let mut usage = Self { realm: realm.to_owned(), ..Self::default() };
        for (field, amount) in usage.fields().into_iter().zip(Amount::ALL) {
            *field = used.get(amount);
        }
        usage
    }

    /// In the order of [`Amount::ALL`].
    fn fields(&mut self) -> [&mut u64; Amount::ALL.len()] {
        [
            &mut self.connection_seconds,
            &mut self.session_seconds,
            &mut self.messages_in,
            &mut self.messages_out,
            &mut self.bytes_in,
            &mut self.bytes_out,
            &mut self.refused,
            &mut self.rule_actions,
            &mut self.function_fuel,
        ]
    }
}

/// What each realm has used
#[utoipa::path(get, path = "/api/v1/usage", tag = "access", params(PageQuery, RealmQuery, WideQuery),
    responses((status = OK, body = MeshPage<RealmUsage>)))]
pub(super) async fn usage(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    Query(page): Query<PageQuery>,
    Query(query): Query<RealmQuery>,
    Query(scope): Query<WideQuery>,
) -> Result<Json<MeshPage<RealmUsage>>, ApiError> {
    let is_metered = admin.shared.realms.is_metered();
    let totals = if is_metered { totals(&admin).await? } else { Vec::new() };
    let wanted = totals.iter().filter(|(realm, _)| realm.starts_with(&query.realm));
    let mut all = Vec::from_iter(wanted.map(|(realm, used)| RealmUsage::of(realm, used)));
    let node_id = admin.node.node_id.clone();
    let mut unanswered = Vec::from_iter(
        (!is_metered).then(|| Unanswered { node_id, reason: NOT_METERED.to_owned() }),
    );
    let mut total = all.len();
    if scope.is_mesh(&caller) {
        if page.end() > PAGE_ENTRIES_MAX {
            let why = format!(
                "a mesh lists its first {PAGE_ENTRIES_MAX} realms: add ?realm=, or ask one node"
            );
            return Err(ApiError::invalid(why));
        }
        let path = format!("{}&limit={}", without(&uri, &["scope", "page", "limit"]), page.end());
        let (others, silent) =
            admin.gather::<MeshPage<RealmUsage>>(&Call::new(&Method::GET, path)).await;
        unanswered.extend(silent);
        let members = admin.whole_mesh().await;
        let stopped = members
            .members()
            .into_iter()
            .filter(|member| member.state == "left" && member.is_broker());
        unanswered.extend(stopped.map(|member| Unanswered {
            node_id: member.node_id.clone(),
            reason: "it has stopped".to_owned(),
        }));
        for (_, other) in others {
            total = total.max(other.total);
            all.extend(other.items);
            unanswered.extend(other.unanswered.into_iter().flatten());
        }
        all = summed(all);
    }
    let total = total.max(all.len());
    Ok(Json(MeshPage { total, unanswered: Some(unanswered), ..Page::of(all, page).into() }))
}

/// One entry for each realm, by name.
fn summed(all: Vec<RealmUsage>) -> Vec<RealmUsage> {
    let mut sums = BTreeMap::new();
    for mut usage in all {
        let realm = usage.realm.clone();
        let sum = sums.entry(realm.clone()).or_insert(RealmUsage { realm, ..<_>::default() });
        for (sum, part) in sum.fields().into_iter().zip(usage.fields()) {
            *sum = sum.saturating_add(*part);
        }
    }
    sums.into_values().collect()
}

/// Those of this node, with all that its connections have counted by now.
async fn totals(admin: &Admin) -> Result<Vec<(Box<str>, Amounts)>, ApiError> {
    let mut now = Millis(0);
    for shard in admin.mailboxes.shards.iter() {
        let (reply, added) = oneshot::channel();
        shard.put(Mail::AddUsage(Box::new(move |at| _ = reply.send(at))));
        now = answer_of(added).await?;
    }
    Ok(admin.shared.realms.totals(now))
}

/// Refusals are counted also where usage is not.
pub(super) async fn metrics(admin: &Admin) -> Result<String, ApiError> {
    let (totals, is_metered) = (totals(admin).await?, admin.shared.realms.is_metered());
    let counted =
        COUNTERS.into_iter().filter(|(amount, ..)| is_metered || *amount == Amount::Refused);
    let counters = counted.map(|(amount, name, help)| {
        let samples =
            totals.iter().map(|(realm, used)| (vec![("realm", &**realm)], used.get(amount)));
        family(name, help, samples)
    });
    Ok(counters.chain([gauges(&admin.shared.realms)]).collect())
}

/// What the first realms with quotas use.
fn gauges(realms: &Realms) -> String {
    let mut all = Vec::new();
    realms.for_each(|realm, used| {
        all.extend((all.len() < GAUGED_MAX).then(|| (realm.to_owned(), used)))
    });
    let gauge = |(at, (name, help)): (usize, (&str, &str))| {
        let samples =
            all.iter().map(|(realm, used)| (vec![("realm", realm.as_str())], used[at] as u64));
        family(name, help, samples)
    };
    let families = [
        ("realm_connections", "Connections of a realm with a quota"),
        ("realm_sessions", "Sessions of a realm with a quota"),
        ("realm_queued_bytes", "Bytes in the queues of a realm with a quota"),
    ];
    families.into_iter().enumerate().map(gauge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_have_the_names_of_the_event_and_are_summed_by_realm() {
        let of = |realm: &str| {
            let mut usage = RealmUsage { realm: realm.to_owned(), ..<_>::default() };
            usage.fields().into_iter().zip(1..).for_each(|(field, count)| *field = count);
            usage
        };
        let sums = serde_json::to_value(summed(vec![of("b"), of("a"), of("b")])).unwrap();
        for (amount, count) in Amount::ALL.into_iter().zip(1..) {
            assert_eq!([&sums[0][amount.name()], &sums[1][amount.name()]], [count, 2 * count]);
        }
    }
}
