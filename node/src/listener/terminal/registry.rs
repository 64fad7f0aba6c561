//! Asks an HTTP service, with EMQX's contract, for the code with which a terminal of JT/T 808 logs in.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::Semaphore;
use ureq::Agent;
use verge_connect::web;
use verge_terminals::Registered;

use crate::access::Access;

const TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: u64 = 64 * 1024;

/// Most requests of one listener at once. Other terminals wait, within their time to log in.
const AT_ONCE_MAX: usize = 16;

pub(super) struct Registry {
    agent: Agent,
    url: Arc<str>,
    turns: Arc<Semaphore>,
}

impl Registry {
    pub(super) fn new(url: &str) -> Self {
        let agent = web::agent(&web::roots(None).unwrap_or_default(), TIMEOUT, AT_ONCE_MAX);
        Self { agent, url: url.into(), turns: Arc::new(Semaphore::new(AT_ONCE_MAX)) }
    }

    /// Without an answer the connection ends, so that the terminal tries again.
    pub(super) async fn ask(&self, request: Vec<u8>, access: &Access) -> io::Result<Registered> {
        let turn = Arc::clone(&self.turns).acquire_owned().await.map_err(io::Error::other)?;
        let (agent, url) = (self.agent.clone(), Arc::clone(&self.url));
        let exchange = web::blocking(move || {
            let _turn = turn;
            let response = agent.post(&*url).content_type("application/json").send(request);
            let answer = registered(&web::body(response, ANSWER_BYTES_MAX)?);
            answer.ok_or_else(|| r#"the answer is not {"code":0,"authcode":"…"}"#.to_owned())
        });
        let answer = access.run(exchange).await.ok_or(io::ErrorKind::ConnectionAborted)?;
        answer
            .inspect_err(|cause| tracing::warn!(cause, "listeners.register_url has failed"))
            .map_err(io::Error::other)
    }
}

fn registered(body: &[u8]) -> Option<Registered> {
    let answer: Value = serde_json::from_slice(body).ok()?;
    match u8::try_from(answer["code"].as_u64()?).ok()? {
        0 => {
            let code = answer["authcode"].as_str()?;
            (1..=u8::MAX.into()).contains(&code.len()).then(|| Registered::Code(code.to_owned()))
        }
        result => Some(Registered::Refused(result)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn success_needs_a_code() {
        let of = |body: &str| registered(body.as_bytes());
        assert_eq!(of(r#"{"code":0,"authcode":"a"}"#), Some(Registered::Code("a".into())));
        assert_eq!(of(r#"{"code":2}"#), Some(Registered::Refused(2)));
        assert_eq!([r#"{"code":0}"#, r#"{"code":256}"#, "ok"].map(of), [None, None, None]);
    }
}
