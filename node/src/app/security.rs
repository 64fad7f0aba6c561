//! Wires access control into a node: replicated settings, revocation lists and OCSP.

use std::path::PathBuf;
use std::sync::{Arc, Weak};

use verge_config::Config;
use verge_mesh::revocation::Revocation;
use verge_mesh::{Links, LinksConfig};
use verge_mesh_proto::settings::Setting;
use verge_service::access::crl::{CrlWatch, MeshLinks, Subscriber};
use verge_service::access::ocsp::Ocsp;
use verge_service::access::settings::{Issuers, Settings};
use verge_service::fleet::Fleet;
use verge_storage::Store;

use super::StartError;
use crate::access::{Access, AccessRuntime};
use crate::functions::Functions;
use crate::mesh::{SettingsSink, Sinks};
use crate::reload::Listeners;
use crate::rules::Rules;
use crate::tls::live::Live;

/// What a starting node has read from its data directory, before any client or peer is served.
pub(super) struct Security {
    pub(super) access: Arc<Access>,
    pub(super) settings: Arc<Settings>,
    pub(super) issuers: Arc<Issuers>,
    client_lists: CrlWatch,
    mesh_lists: Option<CrlWatch>,
}

impl Security {
    /// Applies the stored settings, which it also returns, and loads the downloaded lists.
    pub(super) fn open(
        config: &Config,
        access: Arc<Access>,
        (live, links): (Option<&Arc<Live>>, Option<&LinksConfig>),
        store: &dyn Store,
    ) -> Result<(Self, Vec<Setting>), StartError> {
        let identity = links.map(|links| links.identity.clone());
        let mesh_lists = identity.as_ref().map(|it| CrlWatch::for_mesh(config, it.revocation()));
        let client_lists =
            CrlWatch::for_clients(config, live.and_then(|it| it.revocation()).as_deref());
        let issuers = Issuers::new(config, identity);
        let directory = Arc::clone(access.directory());
        let settings =
            Arc::new(Settings::new(config.node.id.clone(), Arc::clone(&issuers), directory));
        let stored = Setting::load_all(store)?;
        stored.iter().for_each(|setting| settings.apply(setting));
        let this = Self {
            access,
            settings,
            issuers,
            client_lists: client_lists.map_err(StartError::Access)?,
            mesh_lists: mesh_lists.transpose().map_err(StartError::Access)?,
        };
        Ok((this, stored))
    }

    /// Puts settings that the mesh thread reports into effect.
    pub(super) fn sinks(
        &self,
        rules: &Arc<Rules>,
        functions: &Arc<Functions>,
        (fleet, files): (Arc<Fleet>, Arc<crate::files::FileService>),
    ) -> Sinks {
        let (rules, functions) = (Arc::clone(rules), Arc::clone(functions));
        let (access, settings) = (Arc::clone(&self.access), Arc::clone(&self.settings));
        let (for_copies, for_webhooks) = (Arc::clone(&access), Arc::clone(&rules));
        let settings: SettingsSink = Box::new(move |changed| {
            changed.iter().for_each(|setting| settings.apply(setting));
            fleet.apply(changed);
            rules.apply(changed);
            functions.apply(changed);
            files.apply(changed);
            access.publish();
        });
        Sinks {
            settings,
            copies: Box::new(move |events| for_copies.take_copies(events)),
            webhooks: Box::new(move |from, frame| for_webhooks.take_frame(from, frame)),
        }
    }

    /// Starts the tasks that follow revocations.
    pub(super) fn watch(
        self,
        config: &Config,
        runtime: &AccessRuntime,
        listeners: &Arc<Listeners>,
        links: Option<Links>,
    ) {
        let (runtime, listeners) = (runtime.handle(), Arc::downgrade(listeners));
        let access = Arc::clone(&self.access);
        let clients: Arc<dyn Subscriber> =
            Arc::new(Clients { listeners: listeners.clone(), access });
        if let Some(ocsp) = self.access.ocsp() {
            runtime.spawn(Arc::clone(ocsp).run(Arc::clone(&clients)));
        }
        runtime.spawn(self.client_lists.run(clients));
        if let Some((links, lists)) = links.zip(self.mesh_lists) {
            self.issuers.follow(&links);
            let file = Box::new(move || listeners.upgrade()?.mesh_crl());
            let mesh: Arc<dyn Subscriber> = Arc::new(MeshLinks { links: links.clone(), file });
            runtime.spawn(Ocsp::run_for_mesh(config.revocation.clone(), links, Arc::clone(&mesh)));
            runtime.spawn(lists.run(mesh));
        }
    }
}

/// The TLS listeners and their clients.
struct Clients {
    listeners: Weak<Listeners>,
    access: Arc<Access>,
}

impl Subscriber for Clients {
    fn current(&self) -> Option<(Arc<Revocation>, Option<PathBuf>)> {
        self.listeners.upgrade()?.client_revocation()
    }

    fn changed(&self) {
        self.access.publish();
    }
}
