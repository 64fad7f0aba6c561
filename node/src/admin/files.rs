//! `/api/v1/files`: adds files, and shows which nodes have them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::HttpBody as _;
use axum::extract::{Path, Query, State};
use axum::http::{Method, StatusCode};
use axum::{Extension, Json};
use futures_util::StreamExt as _;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;
use verge_files::{Digest, FILES_MAX, Files, Manifest, SETTING_PREFIX, Status};
use verge_runtime::clock::{rfc3339, wall};
use verge_service::admin::audit::Subject;
use verge_service::admin::guard::Caller;
use verge_service::admin::metrics::Families;
use verge_service::admin::page::{ApiError, PAGE_ENTRIES_MAX, Page, PageQuery};
use verge_service::admin::remote::Call;

use super::ledger::mesh::Unanswered;
use super::mesh_wide::{MeshPage, WideQuery};
use super::settings::{Changed, Outcome, blocking, unavailable};
use super::{Admin, Api, Body, Shared};
use crate::files::FileService;
use crate::files::disk::UploadError;

/// An upload that sends nothing for this long is abandoned.
const UPLOAD_SILENCE: Duration = Duration::from_secs(60);

/// Keeps two requests from each losing the name that the other gives a file.
static CHANGING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct FileAnswer {
    sha256: String,
    name: String,
    #[serde(default)]
    other_names: Vec<String>,
    bytes: u64,
    /// The node that keeps the original.
    origin: String,
    added_at: String,
    prefetch: Vec<String>,
    /// The nodes that have or have fetched any of it.
    nodes: BTreeMap<String, FileCopy>,
    /// The nodes that did not answer, in the answer for one file.
    #[serde(skip_serializing_if = "Option::is_none")]
    unanswered: Option<Vec<Unanswered>>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
struct FileCopy {
    /// How much of the file the node has.
    percent: u64,
    /// From other nodes, since its start.
    fetched_bytes: u64,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct NewFile {
    /// Permissions know the file as `$files/NAME`. A file that exists gets one more name.
    name: String,
    /// The regions whose units fetch it at once, separated by commas, or `*`.
    prefetch: Option<String>,
    /// The file is refused if it has another hash.
    sha256: Option<String>,
}

/// A field that is left out keeps its value.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct FileChange {
    name: Option<String>,
    other_names: Option<Vec<String>>,
    prefetch: Option<Vec<String>>,
}

impl Admin {
    fn files(&self) -> Result<&Arc<FileService>, ApiError> {
        self.listeners.files().ok_or_else(|| unavailable("this node has no files"))
    }

    pub(super) fn manifest(&self, hash: &str) -> Result<(Digest, Arc<Manifest>), ApiError> {
        let files = self.files()?;
        let found = hash.parse().ok().and_then(|id| Some((id, files.view(|it| it.manifest(id))?)));
        found.ok_or_else(|| {
            ApiError::new(StatusCode::NOT_FOUND, format!("no file has the SHA-256 {hash:?}"))
        })
    }

    /// This node's files, the newest first.
    fn own_files(&self) -> Result<Vec<FileAnswer>, ApiError> {
        let mut all: Vec<Status> = self.files()?.view(|it| it.status().collect());
        all.sort_by_key(|it| std::cmp::Reverse(it.manifest.added_at));
        let answer = |Status { id, manifest, percent, fetched_bytes, .. }| {
            let copy = (self.node.node_id.clone(), FileCopy { percent, fetched_bytes });
            FileAnswer {
                sha256: id.to_string(),
                name: manifest.name.clone(),
                other_names: manifest.other_names.clone(),
                bytes: manifest.bytes,
                origin: manifest.origin.to_string(),
                added_at: rfc3339(manifest.added_at),
                prefetch: manifest.prefetch.clone(),
                nodes: (percent + fetched_bytes > 0).then_some(copy).into_iter().collect(),
                unanswered: None,
            }
        };
        Ok(all.into_iter().map(answer).collect())
    }

    fn own_file(&self, id: Digest) -> Result<FileAnswer, ApiError> {
        let found = self.own_files()?.into_iter().find(|it| it.sha256 == id.to_string());
        found.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "the file was deleted"))
    }

    /// Also refuses a region that no member is in, unless it was listed before.
    fn check_manifest(&self, manifest: &Manifest, before: &[String]) -> Result<(), ApiError> {
        manifest.check().map_err(ApiError::invalid)?;
        let mesh = self.mesh.load();
        let is_known = |region: &String| {
            region == "*"
                || before.contains(region)
                || mesh.members.iter().any(|it| it.region.as_ref() == Some(region))
        };
        let unknown = manifest.prefetch.iter().find(|it| !is_known(it));
        unknown.map_or(Ok(()), |it| {
            Err(ApiError::invalid(format!("prefetch: no node is in the region {it:?}")))
        })
    }
}

/// Files, the newest first, with the nodes that have them
#[utoipa::path(get, path = "/api/v1/files", tag = "files", params(PageQuery, WideQuery),
    responses((status = OK, body = MeshPage<FileAnswer>)))]
async fn list(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Query(page): Query<PageQuery>,
    Query(scope): Query<WideQuery>,
) -> Result<Json<MeshPage<FileAnswer>>, ApiError> {
    let mut page = MeshPage::from(Page::of(admin.own_files()?, page));
    if scope.is_mesh(&caller) && !page.items.is_empty() {
        let call = Call::new(&Method::GET, format!("/api/v1/files?limit={PAGE_ENTRIES_MAX}"));
        let (others, unanswered) = admin.gather::<MeshPage<FileAnswer>>(&call).await;
        for (node, theirs) in &others {
            for file in &mut page.items {
                let same = theirs.items.iter().find(|it| it.sha256 == file.sha256);
                file.nodes.extend(same.and_then(|it| Some((node.clone(), *it.nodes.get(node)?))));
            }
        }
        page.unanswered = Some(unanswered);
    }
    Ok(Json(page))
}

/// One file
#[utoipa::path(get, path = "/api/v1/files/{sha256}", tag = "files", params(("sha256" = String, Path), WideQuery),
    responses((status = OK, body = FileAnswer)))]
async fn show(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Path(hash): Path<String>,
    Query(scope): Query<WideQuery>,
) -> Result<Json<FileAnswer>, ApiError> {
    let mut file = admin.own_file(admin.manifest(&hash)?.0)?;
    if scope.is_mesh(&caller) {
        let call = Call::new(&Method::GET, format!("/api/v1/files/{hash}"));
        let (others, unanswered) = admin.gather::<FileAnswer>(&call).await;
        file.nodes
            .extend(others.into_iter().filter_map(|(node, mut it)| it.nodes.remove_entry(&node)));
        file.unanswered = Some(unanswered);
    }
    Ok(Json(file))
}

/// Add the body as a file, at an issuer, and wait until the linked nodes know it
#[utoipa::path(post, path = "/api/v1/files", tag = "files", params(NewFile),
    request_body(content = String, content_type = "application/octet-stream"),
    responses((status = OK, body = FileAnswer)))]
async fn add(
    State(admin): Shared,
    Query(new): Query<NewFile>,
    body: axum::body::Body,
) -> Result<(Extension<Subject>, Json<FileAnswer>), ApiError> {
    let (files, conflict) = (admin.files()?, |cause| ApiError::new(StatusCode::CONFLICT, cause));
    admin.settings.may_issue().map_err(conflict)?;
    let is_known = new.sha256.as_ref().is_some_and(|it| admin.manifest(it).is_ok());
    if !is_known && files.view(|it| it.status().len()) >= FILES_MAX {
        return Err(conflict(format!(
            "there are {FILES_MAX} files already; to add one again, give its sha256"
        )));
    }
    let expected = new.sha256.map(|it| it.parse()).transpose();
    let expected = expected.map_err(|it| ApiError::invalid(format!("sha256: {it}")))?;
    // The newest file is prefetched first, whatever the clock has done.
    let added_at = files.view(|it| {
        it.status().map(|it| it.manifest.added_at + Duration::from_millis(1)).fold(wall(), Ord::max)
    });
    let mut manifest = Manifest::new(new.name, admin.store.identity().node_id.clone(), added_at);
    let regions = new.prefetch.iter().flat_map(|it| it.split_terminator(','));
    manifest.prefetch = regions.map(|it| it.trim().to_owned()).collect();
    admin.check_manifest(&manifest, &[])?;

    let mut upload = files.upload(body.size_hint().lower())?;
    let (mut parts, cut) =
        (body.into_data_stream(), || ApiError::invalid("the upload was interrupted"));
    while let Some(part) =
        tokio::time::timeout(UPLOAD_SILENCE, parts.next()).await.map_err(|_| cut())?
    {
        let part = part.map_err(|_| cut())?;
        files.make_room(part.len()).await;
        upload = blocking(move || upload.write(&part)).await??;
    }
    let finish = move || upload.finish(&mut manifest, expected).map(|id| (id, manifest));
    let (id, mut manifest) = blocking(finish).await??;
    let turn = CHANGING.lock().await;
    if let Some(known) = files.view(|it| it.manifest(id)) {
        manifest.keep_names_of(&known);
        if new.prefetch.is_none() {
            manifest.prefetch.clone_from(&known.prefetch);
        }
        manifest.check().map_err(ApiError::invalid)?;
    }
    let (subject, _) = admin.set(format!("{SETTING_PREFIX}{id}"), &manifest, None).await?;
    drop(turn);
    let unanswered = Some(admin.await_known(format!("/api/v1/files/{id}")).await);
    Ok((subject, Json(FileAnswer { unanswered, ..admin.own_file(id)? })))
}

/// Rename a file, or change where it is prefetched
#[utoipa::path(put, path = "/api/v1/files/{sha256}", tag = "files", params(("sha256" = String, Path)),
    request_body = FileChange, responses((status = OK, body = Outcome)))]
async fn change(
    State(admin): Shared,
    Path(hash): Path<String>,
    Body(change): Body<FileChange>,
) -> Changed {
    let _turn = CHANGING.lock().await;
    let (id, known) = admin.manifest(&hash)?;
    let mut manifest = Manifest::clone(&known);
    manifest.name = change.name.unwrap_or(manifest.name);
    manifest.other_names = change.other_names.unwrap_or(manifest.other_names);
    manifest.prefetch = change.prefetch.unwrap_or(manifest.prefetch);
    admin.check_manifest(&manifest, &known.prefetch)?;
    admin.set(format!("{SETTING_PREFIX}{id}"), &manifest, None).await
}

/// Delete a file at all nodes
#[utoipa::path(delete, path = "/api/v1/files/{sha256}", tag = "files", params(("sha256" = String, Path)),
    responses((status = OK, body = Outcome)))]
async fn delete(State(admin): Shared, Path(hash): Path<String>) -> Changed {
    let id = admin.manifest(&hash)?.0.to_string();
    match super::things::job_with_file(&admin.shared.things, &id) {
        Some(job) => Err(ApiError::new(
            StatusCode::CONFLICT,
            format!("the job {job} needs this file: wait, or cancel it with force"),
        )),
        None => admin.unset(format!("{SETTING_PREFIX}{id}")).await,
    }
}

impl From<UploadError> for ApiError {
    fn from(error: UploadError) -> Self {
        let status = match error {
            UploadError::Invalid(_) => StatusCode::PAYLOAD_TOO_LARGE,
            UploadError::Differs(_) => StatusCode::BAD_REQUEST,
            UploadError::NoRoom | UploadError::Disk(_) => StatusCode::INSUFFICIENT_STORAGE,
        };
        Self::new(status, error.to_string())
    }
}

pub(super) fn metrics(files: &FileService) -> String {
    let (mut families, counts) = (Families::prefixed("verge_files_"), files.view(Files::counts));
    if files.url.get().is_none() && files.view(|it| it.status().len()) == 0 {
        return String::new();
    }
    for (name, help, value) in [
        ("fetched_bytes_total", "Bytes received from other nodes", counts.fetched_bytes),
        ("relayed_bytes_total", "Bytes sent to other nodes", counts.relayed_bytes),
        ("served_bytes_total", "Bytes sent to clients", files.served_bytes.load(Ordering::Relaxed)),
        ("damaged_chunks_total", "Chunks that failed their check", counts.damaged_chunks),
        ("cache_bytes", "Size of the cache", counts.cache_bytes),
        (
            "cache_limit_bytes",
            "Its limit, which falls when the disk fills",
            counts.cache_limit_bytes,
        ),
    ] {
        families.add((name, help), &[], value as f64);
    }
    for (status, count) in files.responses.lock().iter() {
        families.add(
            ("responses_total", "HTTP responses"),
            &[("status", &status.to_string())],
            *count as f64,
        );
    }
    families.text()
}

/// They name no file, since `/readyz` is public.
pub(super) fn warnings(files: &FileService) -> impl Iterator<Item = String> + use<> {
    let line = |has: fn(&Status) -> bool, text: &str| {
        let count = files.view(|it| it.status().filter(has).count());
        (count > 0).then(|| format!("{text}: {count}"))
    };
    let unavailable = line(|it| it.is_unavailable, "files with a part that no node in reach has");
    unavailable
        .into_iter()
        .chain(line(|it| it.lacks_room, "files that do not fit the cache or cannot be written"))
}

pub(super) fn routes() -> Api {
    Api::new().routes(routes!(list, add)).routes(routes!(show, change, delete))
}
