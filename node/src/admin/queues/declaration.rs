//! A work queue's declaration as the API takes and shows it.

use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_config::text::Span;
use verge_queues::{Declared, Overflow, RETENTION_MS_MAX, Spec};
use verge_service::admin::page::ApiError;

/// A field that is left out has its default, or in a change keeps its value.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct QueueFields {
    /// Required for a new queue.
    #[schema(example = "claims")]
    pub(super) name: Option<String>,
    /// Required for a new queue. It cannot be changed.
    #[schema(example = "claims/#")]
    pub(super) topic_filter: Option<String>,
    /// At each node; 0, the default, is unlimited.
    messages_max: Option<u64>,
    /// At each node; "1TiB".
    bytes_max: Option<Amount>,
    /// `reject` (the default), `drop-newest` or `drop-oldest`.
    #[schema(value_type = Option<String>)]
    policy: Option<Overflow>,
    /// "never"
    #[serde(alias = "data_retention_period")]
    retention: Option<String>,
    /// 10
    attempts_max: Option<u64>,
    /// "1s"
    retry_delay: Option<String>,
    /// "5m"
    ack_timeout: Option<String>,
    /// 32
    prefetch: Option<u64>,
    /// EMQX's field. Only `false` is accepted.
    is_lastvalue: Option<bool>,
}

/// Bytes, or a size with its unit.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(untagged, expecting = "expected bytes, or a size such as \"256MiB\"")]
enum Amount {
    Bytes(u64),
    Text(String),
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct QueueDeclaration {
    pub(super) name: String,
    topic_filter: String,
    messages_max: u64,
    bytes_max: u64,
    #[schema(value_type = String)]
    policy: Overflow,
    retention: String,
    attempts_max: u64,
    retry_delay: String,
    ack_timeout: String,
    prefetch: u64,
}

impl QueueFields {
    pub(super) fn apply_to(self, mut spec: Spec) -> Result<Spec, ApiError> {
        let invalid = |key: &str, cause: &str| ApiError::invalid(format!("{key}: {cause}"));
        if self.is_lastvalue == Some(true) {
            return Err(invalid("is_lastvalue", "a work queue keeps every message"));
        }
        let is_never = |text: &String| text.trim().eq_ignore_ascii_case("never");
        if self.retention.as_ref().is_some_and(is_never) {
            spec.retention_ms = RETENTION_MS_MAX;
        }
        for (key, text, millis) in [
            ("retention", self.retention.filter(|text| !is_never(text)), &mut spec.retention_ms),
            ("retry_delay", self.retry_delay, &mut spec.retry_delay_ms),
            ("ack_timeout", self.ack_timeout, &mut spec.ack_timeout_ms),
        ] {
            let span =
                text.map(|it| it.parse::<Span>()).transpose().map_err(|it| invalid(key, &it))?;
            *millis = span.map_or(*millis, |it| it.0.as_millis() as u64);
        }
        spec.bytes_max = match self.bytes_max {
            None => spec.bytes_max,
            Some(Amount::Bytes(bytes)) => bytes,
            Some(Amount::Text(text)) => {
                let size = text.trim().parse::<ByteSize>();
                size.map_err(|_| invalid("bytes_max", "expected a size such as 256MiB"))?.0
            }
        };
        spec.topic_filter =
            self.topic_filter.map_or(spec.topic_filter, |filter| filter.trim().to_owned());
        self.messages_max.into_iter().for_each(|max| spec.set_count_bound(max));
        spec.policy = self.policy.unwrap_or(spec.policy);
        spec.attempts_max = self.attempts_max.unwrap_or(spec.attempts_max);
        spec.prefetch = self.prefetch.unwrap_or(spec.prefetch);
        spec.check().map_err(ApiError::invalid)?;
        Ok(spec)
    }
}

impl From<&Declared> for QueueDeclaration {
    fn from(Declared { name, spec, .. }: &Declared) -> Self {
        let span = |millis| Span(Duration::from_millis(millis)).to_string();
        Self {
            name: name.to_string(),
            topic_filter: spec.topic_filter.clone(),
            messages_max: spec.count_bound().unwrap_or(0),
            bytes_max: spec.bytes_max,
            policy: spec.policy,
            retention: match spec.retention_ms {
                RETENTION_MS_MAX => "never".to_owned(),
                millis => span(millis),
            },
            attempts_max: spec.attempts_max,
            retry_delay: span(spec.retry_delay_ms),
            ack_timeout: span(spec.ack_timeout_ms),
            prefetch: spec.prefetch,
        }
    }
}
