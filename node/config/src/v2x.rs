//! `[v2x]`, `[warnings]` and `[signatures]`: what a node does with ETSI messages.

use std::path::PathBuf;

use verge_access::Template;
use verge_access::template::Part;
use verge_broker_types::options::NODE_RANGE_M;
use verge_model::scope::RADIUS_M_MAX;
use verge_mqtt_proto::TopicFilter;
use verge_warnings::Settings;
use verge_warnings::v2x::{SignedTopics, V2x};

use super::text::{Span, Text};
use super::{Config, ConfigError};
use crate::keys::section;
use crate::text::secs;

const TOPICS_MAX: usize = 64;

section! {
    /// `[v2x]`
    V2xSection {
        /// filters whose payloads are ETSI messages, routed by their own positions
        topics: Vec<String>,
        /// relevance distance in metres of a DENM that has none
        relevance_default_m: u32 = 1_000,
        /// distance in metres within which a roadside unit gets warnings before any client is there
        node_range_m: u32 = NODE_RANGE_M,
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

section! {
    /// `[warnings]`
    WarningsSection {
        /// filters on which a DENM raises a warning; if empty, V2X topics whose first type level is denm
        topics: Vec<String>,
        /// the same for storing MAPEMs, SPATEMs and IVIMs
        site_topics: Vec<String>,
        /// leading topic levels within which an action id is unique; 0 takes them from v2x.topics
        namespace_levels: usize,
        /// maximum stored messages at this node, each counted per started 2 KiB
        stored_max: usize = Settings::default().stored_max,
        /// maximum of those in force for one principal
        per_principal_max: usize = Settings::default().per_principal_max,
        /// roles that may change any warning, and have no quota
        roles: Vec<String> = Settings::default().roles,
        /// roles that relay other stations' signed messages; each certificate then has its own warnings and quota
        gateway_roles: Vec<String>,
    }
}

section! {
    /// `[signatures]`
    SignaturesSection {
        /// filters whose messages are verified, and published with any verdict
        verify: Vec<String>,
        /// filters whose messages are refused without a valid signature
        require: Vec<String>,
        /// certificate files of root authorities
        roots: Vec<PathBuf> => reloaded,
        /// certificate files of authorisation authorities, each after its issuer
        authorities: Vec<PathBuf> => reloaded,
        /// maximum distance of a message's generation time from the present
        age_max: Text<Span> = secs(10),
        /// maximum age of a DENM, MAPEM or IVIM
        repeated_age_max: Text<Span> = secs(600),
        /// maximum cached certificates of stations
        cache_max: usize = 10_000,
        /// maximum messages that wait for verification
        queue_max: usize = 4_096,
        /// threads that verify
        threads: usize = 1,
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
