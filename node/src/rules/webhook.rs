//! Sends rows to an HTTP service: one request a row, in order for each key, at least once.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use ureq::Agent;
use ureq::http::{Method, Request};
use verge_broker_core::spans::{TRACEPARENT, TraceParent};
use verge_config::dataflow::{WebhookMethod, WebhookSection};
use verge_connect::web;
use verge_model::Millis;
use verge_rules::delivery::{Lanes, Outcome, Reading};
use verge_rules::{Destination, Template, Value};
use verge_runtime::clock::instant;
use verge_runtime::files::Secret;

use super::reader::{POLL_EVERY, Reader, Row};

/// Rows are read while fewer than these, with fewer bytes, are not settled.
const OPEN_MAX: (usize, usize) = (4_096, 16 << 20);

/// Most rows that are sent beyond one that is not settled. A restart sends them again.
const AHEAD_MAX: u64 = 65_536;

/// How an attempt ended, and the pause that the service asks for.
type Answer = (Outcome, Option<Duration>);

pub(super) struct Webhook {
    pub(super) destination: Destination,
    agent: Agent,
    method: Method,
    url: Template,
    headers: Vec<(String, Template)>,
    body: Template,
    order_key: Template,
    parallel: usize,
}

impl Webhook {
    pub(super) fn new(key: &str, section: &WebhookSection) -> Result<Self, String> {
        let secret =
            Secret::load(key, section.secret_file.as_deref(), section.secret_env.as_deref())?;
        let roots =
            web::roots(section.ca_file.as_deref()).map_err(|it| format!("{key}.ca_file: {it}"))?;
        let header = |(name, text): (&String, &String)| {
            let literal = secret.as_ref().map(|secret| secret.expose().replace('$', "${$}"));
            let text = literal.map_or(text.clone(), |secret| text.replace("${secret}", &secret));
            Ok((name.to_ascii_lowercase(), Template::parse(&text)?))
        };
        let mut headers: Vec<_> =
            section.headers.iter().map(header).collect::<Result<_, String>>()?;
        if headers.iter().all(|(name, _)| name != "content-type") {
            headers.push(("content-type".to_owned(), Template::parse("application/json")?));
        }
        Ok(Self {
            destination: Destination::new(Destination::WEBHOOK, &section.name)?,
            agent: web::agent(&roots, section.timeout.0.0, section.parallel),
            method: if section.method == WebhookMethod::Put { Method::PUT } else { Method::POST },
            url: Template::parse(&section.url)?,
            headers,
            body: Template::parse(&section.body)?,
            order_key: Template::parse(&section.order_key)?,
            parallel: section.parallel,
        })
    }

    pub(super) async fn run(self: Arc<Self>, mut stream: Reader) {
        let (mut lanes, mut requests) = (Lanes::new(self.parallel), JoinSet::new());
        // Each row that is not settled, and whether an attempt at it may have reached the service unanswered.
        let mut open: BTreeMap<u64, (Row, bool)> = BTreeMap::new();
        let (keys, start, mut may_have_rows) = (RandomState::new(), instant(), true);
        let mut looks = verge_runtime::idle::Pace::new(POLL_EVERY);
        let now = || Millis(0) + instant().duration_since(start);
        let (mut last, mut bytes) = (0, 0);
        loop {
            let has_room = open.len() < OPEN_MAX.0
                && bytes < OPEN_MAX.1
                && lanes.first().is_none_or(|first| last < first + AHEAD_MAX);
            let reading = lanes.reading(has_room);
            let reads = reading != Reading::Paused;
            stream.set_reading(reading);
            if reads && may_have_rows {
                let rows = stream.page().await;
                looks.stay_awake_if(rows.is_err());
                let rows = rows.map_err(|cause| stream.note_failure(cause)).unwrap_or_default();
                may_have_rows = !rows.is_empty();
                for row in rows {
                    let key = keys.hash_one(self.order_key.render(&row.value).ok());
                    if has_room {
                        last = row.seq;
                    } else if !lanes.takes_ahead(key) {
                        continue;
                    }
                    stream.note_taken(row.seq);
                    lanes.push(row.seq, key);
                    bytes += row.bytes.len();
                    open.insert(row.seq, (row, false));
                }
            }
            while let Some(seq) = lanes.poll(now()) {
                let ((row, is_unsure), agent) = (&open[&seq], self.agent.clone());
                let (request, is_unsure) =
                    (self.request(&row.value, &stream.id_of(seq), row.trace), *is_unsure);
                requests.spawn_blocking(move || match request {
                    Ok(request) => (seq, send(&agent, request, is_unsure)),
                    Err(cause) => (seq, ((Outcome::Rejected(cause), None), true)),
                });
            }
            if let Err(cause) = stream.settle(lanes.first()).await {
                stream.back_off(cause).await;
            }
            let due = (reads && may_have_rows).then(now).or(lanes.poll_timeout());
            looks.stay_awake_if(!open.is_empty());
            let first = tokio::select! {
                Some(ended) = requests.join_next() => Some(ended),
                () = sleep(due.unwrap_or_default().since(now())), if due.is_some() => None,
                () = looks.tick() => {
                    may_have_rows = true;
                    None
                }
            };
            for ended in first.into_iter().chain(std::iter::from_fn(|| requests.try_join_next())) {
                let (seq, (answer, is_answered)) = ended.expect("sending does not panic");
                open.entry(seq).and_modify(|(_, is_unsure)| *is_unsure |= !is_answered);
                if answer.0 == Outcome::Delivered {
                    bytes -= open.remove(&seq).map_or(0, |(row, _)| row.bytes.len());
                    stream.note_success();
                } else if let Outcome::Failed(cause) | Outcome::Unavailable(cause) = &answer.0 {
                    stream.note_failure(cause.clone());
                }
                if let Some((dead, reason)) = lanes.handle(seq, answer, now())
                    && let Some((row, _)) = open.remove(&dead)
                {
                    bytes -= row.bytes.len();
                    stream.give_up((dead, row.bytes), reason);
                }
            }
        }
    }

    fn request(
        &self,
        row: &Value,
        id: &str,
        trace: Option<TraceParent>,
    ) -> Result<Request<Vec<u8>>, String> {
        let url =
            self.url.render_with(row, |value| web::percent_encoded(value).into_bytes().into())?;
        let mut request =
            Request::builder().method(&self.method).uri(&url[..]).header("idempotency-key", id);
        if let Some(trace) = trace {
            request = request.header(TRACEPARENT, trace.to_string());
        }
        // A value with a line break is no header value, and fails the request.
        for (name, template) in &self.headers {
            request = request.header(name, &template.render(row)?[..]);
        }
        request.body(self.body.render(row)?.into()).map_err(|error| error.to_string())
    }
}

/// Also returns whether the service has answered. `is_unsure` says that an earlier attempt may still run there.
fn send(agent: &Agent, request: Request<Vec<u8>>, is_unsure: bool) -> (Answer, bool) {
    let mut response = match agent.run(request) {
        Ok(response) => response,
        Err(error) => {
            let is_unreachable = web::is_unreachable(&error);
            let outcome = if is_unreachable { Outcome::Unavailable } else { Outcome::Failed };
            return ((outcome(error.to_string()), None), is_unreachable);
        }
    };
    // The connection is used again only after its response has been read.
    let _ = response.body_mut().with_config().limit(64 * 1024).read_to_vec();
    let wait = web::retry_after(&response);
    ((outcome_of(response.status().as_u16(), wait.is_some(), is_unsure), wait), true)
}

fn outcome_of(status: u16, names_a_wait: bool, is_unsure: bool) -> Outcome {
    let cause = format!("HTTP status {status}");
    match status {
        200..300 => Outcome::Delivered,
        429 => Outcome::Unavailable(cause),
        503 | 413 if names_a_wait => Outcome::Unavailable(cause),
        // The row's Idempotency-Key is in use by its own earlier attempt.
        409 if names_a_wait || is_unsure => Outcome::Failed(cause),
        400 | 409 | 413 | 414 | 415 | 422 => Outcome::Rejected(cause),
        _ => Outcome::Failed(cause),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_with_its_own_attempt_does_not_reject_a_row() {
        assert!(matches!(outcome_of(409, false, false), Outcome::Rejected(_)));
        assert!(matches!(outcome_of(409, false, true), Outcome::Failed(_)));
        assert!(matches!(outcome_of(429, false, false), Outcome::Unavailable(_)));
    }
}
