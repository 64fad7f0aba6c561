//! `/api/v1/queues`: declares work queues, and sums what all nodes hold of them.

pub(super) mod counts;
mod dead_letters;
mod declaration;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::{Method, StatusCode};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, oneshot};
use utoipa::ToSchema;
use utoipa_axum::routes;
use verge_broker_core::mail::HubMail;
use verge_broker_core::work_queues::QueueMail;
use verge_queues::{Declared, Io, QUEUES_MAX, Queues, SETTING_PREFIX, Spec, Status, check_name};
use verge_service::admin::audit::Subject;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, PAGE_ENTRIES_MAX, Page, PageQuery};
use verge_service::admin::remote::Call;

use self::counts::QueueCounts;
use self::declaration::{QueueDeclaration, QueueFields};
use super::ledger::mesh::Unanswered;
use super::mesh_wide::{GATHER_TIMEOUT, MeshPage, WideQuery};
use super::settings::{Changed, Outcome};
use super::{Admin, Api, Body, Shared};
use crate::mesh::view::MemberView;

/// Held from reading a declaration until its change is in force.
static DECLARING: Mutex<()> = Mutex::const_new(());

#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct QueueAnswer {
    #[serde(flatten)]
    declaration: QueueDeclaration,
    #[serde(flatten)]
    counts: QueueCounts,
    /// The nodes that have a count above 0.
    nodes: BTreeMap<String, QueueCounts>,
    /// The nodes whose counts are missing, in the answer for one queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    unanswered: Option<Vec<Unanswered>>,
}

#[derive(Debug, Serialize, ToSchema)]
struct NewQueue {
    #[serde(flatten)]
    declaration: QueueDeclaration,
    /// The nodes that have not confirmed that they know it.
    unanswered: Vec<Unanswered>,
}

impl Admin {
    /// This node's part of every queue.
    pub(super) async fn queue_status(&self) -> Result<Vec<Status>, ApiError> {
        match self.shared.work_queues().is_empty() {
            true => Ok(Vec::new()),
            false => self.with_queues(|queues, io| queues.status(io)).await,
        }
    }

    async fn with_queues<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Queues, &mut Io<'_>) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let (answer, waiting) = oneshot::channel();
        let mail = QueueMail::Call(Box::new(|queues, io| drop(answer.send(call(queues, io)))));
        self.mailboxes.hub.send(HubMail::Queues(mail));
        super::answer_of(waiting).await
    }

    fn queue(&self, name: &str) -> Result<Arc<Declared>, ApiError> {
        self.shared
            .work_queues()
            .into_iter()
            .find(|it| *it.name == *name)
            .ok_or_else(|| unknown(name))
    }

    /// Also names the nodes that have shut down, since they may hold messages.
    async fn gather_holders<T: serde::de::DeserializeOwned>(
        &self,
        call: &Call,
    ) -> (Vec<(String, T)>, Vec<Unanswered>) {
        let mesh = self.whole_mesh().await;
        let (answers, mut unanswered) =
            self.gather_in(&mesh, MemberView::is_broker, call, GATHER_TIMEOUT).await;
        let stopped = mesh.members().into_iter().filter(|it| {
            !it.is_self
                && it.state == "left"
                && it.role.as_deref() != Some(verge_model::Role::Cloud.as_str())
        });
        unanswered.extend(stopped.map(|it| Unanswered {
            node_id: it.node_id.clone(),
            reason: "it has shut down".into(),
        }));
        (answers, unanswered)
    }

    async fn queues(&self, is_mesh: bool) -> Result<(Vec<QueueAnswer>, Vec<Unanswered>), ApiError> {
        let call =
            Call::new(&Method::GET, format!("/api/v1/queues?scope=node&limit={PAGE_ENTRIES_MAX}"));
        let own = self.queue_status().await?;
        let (others, unanswered) = match is_mesh && !own.is_empty() {
            true => self.gather_holders::<MeshPage<QueueAnswer>>(&call).await,
            false => <_>::default(),
        };
        let answer = |status: &Status| {
            let theirs = others.iter().filter_map(|(node, page)| {
                let same = page.items.iter().find(|it| *it.declaration.name == *status.queue.name);
                Some((node.clone(), same?.counts))
            });
            let all = theirs.chain([(self.node.node_id.clone(), status.into())]);
            let nodes: BTreeMap<_, _> =
                all.filter(|(_, it)| *it != QueueCounts::default()).collect();
            let mut counts = QueueCounts::default();
            nodes.values().for_each(|it| counts.add(it));
            QueueAnswer { declaration: (&*status.queue).into(), counts, nodes, unanswered: None }
        };
        Ok((own.iter().map(answer).collect(), unanswered))
    }
}

/// Work queues, with what they hold
#[utoipa::path(get, path = "/api/v1/queues", tag = "queues", params(PageQuery, WideQuery),
    responses((status = OK, body = MeshPage<QueueAnswer>)))]
async fn list(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Query(page): Query<PageQuery>,
    Query(scope): Query<WideQuery>,
) -> Result<Json<MeshPage<QueueAnswer>>, ApiError> {
    let (all, unanswered) = admin.queues(scope.is_mesh(&caller)).await?;
    Ok(Json(MeshPage { unanswered: Some(unanswered), ..Page::of(all, page).into() }))
}

/// One work queue
#[utoipa::path(get, path = "/api/v1/queues/{name}", tag = "queues", params(("name" = String, Path), WideQuery),
    responses((status = OK, body = QueueAnswer)))]
async fn show(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Query(scope): Query<WideQuery>,
) -> Result<Json<QueueAnswer>, ApiError> {
    let (all, unanswered) = admin.queues(scope.is_mesh(&caller)).await?;
    let one =
        all.into_iter().find(|it| it.declaration.name == name).ok_or_else(|| unknown(&name))?;
    Ok(Json(QueueAnswer { unanswered: Some(unanswered), ..one }))
}

/// Declare a work queue, and wait until the linked nodes collect its messages
#[utoipa::path(post, path = "/api/v1/queues", tag = "queues", request_body = QueueFields,
    responses((status = OK, body = NewQueue)))]
async fn create(
    State(admin): Shared,
    Body(fields): Body<QueueFields>,
) -> Result<(Extension<Subject>, Json<NewQueue>), ApiError> {
    let name = fields.name.clone().filter(|_| fields.topic_filter.is_some());
    let name = name.ok_or_else(|| ApiError::invalid("name and topic_filter are required"))?;
    check_name(&name).map_err(ApiError::invalid)?;
    let (mut spec, declaring) = (fields.apply_to(Spec::default())?, DECLARING.lock().await);
    let key = format!("{SETTING_PREFIX}{name}");
    let deleted_at = admin.settings.removed_at(&key).map_or(0, |it| (it / 1_000) as u32);
    spec.generation = admin.queue(&name).map_or(deleted_at, |it| it.spec.generation);
    match admin.queue(&name) {
        Ok(known) if known.spec == spec => {}
        Ok(_) => return Err(conflict(format!("the queue {name} exists with other settings"))),
        Err(_) if admin.shared.work_queues().len() >= QUEUES_MAX => {
            return Err(conflict(format!("there are {QUEUES_MAX} queues already")));
        }
        Err(_) => drop(admin.set(key.clone(), &spec, None).await?),
    }
    let declaration = (&*admin.queue(&name)?).into();
    drop(declaring);
    let unanswered = admin.await_known(format!("/api/v1/queues/{name}?scope=node")).await;
    Ok((Extension(key.into()), Json(NewQueue { declaration, unanswered })))
}

/// Change a work queue's limits
#[utoipa::path(put, path = "/api/v1/queues/{name}", tag = "queues", params(("name" = String, Path)),
    request_body = QueueFields, responses((status = OK, body = Outcome)))]
async fn change(
    State(admin): Shared,
    Path(name): Path<String>,
    Body(fields): Body<QueueFields>,
) -> Changed {
    let _declaring = DECLARING.lock().await;
    let (known, is_renamed) =
        (admin.queue(&name)?, fields.name.as_ref().is_some_and(|it| *it != name));
    let spec = fields.apply_to(known.spec.clone())?;
    if is_renamed || spec.topic_filter != known.spec.topic_filter {
        return Err(ApiError::invalid(
            "name and topic_filter cannot be changed: declare another queue",
        ));
    }
    admin.set(format!("{SETTING_PREFIX}{name}"), &spec, None).await
}

/// Delete a work queue with its messages and dead letters
#[utoipa::path(delete, path = "/api/v1/queues/{name}", tag = "queues", params(("name" = String, Path)),
    responses((status = OK, body = Outcome)))]
async fn delete(State(admin): Shared, Path(name): Path<String>) -> Changed {
    let _declaring = DECLARING.lock().await;
    admin.queue(&name)?;
    admin.unset(format!("{SETTING_PREFIX}{name}")).await
}

fn unknown(name: &str) -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, format!("there is no queue {name:?}"))
}

fn conflict(cause: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, cause)
}

pub(super) fn routes() -> Api {
    dead_letters::routes().routes(routes!(list, create)).routes(routes!(show, change, delete))
}
