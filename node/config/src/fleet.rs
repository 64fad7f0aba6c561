//! The `[fleet]` section, and what may be configured through the mesh.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::check::wrong;
use crate::keys::section;
use crate::text::{Span, Text, secs};
use crate::{Config, ConfigError, load};

/// Keys that make a node what it is, and cannot be set through the mesh.
pub const LOCAL_KEYS: [&str; 7] = [
    "node.id",
    "node.role",
    "node.region",
    "node.data_dir",
    "mesh.dev",
    "fleet.accept_config",
    "fleet.join_token_file",
];

/// Whether a key cannot be set through the mesh. An issuer must not choose whose programs a node runs.
#[must_use]
pub fn is_local(key: &str) -> bool {
    LOCAL_KEYS.contains(&key) || key == "fleet.release_keys"
}

/// Keys in which nodes with the same configuration differ.
const INDIVIDUAL_KEYS: [&str; 12] = [
    "node.id",
    "node.position",
    "node.data_dir",
    "mesh.listen",
    "mesh.advertise",
    "mesh.cert",
    "mesh.key",
    "tls.cert",
    "tls.key",
    "admin.listen",
    "files.listen",
    "fleet.join_token_file",
];

const DAY: Duration = Duration::from_secs(86_400);
const TIMES: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(5)..=DAY.saturating_mul(3_650);

section! {
    /// Enrolment, grants and configuration through the mesh.
    FleetSection {
        /// file with the token by which this node enrols at mesh.join
        join_token_file: Option<PathBuf>,
        /// what happens when a node exceeds its grant
        grants: GrantMode = GrantMode::Count => reloaded,
        /// apply configuration that comes through the mesh
        accept_config: bool = true,
        /// public keys whose signed programs this node takes through the mesh; not set through the mesh
        release_keys: Vec<String>,
        /// time to start and rejoin with a new configuration, after which the node goes back
        rejoin_timeout: Text<Span> = secs(60) => reloaded,
        /// roadside units that this issuer lets restart at once
        restarts_max: u16 = 3 => reloaded,
        /// directory with the ca.pem and ca.key by which this issuer enrols nodes
        ca_dir: Option<PathBuf>,
        /// file whose first line is the passphrase of ca.key
        ca_key_passphrase_file: Option<PathBuf>,
        /// validity of the certificates that it issues
        certificate_lifetime: Text<Span> = Text(Span(90 * DAY)) => reloaded,
        /// how long after their expiry it still renews them
        renew_expired_within: Text<Span> = Text(Span(180 * DAY)) => reloaded,
    }
}

/// What happens to a violation of a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GrantMode {
    /// It is counted.
    Count,
    /// It is also refused.
    Enforce,
}

pub(crate) fn check(config: &Config) -> Result<(), ConfigError> {
    let (fleet, issuers) = (&config.fleet, &config.settings.issuers);
    for (key, span) in [
        ("rejoin_timeout", fleet.rejoin_timeout.0),
        ("certificate_lifetime", fleet.certificate_lifetime.0),
    ] {
        if !TIMES.contains(&span.0) {
            return wrong(format!("fleet.{key} = \"{span}\": between 5 s and 3650 days"));
        }
    }
    let is_key = |key: &String| key.len() == 64 && key.bytes().all(|byte| byte.is_ascii_hexdigit());
    if let Some(index) = fleet.release_keys.iter().position(|key| !is_key(key)) {
        return wrong(format!(
            "fleet.release_keys[{index}]: expected the 64 hexadecimal digits that `verge program key` prints"
        ));
    }
    if fleet.restarts_max == 0 {
        return wrong("fleet.restarts_max = 0: at least 1");
    }
    if fleet.grants == GrantMode::Enforce && issuers.is_empty() {
        return wrong("fleet.grants = \"enforce\" requires settings.issuers");
    }
    let may_enrol = config.mesh.is_on()
        && issuers.contains(&config.node.id)
        && config.node.role != verge_model::Role::Cloud;
    if fleet.ca_dir.is_some() && !may_enrol {
        return wrong(
            "fleet.ca_dir requires a broker with a mesh, whose name is in settings.issuers",
        );
    }
    Ok(())
}

impl Config {
    /// The configuration as text that is equal for nodes that are configured alike.
    #[must_use]
    pub fn comparable(&self) -> String {
        let mut tree = self.tree();
        for key in INDIVIDUAL_KEYS {
            *load::at_mut(&mut tree, key) = Value::Null;
        }
        tree.to_string().replace(&*self.node.data_dir.join("fleet").to_string_lossy(), "")
    }

    /// Every file that the configuration names to be read, with its key.
    #[must_use]
    pub fn named_files(&self) -> Vec<(String, PathBuf)> {
        let mut found = Vec::new();
        collect_files("", ("", &self.tree()), &mut found);
        found
    }
}

/// `key` is as the table of keys has it, and `place` has indexes too.
fn collect_files(key: &str, (place, value): (&str, &Value), found: &mut Vec<(String, PathBuf)>) {
    let join = |parent: &str, name: &str| {
        if parent.is_empty() { name.to_owned() } else { format!("{parent}.{name}") }
    };
    for (name, field) in value.as_object().into_iter().flatten() {
        collect_files(&join(key, name), (&join(place, name), field), found);
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        collect_files(key, (&format!("{place}[{index}]"), item), found);
    }
    let is_file = ["_file", ".cert", ".key", "ca", "crl"].iter().any(|end| key.ends_with(end))
        && !["sinks.key", "admin.audit_file", "fleet.join_token_file"].contains(&key)
        && crate::keys::kind(key) == Some(crate::keys::Kind::Text);
    found.extend(value.as_str().filter(|_| is_file).map(|path| (place.to_owned(), path.into())));
}

#[cfg(test)]
mod tests {

    #[test]
    fn a_choice_whose_key_ends_like_a_file_is_not_a_file() {
        let mut config =
            crate::profile::defaults(verge_model::Role::Regional, "n".parse().unwrap());
        config.tls.client_crl = Some("crl.pem".into());
        assert_eq!(config.named_files(), [("tls.client_crl".to_owned(), "crl.pem".into())]);
    }
}
