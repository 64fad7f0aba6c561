//! Decides which nodes the cloud tier accepts: revoked nodes, revocation lists and OCSP.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;
use verge_config::Config;
use verge_mesh::prover::RelayProver;
use verge_mesh::{Links, MeshIdentity};
use verge_mesh_proto::MeshCore;
use verge_mesh_proto::settings::Setting;
use verge_service::access::crl::{CrlWatch, MeshLinks, Subscriber};
use verge_service::access::ocsp::Ocsp;
use verge_service::access::settings::Issuers;
use verge_service::fleet::{Fleet, Managed};
use verge_storage::Store;

/// What was read at startup, before any link is up.
pub(crate) struct Trust {
    issuers: Arc<Issuers>,
    lists: CrlWatch,
}

impl Trust {
    /// Loads the downloaded revocation lists into `identity`.
    pub(crate) async fn open(config: &Config, identity: &MeshIdentity) -> Result<Self, String> {
        let (config, identity) = (config.clone(), identity.clone());
        // The first start downloads the lists, and blocks meanwhile.
        let open = move || {
            let lists = CrlWatch::for_mesh(&config, identity.revocation())?;
            Ok(Self { issuers: Issuers::new(&config, Some(identity)), lists })
        };
        tokio::task::spawn_blocking(open).await.map_err(|error| error.to_string())?
    }

    /// Gives the stored settings to `core`, which then follows their changes.
    pub(crate) fn restore(
        &self,
        core: &mut MeshCore,
        store: &dyn Store,
        managed: Arc<Managed>,
        config: &Config,
    ) -> Result<Arc<Fleet>, String> {
        managed.seed(store).map_err(|error| error.to_string())?;
        let stored = Setting::load_all(store).map_err(|error| error.to_string())?;
        let fleet =
            Fleet::open(managed, config, (Arc::clone(&self.issuers), Arc::default()), &stored)
                .map_err(|error| error.to_string())?;
        core.obey(Arc::clone(fleet.grants()));
        core.open_settings(stored, Arc::<Issuers>::clone(&self.issuers));
        core.prove_relayed(self.prover());
        Ok(fleet)
    }

    /// What authenticates this process to nodes that it has no direct link to.
    pub(crate) fn prover(&self) -> Arc<RelayProver> {
        self.issuers.prover()
    }

    /// Closes the links of revoked certificates until `stop` changes. `file` is `mesh.crl`.
    pub(crate) fn watch(
        self,
        config: &Config,
        links: &Links,
        file: watch::Receiver<Option<PathBuf>>,
        mut stop: watch::Receiver<bool>,
    ) {
        self.issuers.follow(links);
        let file = Box::new(move || file.borrow().clone());
        let mesh: Arc<dyn Subscriber> = Arc::new(MeshLinks { links: links.clone(), file });
        let ocsp = Ocsp::run_for_mesh(config.revocation.clone(), links.clone(), Arc::clone(&mesh));
        let watching = async { tokio::join!(ocsp, self.lists.run(mesh)) };
        tokio::spawn(async move {
            tokio::select! {
                _ = watching => {}
                _ = stop.changed() => {}
            }
        });
    }
}

/// The revocation list that `config` names for the mesh.
pub(crate) fn crl_file(config: &Config) -> Option<PathBuf> {
    config.mesh.crl.clone().filter(|_| !config.mesh.dev)
}
