//! The cloud tier as the [`Host`] of the fleet's tasks.

use std::sync::Arc;

use tokio::sync::mpsc;
use verge_config::Config;
use verge_mesh_proto::LinkKind;
use verge_mesh_proto::settings::Setting;
use verge_model::NodeId;
use verge_service::admin::guard::Rules;
use verge_service::admin::remote::Remote;
use verge_service::fleet::{Cause, Fleet, Host, unreadable_files};
use verge_service::mesh::links::identity_anew;

use crate::reload::{Reloader, level};

pub(crate) struct CloudHost {
    pub(crate) reloader: Reloader,
    pub(crate) remote: Arc<Remote>,
    pub(crate) settings: mpsc::Sender<Vec<Setting>>,
}

/// Ends the fleet's thread when it is dropped, since that thread keeps the mesh's socket open.
pub(crate) struct Thread(pub(crate) Arc<Fleet>, pub(crate) Option<std::thread::JoinHandle<()>>);

impl Drop for Thread {
    fn drop(&mut self) {
        self.0.stop();
        // A panic is in the log.
        let _ = self.1.take().map(std::thread::JoinHandle::join);
    }
}

/// Why the cloud tier would not start with a configuration, without dialling anything.
#[must_use]
pub fn problems(config: &Config) -> Vec<String> {
    let mut lines = unreadable_files(config);
    // A value for all nodes may name a file that only brokers have.
    lines.retain(|it| {
        !["tls.", "auth", "listeners", "webhooks"].iter().any(|section| it.starts_with(section))
    });
    if lines.is_empty() {
        let identity = config.mesh.is_on().then(|| identity_anew(&config.mesh, &config.node.id));
        lines.extend(identity.and_then(Result::err).map(|it| it.to_string()));
        lines.extend(Rules::load(config).err().map(|error| error.to_string()));
    }
    lines.extend(level(config).err().map(|it| it.to_string()));
    lines
}

impl Host for CloudHost {
    fn config(&self) -> Config {
        self.reloader.in_effect.borrow().clone()
    }

    fn reconfigure(&self, wanted: Config) -> Result<(), Cause> {
        Ok(self.reloader.apply(&wanted)?)
    }

    fn reload_certificates(&self, section: &str) -> Result<(), Cause> {
        let config = self.config();
        match section {
            "mesh" => {
                _ = identity_anew(&config.mesh, &config.node.id)?
                    .map(|it| self.reloader.links.renew(it))
                    .transpose()?
            }
            "admin" => self.reloader.guard.reload_files(&config)?,
            _ => {}
        }
        Ok(())
    }

    fn problems(&self, config: &Config) -> Vec<String> {
        problems(config)
    }

    fn linked(&self) -> Vec<NodeId> {
        self.reloader
            .links
            .links()
            .into_iter()
            .filter(|it| it.kind == LinkKind::Bulk)
            .map(|it| it.peer)
            .collect()
    }

    fn remote(&self) -> &Remote {
        &self.remote
    }

    fn merge(&self, settings: Vec<Setting>) {
        // They also come over the links, and with the next renewal.
        let _ = self.settings.try_send(settings);
    }
}
