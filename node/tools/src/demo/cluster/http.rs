//! Calls the admin API of the demo's nodes.

use std::net::SocketAddr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use verge_connect::web;

/// Longest answer that is read.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// The body of a GET that is answered with 200.
///
/// # Errors
/// In one line: no answer in time, another status, or no HTTP.
pub async fn get(address: SocketAddr, path: &str, within: Duration) -> Result<Vec<u8>, String> {
    // No connection is kept, since nodes are killed.
    let (agent, url) = (web::agent(&[], within, 0), format!("http://{address}{path}"));
    web::blocking(move || {
        web::body(agent.get(&url).call(), ANSWER_BYTES_MAX).map_err(|it| format!("{url}: {it}"))
    })
    .await
}

/// Sends JSON: with POST to a list, and else with PUT.
pub(crate) async fn send(
    address: SocketAddr,
    path: &str,
    body: serde_json::Value,
    within: Duration,
) -> Result<(), String> {
    let (agent, url) = (web::agent(&[], within, 0), format!("http://{address}{path}"));
    let is_list = path.matches('/').count() == "/api/v1/".matches('/').count();
    web::blocking(move || {
        web::body(
            if is_list { agent.post(&url) } else { agent.put(&url) }.send_json(body),
            ANSWER_BYTES_MAX,
        )
        .map(drop)
        .map_err(|it| format!("{url}: {it}"))
    })
    .await
}

/// The JSON of a GET.
///
/// # Errors
/// As [`get`], or the body is not the JSON that was wanted.
pub(crate) async fn get_json<T: DeserializeOwned>(
    address: SocketAddr,
    path: &str,
    within: Duration,
) -> Result<T, String> {
    let body = get(address, path, within).await?;
    serde_json::from_slice(&body).map_err(|error| format!("http://{address}{path}: {error}"))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    const WITHIN: Duration = Duration::from_secs(5);

    #[tokio::test(flavor = "current_thread")]
    async fn a_body_is_read_to_its_end() {
        let answer = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\n\r\n{\"a\":[1,2]}";
        let found: Result<serde_json::Value, String> =
            ask(answer, |address| async move { get_json(address, "/x", WITHIN).await }).await;
        assert_eq!(found, Ok(serde_json::json!({"a": [1, 2]})));
    }

    #[tokio::test(flavor = "current_thread")]
    async fn other_statuses_and_other_protocols_are_told_in_a_line() {
        let cases = [
            ("HTTP/1.1 503 Service Unavailable\r\n\r\n", "HTTP status 503"),
            ("HTTP/1.1 200 OK\r\n\r\nnot json", "/x: expected"),
            ("\x20\x02\x00\x00", "/x: protocol"),
        ];
        for (answer, wanted) in cases {
            let found: Result<u64, String> =
                ask(answer, |address| async move { get_json(address, "/x", WITHIN).await }).await;
            let error = found.unwrap_err();
            assert!(error.contains(wanted), "{error:?}, not {wanted:?}");
        }
    }

    async fn ask<T, F: Future<Output = T>>(
        answer: &'static str,
        client: impl FnOnce(SocketAddr) -> F,
    ) -> T {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 1024];
            let count = stream.read(&mut request).await.unwrap();
            assert!(request[..count].starts_with(b"GET /x HTTP/1.1\r\n"));
            stream.write_all(answer.as_bytes()).await.unwrap();
        };
        tokio::join!(client(address), server).0
    }
}
