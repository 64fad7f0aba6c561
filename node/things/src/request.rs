//! Requests and their answers.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use verge_model::{Millis, UnixMillis};
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, Op, StoreError};

use crate::frame::Claim;
use crate::table::REQUESTS;
use crate::topic::{Operation, Reserved};

/// With white space and removed fields, a request can be larger than its document.
const PAYLOAD_BYTES_MAX: usize = 32 * 1024;
const SHADOW_TOKEN_BYTES_MAX: usize = 64;
const TOKEN_BYTES_MAX: usize = 1_024;

/// A request by MQTT or HTTP.
#[derive(Debug, Clone)]
pub struct Request {
    /// Names it in [`Commit::answers`](crate::Commit::answers). Nobody waits for one without.
    pub ticket: Option<u64>,
    /// With its mountpoint.
    pub thing: String,
    /// What the driver counts it against, until it is done and dropped.
    pub charge: Option<Arc<dyn Debug + Send + Sync>>,
    pub(crate) operation: Operation,
    /// `None` by HTTP.
    pub(crate) topic: Option<String>,
    pub(crate) payload: Bytes,
    pub(crate) received_at: UnixMillis,
    pub(crate) queued_at: Millis,
    /// The key under which it is stored until it is done.
    pub(crate) row: Option<Bytes>,
    pub(crate) checks: Checks,
}

/// The executions that a kept result may be for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fit {
    /// The node knew none.
    Any,
    /// It knew one that was not running, so the thing has started another elsewhere.
    Running,
    /// It knew one that was running, but perhaps not the last.
    StartedBefore,
}

/// What a request needs from other nodes, and what they have said.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Checks {
    /// It is carried out without them.
    pub(crate) are_waived: bool,
    pub(crate) is_waiting: bool,
    /// The outcome of the last one, and the position that this claimed.
    pub(crate) verdict: Option<Verdict>,
    pub(crate) claimed: Option<u64>,
    /// Set for a result that was taken by a node that was not current, and is applied once it is.
    pub(crate) fit: Option<Fit>,
    /// The uptime at which a kept result came, which no step of the clock changes.
    pub(crate) came_at: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The thing's documents here are current, and no other node has the claim.
    Confirmed,
    Denied,
    /// No replica has answered in time.
    Unanswered,
}

/// The answer to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// Its HTTP status.
    pub status: u16,
    /// JSON.
    pub payload: Bytes,
    /// Set if it is not published, but sent on this topic to the requester alone.
    pub topic: Option<String>,
}

/// A message of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publication {
    /// With its mountpoint.
    pub topic: String,
    /// JSON.
    pub payload: Bytes,
}

/// Why a request is rejected. The texts are AWS's where it documents them.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("Invalid JSON")]
    Json,
    #[error("{0}")]
    Invalid(&'static str),
    #[error("The topic does not map to any operation")]
    Topic,
    #[error("No shadow exists with name: '{0}'")]
    NoShadow(String),
    #[error("No such job execution")]
    NoExecution,
    /// With the execution's state.
    #[error("Version conflict")]
    Version(Option<Value>),
    #[error("The job execution cannot change to this status")]
    Transition(Option<Value>),
    #[error("The job execution has reached a terminal state")]
    Terminal,
    #[error("The job fails too often at this node, and waits for a regional node")]
    Held,
    #[error("The job has stopped, or is for a role that the thing no longer has")]
    Paused,
    #[error("The job execution is in progress: use force")]
    Running,
    /// No answer yet: the request waits for other nodes, which may have to grant a claim.
    #[error("Internal service failure: no regional node has confirmed this")]
    Unchecked(Option<Claim>),
    #[error("The payload exceeds the maximum size allowed")]
    TooLarge,
    #[error("Unsupported documented encoding; supported encoding is UTF-8")]
    Encoding,
    #[error("Internal service failure: no node with a current copy of this thing has answered")]
    Unreachable,
    #[error("Internal service failure: this node has not caught up with the jobs")]
    Behind,
    #[error(
        "Internal service failure: too many deleted shadows of this thing wait for another node"
    )]
    Deletions,
    #[error("Internal service failure: the disk is full or failing")]
    Disk,
}

impl Request {
    /// A request by HTTP, for a [valid thing](crate::is_thing).
    #[must_use]
    pub fn new(
        thing: String,
        operation: Operation,
        payload: Bytes,
        received_at: UnixMillis,
    ) -> Self {
        Self {
            ticket: None,
            thing,
            charge: None,
            operation,
            topic: None,
            payload,
            received_at,
            queued_at: Millis(0),
            row: None,
            checks: Checks::default(),
        }
    }

    /// The request that a message makes, if any.
    #[must_use]
    pub fn of_message(topic: &str, payload: Bytes, received_at: UnixMillis) -> Option<Self> {
        let (thing, operation) = Reserved::of(topic)?.request()?;
        Some(Self {
            topic: Some(topic.into()),
            ..Self::new(thing, operation, payload, received_at)
        })
    }

    /// Stores it under a rising number if it can change anything, so that it may be acknowledged.
    pub fn store(&mut self, seq: u64, batch: &mut Batch) -> bool {
        let is_stored = self.operation.writes() && self.payload.len() <= PAYLOAD_BYTES_MAX;
        if is_stored {
            let key = [REQUESTS, &seq.to_be_bytes()].concat();
            let value = crate::table::encode(&(&self.topic, &*self.payload, self.received_at.0));
            batch.push(Op::Put { family: Family::Meta, key: KeyBuf::from_slice(&key), value });
            self.row = Some(key.into());
        }
        is_stored
    }

    /// The size of its payload.
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        self.payload.len()
    }

    /// Whether [`Self::store`] has stored it.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        self.row.is_some()
    }

    pub(crate) fn restore(key: Bytes, value: &[u8]) -> Option<Self> {
        let (topic, payload, at): (Option<String>, Vec<u8>, u64) =
            crate::table::decode(&key, value).ok()?;
        let request = Self::of_message(&topic?, payload.into(), UnixMillis(at))?;
        Some(Self {
            row: Some(key),
            checks: Checks { are_waived: true, ..request.checks },
            ..request
        })
    }

    /// The fields of its payload, without those that are `null` but for `state`.
    pub(crate) fn fields(&self) -> Result<Map<String, Value>, Rejection> {
        if self.payload.len() > PAYLOAD_BYTES_MAX {
            return Err(Rejection::TooLarge);
        }
        let text = str::from_utf8(self.json()).map_err(|_| Rejection::Encoding)?;
        if text.contains("$serde_json::private::") {
            // The parser would interpret such a key.
            return Err(Rejection::Json);
        }
        if text.is_empty() && !matches!(self.operation, Operation::Update(_)) {
            return Ok(Map::new());
        }
        let mut fields: Map<String, Value> =
            serde_json::from_str(text).map_err(|_| Rejection::Json)?;
        fields.retain(|key, value| key == "state" || !value.is_null());
        let max =
            if self.operation.is_of_jobs() { TOKEN_BYTES_MAX } else { SHADOW_TOKEN_BYTES_MAX };
        match fields.get("clientToken") {
            Some(it) if it.as_str().is_none_or(|it| it.len() > max) => {
                Err(Rejection::Invalid("Invalid clientToken"))
            }
            Some(_) | None => Ok(fields),
        }
    }

    /// Also that of a request that is too large or too deep: without it the SDKs wait in vain.
    pub(crate) fn token(&self) -> Option<String> {
        #[derive(Deserialize)]
        struct Token {
            #[serde(rename = "clientToken")]
            token: String,
        }
        let found: Token = serde_json::from_slice(self.json()).ok()?;
        (self.json().starts_with(b"{") && found.token.len() <= TOKEN_BYTES_MAX)
            .then_some(found.token)
    }

    /// Without a byte order mark, and without the terminator that C clients send along.
    fn json(&self) -> &[u8] {
        let bytes = self.payload.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&self.payload);
        bytes.strip_suffix(b"\0").unwrap_or(bytes).trim_ascii()
    }
}

impl Rejection {
    /// The HTTP status, and AWS's error document.
    pub(crate) fn into_answer(self, is_of_jobs: bool) -> (u16, Value) {
        let (status, code) = match self {
            Self::Json => (400, "InvalidJson"),
            Self::Invalid(_) => (400, "InvalidRequest"),
            Self::Topic => (400, "InvalidTopic"),
            Self::NoShadow(_) | Self::NoExecution => (404, "ResourceNotFound"),
            Self::Version(_) => (409, "VersionMismatch"),
            Self::Transition(_) | Self::Running => (409, "InvalidStateTransition"),
            Self::Terminal => (410, "TerminalStateReached"),
            Self::Held | Self::Paused => (429, "RequestThrottled"),
            Self::TooLarge => (413, "InvalidRequest"),
            Self::Encoding => (415, "InvalidJson"),
            Self::Unreachable
            | Self::Unchecked(_)
            | Self::Behind
            | Self::Deletions
            | Self::Disk => (500, "InternalError"),
        };
        let code = if is_of_jobs { json!(code) } else { json!(status) };
        let mut body = json!({"code": code, "message": self.to_string()});
        if let Self::Version(Some(state)) | Self::Transition(Some(state)) = self {
            body["executionState"] = state;
        }
        (status, body)
    }
}

impl From<StoreError> for Rejection {
    fn from(error: StoreError) -> Self {
        tracing::error!(%error, "a shadow or job execution could not be read");
        Self::Disk
    }
}

/// Adds the fields that every message has.
pub(crate) fn finish(mut body: Value, token: Option<&str>, now: UnixMillis) -> Bytes {
    body["timestamp"] = (now.0 / 1_000).into();
    token.into_iter().for_each(|it| body["clientToken"] = it.into());
    body.to_string().into()
}
