//! `[v2x]`: the topics whose payloads are ETSI messages.

use serde::{Deserialize, Serialize};
use verge_broker_core::extension::V2x;
use verge_broker_core::places::NODE_RANGE_M;
use verge_model::scope::RADIUS_M_MAX;
use verge_mqtt_proto::TopicFilter;

use super::ConfigError;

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
        if self.topics.len() > TOPICS_MAX {
            return Err(wrong(format!("topics: {}, at most {TOPICS_MAX}", self.topics.len())));
        }
        let distances = [
            ("relevance_default_m", self.relevance_default_m),
            ("node_range_m", self.node_range_m),
        ];
        if let Some((key, metres)) = distances.into_iter().find(|(_, it)| *it > RADIUS_M_MAX) {
            return Err(wrong(format!("{key} = {metres}: at most {RADIUS_M_MAX}")));
        }
        let filter = |text: &String| match TopicFilter::parse(text) {
            Ok(_) if text.starts_with('$') => {
                Err(wrong(format!("topics = {text:?}: it begins with $")))
            }
            parsed => parsed.map_err(|cause| wrong(format!("topics = {text:?}: {cause}"))),
        };
        Ok(V2x::new(
            self.topics.iter().map(filter).collect::<Result<_, _>>()?,
            self.relevance_default_m,
        ))
    }
}
