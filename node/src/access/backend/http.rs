//! An HTTP service with EMQX's contract.

use std::collections::BTreeMap;

use serde_json::Value;
use ureq::Agent;
use ureq::http::{HeaderName, Request, Response};
use url::form_urlencoded;
use verge_access::Template;
use verge_config::security::{BackendSection, HttpMethod};
use verge_connect::web;

use super::{Driver, Failure, Fields, Purpose, Reply, Values, ca_certificates, is_tls_fault};

/// Largest response.
const BODY_BYTES_MAX: u64 = 1 << 20;

const FORM: &str = "application/x-www-form-urlencoded";

pub(super) struct Http {
    agent: Agent,
    method: HttpMethod,
    url: Template,
    headers: Vec<(HeaderName, Template)>,
    body: BTreeMap<String, Template>,
    sends_form: bool,
    secret: String,
}

impl Http {
    pub(super) fn new(
        section: &BackendSection,
        secret: Option<&str>,
        purpose: Purpose,
    ) -> Result<Self, String> {
        let (extra, usual): (&[&str], &[&str]) = match purpose {
            Purpose::Authentication => {
                (&["password", "cert_pem", "proto_name"], &["clientid", "username", "password"])
            }
            Purpose::Authorisation => (
                &["topic", "action", "access", "qos", "retain", "proto_name", "mountpoint"],
                &["clientid", "username", "topic", "action", "qos", "retain"],
            ),
        };
        let extra = [extra, if secret.is_some() { &["secret"] } else { &[] }].concat();
        let template = |key: &str, text: &str| {
            Template::parse(text, &extra).map_err(|cause| format!("{key}: {cause}"))
        };
        let mut body = section.body.clone();
        if body.is_empty() {
            body.extend(usual.iter().map(|name| ((*name).to_owned(), format!("${{{name}}}"))));
        }
        let field = |(name, text): (String, String)| Ok((name, template("body", &text)?));
        let header = |(name, text): (&String, &String)| {
            let name =
                name.parse().map_err(|_| format!("headers: {name:?} is not a header name"))?;
            Ok((name, template("headers", text)?))
        };
        let is_form = |(name, text): (&String, &String)| {
            name.eq_ignore_ascii_case("content-type") && text.starts_with(FORM)
        };
        let timeout = section.timeout.0.0;
        Ok(Self {
            agent: web::agent(&ca_certificates(section)?, timeout, section.pool_size.into()),
            method: section.method,
            url: template("url", section.url.as_deref().unwrap_or_default())?,
            headers: section.headers.iter().map(header).collect::<Result<_, String>>()?,
            body: body.into_iter().map(field).collect::<Result<_, String>>()?,
            sends_form: section.headers.iter().any(is_form),
            secret: secret.unwrap_or_default().to_owned(),
        })
    }

    fn request(&self, values: &Values) -> Result<Request<String>, String> {
        let value = |name: &str| if name == "secret" { &*self.secret } else { values.get(name) };
        let plain = |template: &Template| template.render(|name| Some(value(name).into()));
        let fields = self.body.iter().map(|(name, it)| (name, plain(it).unwrap_or_default()));
        let form = || {
            form_urlencoded::Serializer::new(String::new()).extend_pairs(fields.clone()).finish()
        };
        let url = self
            .url
            .render(|name| Some(web::percent_encoded(value(name).as_bytes()).into()))
            .unwrap_or_default();
        let (mut request, body) = match self.method {
            HttpMethod::Get => {
                let separator = if url.contains('?') { '&' } else { '?' };
                (Request::get(format!("{url}{separator}{}", form())), String::new())
            }
            HttpMethod::Post if self.sends_form => (Request::post(url), form()),
            HttpMethod::Post => {
                let fields: Fields =
                    fields.map(|(name, text)| (name.clone(), text.into())).collect();
                (Request::post(url), Value::Object(fields).to_string())
            }
        };
        // A value with a line break is no header value, and fails the request.
        for (name, template) in &self.headers {
            request = request.header(name, plain(template).unwrap_or_default());
        }
        if !body.is_empty() && !self.headers.iter().any(|(name, _)| name == "content-type") {
            request = request.header("content-type", "application/json");
        }
        request.body(body).map_err(|error| error.to_string())
    }
}

impl Driver for Http {
    /// The agent keeps the connections.
    type Connection = ();

    fn placeholders(&self) -> Vec<String> {
        let headers = self.headers.iter().map(|(_, template)| template);
        let templates = [&self.url].into_iter().chain(headers).chain(self.body.values());
        templates.flat_map(Template::names).map(str::to_owned).collect()
    }

    async fn connect(&self) -> Result<(), Failure> {
        Ok(())
    }

    async fn fetch(&self, (): &mut (), values: &Values) -> Result<Reply, Failure> {
        let (agent, request) = (self.agent.clone(), self.request(values).map_err(Failure::Fault)?);
        let exchange = web::blocking(move || {
            let is_get = request.body().is_empty();
            let sent = if is_get { agent.run(request.map(drop)) } else { agent.run(request) };
            Ok(sent.map_err(failure).and_then(reply))
        });
        exchange.await.map_err(Failure::Fault)?
    }
}

fn failure(error: ureq::Error) -> Failure {
    use ureq::Error::{BadUri, ConnectionFailed, HostNotFound, Io, Timeout};
    if matches!(error, Io(_) | Timeout(_) | HostNotFound | ConnectionFailed) {
        return Failure::of(!matches!(&error, Io(it) if is_tls_fault(it)), error.to_string());
    }
    // The URL may hold a password.
    Failure::Fault(if matches!(error, BadUri(_)) {
        "the URL is invalid".to_owned()
    } else {
        error.to_string()
    })
}

fn reply(mut response: Response<ureq::Body>) -> Result<Reply, Failure> {
    let allow = || Fields::from_iter([("result".to_owned(), "allow".into())]);
    match response.status().as_u16() {
        200 => {}
        204 => return Ok(Reply::Decision(allow())),
        // Any client can make a server say 408 or 429, so they are no outage either.
        status @ (..300 | 408 | 425 | 429) => {
            return Err(Failure::Fault(format!("HTTP status {status}")));
        }
        status @ 300..500 => return Ok(Reply::Status(status)),
        status => return Err(Failure::Outage(format!("HTTP status {status}"))),
    }
    let is_form = response.body().mime_type() == Some(FORM);
    let body =
        response.body_mut().with_config().limit(BODY_BYTES_MAX).read_to_vec().map_err(failure)?;
    if is_form || body.is_empty() {
        let fields = form_urlencoded::parse(&body).into_owned();
        return Ok(Reply::Decision(fields.map(|(name, text)| (name, text.into())).collect()));
    }
    let fields = serde_json::from_slice(&body);
    fields
        .map(Reply::Decision)
        .map_err(|_| Failure::Fault("the response is not a JSON object".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_error_is_an_outage_and_a_request_to_slow_down_is_no_verdict() {
        let kind = |status: u16, body: &str| {
            let response =
                Response::builder().status(status).body(ureq::Body::builder().data(body));
            match reply(response.unwrap()) {
                Ok(_) => "verdict",
                Err(Failure::Fault(_)) => "fault",
                Err(Failure::Outage(_)) => "outage",
            }
        };
        assert_eq!([200, 204, 302, 403, 404].map(|status| kind(status, "{}")), ["verdict"; 5]);
        assert_eq!([kind(408, ""), kind(429, ""), kind(200, "<html>")], ["fault"; 3]);
        assert_eq!([500, 503].map(|status| kind(status, "")), ["outage"; 2]);
    }
}
