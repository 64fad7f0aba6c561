//! Lists sessions and their subscriptions, whether in a shard's memory or only on disk.
//!
//! Shards report the sessions in memory. A thread that serves no clients reads the rest from the
//! store, ordered by client, up to the requested page.

pub(crate) mod clients;
pub(crate) mod find;
pub(crate) mod handovers;

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::sync::Arc;
use std::vec;

use axum::extract::{Query as UrlQuery, State};
use axum::http::{StatusCode, Uri};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use verge_broker_core::router::parts::FilterParts;
use verge_broker_core::shard::api::{Answer, ClientFilter, Query, SessionView, SubscriptionView};
use verge_model::ClientKey;
use verge_mqtt_proto::{TopicFilter, matches};
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, First, Page, PageQuery};
use verge_storage::key::OpenKey;
use verge_storage::{KeyRange, Store, StoreError, StoreRows};

use self::clients::NameQuery;
use super::mesh_wide::{MeshPage, NodeQuery, ScopeQuery};
use super::views::{SessionAnswer, SubscriptionAnswer};
use super::{Admin, Paged, Shared};

/// Queued messages of a session that are counted, at most; beyond it the count is this.
const QUEUED_MAX: usize = 100_000;

/// The subscriptions that are wanted.
#[derive(Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TopicQuery {
    /// Those with exactly this filter.
    filter: Option<String>,
    /// Those that match this topic name.
    topic: Option<String>,
    /// Those with this QoS.
    #[param(maximum = 255)]
    qos: Option<u8>,
}

/// A subscription.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(super) struct Subscription {
    #[serde(flatten)]
    subscription: SubscriptionAnswer,
    /// The node that has its session.
    node: String,
}

impl TopicQuery {
    fn matches(&self, view: &SubscriptionView) -> bool {
        let filter = view.filter.as_str();
        self.filter.as_deref().is_none_or(|wanted| wanted == filter)
            && self
                .topic
                .as_deref()
                .is_none_or(|topic| matches(FilterParts::of(filter).filter, topic))
            && self.qos.is_none_or(|qos| qos == view.qos)
    }
}

/// Sessions, connected or offline
#[utoipa::path(get, path = "/api/v1/sessions", tag = "clients",
    params(PageQuery, NameQuery, ScopeQuery, NodeQuery),
    responses((status = OK, body = MeshPage<SessionAnswer>)))]
pub(super) async fn sessions(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    UrlQuery(page): UrlQuery<PageQuery>,
    UrlQuery(names): UrlQuery<NameQuery>,
    UrlQuery(scope): UrlQuery<ScopeQuery>,
) -> Result<Json<MeshPage<SessionAnswer>>, ApiError> {
    let clients = ClientFilter::from(names);
    let is_plain = !scope.is_mesh() && !caller.is_peer && clients == ClientFilter::default();
    let own = async |page| match is_plain {
        true => Ok(all_sessions(&admin, page).await?.0),
        false => Ok(some_sessions(&admin, page, clients).await?.0),
    };
    Ok(Json(match scope.is_mesh() {
        true => admin.merged((&caller, &uri, page), own, SessionAnswer::cmp).await?,
        false => own(page).await?.into(),
    }))
}

/// In the order of their names. It reads the name of every offline session.
async fn some_sessions(
    admin: &Admin,
    query: PageQuery,
    clients: ClientFilter,
) -> Paged<SessionAnswer> {
    let here = resident(admin, clients.clone()).await?;
    let (store, mesh) = (Arc::clone(&admin.store), admin.mesh.load_full());
    on_a_thread(move || {
        let mut first = First::for_page(query);
        for (at, view) in here.iter().enumerate() {
            first.offer(|_| true, || (view.client.to_string(), view.client.clone(), Ok(at)));
        }
        for_parked(&*store, &names_of(&here), |client, no| {
            if clients.matches(client) {
                first.offer(|_| true, || (client.to_string(), client.clone(), Err(no)));
            }
            Ok(true)
        })?;
        let Page { items: found, page, limit, total } = first.page();
        let mut items = Vec::new();
        for (_, client, place) in found {
            let view = place
                .map_or_else(|no| view_of(&*store, &client, no), |at| Ok(here.get(at).cloned()))?;
            items.extend(view.map(|it| SessionAnswer::of(it, &mesh)));
        }
        Ok(Page { items, page, limit, total })
    })
    .await
}

async fn all_sessions(admin: &Admin, query: PageQuery) -> Paged<SessionAnswer> {
    let here = resident(admin, <_>::default()).await?;
    let parked = parked_count(admin).await?;
    let (store, mesh) = (Arc::clone(&admin.store), admin.mesh.load_full());
    on_a_thread(move || {
        let mut cut = Cut::of(query, here.len() + parked);
        let names = names_of(&here);
        let mut here = in_order(here, |view| &view.client);
        for_parked(&*store, &names, |client, no| {
            while let Some(view) = here.next_if(|view| view.client <= *client) {
                cut.take(|| Ok(Some(SessionAnswer::of(view, &mesh))))?;
            }
            cut.take(|| {
                Ok(view_of(&*store, client, no)?.map(|view| SessionAnswer::of(view, &mesh)))
            })?;
            Ok(!cut.is_full())
        })?;
        for view in here {
            cut.take(|| Ok(Some(SessionAnswer::of(view, &mesh))))?;
        }
        Ok(cut.page)
    })
    .await
}

/// Subscriptions, by client
#[utoipa::path(get, path = "/api/v1/subscriptions", tag = "clients",
    params(PageQuery, NameQuery, TopicQuery, ScopeQuery, NodeQuery),
    responses((status = OK, body = MeshPage<Subscription>)))]
pub(super) async fn subscriptions(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    UrlQuery(page): UrlQuery<PageQuery>,
    UrlQuery(names): UrlQuery<NameQuery>,
    UrlQuery(topics): UrlQuery<TopicQuery>,
    UrlQuery(scope): UrlQuery<ScopeQuery>,
) -> Result<Json<MeshPage<Subscription>>, ApiError> {
    let clients = ClientFilter::from(names);
    // Lists that are merged must all be in the order of the names.
    let is_plain = !scope.is_mesh() && !caller.is_peer;
    let is_plain =
        is_plain && clients == ClientFilter::default() && topics == TopicQuery::default();
    let own = async |page| {
        let Json(page) = match is_plain {
            true => all_subscriptions(&admin, page).await?,
            false => some_subscriptions(&admin, page, clients, topics).await?,
        };
        Ok(page.map(|subscription| Subscription { subscription, node: admin.node.node_id.clone() }))
    };
    Ok(Json(match scope.is_mesh() {
        true => admin.merged((&caller, &uri, page), own, Subscription::cmp).await?,
        false => own(page).await?.into(),
    }))
}

/// Reads the subscriptions of every offline session that passes `clients`.
async fn some_subscriptions(
    admin: &Admin,
    query: PageQuery,
    clients: ClientFilter,
    topics: TopicQuery,
) -> Paged<SubscriptionAnswer> {
    let here = in_memory(admin, clients.clone()).await?;
    let (names, store) =
        (names_of(&resident(admin, clients.clone()).await?), Arc::clone(&admin.store));
    on_a_thread(move || {
        let mut first = First::for_page(query);
        let mut offer = |view: SubscriptionView| {
            if topics.matches(&view) {
                first.offer(|_| true, || SubscriptionAnswer::from(view));
            }
        };
        here.into_iter().for_each(&mut offer);
        for_parked(&*store, &names, |client, no| {
            if clients.matches(client) {
                stored(&*store, client, no)?.into_iter().for_each(&mut offer);
            }
            Ok(true)
        })?;
        Ok(first.page())
    })
    .await
}

async fn in_memory(
    admin: &Admin,
    clients: ClientFilter,
) -> Result<Vec<SubscriptionView>, ApiError> {
    let answers = admin.ask(Query::SubscriptionsOf(clients.into())).await?.into_iter();
    let of = |answer| if let Answer::Subscriptions(list) = answer { Some(list) } else { None };
    Ok(answers.filter_map(of).flatten().collect())
}

fn stored(
    store: &dyn Store,
    client: &ClientKey,
    no: u64,
) -> Result<Vec<SubscriptionView>, StoreError> {
    let mut views = Vec::new();
    for row in store.subscriptions_of(no) {
        let Some((key, record)) = readable(row)? else { continue };
        let Ok(filter) = TopicFilter::try_from(key.filter) else { continue };
        views.push(SubscriptionView { client: client.clone(), filter, qos: record.qos });
    }
    Ok(views)
}

/// Reads the store only up to the end of the page.
async fn all_subscriptions(admin: &Admin, query: PageQuery) -> Paged<SubscriptionAnswer> {
    let here = in_memory(admin, <_>::default()).await?;
    let names = names_of(&resident(admin, <_>::default()).await?);
    let parked = parked_count(admin).await?;
    let all = admin.subscription_count().await?;
    let total = if parked == 0 { here.len() } else { all.max(here.len()) };
    let store = Arc::clone(&admin.store);
    on_a_thread(move || {
        let mut cut = Cut::of(query, total);
        let mut here = in_order(here, |view| &view.client);
        for_parked(&*store, &names, |client, no| {
            while let Some(view) = here.next_if(|view| view.client <= *client) {
                cut.take(|| Ok(Some(SubscriptionAnswer::from(view))))?;
            }
            for view in stored(&*store, client, no)? {
                cut.take(|| Ok(Some(SubscriptionAnswer::from(view))))?;
            }
            Ok(!cut.is_full())
        })?;
        for view in here {
            cut.take(|| Ok(Some(SubscriptionAnswer::from(view))))?;
        }
        Ok(cut.page)
    })
    .await
}

/// A page that fills.
struct Cut<T> {
    page: Page<T>,
    before: usize,
}

impl<T> Cut<T> {
    fn of(query: PageQuery, total: usize) -> Self {
        let page = Page { total, ..Page::of(Vec::new(), query) };
        let before = (page.page - 1).saturating_mul(page.limit);
        Self { page, before }
    }

    fn is_full(&self) -> bool {
        self.page.items.len() >= self.page.limit
    }

    /// The next of the list, which is made only if it is on the page.
    fn take(
        &mut self,
        make: impl FnOnce() -> Result<Option<T>, StoreError>,
    ) -> Result<(), StoreError> {
        if self.before > 0 {
            self.before -= 1;
        } else if !self.is_full() {
            self.page.items.extend(make()?);
        }
        Ok(())
    }
}

/// Sessions in memory.
async fn resident(admin: &Admin, clients: ClientFilter) -> Result<Vec<SessionView>, ApiError> {
    let answers = admin.ask(Query::SessionsOf(clients.into())).await?.into_iter();
    let of = |answer| if let Answer::Sessions(list) = answer { Some(list) } else { None };
    Ok(answers.filter_map(of).flatten().collect())
}

/// How many others there are.
async fn parked_count(admin: &Admin) -> Result<usize, ApiError> {
    Ok(usize::try_from(admin.counts().await?.parked).unwrap_or(usize::MAX))
}

fn names_of(views: &[SessionView]) -> BTreeSet<ClientKey> {
    views.iter().filter(|view| !view.sealed).map(|view| view.client.clone()).collect()
}

fn in_order<V>(mut views: Vec<V>, client: impl Fn(&V) -> &ClientKey) -> Peekable<vec::IntoIter<V>> {
    views.sort_by(|a, b| client(a).cmp(client(b)));
    views.into_iter().peekable()
}

/// Visits the stored sessions of clients without one in memory, until `visit` has enough.
fn for_parked(
    store: &dyn Store,
    in_memory: &BTreeSet<ClientKey>,
    mut visit: impl FnMut(&ClientKey, u64) -> Result<bool, StoreError>,
) -> Result<(), StoreError> {
    for row in store.rows::<OpenKey>(KeyRange::all()) {
        let Some((OpenKey(client), record)) = readable(row)? else { continue };
        if !in_memory.contains(&client) && !visit(&client, record.session_no)? {
            break;
        }
    }
    Ok(())
}

fn view_of(
    store: &dyn Store,
    client: &ClientKey,
    no: u64,
) -> Result<Option<SessionView>, StoreError> {
    let Some(header) = readable(store.session(no))?.flatten() else { return Ok(None) };
    Ok(Some(SessionView {
        client: client.clone(),
        claim: header.claim,
        connected: false,
        sealed: false,
        session_expiry_secs: header.session_expiry_secs,
        subscriptions: store.subscriptions_of(no).count() as u64,
        queued: store.queue_of(no).take(QUEUED_MAX).count() as u64,
        inflight: 0,
        open_fragments: header.open_fragments.len() as u64,
    }))
}

/// The row, or nothing if this one is damaged: its session says so when it is touched.
fn readable<T>(row: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match row {
        Ok(row) => Ok(Some(row)),
        Err(StoreError::Corrupt { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn on_a_thread<T: Send + 'static>(
    read: impl FnOnce() -> Result<Page<T>, StoreError> + Send + 'static,
) -> Paged<T> {
    let refused = |line: String| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, line);
    let read = tokio::task::spawn_blocking(read).await;
    let page = read.map_err(|error| refused(error.to_string()))?;
    page.map(Json).map_err(|error| refused(error.to_string()))
}
