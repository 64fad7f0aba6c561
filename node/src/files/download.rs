//! Answers `GET` and `HEAD /files/SHA256`.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, Response, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use parking_lot::Mutex;
use verge_broker_core::catch_up::Freshness;
use verge_files::{CHUNK_BYTES, Digest, Manifest, range};
use verge_model::Millis;
use verge_service::admin::guard::FORWARDING_HEADERS;

use super::FileService;
use crate::access::PeerCertificate;
use crate::listener::guest::{Credentials, Guest, Guests, Refusal};

/// Permissions know a file as this and its name.
const TOPIC_PREFIX: &str = "$files/";
/// How long a connection's credentials are not verified again.
const LOGIN_TTL: Duration = Duration::from_secs(30);
/// How often a running download's permission is checked.
const REVIEW_PERIOD: Duration = Duration::from_secs(5);
/// How long a request for an unknown file waits for its setting.
const SETTING_WAIT: Duration = Duration::from_secs(2);
const OCTETS: &str = "application/octet-stream";

/// A status and its text.
type Failure = (StatusCode, &'static str);

const UNKNOWN: Failure = (StatusCode::NOT_FOUND, "no such file\n");
const UNSURE: Failure = (
    StatusCode::SERVICE_UNAVAILABLE,
    "this node reaches no issuer or has not caught up, and does not know the file\n",
);
const UNREACHABLE: Failure =
    (StatusCode::SERVICE_UNAVAILABLE, "no node in reach has this part of the file\n");

pub(super) struct Connection {
    files: Arc<FileService>,
    pub(super) guests: Arc<Guests>,
    peer: SocketAddr,
    pub(super) certificate: Option<PeerCertificate>,
    login: Mutex<Option<(Credentials, Arc<Guest>, Millis)>>,
}

/// The rest of a response's body.
struct Download {
    files: Arc<FileService>,
    id: Digest,
    pieces: VecDeque<Piece>,
    /// The next piece's chunk, if that is at hand.
    chunk: Option<Bytes>,
    /// Who downloads which topic, and when that is checked again.
    review: (Arc<Guests>, Arc<Guest>, String, Millis),
}

enum Piece {
    Text(String),
    Content(Range<u64>),
}

impl Connection {
    pub(super) fn new(files: &Arc<FileService>, guests: &Arc<Guests>, peer: SocketAddr) -> Self {
        let (files, guests) = (Arc::clone(files), Arc::clone(guests));
        Self { files, guests, peer, certificate: None, login: Mutex::default() }
    }

    pub(super) async fn answer(&self, request: Parts) -> Response<Body> {
        let response = match self.respond(&request).await {
            // It has had a part of the file, and this node may be behind a cut that it has not noticed yet.
            Err(failure @ (UNSURE | UNKNOWN)) if is_resuming_swupdate(&request) => {
                interrupted(&request).ok_or(failure)
            }
            response => response,
        };
        let response = response.unwrap_or_else(|(status, text)| {
            let (name, value) = match status {
                StatusCode::UNAUTHORIZED => (header::WWW_AUTHENTICATE, "Basic realm=\"verge\""),
                StatusCode::METHOD_NOT_ALLOWED => (header::ALLOW, "GET, HEAD"),
                StatusCode::SERVICE_UNAVAILABLE => (header::RETRY_AFTER, "2"),
                _ => (header::CACHE_CONTROL, "no-store"),
            };
            axum::response::IntoResponse::into_response((status, [(name, value)], text))
        });
        *self.files.responses.lock().entry(response.status().as_u16()).or_default() += 1;
        response
    }

    async fn respond(&self, request: &Parts) -> Result<Response<Body>, Failure> {
        // A file name may follow, for clients that go by its extension.
        let id = request
            .uri
            .path()
            .strip_prefix("/files/")
            .and_then(|it| it.split('/').next()?.parse().ok());
        let id: Digest = id.ok_or((StatusCode::NOT_FOUND, "expected /files/SHA256\n"))?;
        if !matches!(request.method, Method::GET | Method::HEAD) {
            return Err((StatusCode::METHOD_NOT_ALLOWED, "expected GET or HEAD\n"));
        }
        let guest = self.guest(request).await.map_err(refused)?;
        let manifest = self.manifest(id).await.ok_or_else(|| self.unknown())?;
        let topic = self.readable_topic(&guest, &manifest).await.map_err(refused)?;

        let (head, pieces) = plan(request, id, manifest.bytes);
        let review =
            (Arc::clone(&self.guests), guest, topic, self.files.clock.now().mono + REVIEW_PERIOD);
        let mut download =
            Download { files: Arc::clone(&self.files), id, pieces, chunk: None, review };
        let body = if request.method == Method::HEAD || download.pieces.is_empty() {
            Body::empty()
        } else {
            // After the head, a failure can only end the connection.
            if !is_resuming_swupdate(request) {
                download.chunk = Some(download.next_chunk().await.ok_or(UNREACHABLE)?);
            }
            Body::from_stream(futures_util::stream::try_unfold(download, Download::next))
        };
        head.body(body)
            .map_err(|_| (StatusCode::INTERNAL_SERVER_ERROR, "the response is invalid\n"))
    }

    /// The topic of the first of a file's names that a client may read.
    async fn readable_topic(
        &self,
        guest: &Arc<Guest>,
        manifest: &Manifest,
    ) -> Result<String, Refusal> {
        let mut refusal = Refusal::Forbidden;
        for name in manifest.names().filter_map(|it| guest.unmounted(it)) {
            let topic = format!("{TOPIC_PREFIX}{name}");
            match self.guests.may_read(guest, &topic).await {
                Ok(()) => return Ok(topic),
                Err(Refusal::Forbidden) => {}
                Err(other) => refusal = other,
            }
        }
        Err(refusal)
    }

    async fn guest(&self, request: &Parts) -> Result<Arc<Guest>, Refusal> {
        let (credentials, now) =
            (credentials(request).ok_or(Refusal::Unknown)?, self.files.clock.now().mono);
        let known =
            self.login.lock().clone().filter(|(it, _, until)| *it == credentials && now < *until);
        if let Some((_, guest, _)) = known {
            return Ok(guest);
        }
        let guest =
            Arc::new(self.guests.admit(self.peer, self.certificate.clone(), &credentials).await?);
        *self.login.lock() = Some((credentials, Arc::clone(&guest), now + LOGIN_TTL));
        Ok(guest)
    }

    /// A node that was away, or that a job has reached first, may be about to learn of the file.
    async fn manifest(&self, id: Digest) -> Option<Arc<Manifest>> {
        let FileService { issuers, shared, clock, .. } = &*self.files;
        let until = issuers
            .iter()
            .any(|it| it.key() != shared.node)
            .then(|| clock.now().mono + SETTING_WAIT);
        loop {
            let known = self.files.view(|it| it.manifest(id));
            if known.is_some() || until < Some(clock.now().mono) {
                return known;
            }
            tokio::time::sleep(SETTING_WAIT / 20).await;
        }
    }

    /// Clients give up after a 404, and a node that is cut off or behind cannot know whether the file exists.
    fn unknown(&self) -> Failure {
        match self.files.shared.catch_up().settings {
            Freshness::Current => UNKNOWN,
            Freshness::CutOff | Freshness::Behind => UNSURE,
        }
    }
}

impl Download {
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        let ((guests, guest, topic, due), now) = (&mut self.review, self.files.clock.now().mono);
        if *due <= now {
            *due = now + REVIEW_PERIOD;
            guests.may_read(guest, topic).await.map_err(|it| io::Error::other(refused(it).1))?;
        }
        let Some(Piece::Content(range)) = self.pieces.front() else {
            let Some(Piece::Text(text)) = self.pieces.pop_front() else { return Ok(None) };
            return Ok(Some((text.into(), self)));
        };
        let (Range { start, end }, number) = (range.clone(), range.start / CHUNK_BYTES);
        let chunk = self.next_chunk().await.ok_or_else(|| io::Error::other(UNREACHABLE.1))?;
        let (base, upto) = (number * CHUNK_BYTES, end.min((number + 1) * CHUNK_BYTES));
        let part = chunk.get((start - base) as usize..(upto - base) as usize);
        let part = chunk.slice_ref(part.ok_or(io::ErrorKind::InvalidData)?);
        self.pieces.pop_front();
        if upto < end {
            self.pieces.push_front(Piece::Content(upto..end));
        }
        self.chunk = self.next_range().filter(|it| it.start / CHUNK_BYTES == number).map(|_| chunk);
        self.files.served_bytes.fetch_add(upto - start, Ordering::Relaxed);
        Ok(Some((part, self)))
    }

    async fn next_chunk(&mut self) -> Option<Bytes> {
        let range = self.next_range()?;
        let [first, last] = [range.start, range.end - 1].map(|it| (it / CHUNK_BYTES) as u32);
        match self.chunk.take() {
            Some(chunk) => Some(chunk),
            None => self.files.chunk((self.id, first), last).await,
        }
    }

    fn next_range(&self) -> Option<Range<u64>> {
        self.pieces
            .iter()
            .find_map(|it| if let Piece::Content(range) = it { Some(range.clone()) } else { None })
    }
}

/// The head of the response, and what its body consists of.
fn plan(
    request: &Parts,
    id: Digest,
    size: u64,
) -> (axum::http::response::Builder, VecDeque<Piece>) {
    let (tag, text) =
        (format!("\"{id}\""), |name| request.headers.get(name).and_then(|it| it.to_str().ok()));
    let names_it = |list: &str| list.trim() == "*" || list.contains(&tag);
    let head = Response::builder()
        .header(header::ETAG, &tag)
        .header(header::ACCEPT_RANGES, "bytes")
        .header(header::CACHE_CONTROL, "private, no-transform");
    if !text(header::IF_MATCH)
        .is_none_or(|list| list.split(',').any(|it| ["*", &tag].contains(&it.trim())))
    {
        return (head.status(StatusCode::PRECONDITION_FAILED), VecDeque::new());
    } else if text(header::IF_NONE_MATCH).is_some_and(names_it) {
        return (head.status(StatusCode::NOT_MODIFIED), VecDeque::new());
    }
    let asked = text(header::RANGE).filter(|_| text(header::IF_RANGE).is_none_or(|it| it == tag));
    let of = |it: &Range<u64>| format!("bytes {}-{}/{size}", it.start, it.end - 1);
    let (head, kind, pieces) = match asked.and_then(|it| range::parse(it, size)).as_deref() {
        None => {
            (head, OCTETS.to_owned(), Vec::from_iter((size > 0).then_some(Piece::Content(0..size))))
        }
        Some([]) => {
            let head = head.header(header::CONTENT_RANGE, format!("bytes */{size}"));
            return (head.status(StatusCode::RANGE_NOT_SATISFIABLE), VecDeque::new());
        }
        Some([one]) => {
            let head =
                head.status(StatusCode::PARTIAL_CONTENT).header(header::CONTENT_RANGE, of(one));
            (head, OCTETS.to_owned(), vec![Piece::Content(one.clone())])
        }
        Some(several) => {
            // A file cannot contain its own hash. SWUpdate has no room for all of it.
            let boundary = &tag[1..33];
            let parts = several.iter().flat_map(|it| {
                let head = format!(
                    "\r\n--{boundary}\r\nContent-Type: {OCTETS}\r\nContent-Range: {}\r\n\r\n",
                    of(it)
                );
                [Piece::Text(head), Piece::Content(it.clone())]
            });
            let pieces = parts.chain([Piece::Text(format!("\r\n--{boundary}--\r\n"))]).collect();
            (
                head.status(StatusCode::PARTIAL_CONTENT),
                format!("multipart/byteranges; boundary={boundary}"),
                pieces,
            )
        }
    };
    let length = |it: &Piece| match it {
        Piece::Text(text) => text.len() as u64,
        Piece::Content(range) => range.end - range.start,
    };
    let length: u64 = pieces.iter().map(length).sum();
    (head.header(header::CONTENT_TYPE, kind).header(header::CONTENT_LENGTH, length), pieces.into())
}

/// SWUpdate resumes again after a connection ends, but abandons the update if that gets a 503.
fn is_resuming_swupdate(Parts { headers, .. }: &Parts) -> bool {
    headers.contains_key(header::RANGE)
        && headers.get(header::USER_AGENT).is_some_and(|it| it == "libcurl-agent/1.0")
}

/// The head of a range of a file of unknown size, after which the connection ends, as it does for a
/// chunk that is out of reach.
fn interrupted(Parts { headers, .. }: &Parts) -> Option<Response<Body>> {
    let asked = headers.get(header::RANGE)?.to_str().ok()?.strip_prefix("bytes=")?;
    let first: u64 = asked.split('-').next()?.parse().ok()?;
    let end = async {
        // The head is sent while the body waits.
        tokio::time::sleep(SETTING_WAIT / 20).await;
        Err::<Bytes, _>(io::Error::other(UNREACHABLE.1))
    };
    Response::builder()
        .status(StatusCode::PARTIAL_CONTENT)
        .header(header::CONTENT_RANGE, format!("bytes {first}-{first}/*"))
        .header(header::CONTENT_LENGTH, 1)
        .body(Body::from_stream(futures_util::stream::once(end)))
        .ok()
}

/// `None` if they are malformed.
fn credentials(request: &Parts) -> Option<Credentials> {
    let text = |name| request.headers.get(name).map(HeaderValue::to_str).transpose().ok();
    let mut given =
        Credentials { client_id: text("x-client-id")?.map(Into::into), ..<_>::default() };
    given.behind_proxy = FORWARDING_HEADERS.iter().any(|it| request.headers.contains_key(*it));
    let Some(authorization) = text("authorization")? else { return Some(given) };
    let (scheme, value) = authorization.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        given.password = Some(value.trim().into());
    } else {
        let pair =
            BASE64.decode(value.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        let mut parts = pair.splitn(2, |it| *it == b':');
        given.username =
            Some(str::from_utf8(parts.next()?).ok().filter(|it| !it.contains('\0'))?.into());
        given.password = Some(parts.next()?.into());
    }
    Some(given)
}

fn refused(refusal: Refusal) -> Failure {
    match refusal {
        Refusal::Unknown => {
            (StatusCode::UNAUTHORIZED, "the credentials are missing, wrong or withdrawn\n")
        }
        Refusal::Forbidden => (StatusCode::FORBIDDEN, "the client may not read this file\n"),
        Refusal::Unavailable => {
            (StatusCode::SERVICE_UNAVAILABLE, "the client cannot be checked now\n")
        }
    }
}
