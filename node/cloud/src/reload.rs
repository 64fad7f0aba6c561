//! Applies a new configuration to the running process, on SIGHUP.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;
use verge_config::sections::LakeSection;
use verge_config::{Config, ConfigError};
use verge_mesh::Links;
use verge_service::admin::guard::{Guard, Rules};
use verge_service::mesh::links::identity_anew;
use verge_service::telemetry::Level;

use crate::trust::crl_file;

/// Reloads a running [`App`](crate::app::App).
#[derive(Clone)]
pub struct Reloader {
    pub(crate) started_with: Config,
    pub(crate) in_effect: watch::Sender<Config>,
    pub(crate) fleet: Arc<verge_service::fleet::Fleet>,
    pub(crate) links: Links,
    pub(crate) lake: watch::Sender<LakeSection>,
    pub(crate) crl: watch::Sender<Option<PathBuf>>,
    pub(crate) guard: Arc<Guard>,
}

impl Reloader {
    /// Applies the lake and admin settings, reads the mesh certificates and the CRL again, and closes
    /// the links of peers that they no longer admit. Logs the outcome. On any error nothing changes.
    ///
    /// This reads files, so call it where blocking is allowed.
    pub fn reconfigure(&self, wanted: Result<Config, ConfigError>) {
        let applied = wanted.map_err(|error| error.to_string()).and_then(|new| self.apply(&new));
        if let Err(error) = applied {
            tracing::warn!(%error, "reload failed; the previous configuration stays in effect");
        }
    }

    pub(crate) fn apply(&self, wanted: &Config) -> Result<(), String> {
        let admin = Rules::load(wanted).map_err(|error| error.to_string())?;
        let level = level(wanted).map_err(|error| error.to_string())?;
        let mut links_closed = 0;
        if !self.started_with.mesh.dev {
            let identity = identity_anew(&wanted.mesh, &self.started_with.node.id);
            if let Some(identity) = identity.map_err(|error| error.to_string())? {
                links_closed = self.links.renew(identity).map_err(|error| error.to_string())?;
            }
            self.crl.send_replace(crl_file(wanted));
        }
        self.guard.replace(admin);
        self.lake.send_replace(wanted.lake.clone());
        level.apply();
        let mut keys = self.in_effect.borrow().differences(wanted);
        self.in_effect.send_modify(|config| {
            let taken = keys.extract_if(.., |key| verge_config::is_reloaded(key));
            taken.for_each(|key| config.take_over(wanted, &key));
            self.fleet.reconfigure(config);
        });
        if !keys.is_empty() {
            tracing::warn!(keys = %keys.join(", "), "changed settings need a restart");
        }
        tracing::info!(links_closed, "configuration reloaded");
        Ok(())
    }
}

pub(crate) fn level(config: &Config) -> Result<Level, ConfigError> {
    let mut section = config.log.clone();
    section.level = verge_lake::log::with_quiet_libraries(&section.level);
    Level::of(&section)
}
