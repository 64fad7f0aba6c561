//! The HTTP client of stores that take rows in a request's body.

use std::io::Read as _;
use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ureq::Agent;
use url::Url;
use verge_config::dataflow::SinkSection;
use verge_connect::web;
use verge_rules::delivery::WAIT_MAX;
use verge_runtime::clock::instant;

use crate::sink::Failure;

/// Most bytes of a response that are read, for its error.
const RESPONSE_BYTES_MAX: u64 = 1_024;

pub(crate) struct Http {
    pub(crate) url: Url,
    agent: Agent,
    authorization: Option<String>,
    /// The end of the pause that the server has asked for, and its answer then.
    pause: Option<(Instant, String)>,
}

impl Http {
    /// With a user name the secret is its password, and without one a token.
    pub(crate) fn new(section: &SinkSection, secret: Option<&str>) -> Result<Self, String> {
        let url = section.url.as_deref().unwrap_or_default().parse();
        let roots =
            web::roots(section.ca_file.as_deref()).map_err(|it| format!("ca_file: {it}"))?;
        let basic = |name| {
            format!("Basic {}", BASE64.encode(format!("{name}:{}", secret.unwrap_or_default())))
        };
        Ok(Self {
            url: url.map_err(|error| format!("url: {error}"))?,
            agent: web::agent(&roots, section.timeout.0.0, 1),
            pause: None,
            authorization: section
                .username
                .as_ref()
                .map(basic)
                .or(secret.map(|it| format!("Token {it}"))),
        })
    }

    /// Posts a body. `is_rejected` says of a failure's status and text whether a row caused it.
    pub(crate) async fn post(
        &mut self,
        url: Url,
        body: Vec<u8>,
        is_rejected: fn(u16, &str) -> bool,
    ) -> Result<(), Failure> {
        if let Some((_, cause)) = self.pause.as_ref().filter(|(end, _)| instant() < *end) {
            return Err(Failure::Unavailable(cause.clone()));
        }
        let mut request = self.agent.post(url.as_str());
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let sent = web::blocking(move || {
            Ok(request.send(body).map(|mut response| {
                let mut text = Vec::new();
                let _ =
                    response.body_mut().as_reader().take(RESPONSE_BYTES_MAX).read_to_end(&mut text);
                (response.status().as_u16(), web::retry_after(&response), text)
            }))
        });
        let (status, wait, text) = sent.await.map_err(Failure::Unavailable)?.map_err(|error| {
            let failure =
                if web::is_unreachable(&error) { Failure::Unavailable } else { Failure::Broken };
            failure(error.to_string())
        })?;
        let text = String::from_utf8_lossy(&text);
        let cause = format!("HTTP status {status}: {text}");
        match (status, wait) {
            (200..300, _) => Ok(()),
            (429, None) | (_, Some(_)) => {
                self.pause = wait.map(|wait| (instant() + wait.min(WAIT_MAX), cause.clone()));
                Err(Failure::Unavailable(cause))
            }
            _ => Err(Failure::of_answer(is_rejected(status, &text), cause)),
        }
    }
}
