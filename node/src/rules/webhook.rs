//! Sends rows to an HTTP service: one request a row, in order, at least once.

use std::sync::Arc;

use ureq::Agent;
use ureq::http::{Method, Request};
use verge_broker_core::spans::{TRACEPARENT, TraceParent};
use verge_config::dataflow::{WebhookMethod, WebhookSection};
use verge_connect::web;
use verge_rules::{Destination, Template, Value};
use verge_runtime::files::Secret;

use super::backlog::{Reader, Row};

/// Statuses that refuse one row. Any other failure may be the service's, and the row is sent again.
const REJECTIONS: [u16; 6] = [400, 409, 413, 414, 415, 422];

pub(super) struct Webhook {
    pub(super) destination: Destination,
    agent: Agent,
    method: Method,
    url: Template,
    headers: Vec<(String, Template)>,
    body: Template,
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
            agent: web::agent(&roots, section.timeout.0.0, 1),
            method: if section.method == WebhookMethod::Put { Method::PUT } else { Method::POST },
            url: Template::parse(&section.url)?,
            headers,
            body: Template::parse(&section.body)?,
        })
    }

    pub(super) async fn run(self: Arc<Self>, mut stream: Reader) {
        loop {
            if let Err(cause) = self.send_page(&mut stream).await {
                stream.back_off(cause).await;
            }
        }
    }

    async fn send_page(&self, stream: &mut Reader) -> Result<(), String> {
        let rows = stream.page().await?;
        if rows.is_empty() {
            Reader::rest().await;
        }
        for Row { seq, value, trace } in rows {
            match self.request(&value, &stream.id_of(seq), trace) {
                Ok(request) => match self.status_of(request).await? {
                    200..300 => {}
                    status if REJECTIONS.contains(&status) => {
                        stream.reject(&format!("HTTP status {status}"))
                    }
                    status => return Err(format!("HTTP status {status}")),
                },
                Err(cause) => stream.reject(&cause),
            }
            stream.done(seq).await;
        }
        Ok(())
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

    async fn status_of(&self, request: Request<Vec<u8>>) -> Result<u16, String> {
        let agent = self.agent.clone();
        web::blocking(move || {
            let mut response = agent.run(request).map_err(|error| error.to_string())?;
            // The connection is used again only after its response has been read.
            let _ = response.body_mut().with_config().limit(64 * 1024).read_to_vec();
            Ok(response.status().as_u16())
        })
        .await
    }
}
