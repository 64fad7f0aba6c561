//! Recognises a delta or job notification that has been overtaken while it waited in a queue or behind a cut.

use std::time::Duration;

use serde_json::Value;
use verge_model::UnixMillis;
use verge_storage::{Family, Store};

use crate::table::{Document, Key, Row, decode};
use crate::view::{JobState, effective};
use crate::{Operation, Request, Reserved};

/// A message or change that takes this long has been held up.
pub(crate) const LATE: Duration = Duration::from_secs(2);

/// A late message that tells a thing what to do.
#[derive(Debug)]
#[non_exhaustive]
pub struct LateOrder {
    /// With its mountpoint.
    pub thing: String,
    /// `None` for jobs.
    shadow: Option<String>,
    at: UnixMillis,
}

impl LateOrder {
    /// `None` for any other message that was published `at` some time.
    #[must_use]
    pub fn of(topic: &str, at: UnixMillis, now: UnixMillis) -> Option<Self> {
        let (parent, last) = topic.rsplit_once('/').filter(|_| now.since(at) > LATE)?;
        match (last, Reserved::of(parent)?.request()?) {
            ("delta", (thing, Operation::Update(name))) => {
                Some(Self { thing, shadow: Some(name), at })
            }
            ("notify" | "notify-next", (thing, Operation::Unknown)) => {
                Some(Self { thing, shadow: None, at })
            }
            _ => None,
        }
    }

    /// If it asks for what is no longer wanted: the request that publishes a current one in its place.
    #[must_use]
    pub fn renewal(self, payload: &[u8], store: &dyn Store, jobs: &[JobState]) -> Option<Request> {
        let (Self { thing, shadow, at }, body) =
            (self, serde_json::from_slice::<Value>(payload).ok()?);
        let operation = if let Some(name) = shadow {
            let own = stored(store, &Key::Shadow { thing: thing.clone(), name: name.clone() })?
                .into_shadow()?;
            let is_later =
                own.updated_at() > at || Some(own.version.into()) > body["version"].as_u64();
            (is_later && !own.desires(&body["state"])).then_some(Operation::Delta(name))
        } else {
            let lists =
                ["IN_PROGRESS", "QUEUED"].into_iter().filter_map(|it| body["jobs"][it].as_array());
            let mut ids =
                lists.flatten().chain([&body["execution"]]).filter_map(|it| it["jobId"].as_str());
            let is_over = |JobState { job, is_stopped, .. }: &JobState| {
                let own =
                    stored(store, &Key::Execution { job: job.key.clone(), thing: thing.clone() });
                let status = own.and_then(Document::into_execution).unwrap_or_default().status;
                !effective(status, (job, *is_stopped || job.spec.is_canceled)).is_pending()
            };
            let is_unlike = |it: &JobState| {
                body["execution"]["jobDocument"]
                    .as_object()
                    .is_some_and(|sent| *sent != it.job.spec.document)
            };
            ids.any(|id| {
                jobs.iter()
                    .find(|it| it.job.id() == id)
                    .is_none_or(|it| is_over(it) || is_unlike(it))
            })
            .then_some(Operation::Notify)
        };
        Some(Request::new(thing, operation?, <_>::default(), at))
    }
}

fn stored(store: &dyn Store, key: &Key) -> Option<Document> {
    let key = key.bytes();
    Some(decode::<Row>(&key, &store.get(Family::Meta, &key).ok()??).ok()?.document)
}
