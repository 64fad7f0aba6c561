//! The listeners of a running node, and their reconfiguration.
//!
//! ```text
//! SIGHUP, POST /api/v1/reload ─▶ read files ─▶ prepare: certificates, sockets ─▶ apply
//!                                    │ error            │ error
//!                                    └──────────────────┴──▶ one-line message; nothing changes
//! ```
//!
//! Open connections stay, unless the new permissions or revocation lists refuse them.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use verge_broker_core::mail::HubMail;
use verge_broker_types::ids::ShardIndex;
use verge_config::{Config, ConfigError};
use verge_mesh::Links;
use verge_mesh::pem::expiry::{self, Expiry};
use verge_mesh::revocation::Revocation;
use verge_runtime::clock::now_secs;
use verge_service::access::crl::CrlWatch;
use verge_service::admin::guard::{Guard, Rules};
use verge_service::fleet::{Cause, Fleet};
use verge_service::mesh::links::{IdentitySetupError, identity_anew};

use crate::files::FileService;
use crate::listener::advertise::Advertiser;
use crate::listener::terminal::check_feature;
use crate::listener::{Doorman, ListenError, Listener, Opening, Stop};
use crate::mailbox::hub::HubMailbox;
use crate::radio;
use crate::tls::live::{Live, Material};

/// Listeners that wait for their shard's thread to serve them; far more than a node has.
pub(crate) const OPENINGS_MAX: usize = 256;

/// Reads the configuration again, from where it was read at the start.
pub(crate) type Source = Box<dyn Fn() -> Result<Config, ConfigError> + Send + Sync>;

/// Checks the configuration that is about to be in effect, given its changed keys. Returns what gives
/// its log level, limits and topic rules to the node's parts.
pub(crate) type Tuner =
    Box<dyn Fn(&Config, &[String]) -> Result<Box<dyn FnOnce()>, ConfigError> + Send>;

/// What a reload did.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, utoipa::ToSchema)]
pub(crate) struct Reloaded {
    /// What is new, one line each.
    pub changed: Vec<String>,
    /// What is written otherwise than it is in effect, one line each.
    pub waiting: Vec<String>,
}

/// Why a reload changed nothing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReloadError {
    /// The configuration is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A listener or its certificates are.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The mesh's certificates are.
    #[error(transparent)]
    Mesh(#[from] IdentitySetupError),
    /// A security file or a secret is.
    #[error("{0}")]
    Access(String),
}

/// What listeners are started with.
pub(crate) struct Doors {
    /// By shard: where its thread takes listeners to serve.
    pub openings: Vec<mpsc::Sender<Opening>>,
    /// The doorman of all, as of shard 0.
    pub doorman: Doorman,
}

/// The listeners of a node.
pub(crate) struct Listeners {
    doors: Doors,
    source: Source,
    fleet: Option<Arc<Fleet>>,
    files: Option<Arc<FileService>>,
    radios: Arc<[radio::Counts]>,
    /// A lock, since the admin API and a signal may ask at once. Nobody else waits for it.
    state: Mutex<State>,
}

struct State {
    /// As it is in effect.
    config: Config,
    live: Option<Arc<Live>>,
    serving: Vec<Serving>,
    /// Where the mesh's certificates are used, if there is a mesh.
    links: Option<Links>,
    /// The admin API's credentials, which are read again too.
    guard: Option<Arc<Guard>>,
    /// The SQL rules, which are read again too.
    rules: Option<Arc<crate::rules::Rules>>,
    /// The authorities of V2X messages, which are read again too.
    #[cfg(feature = "signatures")]
    signatures: Option<crate::signatures::Signatures>,
    tuner: Option<Tuner>,
    /// Told when the listeners' addresses change.
    hub: Option<HubMailbox>,
    /// Why clients cannot be sent to some listeners.
    address_problems: Vec<String>,
    /// The shard that gets the next listener.
    next: usize,
}

struct Serving {
    listener: Arc<Listener>,
    stop: watch::Sender<Option<Stop>>,
}

impl Listeners {
    /// Serves what was opened for `config`.
    #[must_use]
    pub(crate) fn start(
        config: Config,
        source: Source,
        doors: Doors,
        opened: Vec<Listener>,
        live: Option<Arc<Live>>,
    ) -> Self {
        let mut state = State {
            config,
            live,
            serving: Vec::new(),
            links: None,
            guard: None,
            rules: None,
            #[cfg(feature = "signatures")]
            signatures: None,
            tuner: None,
            hub: None,
            address_problems: Vec::new(),
            next: 0,
        };
        for listener in opened {
            state.serve(listener, &doors);
        }
        Self {
            doors,
            source,
            fleet: None,
            files: None,
            radios: Arc::default(),
            state: Mutex::new(state),
        }
    }

    /// The same, with links whose certificates are read again as well.
    #[must_use]
    pub(crate) fn with_mesh(self, links: Option<Links>) -> Self {
        self.state.lock().links = links;
        self
    }

    /// The same, with an admin API whose credentials are read again as well.
    #[must_use]
    pub(crate) fn with_admin(self, guard: Arc<Guard>) -> Self {
        self.state.lock().guard = Some(guard);
        self
    }

    /// The same, with SQL rules that are read again as well.
    #[must_use]
    pub(crate) fn with_rules(self, rules: Arc<crate::rules::Rules>) -> Self {
        self.state.lock().rules = Some(rules);
        self
    }

    pub(crate) fn with_fleet(self, fleet: Arc<Fleet>, tuner: Tuner) -> Self {
        self.state.lock().tuner = Some(tuner);
        Self { fleet: Some(fleet), ..self }
    }

    #[cfg(feature = "signatures")]
    pub(crate) fn with_signatures(self, signatures: Option<crate::signatures::Signatures>) -> Self {
        self.state.lock().signatures = signatures;
        self
    }

    pub(crate) fn with_hub(self, hub: HubMailbox) -> Self {
        self.state.lock().hub = Some(hub);
        self.state.lock().advertise(&self.doors);
        self
    }

    /// Why clients cannot be sent to some listeners.
    pub(crate) fn address_problems(&self) -> Vec<String> {
        self.state.lock().address_problems.clone()
    }

    /// Missing only where a program assembles a node from its parts.
    pub(crate) fn fleet(&self) -> Option<&Arc<Fleet>> {
        self.fleet.as_ref()
    }

    /// The configuration in effect.
    pub(crate) fn config(&self) -> Config {
        self.state.lock().config.clone()
    }

    /// Reads the certificates of one section again, and nothing else.
    pub(crate) fn reload_certificates(&self, section: &str) -> Result<(), Cause> {
        let mut state = self.state.lock();
        let State { config, links, live, guard, .. } = &*state;
        match (section, links, live, guard) {
            ("mesh", Some(links), ..) => {
                identity_anew(&config.mesh, &config.node.id)?
                    .map(|it| links.renew(it))
                    .transpose()?;
            }
            ("tls", _, Some(live), _) => {
                live.replace(Material::load(&config.tls)?);
                self.doors.doorman.access.publish();
                state.advertise(&self.doors);
            }
            ("admin", .., Some(guard)) => guard.reload_files(config)?,
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn with_files(self, files: Arc<FileService>) -> Self {
        Self { files: Some(files), ..self }
    }

    pub(crate) fn with_radios(self, radios: Arc<[radio::Counts]>) -> Self {
        Self { radios, ..self }
    }

    pub(crate) fn radios(&self) -> &[radio::Counts] {
        &self.radios
    }

    pub(crate) fn files(&self) -> Option<&Arc<FileService>> {
        self.files.as_ref()
    }

    /// The listeners whose access settings apply to downloads.
    pub(crate) fn of_files(&self) -> Vec<Arc<Listener>> {
        let state = self.state.lock();
        let (files, all) = (&state.config.files, state.serving.iter().map(|one| &one.listener));
        let Some(chosen) = files.listener_in(&state.config) else { return Vec::new() };
        let all = all.filter(|listener| listener.terminals().is_none());
        all.filter(|it| files.listener.is_none() || *it.asked() == chosen.url.0).cloned().collect()
    }

    /// The listener of a URL, or the first.
    #[must_use]
    pub(crate) fn find(&self, url: Option<&str>) -> Option<Arc<Listener>> {
        let state = self.state.lock();
        let mut all = state.serving.iter().map(|one| &one.listener);
        all.find(|listener| {
            url.is_none_or(|url| **listener.url() == *url || listener.shown_url() == url)
        })
        .cloned()
    }

    /// The revocation check of client certificates, and `tls.client_crl`.
    pub(crate) fn client_revocation(&self) -> Option<(Arc<Revocation>, Option<PathBuf>)> {
        let state = self.state.lock();
        Some((state.live.as_ref()?.revocation()?, state.config.tls.client_crl.clone()))
    }

    /// `mesh.crl`, unless the development authority is in use.
    pub(crate) fn mesh_crl(&self) -> Option<PathBuf> {
        let mesh = &self.state.lock().config.mesh;
        mesh.crl.clone().filter(|_| !mesh.dev)
    }

    /// The number of issuers, of clients and of nodes, whose revocation lists are out of date.
    #[must_use]
    pub(crate) fn stale_lists(&self) -> usize {
        let mesh = self.state.lock().links.as_ref().map(Links::revocation);
        let checks = self.client_revocation().map(|(check, _)| check).into_iter().chain(mesh);
        checks.map(|check| check.stale_issuers(now_secs())).sum()
    }

    /// Where clients connect, with real ports.
    #[must_use]
    pub(crate) fn urls(&self) -> Vec<String> {
        self.state.lock().serving.iter().map(|one| one.listener.shown_url()).collect()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Listener>> {
        self.state.lock().serving.iter().map(|one| Arc::clone(&one.listener)).collect()
    }

    /// How many connections there are, and may be.
    #[must_use]
    pub(crate) fn seats(&self) -> (usize, usize) {
        let all =
            self.state.lock().serving.iter().map(|one| one.listener.seats()).collect::<Vec<_>>();
        all.into_iter()
            .fold((0, 0), |(taken, places), (more, seats)| (taken + more, places + seats))
    }

    /// The validity of the certificates that listeners, mesh links and V2X signatures use.
    #[must_use]
    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        let state = self.state.lock();
        let mesh = state.links.as_ref().map(Links::expiries).unwrap_or_default();
        let all = state.listener_expiries().into_iter().chain(mesh);
        #[cfg(feature = "signatures")]
        let all = all.chain(state.signatures.iter().flat_map(|it| it.expiries.clone()));
        all.collect()
    }

    /// Whether clients are refused whatever their listeners allow: for lack of files, or of memory.
    #[must_use]
    pub(crate) fn lack_room(&self) -> bool {
        self.doors.doorman.room.is_full() || self.doors.doorman.shared.memory.is_full()
    }

    /// No listener accepts any more.
    pub(crate) fn stop(&self) {
        self.files.iter().for_each(|it| it.stop());
        for one in &self.state.lock().serving {
            one.stop.send_replace(Some(Stop::Shutdown));
        }
    }

    /// Reads the configuration again and takes over what can be.
    ///
    /// # Errors
    /// What is wrong; nothing has changed.
    pub(crate) fn reload(&self) -> Result<Reloaded, ReloadError> {
        self.apply((self.source)())
    }

    pub(crate) fn apply(
        &self,
        wanted: Result<Config, ConfigError>,
    ) -> Result<Reloaded, ReloadError> {
        let outcome = wanted.map_err(ReloadError::from).and_then(|wanted| {
            let mut state = self.state.lock();
            state.reload(wanted, &self.doors)
        });
        match &outcome {
            Ok(done) => tracing::info!(
                changed = done.changed.join("; "),
                waiting = done.waiting.join("; "),
                "configuration was read again"
            ),
            Err(error) => tracing::warn!(%error, "nothing of the configuration was taken over"),
        }
        outcome
    }
}

impl State {
    fn serve(&mut self, listener: Listener, doors: &Doors) {
        let index = self.next % doors.openings.len();
        self.next += 1;
        let here = ShardIndex(u16::try_from(index).expect("shards are counted in 16 bits"));
        let listener = Arc::new(listener);
        let (stop, stopped) = watch::channel(None);
        let doorman = Doorman { here, ..doors.doorman.clone() };
        let opening = Opening { listener: Arc::clone(&listener), doorman, stop: stopped };
        if doors.openings[index].try_send(opening).is_err() {
            tracing::error!(listener = %listener.url(), "listener cannot be served");
        }
        self.serving.push(Serving { listener, stop });
    }

    /// Tells the mesh where clients reach the listeners now.
    fn advertise(&mut self, doors: &Doors) {
        let (Some(hub), shared) = (&self.hub, &doors.doorman.shared) else { return };
        let mut left = Vec::from_iter(self.serving.iter().map(|one| &one.listener));
        let bound = self.config.listeners.iter().map_while(|section| {
            let place = left.iter().position(|it| *it.asked() == section.url.0)?;
            Some(Arc::clone(left.remove(place).url()))
        });
        let (names, grant) =
            (self.live.as_ref().map(|it| it.names()), shared.grants.get(shared.node));
        let advertiser = Advertiser { config: &self.config, names, grant };
        if shared.places.set_own_listeners(advertiser.listeners(&Vec::from_iter(bound))) {
            hub.send(HubMail::Advertise);
        }
        let problems = advertiser.problems();
        let new = problems.iter().filter(|it| !self.address_problems.contains(it));
        new.for_each(|problem| tracing::warn!("{problem}"));
        self.address_problems = problems;
    }

    fn listener_expiries(&self) -> Vec<Expiry> {
        let has_tls = self.serving.iter().any(|one| one.listener.asked().scheme.has_tls())
            || self.config.files.tls
            || self.config.is_public_tls_of_listeners();
        self.live.as_deref().filter(|_| has_tls).map(Live::expiries).unwrap_or_default()
    }

    fn reload(&mut self, wanted: Config, doors: &Doors) -> Result<Reloaded, ReloadError> {
        let (taken, waiting): (Vec<String>, Vec<String>) = self
            .config
            .differences(&wanted)
            .into_iter()
            .partition(|key| verge_config::is_reloaded(key));
        let mut done = Reloaded {
            changed: Vec::new(),
            waiting: waiting.iter().map(|key| format!("{key}: from the next start on")).collect(),
        };

        if wanted.tiles() != doors.doorman.shared.extensions.v2x.tiles() {
            done.waiting.push("topics.tile: from the next start on".to_owned());
        }

        // Everything that may be wrong, before anything changes.
        let mut next = self.config.clone();
        taken.iter().for_each(|key| next.take_over(&wanted, key));
        let tune = self.tuner.as_ref().map(|tuner| tuner(&next, &taken)).transpose()?;
        check_feature(&wanted).map_err(|error| ReloadError::Access(error.to_string()))?;
        let has_tls = wanted.uses_tls();
        let material = has_tls.then(|| Material::load(&wanted.tls)).transpose();
        let mut material = material.map_err(ListenError::from)?;
        let access = doors.doorman.access.prepare(&wanted).map_err(ReloadError::Access)?;
        let admin = Rules::load(&wanted).map_err(|error| ReloadError::Access(error.to_string()))?;
        if let Some(rules) = &self.rules {
            rules.catalog().check(&wanted.rules).map_err(ReloadError::Access)?;
        }
        #[cfg(feature = "signatures")]
        let trust = crate::signatures::load(&next.signatures)
            .map_err(|it| ReloadError::Access(it.to_string()))?;
        // The first authorities of clients start with the downloaded lists, as at startup.
        if let Some(check) = material.as_ref().and_then(Material::revocation)
            && self.live.as_ref().is_none_or(|live| live.revocation().is_none())
        {
            CrlWatch::for_clients(&self.config, Some(check)).map_err(ReloadError::Access)?;
        }
        let live = match (&self.live, material.take()) {
            (None, Some(material)) => Some(Live::new(material)),
            (Some(live), read) => {
                material = read;
                Some(Arc::clone(live))
            }
            (None, None) => None,
        };
        let identity = match &self.links {
            Some(_) => identity_anew(&wanted.mesh, &self.config.node.id)?,
            None => None,
        };
        let mut left: Vec<usize> = (0..self.serving.len()).collect();
        let (mut kept, mut opened) = (Vec::new(), Vec::new());
        let mut added = Vec::new();
        for section in &wanted.listeners {
            let known = left
                .iter()
                .position(|place| *self.serving[*place].listener.asked() == section.url.0);
            match known {
                Some(place) => kept.push((left.remove(place), section)),
                None => added.push(section),
            }
        }
        for section in added {
            // Another path of the same port keeps the port's socket.
            let socket = left
                .iter()
                .map(|place| &self.serving[*place].listener)
                .find(|old| old.asked().authority == section.url.0.authority);
            let mut listener =
                Listener::open(section, &wanted, live.as_ref(), socket.map(Arc::as_ref))?;
            listener.open_keys(&self.config.node).map_err(ListenError::from)?;
            listener.set_terminals(section, &wanted);
            opened.push(listener);
        }

        doors.doorman.access.witness().set_tls(live.as_ref());
        if let (Some(live), Some(material)) = (&live, material) {
            live.replace(material);
            done.changed.push("certificates were read again".to_owned());
        }
        if let (Some(links), Some(identity)) = (&self.links, identity) {
            let closed = links.renew(identity).map_err(IdentitySetupError::from)?;
            done.changed.push(match closed {
                0 => "mesh certificates were read again".to_owned(),
                _ => format!("mesh certificates were read again, {closed} links closed for it"),
            });
        }
        self.live = live;
        #[cfg(feature = "signatures")]
        if let Some(signatures) = &mut self.signatures {
            signatures.replace(trust);
            done.changed.push("V2X authorities were read again".to_owned());
        }
        if let Some(tune) = tune {
            tune();
        }
        doors.doorman.access.commit(access);
        if let Some(guard) = &self.guard {
            guard.replace(admin);
        }
        if let Some(rules) = &self.rules {
            rules.configure(&wanted.rules);
        }
        let has_own_line = ["listeners", "tls.", "mesh.", "auth.allow_anonymous"];
        let changed = taken.iter().filter(|key| !has_own_line.iter().any(|it| key.starts_with(it)));
        done.changed.extend(changed.map(|key| format!("{key}: changed")));
        for (place, section) in kept {
            let listener = &self.serving[place].listener;
            if listener.set_terms(section, &wanted) | listener.set_terminals(section, &wanted) {
                done.changed.push(format!("listener {}: other limits", listener.url()));
            }
        }
        for place in left.into_iter().rev() {
            // A QUIC listener's clients live on its socket: it takes no others, and keeps its port
            // until the last is gone.
            let Serving { listener, stop } = self.serving.remove(place);
            stop.send_replace(Some(Stop::Removed));
            done.changed
                .push(format!("listener {}: closed, its clients stay", listener.shown_url()));
        }
        for listener in opened {
            done.changed.push(format!("listener {}: opened", listener.shown_url()));
            self.serve(listener, doors);
        }
        expiry::warn(&self.listener_expiries());
        self.config = next;
        self.advertise(doors);
        Ok(done)
    }
}
