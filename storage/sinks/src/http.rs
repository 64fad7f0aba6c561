//! The HTTP client of stores that take rows in a request's body.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ureq::Agent;
use url::Url;
use verge_config::dataflow::SinkSection;
use verge_connect::web;

use crate::sink::Failure;

/// Most bytes of a response that are read, for its error.
const RESPONSE_BYTES_MAX: u64 = 1_024;

pub(crate) struct Http {
    pub(crate) url: Url,
    agent: Agent,
    authorization: Option<String>,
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
            authorization: section
                .username
                .as_ref()
                .map(basic)
                .or(secret.map(|it| format!("Token {it}"))),
        })
    }

    /// Posts a body. `is_rejected` says of a failure's status and text whether a row caused it.
    pub(crate) async fn post(
        &self,
        url: &Url,
        body: Vec<u8>,
        is_rejected: fn(u16, &str) -> bool,
    ) -> Result<(), Failure> {
        let mut request = self.agent.post(url.as_str());
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let sent = web::blocking(move || {
            let mut response = request.send(body).map_err(|error| error.to_string())?;
            let (mut text, reader) = (Vec::new(), response.body_mut().as_reader());
            let _ = std::io::Read::read_to_end(
                &mut std::io::Read::take(reader, RESPONSE_BYTES_MAX),
                &mut text,
            );
            Ok((response.status().as_u16(), String::from_utf8_lossy(&text).into_owned()))
        });
        match sent.await.map_err(Failure::Unavailable)? {
            (200..300, _) => Ok(()),
            (status, text) => Err(Failure::of_answer(
                is_rejected(status, &text),
                format!("HTTP status {status}: {text}"),
            )),
        }
    }
}
