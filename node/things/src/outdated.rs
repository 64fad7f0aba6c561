//! Recognises a delta or job notification that has been overtaken while it waited in a queue or behind a cut.

use std::time::Duration;

use serde_json::Value;
use verge_model::UnixMillis;
use verge_storage::{Family, Store};

use crate::table::{Document, Key, Row, decode};
use crate::view::{JobState, effective};
use crate::{Job, Operation, Request, Reserved, Status};

/// A message or change that takes this long has been held up.
pub(crate) const LATE: Duration = Duration::from_secs(2);

/// A message that tells a thing what to do.
#[derive(Debug)]
pub struct Order {
    /// With its mountpoint.
    pub thing: String,
    /// It has been held up, or a clock is wrong.
    pub is_late: bool,
    /// `None` for jobs.
    shadow: Option<String>,
    at: UnixMillis,
}

impl Order {
    /// `None` for any other message that was published `at` some time.
    #[must_use]
    pub fn of(topic: &str, at: UnixMillis, now: UnixMillis) -> Option<Self> {
        let (parent, last) = topic.rsplit_once('/')?;
        let is_late = now.since(at).max(at.since(now)) > LATE;
        match (last, Reserved::of(parent)?.request()?) {
            ("delta", (thing, Operation::Update(name))) => {
                Some(Self { thing, is_late, shadow: Some(name), at })
            }
            ("notify" | "notify-next", (thing, Operation::Unknown)) if is_late => {
                Some(Self { thing, is_late, shadow: None, at })
            }
            _ => None,
        }
    }

    /// If it asks for what is no longer wanted: the request that publishes a current one in its place.
    #[must_use]
    pub fn renewal(self, payload: &[u8], store: &dyn Store, jobs: &[JobState]) -> Option<Request> {
        let (Self { thing, is_late, shadow, at }, body) =
            (self, serde_json::from_slice::<Value>(payload).ok()?);
        let operation = if let Some(name) = shadow {
            let own = stored(store, &Key::Shadow { thing: thing.clone(), name: name.clone() })?
                .into_shadow()?;
            let (is_newer, is_higher) =
                (own.updated_at() > at, Some(own.version.into()) > body["version"].as_u64());
            // A timely delta yields only to a concurrent change, since that of a later one follows it.
            let is_later = if is_late {
                is_newer || is_higher
            } else {
                is_newer && (!is_higher || own.is_merged())
            };
            (is_later && !own.desires(&body["state"])).then_some(Operation::Delta(name))
        } else {
            let lists =
                ["IN_PROGRESS", "QUEUED"].into_iter().filter_map(|it| body["jobs"][it].as_array());
            let ids =
                lists.flatten().chain([&body["execution"]]).filter_map(|it| it["jobId"].as_str());
            let ids = Vec::from_iter(ids);
            let own = |job: &Job| {
                let key = Key::Execution { job: job.key.clone(), thing: thing.clone() };
                stored(store, &key).and_then(Document::into_execution)
            };
            let is_over = |JobState { job, is_stopped, .. }: &JobState| {
                let status = own(job).unwrap_or_default().status;
                !effective(status, job).is_pending() || *is_stopped && status == Status::Queued
            };
            let is_unlike = |it: &JobState| {
                body["execution"]["jobDocument"]
                    .as_object()
                    .is_some_and(|sent| *sent != it.job.spec.document)
            };
            let names_old = ids.iter().any(|id| {
                jobs.iter()
                    .find(|it| it.job.id() == *id)
                    .is_none_or(|it| is_over(it) || is_unlike(it))
            });
            let denies_new =
                ids.is_empty() && jobs.iter().any(|it| own(&it.job).is_some() && !is_over(it));
            (names_old || denies_new).then_some(Operation::Notify)
        };
        Some(Request::new(thing, operation?, <_>::default(), at))
    }
}

fn stored(store: &dyn Store, key: &Key) -> Option<Document> {
    let key = key.bytes();
    Some(decode::<Row>(&key, &store.get(Family::Meta, &key).ok()??).ok()?.document)
}
