//! The released methods that take or return only the released keys of the configuration.

use std::sync::Arc;

use verge_config::{Config, ConfigError, Loaded};
use verge_mesh_proto::grants::Grants;
use verge_mesh_proto::settings::Setting;
use verge_runtime::command::Failure;

use super::{Fleet, FleetError, Local, Managed};
use crate::access::settings::Issuers;

impl Managed {
    /// Enrols the node if it must, and calls `serve`. If the node is to restart, the process is replaced.
    ///
    /// # Errors
    /// Enrolment is refused, or `serve` fails with a configuration that is not on trial.
    pub fn run(
        local: impl Local,
        serve: impl FnOnce(&Arc<Self>, Config) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        Self::supervise(local, |this, whole| serve(this, whole.config))
    }

    /// The configuration as its sources have it now.
    ///
    /// # Errors
    /// The first thing that is wrong.
    pub fn load(&self) -> Result<Loaded, ConfigError> {
        self.configuration().map(Loaded::from)
    }

    /// The configuration that a start would use, and its problems. It changes nothing.
    ///
    /// # Errors
    /// A key or value is wrong.
    pub fn inspect(
        local: impl Local,
        problems: fn(&Config) -> Vec<String>,
    ) -> Result<(Loaded, Vec<String>), FleetError> {
        Self::examine(local, |whole| problems(whole)).map(|(whole, found)| (whole.into(), found))
    }
}

impl Fleet {
    /// Starts from the stored settings.
    ///
    /// # Errors
    /// This issuer's CA or tokens cannot be read.
    pub fn open(
        managed: Arc<Managed>,
        config: &Config,
        (authority, grants): (Arc<Issuers>, Arc<Grants>),
        stored: &[Setting],
    ) -> Result<Arc<Self>, FleetError> {
        Self::open_with(managed, &config.clone().into(), (authority, grants), stored)
    }

    /// Follows a reload.
    pub fn configure(&self, config: &Config) {
        self.reconfigure(&config.clone().into());
    }

    /// The keys in which a configuration differs from that of the start.
    pub fn changed_since_start(&self, config: &Config) -> Vec<String> {
        self.changes_in(&config.clone().into())
    }
}
