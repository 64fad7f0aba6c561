//! Exports [spans](verge_broker_types::spans) to a collector, by OTLP over HTTP.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use verge_broker_types::spans::{Span, Spans};
use verge_config::Config;
use verge_connect::web;
use verge_model::feature::MissingFeature;

const EXPORT_EVERY: Duration = Duration::from_secs(1);

const TIMEOUT: Duration = Duration::from_secs(10);

const PATH: &str = "/v1/traces";

/// Sends the spans of one process.
pub struct Exporter {
    spans: Arc<Spans>,
    agent: ureq::Agent,
    url: String,
    /// The program and the node.
    service: (&'static str, String),
}

impl Exporter {
    /// Enables `spans`, if the configuration names a collector.
    ///
    /// # Errors
    /// One line that names the key and the cause.
    pub fn open(
        config: &Config,
        program: &'static str,
        spans: &Arc<Spans>,
    ) -> Result<Option<Self>, String> {
        let Some(url) = &config.traces.otlp_url else { return Ok(None) };
        if cfg!(not(feature = "otlp")) {
            return Err(format!("traces.otlp_url: {}", MissingFeature::new("otlp")));
        }
        let roots = web::roots(config.traces.ca_file.as_deref());
        let roots = roots.map_err(|cause| format!("traces.ca_file: {cause}"))?;
        spans.enable();
        Ok(Some(Self {
            spans: Arc::clone(spans),
            agent: web::agent(&roots, TIMEOUT, 1),
            url: format!("{}{PATH}", url.trim_end_matches('/').trim_end_matches(PATH)),
            service: (program, config.node.id.to_string()),
        }))
    }

    /// Exports until its runtime ends. Spans that the collector does not take are dropped.
    pub async fn run(self) {
        let mut exports = verge_runtime::idle::Pace::new(EXPORT_EVERY);
        loop {
            exports.tick().await;
            let spans = self.spans.take();
            let count = spans.len() as u64;
            if count > 0
                && let Err(cause) = self.export(spans).await
            {
                tracing::warn!(cause, count, "spans were not exported");
                self.spans.dropped.fetch_add(count, Ordering::Relaxed);
            }
        }
    }

    async fn export(&self, spans: Vec<Span>) -> Result<(), String> {
        let request = self.agent.post(&self.url).content_type("application/x-protobuf");
        let body = encode(&self.service, spans);
        web::blocking(move || web::body(request.send(body), 64 * 1024).map(drop)).await
    }
}

/// An `ExportTraceServiceRequest`.
#[cfg(feature = "otlp")]
fn encode((program, node): &(&str, String), spans: Vec<Span>) -> Vec<u8> {
    use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
    use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
    use opentelemetry_proto::tonic::resource::v1::Resource;
    use opentelemetry_proto::tonic::trace::v1::{self as otlp, span::SpanKind};
    use prost::Message as _;
    use verge_broker_types::spans::Step;

    let attribute = |key: &str, text: &str| KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(any_value::Value::StringValue(text.to_owned())) }),
        ..KeyValue::default()
    };
    let span = |span: Span| {
        let (name, kind) = match span.step {
            Step::Publish => ("publish", SpanKind::Server),
            Step::Forward => ("forward", SpanKind::Consumer),
            Step::Sink => ("sink", SpanKind::Producer),
        };
        otlp::Span {
            trace_id: span.parent.trace_id.to_be_bytes().into(),
            span_id: span.id.to_be_bytes().into(),
            parent_span_id: span.parent.span_id.to_be_bytes().into(),
            name: name.to_owned(),
            kind: kind.into(),
            start_time_unix_nano: span.start.0.saturating_mul(1_000_000),
            end_time_unix_nano: span.end.0.saturating_mul(1_000_000),
            attributes: vec![
                attribute("messaging.system", "mqtt"),
                attribute("messaging.destination.name", &span.destination),
            ],
            ..otlp::Span::default()
        }
    };
    let attributes =
        vec![attribute("service.name", program), attribute("service.instance.id", node)];
    let of_process = otlp::ResourceSpans {
        resource: Some(Resource { attributes, ..Resource::default() }),
        scope_spans: vec![otlp::ScopeSpans {
            spans: spans.into_iter().map(span).collect(),
            ..<_>::default()
        }],
        ..<_>::default()
    };
    ExportTraceServiceRequest { resource_spans: vec![of_process] }.encode_to_vec()
}

#[cfg(not(feature = "otlp"))]
fn encode(_: &(&str, String), _: Vec<Span>) -> Vec<u8> {
    Vec::new()
}
