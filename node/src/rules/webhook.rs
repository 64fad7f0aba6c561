//! Sends rows to an HTTP service: one request a row, in order for each key, at least once.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio::time::sleep;
use ureq::Agent;
use ureq::http::{Method, Request};
use verge_broker_core::mail::HubMail;
use verge_broker_types::spans::TRACEPARENT;
use verge_config::dataflow::{WebhookMethod, WebhookSection};
use verge_connect::web;
use verge_model::{Millis, NodeKey};
use verge_rules::delivery::{Lanes, Outcome, Reading};
use verge_rules::{Destination, Template, Value};
use verge_runtime::clock::instant;
use verge_runtime::files::Secret;

use super::order::{Frame, Order};
use super::reader::{POLL_EVERY, Reader, Row};
use crate::mailbox::hub::HubMailbox;

/// Rows are read while fewer than these, with fewer bytes, are not settled.
const OPEN_MAX: (usize, usize) = (4_096, 16 << 20);

/// Most rows that are sent beyond one that is not settled. A restart sends them again.
const AHEAD_MAX: u64 = 65_536;

/// Frames of other nodes that wait. Further ones are dropped, and their nodes ask again.
const FRAMES_MAX: usize = 1_024;

/// The header with a row's order.
const ORDER_HEADER: &str = "verge-order";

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
    order_field: Option<String>,
    parallel: usize,
    /// The way to other nodes, and their frames.
    pub(super) hub: OnceLock<HubMailbox>,
    pub(super) inbox: mpsc::Sender<(NodeKey, Frame)>,
    frames: Mutex<mpsc::Receiver<(NodeKey, Frame)>>,
}

impl Webhook {
    pub(super) fn new(key: &str, section: &WebhookSection) -> Result<Self, String> {
        let (inbox, frames) = mpsc::channel(FRAMES_MAX);
        let secret =
            Secret::load(key, section.secret_file.as_deref(), section.secret_env.as_deref())?;
        let roots =
            web::roots(section.ca_file.as_deref()).map_err(|it| format!("{key}.ca_file: {it}"))?;
        let template = |text: &str, escape: fn(&str) -> String| match &secret {
            Some(secret) => Template::parse(
                &text.replace("${secret}", &escape(secret.expose()).replace('$', "${$}")),
            ),
            None => Template::parse(text),
        };
        let header = |(name, text): (&String, &String)| {
            Ok((name.to_ascii_lowercase(), template(text, str::to_owned)?))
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
            url: template(&section.url, in_url)?,
            headers,
            body: template(&section.body, str::to_owned)?,
            order_key: Template::parse(&section.order_key)?,
            order_field: section.order_field.clone(),
            parallel: section.parallel,
            hub: OnceLock::new(),
            inbox,
            frames: Mutex::new(frames),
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
        let (mut order, mut frames) =
            (Order::new(self.destination.stream()), self.frames.lock().await);
        let first_open =
            |lanes: &Lanes, order: &Order| lanes.first().into_iter().chain(order.first()).min();
        loop {
            let has_room = order.len() < OPEN_MAX.0
                && bytes < OPEN_MAX.1
                && first_open(&lanes, &order).is_none_or(|first| last < first + AHEAD_MAX);
            let reading = lanes.reading(has_room);
            let reads = reading != Reading::Paused;
            stream.set_reading(reading);
            if reads && may_have_rows {
                let rows = stream.page().await;
                looks.stay_awake_if(rows.is_err());
                let rows = rows.map_err(|cause| stream.note_failure(cause)).unwrap_or_default();
                may_have_rows = !rows.is_empty();
                for mut row in rows {
                    let author = row.marks.author.unwrap_or_default();
                    if let Some(after) = row.marks.after {
                        if has_room || order.len() < 2 * OPEN_MAX.0 {
                            stream.note_taken(row.seq);
                            order.add_barrier(row.seq, (author, row.marks.order), after, now());
                        }
                        continue;
                    }
                    if let (Some(name), Value::Map(fields)) = (&self.order_field, &mut row.value) {
                        Arc::make_mut(fields).insert(name.clone().into(), row.marks.order.into());
                    }
                    let key = keys.hash_one(self.order_key.render(&row.value).ok());
                    if has_room {
                        last = row.seq;
                    } else if !lanes.takes_ahead(key) {
                        continue;
                    }
                    stream.note_taken(row.seq);
                    order.add_row(row.seq, author, key);
                    bytes += row.bytes.len();
                    open.insert(row.seq, (row, false));
                }
            }
            order.step(stream.next(), reading == Reading::InOrder && !may_have_rows, now());
            self.send_frames(&mut order, &stream);
            order.released.drain(..).for_each(|(seq, key)| lanes.push(seq, key));
            while let Some(seq) = lanes.poll(now()) {
                let ((row, is_unsure), agent) = (&open[&seq], self.agent.clone());
                let (request, is_unsure) = (self.request(row, &stream.id_of(seq)), *is_unsure);
                requests.spawn_blocking(move || match request {
                    Ok(request) => (seq, send(&agent, request, is_unsure)),
                    Err(cause) => (seq, ((Outcome::Rejected(cause), None), true)),
                });
            }
            if let Err(cause) = stream.settle(first_open(&lanes, &order)).await {
                stream.back_off(cause).await;
            }
            let due = (reads && may_have_rows).then(now).or(lanes.poll_timeout());
            let due = due.into_iter().chain(order.poll_timeout()).min();
            looks.stay_awake_if(!open.is_empty());
            let first = tokio::select! {
                Some(ended) = requests.join_next() => Some(ended),
                () = sleep(due.unwrap_or_default().since(now())), if due.is_some() => None,
                Some((from, frame)) = frames.recv() => {
                    order.handle_frame(from, frame, now());
                    may_have_rows = true;
                    None
                }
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
                    order.settle(seq);
                    order.note_request(true, now());
                    stream.note_success();
                } else if let Outcome::Failed(cause) | Outcome::Unavailable(cause) = &answer.0 {
                    order.note_request(false, now());
                    stream.note_failure(cause.clone());
                }
                if let Some((dead, reason)) = lanes.handle(seq, answer, now())
                    && let Some((row, _)) = open.remove(&dead)
                {
                    bytes -= row.bytes.len();
                    order.settle(dead);
                    stream.give_up((dead, row.bytes), reason);
                }
            }
        }
    }

    fn send_frames(&self, order: &mut Order, stream: &Reader) {
        for (to, frame) in order.frames.drain(..) {
            let frame = postcard::to_stdvec(&frame).expect("numbers can be encoded");
            self.hub
                .get()
                .into_iter()
                .for_each(|hub| hub.send(HubMail::Webhooks(to, frame.clone())));
        }
        if order.given_up > 0 {
            stream.note_order_given_up(std::mem::take(&mut order.given_up));
        }
    }

    fn request(&self, row: &Row, id: &str) -> Result<Request<Vec<u8>>, String> {
        let Row { value: row, trace, marks, .. } = row;
        let url =
            self.url.render_with(row, |value| web::percent_encoded(value).into_bytes().into())?;
        let mut request = Request::builder()
            .method(&self.method)
            .uri(&url[..])
            .header("idempotency-key", id)
            .header(ORDER_HEADER, marks.order);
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

/// A secret may be several levels of a path.
fn in_url(secret: &str) -> String {
    Vec::from_iter(secret.split('/').map(|level| web::percent_encoded(level.as_bytes()))).join("/")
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
