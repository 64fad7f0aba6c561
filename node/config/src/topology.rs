//! The keys of a mesh whose units are leaves.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_mqtt_proto::TopicFilter;

use crate::check::wrong;
use crate::sections::MeshSection;
use crate::{Config, ConfigError};

const NEIGHBOURS_LIMIT: u8 = 32;
const PINS_LIMIT: usize = 256;

/// Below it an idle link would be probed all the time, and above it QUIC would end the link.
const IDLE_DEAD_AFTER: RangeInclusive<Duration> = Duration::from_secs(30)..=Duration::from_secs(60);

/// Which nodes link to each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Topology {
    /// Leaves in a new mesh, and full in one that an earlier release has begun.
    Auto,
    /// Every node to every other.
    Full,
    /// A unit only to its region's regional nodes, the cloud tier and its neighbours.
    Leaves,
}

impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Auto => "auto",
            Self::Full => "full",
            Self::Leaves => "leaves",
        })
    }
}

pub(crate) fn check(config: &Config) -> Result<(), ConfigError> {
    let MeshSection { neighbours_max, idle_dead_after, .. } = &config.mesh;
    if *neighbours_max > NEIGHBOURS_LIMIT {
        return wrong(format!(
            "mesh.neighbours_max = {neighbours_max}: at most {NEIGHBOURS_LIMIT}"
        ));
    }
    if !IDLE_DEAD_AFTER.contains(&idle_dead_after.0.0) {
        return wrong(format!("mesh.idle_dead_after = \"{}\": from 30s to 60s", idle_dead_after.0));
    }
    let pinned_filters = &config.retained.pinned_filters;
    if pinned_filters.len() > PINS_LIMIT {
        return wrong(format!("retained.pinned_filters: at most {PINS_LIMIT} filters"));
    }
    pinned_filters.iter().try_for_each(|filter| match TopicFilter::parse(filter) {
        Err(cause) => wrong(format!("retained.pinned_filters: {filter:?}: {cause}")),
        Ok(_) if filter.starts_with('$') => {
            wrong(format!("retained.pinned_filters: {filter:?}: give a filter without a $ prefix"))
        }
        Ok(_) => Ok(()),
    })
}

#[cfg(test)]
mod tests {
    use verge_model::Role;

    use crate::Loader;

    #[test]
    fn what_cannot_work_is_refused_with_its_key() {
        for (setting, cause) in [
            ("mesh.topology=star", "mesh.topology"),
            ("mesh.neighbours_max=33", "at most 32"),
            ("mesh.idle_dead_after=10s", "from 30s to 60s"),
            ("retained.pinned_filters=a/#/b", "\"a/#/b\""),
            ("retained.pinned_filters=$share/g/a", "without a $ prefix"),
        ] {
            let mut loader = Loader::new();
            let error =
                loader.set(setting).and_then(|()| loader.resolve(Role::Rsu)?.checked().map(drop));
            let error = error.unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
