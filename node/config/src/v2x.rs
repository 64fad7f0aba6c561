//! `[v2x]`, `[warnings]` and `[signatures]`: what a node does with ETSI messages.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_access::Template;
use verge_access::template::Part;
use verge_broker_types::options::NODE_RANGE_M;
use verge_model::scope::RADIUS_M_MAX;
use verge_mqtt_proto::TopicFilter;
use verge_warnings::Settings;
use verge_warnings::v2x::{SignedTopics, V2x};

use super::text::{Span, Text};
use super::{Config, ConfigError};

const TOPICS_MAX: usize = 64;

/// `[v2x]`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct V2xSection {
    /// The filters of those topics.
    pub topics: Vec<String>,
    /// The relevance distance of a DENM that has none.
    pub relevance_default_m: u32,
    /// How far from a roadside unit its vehicles can be.
    pub node_range_m: u32,
}

impl Default for V2xSection {
    fn default() -> Self {
        Self { topics: Vec::new(), relevance_default_m: 1_000, node_range_m: NODE_RANGE_M }
    }
}

impl V2xSection {
    /// The broker's settings.
    pub fn compile(&self) -> Result<V2x, ConfigError> {
        let wrong = |text: String| ConfigError::Conflict(format!("v2x.{text}"));
        let distances = [
            ("relevance_default_m", self.relevance_default_m),
            ("node_range_m", self.node_range_m),
        ];
        if let Some((key, metres)) = distances.into_iter().find(|(_, it)| *it > RADIUS_M_MAX) {
            return Err(wrong(format!("{key} = {metres}: at most {RADIUS_M_MAX}")));
        }
        Ok(V2x::new(filters("v2x.topics", &self.topics)?, self.relevance_default_m))
    }
}

/// `[warnings]`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WarningsSection {
    /// The filters on which a DENM raises a warning.
    pub topics: Vec<String>,
    /// Those on which MAPEMs, SPATEMs and IVIMs are stored.
    pub site_topics: Vec<String>,
    /// How many levels of a topic are its namespace. With 0, that follows from `v2x.topics`.
    pub namespace_levels: usize,
    /// Most messages that this node stores.
    pub stored_max: usize,
    /// Most messages of one principal in force.
    pub per_principal_max: usize,
    /// The roles that may change any warning.
    pub roles: Vec<String>,
    /// The roles of clients that relay the signed messages of other stations.
    pub gateway_roles: Vec<String>,
}

impl Default for WarningsSection {
    fn default() -> Self {
        let Settings { stored_max, per_principal_max, roles, .. } = Settings::default();
        Self {
            topics: Vec::new(),
            site_topics: Vec::new(),
            namespace_levels: 0,
            stored_max,
            per_principal_max,
            roles,
            gateway_roles: Vec::new(),
        }
    }
}

/// `[signatures]`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SignaturesSection {
    /// The filters whose messages are verified, and published whatever their verdict.
    pub verify: Vec<String>,
    /// Those whose messages must be valid.
    pub require: Vec<String>,
    /// The certificates of root authorities.
    pub roots: Vec<PathBuf>,
    /// Those of authorisation authorities.
    pub authorities: Vec<PathBuf>,
    /// How far a message's generation time may be from the present.
    pub age_max: Text<Span>,
    /// How old a DENM, MAPEM or IVIM may be.
    pub repeated_age_max: Text<Span>,
    /// Most certificates of stations in the cache.
    pub cache_max: usize,
    /// Most messages that wait.
    pub queue_max: usize,
    /// The threads that verify.
    pub threads: usize,
}

impl Default for SignaturesSection {
    fn default() -> Self {
        let (verify, require, roots, authorities) = <_>::default();
        let [age_max, repeated_age_max] = [10, 600].map(|it| Text(Span(Duration::from_secs(it))));
        Self {
            verify,
            require,
            roots,
            authorities,
            age_max,
            repeated_age_max,
            cache_max: 10_000,
            queue_max: 4_096,
            threads: 1,
        }
    }
}

impl SignaturesSection {
    /// Whether any topic is verified.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.verify.is_empty() || !self.require.is_empty()
    }
}

/// The broker's settings of all three sections.
pub fn compile(config: &Config) -> Result<V2x, ConfigError> {
    let Config { warnings, signatures, .. } = config;
    let counts = [
        ("warnings.stored_max", warnings.stored_max, 1_000_000),
        ("warnings.per_principal_max", warnings.per_principal_max, 1_000_000),
        ("signatures.cache_max", signatures.cache_max, 1_000_000),
        ("signatures.queue_max", signatures.queue_max, 1_000_000),
        ("signatures.threads", signatures.threads, 64),
    ];
    if let Some((key, count, max)) =
        counts.into_iter().find(|(_, it, max)| !(1..=*max).contains(it))
    {
        return Err(ConfigError::Conflict(format!("{key} = {count}: expected 1 to {max}")));
    }
    if signatures.is_on() == signatures.roots.is_empty() {
        let text = "signatures.roots: set it together with signatures.verify or signatures.require";
        return Err(ConfigError::Conflict(text.to_owned()));
    }
    let settings = Settings {
        topics: filters("warnings.topics", &warnings.topics)?,
        site_topics: filters("warnings.site_topics", &warnings.site_topics)?,
        namespace_levels: Some(warnings.namespace_levels).filter(|levels| *levels > 0),
        mountpoints: config
            .listeners
            .iter()
            .filter_map(|listener| shape(listener.mountpoint.as_ref()?))
            .collect(),
        stored_max: warnings.stored_max,
        per_principal_max: warnings.per_principal_max,
        roles: warnings.roles.clone(),
        renewal_period_max: signatures.repeated_age_max.0.0 / 2,
        ..Settings::default()
    };
    let mut v2x = config.v2x.compile()?.with_warnings(settings);
    v2x.signed = SignedTopics::new(
        filters("signatures.verify", &signatures.verify)?,
        filters("signatures.require", &signatures.require)?,
    );
    Ok(v2x)
}

/// The fixed start of a mountpoint, and the number of its levels.
fn shape(mountpoint: &str) -> Option<(String, usize)> {
    let template = Template::parse(mountpoint, &[]).ok()?;
    let start = if let Some(Part::Text(start)) = template.parts().first() {
        start.to_string()
    } else {
        String::new()
    };
    Some((start, template.render(|_| Some("x".into()))?.split_terminator('/').count()))
}

fn filters(key: &str, texts: &[String]) -> Result<Vec<TopicFilter>, ConfigError> {
    if texts.len() > TOPICS_MAX {
        return Err(ConfigError::Conflict(format!("{key}: {}, at most {TOPICS_MAX}", texts.len())));
    }
    let filter = |text: &String| match TopicFilter::parse(text) {
        Ok(_) if text.starts_with('$') => Err(format!("{key} = {text:?}: it begins with $")),
        parsed => parsed.map_err(|cause| format!("{key} = {text:?}: {cause}")),
    };
    texts.iter().map(filter).collect::<Result<_, _>>().map_err(ConfigError::Conflict)
}
