//! `/api/v1/join-tokens` and `/api/v1/grants`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_broker_core::router::parts::FilterParts;
use verge_config::text::Span;
use verge_mesh_proto::grants::{GRANT_PREFIX, Grant};
use verge_model::{LatLon, NodeId, Role};
use verge_mqtt_proto::TopicFilter;
use verge_service::admin::audit::Subject;
use verge_service::admin::page::{ApiError, Page, PageQuery};
use verge_service::fleet::units::Invite;
use verge_service::fleet::{DELETED_GRANT_PREFIX, Fleet, Issuer, NAME_DIGITS, TokenView};

use super::conflict;
use super::units::is_up;
use crate::admin::settings::{Changed, Outcome, changed, invalid, removed};
use crate::admin::{Admin, Body, Paged, Shared};
use crate::mesh::view::MemberView;

const TTL_DEFAULT: Duration = Duration::from_secs(86_400);
const TTL_MAX: Duration = TTL_DEFAULT.saturating_mul(365);
/// Filters, and hosts, of one grant. Receivers try the filters one by one.
const ITEMS_MAX: usize = 32;
const BATCH_UNITS_MAX: usize = 10_000;
const REGION_BYTES_MAX: usize = 63;

/// A node's grant. In a request, what is left out stays as it is.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GrantFields {
    /// `rsu`, `regional` or `cloud`; at first `rsu`.
    #[schema(value_type = Option<String>)]
    role: Option<Role>,
    /// At first that of the member with this name, or the issuer's.
    region: Option<String>,
    /// `LAT,LON,METRES`, within which it stands and may raise warnings; empty for anywhere.
    area: Option<String>,
    /// The names and addresses of its listeners' certificate, and the only ones that it may advertise.
    hosts: Option<Vec<String>>,
    /// Filters of the topics on which it may publish beyond what its clients and the mesh's rules may; at first none.
    /// For a server they are all that it has, and at first `#`.
    publish: Option<Vec<String>>,
    /// Filters of the topics that it may read beyond those of its clients; at first none. `#` ends its confinement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subscribe: Option<Vec<String>>,
    /// Refuse its earlier topics, area and region at once, and so drop its backlog on them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    drop_backlog: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct NodeGrant {
    node_id: String,
    grant: GrantFields,
    /// Whether it may also publish what its clients may. If not, `publish` is its limit.
    has_permits: bool,
    /// Earlier filters, which are accepted until its backlog has left.
    draining: Vec<String>,
    /// The same for areas, one of which may be `anywhere`.
    draining_areas: Vec<String>,
    /// Earlier regions, in which it may link until it has moved.
    draining_regions: Vec<String>,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TokenRequest {
    /// The node that the token enrols.
    node_id: String,
    /// How long it can be used, such as `7d`; a day if left out.
    ttl: Option<String>,
    #[serde(default)]
    grant: GrantFields,
    /// Makes it a token for so many units, whose names begin with `node_id` and a dash.
    count: Option<usize>,
    /// Each of those waits for approval.
    #[serde(default)]
    approval: bool,
    /// Makes it although the name is that of an issuer.
    #[serde(default)]
    force: bool,
}

/// The join tokens, without their secrets
#[utoipa::path(get, path = "/api/v1/join-tokens", tag = "fleet", params(PageQuery),
    responses((status = OK, body = Page<TokenView>)))]
pub(super) async fn join_tokens(
    State(admin): Shared,
    Query(page): Query<PageQuery>,
) -> Paged<TokenView> {
    let fleet = admin.fleet()?;
    Ok(Json(Page::of(fleet.issuer().map_or_else(|| fleet.tokens(), Issuer::tokens), page)))
}

/// Make a join token for one node or a batch
///
/// The grant of a name that is in use changes only when the token is used.
#[utoipa::path(post, path = "/api/v1/join-tokens", tag = "fleet", request_body = TokenRequest,
    responses((status = OK, body = TokenView)))]
pub(super) async fn make_join_token(
    State(admin): Shared,
    Body(request): Body<TokenRequest>,
) -> Result<(Extension<Subject>, Json<TokenView>), ApiError> {
    admin.settings.may_issue().map_err(conflict)?;
    let (node, fleet) = (named(&request.node_id)?, Arc::clone(admin.fleet()?));
    issuer(&fleet)?;
    let ttl = request.ttl.map_or(Some(TTL_DEFAULT), |it| Some(it.parse::<Span>().ok()?.0));
    let ttl = ttl
        .filter(|it| !it.is_zero() && *it <= TTL_MAX)
        .ok_or_else(|| invalid("ttl: expected a duration of up to 365d"))?;
    if node.as_str() == admin.node.node_id {
        return Err(conflict(format!("'{node}' is this node")));
    } else if admin.settings.revoked_nodes().contains(&node.to_string()) {
        return Err(conflict(format!("node '{node}' is revoked: give the new unit another name")));
    }
    let (subject, changes) = (node.to_string(), serde_json::json!(request.grant));
    let inherited =
        request.grant.inherited(admin.shared.grants.get(node.key()), &admin.node.region);
    let grant = changed_grant(&admin, &node, request.grant)?;
    if fleet.issuers().contains(&node)
        && fleet.unit(&*admin, &node).is_some_and(|it| is_up(&it))
        && !request.force
    {
        return Err(conflict(format!(
            "'{node}' is a running issuer, and the token's use would revoke it; force overrides this"
        )));
    }
    let longest = format!("{node}-{}", "0".repeat(NAME_DIGITS));
    let invite = match (request.count, Invite::new(node, ttl, changes)) {
        (None, _) if request.approval => {
            return Err(invalid("approval: only for a batch, with count"));
        }
        (None, one) => one,
        (Some(count), _) if !(1..=BATCH_UNITS_MAX).contains(&count) => {
            return Err(invalid(format!("count: 1 to {BATCH_UNITS_MAX}")));
        }
        (Some(_), _) if grant.role != Role::Rsu => {
            return Err(invalid("role: a batch is of roadside units"));
        }
        (Some(count), batch) => named(&longest).map(|_| batch.of_batch(count, request.approval))?,
    };
    let mut token = fleet.invite(&*admin, &invite, &grant).await.map_err(conflict)?;
    if !inherited.is_empty() {
        let kept = format!("its grant keeps the earlier {}", inherited.join(", "));
        token.warning = Some(token.warning.map_or(kept.clone(), |it| format!("{it}; {kept}")));
    }
    token.join = token.join.or_else(|| admin.node.mesh_addr.clone());
    Ok((Extension(subject.into()), Json(token)))
}

/// Delete a node's join token
#[utoipa::path(delete, path = "/api/v1/join-tokens/{node}", tag = "fleet", params(("node" = String, Path)),
    responses((status = OK, body = Outcome)))]
pub(super) async fn delete_join_token(State(admin): Shared, Path(name): Path<String>) -> Changed {
    admin.settings.may_issue().map_err(conflict)?;
    match admin.fleet()?.delete_token(&*admin, &named(&name)?).await.map_err(conflict)? {
        true => removed(format!("join token of {name}")),
        false => {
            Err(ApiError::new(StatusCode::NOT_FOUND, format!("node '{name}' has no join token")))
        }
    }
}

/// The grants of all nodes
#[utoipa::path(get, path = "/api/v1/grants", tag = "fleet", params(PageQuery), responses((status = OK, body = Page<NodeGrant>)))]
pub(super) async fn grants(
    State(admin): Shared,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<NodeGrant>>, ApiError> {
    if admin.access.directory().holds_only_copies() {
        let why =
            "this unit has only the grants of the nodes that it links to: ask a regional node";
        return Err(super::conflict(why));
    }
    let are_permits_open = admin.has_open_permits();
    Ok(Json(Page::of(admin.shared.grants.all().into_iter().collect(), page).map(|(node, it)| {
        NodeGrant {
            node_id: node.to_string(),
            has_permits: it.has_only_permits() || it.permits_after.is_some() && !are_permits_open,
            grant: GrantFields {
                role: Some(it.role),
                region: Some(it.region),
                area: it.area.map(area_text),
                hosts: Some(it.hosts),
                publish: Some(it.publish),
                subscribe: Some(it.subscribe),
                drop_backlog: false,
            },
            draining: it.draining,
            draining_regions: it.draining_regions,
            draining_areas: it
                .draining_areas
                .iter()
                .map(|it| it.map_or("anywhere".to_owned(), area_text))
                .collect(),
        }
    })))
}

/// Sign or change a node's grant
#[utoipa::path(put, path = "/api/v1/grants/{node}", tag = "fleet", params(("node" = String, Path)),
    request_body = GrantFields, responses((status = OK, body = Outcome)))]
pub(super) async fn set_grant(
    State(admin): Shared,
    Path(name): Path<String>,
    Body(fields): Body<GrantFields>,
) -> Changed {
    let node = named(&name)?;
    let (key, grant) = (format!("{GRANT_PREFIX}{node}"), changed_grant(&admin, &node, fields)?);
    admin.issue(vec![(key.clone(), Some(grant.encode()))]).await?;
    let warning = match () {
        () if admin.fleet()?.issuers().contains(&node) => {
            Some("an issuer is not confined by its grant")
        }
        () if !admin.shared.grants.is_enforced() => {
            Some("violations are only counted until fleet.grants is enforce")
        }
        () if grant.is_draining() => Some(
            "other nodes accept its earlier topics, area and region until its backlog has left",
        ),
        () if grant.is_unconfirmed() => {
            Some("it may publish on all topics: narrow or confirm that with --publish")
        }
        () if grant.permits_after.is_some()
            && !grant.publish.is_empty()
            && !grant.publish.contains(&all_topics())
            && admin.has_open_permits() =>
        {
            Some(
                "the permissions set no limit on publishing, so it may publish on these filters only",
            )
        }
        () => None,
    };
    changed(
        key.clone(),
        Outcome { set: Some(key), warning: warning.map(str::to_owned), ..<_>::default() },
    )
}

/// Delete a node's grant
#[utoipa::path(delete, path = "/api/v1/grants/{node}", tag = "fleet", params(("node" = String, Path)),
    responses((status = OK, body = Outcome)))]
pub(super) async fn delete_grant(State(admin): Shared, Path(name): Path<String>) -> Changed {
    if let Some(grant) =
        name.parse::<NodeId>().ok().and_then(|it| admin.shared.grants.get(it.key()))
    {
        check_regional_stays(&admin, &named(&name)?, &grant, None)?;
        admin.issue(vec![(format!("{DELETED_GRANT_PREFIX}{name}"), Some(grant.encode()))]).await?;
    }
    admin.unset(format!("{GRANT_PREFIX}{name}")).await
}

/// A node's grant after a change, unless that is refused.
pub(super) fn changed_grant(
    admin: &Admin,
    node: &NodeId,
    fields: GrantFields,
) -> Result<Grant, ApiError> {
    let member = admin
        .mesh
        .load()
        .members
        .iter()
        .find(|it| it.node_id == node.as_str())
        .cloned()
        .unwrap_or_default();
    let before = admin.shared.grants.get(node.key());
    let known_region = before.as_ref().map(|it| it.region.clone()).or(member.region.clone());
    let first =
        || Grant::new(Role::Rsu, member.region.unwrap_or_else(|| admin.node.region.clone()));
    let earlier = before.clone().unwrap_or_else(first);
    let drains = !fields.drop_backlog
        && (!member.node_id.is_empty()
            || admin.shared.places.is_forgotten(node.key())
            || admin.shared.grants.is_offender(node.key()))
        && admin.shared.grants.is_enforced()
        && !admin.fleet()?.issuers().contains(node);
    let mut grant =
        fields.change(earlier.clone(), before.is_none(), admin.shared.grants.retired_at())?;
    check_regional_stays(admin, node, &earlier, Some(&grant))?;
    if let Some(mut had) = before.clone().or(admin.fleet()?.deleted_grant(node)).filter(|_| drains)
    {
        let is_alike = had.has_only_permits()
            && grant.has_only_permits()
            && !had.subscribe.contains(&all_topics());
        had.publish.extend(
            (!is_alike && admin.shared.grants.accepts_all_topics(node.key())).then(all_topics),
        );
        // A grant that was deleted may have a backlog under permits that are retired since.
        grant.permits_after = grant.permits_after.map(|after| had.permits_after.unwrap_or(after));
        grant.drain_from(had);
    } else if drains && grant.limits_messages() {
        // Draining would open all topics to a node that has none now.
        return Err(conflict(format!(
            "'{node}' has run without a grant, and would lose its backlog beyond this one: grant all topics and no area until it has linked, or use --drop-backlog"
        )));
    } else if drains && grant.has_only_permits() {
        grant.draining.push(all_topics());
    }
    let earlier = [grant.draining.len(), grant.draining_areas.len(), grant.draining_regions.len()];
    if earlier.into_iter().any(|count| count > 2 * ITEMS_MAX) {
        return Err(conflict(
            "too many earlier filters, areas or regions are still draining: wait, or drop the backlog",
        ));
    }
    if before.zip(member.role).is_some_and(|(before, role)| {
        before.role.as_str() == role && (before.role == Role::Cloud) != (grant.role == Role::Cloud)
    }) {
        return Err(conflict(
            "role: a broker and the cloud tier are different programs: use another name",
        ));
    }
    let has_regional = admin.has_regional(&grant.region)
        || admin
            .shared
            .grants
            .all()
            .values()
            .any(|it| it.role == Role::Regional && it.region == grant.region);
    let is_new_there =
        grant.region != admin.node.region && known_region.as_ref() != Some(&grant.region);
    if grant.role == Role::Rsu && is_new_there && !has_regional {
        return Err(conflict(format!(
            "region: {:?} has no regional node, so no message would leave it: grant one first",
            grant.region
        )));
    }
    Ok(grant)
}

/// Refuses to take the last regional node from a region that has units.
pub(super) fn check_regional_stays(
    admin: &Admin,
    node: &NodeId,
    before: &Grant,
    after: Option<&Grant>,
) -> Result<(), ApiError> {
    let (region, mut all) = (&before.region, admin.shared.grants.all());
    all.remove(node);
    all.extend(after.map(|it| (node.clone(), it.clone())));
    let has = |role: Role| {
        let is_it = |it: &MemberView| {
            (it.role.as_deref(), it.region.as_ref()) == (Some(role.as_str()), Some(region))
                && it.node_id != node.as_str()
                && !all.keys().any(|name| name.as_str() == it.node_id)
        };
        all.values().any(|it| it.role == role && it.region == *region)
            || admin.mesh.load().members.iter().any(is_it)
    };
    if before.role == Role::Regional && !has(Role::Regional) && has(Role::Rsu) {
        return Err(conflict(format!(
            "'{node}' is the last regional node of {region:?}, whose units would be isolated: grant another first"
        )));
    }
    Ok(())
}

impl GrantFields {
    /// The options that are not given, and differ from their defaults in an earlier grant.
    fn inherited(&self, earlier: Option<Grant>, own_region: &str) -> Vec<String> {
        let Some(it) = earlier else { return Vec::new() };
        let list = |items: &[String]| items.join(" ");
        [
            ("role", self.role.is_none() && it.role != Role::Rsu, it.role.to_string()),
            ("region", self.region.is_none() && it.region != own_region, it.region.clone()),
            (
                "area",
                self.area.is_none() && it.area.is_some(),
                it.area.map(area_text).unwrap_or_default(),
            ),
            ("host", self.hosts.is_none() && !it.hosts.is_empty(), list(&it.hosts)),
            (
                "publish",
                self.publish.is_none() && it.publish != Grant::new(it.role, String::new()).publish,
                list(&it.publish),
            ),
            (
                "subscribe",
                self.subscribe.is_none() && !it.subscribe.is_empty(),
                list(&it.subscribe),
            ),
        ]
        .into_iter()
        .filter_map(|(option, is_kept, value)| is_kept.then(|| format!("{option} {value}")))
        .collect()
    }

    /// `retired_at`: no backlog needs the permits that were retired until then, if the grant begins to have permits now.
    fn change(self, mut grant: Grant, is_first: bool, retired_at: u64) -> Result<Grant, ApiError> {
        let given = |list: Vec<String>| {
            list.iter().map(|item| item.trim().to_owned()).filter(|item| !item.is_empty()).collect()
        };
        grant.end_draining();
        grant.role = self.role.unwrap_or(grant.role);
        grant.region = self.region.unwrap_or(grant.region);
        grant.hosts = self.hosts.map_or(grant.hosts, given);
        if grant.role != Role::Rsu {
            grant.publish.extend(grant.has_only_permits().then(all_topics));
            grant.permits_after = None;
        } else if is_first || self.publish.is_some() || grant.permits_after.is_some() {
            let kept = grant.permits_after.filter(|_| !is_first && !self.drop_backlog);
            grant.permits_after = kept.or(Some(retired_at));
        }
        grant.publish = self.publish.map_or(grant.publish, given);
        grant.subscribe = self.subscribe.map_or(grant.subscribe, given);
        if let Some(text) = self.area {
            let area = (!text.is_empty())
                .then(|| area(&text).ok_or_else(|| invalid("area: expected LAT,LON,METRES")));
            grant.area = area.transpose()?;
        }
        if !(1..=REGION_BYTES_MAX).contains(&grant.region.len())
            || grant.region.contains(char::is_control)
        {
            return Err(invalid(format!(
                "region: 1 to {REGION_BYTES_MAX} bytes, without control characters"
            )));
        } else if grant.hosts.len().max(grant.publish.len()).max(grant.subscribe.len()) > ITEMS_MAX
        {
            return Err(invalid(format!(
                "a grant has at most {ITEMS_MAX} hosts and {ITEMS_MAX} filters"
            )));
        }
        verge_mesh::pki::check_hosts(&grant.hosts).map_err(|it| invalid(format!("hosts: {it}")))?;
        grant.publish.iter().try_for_each(|it| check_filter("publish", it))?;
        grant.subscribe.iter().try_for_each(|it| check_filter("subscribe", it))?;
        Ok(grant)
    }
}

fn all_topics() -> String {
    "#".to_owned()
}

fn check_filter(field: &str, filter: &str) -> Result<(), ApiError> {
    let parsed =
        TopicFilter::parse(filter).map_err(|it| invalid(format!("{field}: {filter:?}: {it}")))?;
    let has_prefix = field == "subscribe" && FilterParts::of(filter).filter != filter;
    if parsed.share().is_some() || has_prefix || filter.contains("${") {
        return Err(invalid(format!(
            "{field}: {filter:?}: a grant takes plain filters, without placeholders"
        )));
    }
    Ok(())
}

fn area(text: &str) -> Option<(LatLon, u32)> {
    let (centre, metres) = text.rsplit_once(',')?;
    Some((centre.parse().ok()?, metres.trim().parse().ok().filter(|it| *it > 0)?))
}

fn area_text((at, metres): (LatLon, u32)) -> String {
    format!("{},{},{metres}", at.lat, at.lon)
}

pub(super) fn named(name: &str) -> Result<NodeId, ApiError> {
    name.parse().map_err(|error| invalid(format!("{name:?}: {error}")))
}

pub(super) fn issuer(fleet: &Fleet) -> Result<&Issuer, ApiError> {
    fleet
        .issuer()
        .ok_or_else(|| conflict("this node enrols no others: set fleet.ca_dir at an issuer"))
}
