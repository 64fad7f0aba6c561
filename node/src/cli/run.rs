//! `verge run`: its options, and their merge with the configuration file and the environment.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use verge_config::{CommandLine, Config, ConfigError, Loader, Source};
use verge_model::Role;
use verge_runtime::command::{Failure, environment};
use verge_runtime::private::Readers;
use verge_service::fleet::{Local, Managed, TokenArgs};
use verge_service::telemetry;

use crate::app::{Node, Reason};

/// Options of `verge run`.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct RunArgs {
    /// Configuration file; without one, the node serves anonymous clients on loopback
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Node name in the mesh
    #[arg(long, value_name = "NAME")]
    pub node_id: Option<String>,
    /// Profile of defaults: rsu or regional
    #[arg(long, value_name = "ROLE")]
    pub role: Option<String>,
    /// Directory for all persistent state
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Client listener: tcp:// (mqtt://), tls:// (mqtts://), quic://, ws:// or wss://, or one for terminals; repeatable
    #[arg(long, value_name = "URL")]
    pub listen: Vec<String>,
    /// UDP address for links from other nodes
    #[arg(long, value_name = "HOST:PORT")]
    pub mesh_listen: Option<String>,
    /// Seed node, by IP address or host name; repeatable
    #[arg(long, value_name = "HOST:PORT")]
    pub join: Vec<String>,
    /// Address of the admin HTTP API
    #[arg(long, value_name = "HOST:PORT")]
    pub admin: Option<String>,
    /// Node location in degrees
    #[arg(long, value_name = "LAT,LON", allow_hyphen_values = true)]
    pub position: Option<String>,
    /// The node's region
    #[arg(long, value_name = "NAME")]
    pub region: Option<String>,
    /// Set any configuration key; repeatable
    #[arg(long, value_name = "section.key=VALUE")]
    pub set: Vec<String>,
}

impl RunArgs {
    fn loader(&self, env: impl Iterator<Item = (String, String)>) -> Result<Loader, ConfigError> {
        let command = CommandLine {
            file: self.config.as_deref(),
            set: &self.set,
            texts: &[
                ("--node-id", "node.id", &self.node_id),
                ("--role", "node.role", &self.role),
                ("--data-dir", "node.data_dir", &self.data_dir),
                ("--mesh-listen", "mesh.listen", &self.mesh_listen),
                ("--admin", "admin.listen", &self.admin),
                ("--position", "node.position", &self.position),
                ("--region", "node.region", &self.region),
            ],
            lists: &[("--listen", "listeners", &self.listen), ("--join", "mesh.join", &self.join)],
        };
        Loader::of_command(&command, env)
    }
}

/// All options of `verge run`.
#[derive(Debug, Default)]
pub(super) struct Sources(pub(super) RunArgs, pub(super) TokenArgs);

impl Local for Sources {
    fn role(&self) -> Role {
        Role::Rsu
    }

    fn loader(&self) -> Result<Loader, ConfigError> {
        Ok(self.1.add_to(self.0.loader(environment())?))
    }

    fn finish(&self, loader: Loader) -> Result<Config, ConfigError> {
        finish(loader)
    }
}

/// The life of a node.
pub(super) fn run(sources: Sources, give_back: fn()) -> Result<(), Failure> {
    Readers::Owner.for_new_files();
    Managed::supervise(sources, |managed, config| {
        telemetry::init(&config.log).map_err(Failure::setup)?;
        let again = Arc::clone(managed);
        let source = Box::new(move || again.configuration());
        match Node::start(Arc::clone(managed), config, source, give_back)
            .map_err(Failure::setup)?
            .serve()
        {
            Reason::Asked(_) => Ok(()),
            Reason::Broken(what) => Err(Failure::failed(format!("{what}; see the log"))),
        }
    })
}

fn finish(loader: Loader) -> Result<Config, ConfigError> {
    let loaded = loader.resolve(Role::Rsu)?;
    if loaded.node.role == Role::Cloud {
        let place = loaded.origins.get("node.role").map_or(String::new(), Source::to_string);
        return Err(ConfigError::Conflict(format!(
            "{place}: node.role = \"cloud\": run this with `verge-cloud run`"
        )));
    }
    loaded.checked()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(args: &RunArgs) -> Result<Config, ConfigError> {
        args.loader(std::iter::once(("VERGE__NODE__REGION".to_owned(), "north".to_owned())))
            .and_then(finish)
    }

    #[test]
    fn without_options_a_node_serves_this_machine() {
        let config = RunArgs::default().loader(std::iter::empty()).and_then(finish).unwrap();
        assert_eq!(config.listeners.len(), 1);
        assert_eq!(config.listeners[0].url.0.to_string(), "tcp://127.0.0.1:1883");
        assert!(!config.mesh.is_on());
        assert_eq!(config.node.data_dir, PathBuf::from("./verge-data"));
        assert!(config.admin.listen.addr.ip().is_loopback());
    }

    #[test]
    fn options_win_over_the_environment_and_name_themselves_in_errors() {
        let mut args = RunArgs {
            region: Some("south".to_owned()),
            listen: vec!["tcp://127.0.0.1:7".to_owned(), "tcp://127.0.0.1:8".to_owned()],
            join: vec!["127.0.0.1:9".to_owned()],
            set: vec!["mesh.dev=true".to_owned(), "node.region=west".to_owned()],
            ..RunArgs::default()
        };
        let config = load(&args).unwrap();
        assert_eq!((config.node.region.as_str(), config.listeners.len()), ("south", 2));
        assert!(config.mesh.is_on() && config.mesh.dev);

        args.position = Some("north".to_owned());
        let said = load(&args).unwrap_err().to_string();
        assert!(said.starts_with("--position: node.position = \"north\": "), "{said}");
        args.position = None;
        args.role = Some("cloud".to_owned());
        assert!(load(&args).unwrap_err().to_string().contains("verge-cloud run"));
    }
}
