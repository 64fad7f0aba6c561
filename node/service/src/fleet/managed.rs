//! The configuration that a node starts with, and its way back from one that does not work.
//!
//! ```text
//! good ──its turn──▶ trial ──started, and heard by the issuer──▶ good
//!                      └─ error, crash or time-out ─▶ failure, and a restart with the last good one
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::Builder;

use parking_lot::Mutex;
use tokio::sync::watch;
use verge_config::{Config, ConfigError, Loader};
use verge_mesh_proto::settings::Setting;
use verge_model::Role;
use verge_runtime::command::Failure;
use verge_storage::{Batch, Store};

use super::layer::{FILE_MARK, Layer};
use super::program::launcher;
use super::revisions::FILE_PREFIX;
use super::state::{CA, Dir, Enrolment, KEY, LISTENER_CERT, MESH_CERT, SETTINGS, STATE, State};
use super::token::Token;
use super::{Cause, FleetError, applicant, origin};

/// Names the exit status for a port that is in use, so that a supervisor can tell it from other errors.
const PORT_IN_USE_VARIABLE: &str = "VERGE_PORT_IN_USE_STATUS";

/// A program's own sources of configuration.
pub trait Local: Send + Sync + 'static {
    /// The role if none is set.
    fn role(&self) -> Role;

    /// The file, the environment and the command line.
    ///
    /// # Errors
    /// One cannot be read.
    fn loader(&self) -> Result<Loader, ConfigError>;

    /// Merges and checks all sources.
    ///
    /// # Errors
    /// The first thing that is wrong.
    fn finish(&self, loader: Loader) -> Result<Config, ConfigError>;
}

/// All sources of a node's configuration.
pub struct Managed {
    local: Option<Box<dyn Local>>,
    pub(super) accepts: bool,
    /// Whether it enrolled at the start of this process.
    pub(super) has_just_enrolled: bool,
    pub(super) dir: Dir,
    /// The file that this process was started from. After an upgrade the system cannot name it any more.
    pub(super) program: PathBuf,
    /// The hash of that program, once it was needed.
    pub(super) own_hash: OnceLock<String>,
    /// `fleet.release_keys`, from the node's own sources.
    pub(super) release_keys: Vec<String>,
    pub(super) state: Mutex<State>,
    /// What is in effect from the mesh. The lock also orders changes of its files.
    pub(super) active: Mutex<Layer>,
    restart: watch::Sender<bool>,
    /// Dropped when a trial's start is over.
    starting: Mutex<Option<SyncSender<()>>>,
}

impl Managed {
    /// Takes no configuration from the mesh.
    #[must_use]
    pub fn fixed(config: &Config) -> Self {
        Self {
            local: None,
            accepts: false,
            has_just_enrolled: false,
            dir: Dir::of(&config.node.data_dir),
            program: std::env::current_exe().unwrap_or_default(),
            own_hash: OnceLock::new(),
            release_keys: Vec::new(),
            state: Mutex::default(),
            active: Mutex::default(),
            restart: watch::Sender::new(false),
            starting: Mutex::default(),
        }
    }

    /// Enrols the node if it must, and calls `serve`. If the node is to restart, the process is replaced.
    ///
    /// # Errors
    /// Enrolment is refused, or `serve` fails with a configuration that is not on trial.
    pub fn supervise(
        local: impl Local,
        serve: impl FnOnce(&Arc<Self>, Config) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let this = Self::boot(Box::new(local)).map_err(Failure::setup)?;
        let outcome =
            this.configuration().map_err(Failure::setup).and_then(|config| serve(&this, config));
        let is_on_trial = this.state.lock().trial.as_ref().is_some_and(|it| it.has_begun);
        match &outcome {
            Err(failure) if is_on_trial && this.accepts => this.go_back(failure.line.clone()),
            // A node that was told to stop, or that restarts for its grant, repeats its trial.
            Ok(()) if is_on_trial => {
                let stored =
                    this.update(|it| it.trial.iter_mut().for_each(|it| it.has_begun = false));
                if !this.is_restarting() {
                    stored.map_err(Failure::failed)?;
                }
            }
            Ok(()) | Err(_) => {}
        }
        if outcome.is_ok() || this.is_restarting() {
            launcher::note_stop(&this.dir);
        }
        if this.is_restarting() {
            Err(launcher::restart(&this.program))
        } else {
            outcome.map_err(with_port_status)
        }
    }

    /// The configuration as its sources have it now.
    ///
    /// # Errors
    /// The first thing that is wrong.
    pub fn configuration(&self) -> Result<Config, ConfigError> {
        let mut loaded = self.load_with(&self.active.lock())?;
        // A unit whose area has moved needs a link to learn its new position.
        let area = self.state.lock().enrolment.as_ref().and_then(|it| it.grant.area);
        if let Some((at, (centre, metres))) = loaded.node.position.as_mut().zip(area)
            && centre.distance_m(at.0) > f64::from(metres)
        {
            at.0 = centre;
        }
        Ok(loaded)
    }

    /// Gives the store the settings that came with the enrolment.
    ///
    /// # Errors
    /// They cannot be read or stored.
    pub fn seed(&self, store: &dyn Store) -> Result<(), FleetError> {
        let Some(bytes) = self.dir.read(SETTINGS)? else { return Ok(()) };
        let given: Vec<Setting> =
            postcard::from_bytes(&bytes).map_err(|it| self.dir.damaged(SETTINGS, it))?;
        let stored = Setting::load_all(store).map_err(Cause::from)?;
        let stamps: BTreeMap<_, _> = stored.into_iter().map(|it| (it.key, it.stamp)).collect();
        let mut batch = Batch::new();
        given
            .iter()
            .filter(|it| stamps.get(&it.key) < Some(&it.stamp))
            .for_each(|it| it.store(&mut batch));
        store.commit(&[batch], true).map_err(Cause::from)?;
        fs::remove_file(self.dir.path(SETTINGS))
            .map_err(|it| FleetError::File(self.dir.path(SETTINGS), it))
    }

    /// Whether the node has learnt that it is revoked.
    pub fn is_revoked(&self) -> bool {
        self.state.lock().is_revoked
    }

    /// Waits until the node is to drain and restart.
    pub async fn restart_wanted(&self) {
        // The sender is a field.
        let _ = self.restart.subscribe().wait_for(|it| *it).await;
    }

    /// Whether it is.
    pub fn is_restarting(&self) -> bool {
        *self.restart.borrow()
    }

    /// The node was told to stop, which goes before a restart.
    pub fn cancel_restart(&self) {
        self.restart.send_replace(false);
    }

    /// Asks the node to restart.
    pub fn restart(&self) {
        self.restart.send_replace(true);
    }

    pub(super) fn has_started(&self) {
        self.starting.lock().take();
    }

    pub(super) fn go_back(&self, cause: String) {
        tracing::error!(
            cause,
            "the new configuration does not work; going back to the previous one"
        );
        // If this is not stored, the next start takes the trial for a crash.
        let _ = self.update(|state| state.fail_trial(cause));
        self.restart();
    }

    pub(super) fn update<R>(&self, change: impl FnOnce(&mut State) -> R) -> Result<R, FleetError> {
        self.dir.update(STATE, &mut *self.state.lock(), change)
    }

    pub(super) fn load_with(&self, layer: &Layer) -> Result<Config, ConfigError> {
        let local = self
            .local
            .as_ref()
            .ok_or_else(|| ConfigError::Conflict(FleetError::NotAccepted.to_string()))?;
        let (mut loader, path) =
            (local.loader()?, |name| self.dir.path(name).display().to_string());
        if let Some(Enrolment { node, addresses, grant, defaults, .. }) =
            &self.state.lock().enrolment
        {
            defaults.iter().for_each(|(key, value)| loader.enrolled(key, value));
            loader.enrolled("mesh.join", &addresses.join(","));
            for (key, name) in [("mesh.ca", CA), ("tls.cert", LISTENER_CERT), ("tls.key", KEY)] {
                loader.enrolled(key, &path(name));
            }
            if let Some((centre, _)) = grant.area {
                loader.enrolled("node.position", &format!("{},{}", centre.lat, centre.lon));
            }
            // Other nodes accept nothing else.
            for (key, value) in [
                ("node.id", node.to_string()),
                ("node.role", grant.role.to_string()),
                ("node.region", grant.region.clone()),
                ("mesh.cert", path(MESH_CERT)),
                ("mesh.key", path(KEY)),
            ] {
                loader.flag("enrolment", key, value);
            }
        }
        for (key, value) in &layer.values {
            loader.replicated(key, &value.replace(FILE_MARK, &path(FILE_PREFIX)));
        }
        local.finish(loader)
    }

    /// Also returns what the local sources say, unchecked.
    pub(super) fn open(local: Box<dyn Local>) -> Result<(Self, Config), FleetError> {
        let own = local.loader()?.resolve(local.role())?;
        let release_keys = own.fleet.release_keys.clone();
        let mut this = Self {
            release_keys: if local.role() == Role::Cloud { Vec::new() } else { release_keys },
            local: Some(local),
            accepts: own.fleet.accept_config,
            ..Self::fixed(&own)
        };
        *this.state.get_mut() = this.dir.load(STATE)?;
        if this.accepts {
            *this.active.get_mut() = this.state.get_mut().good.clone();
        }
        Ok((this, own))
    }

    fn warn_of_ungranted(&self, own: &Config) {
        let Some(Enrolment { node, grant, .. }) = &self.state.lock().enrolment else { return };
        let local = &own.node;
        for (key, local, granted) in [
            ("node.id", local.id.as_str(), node.as_str()),
            ("node.role", local.role.as_str(), grant.role.as_str()),
            ("node.region", &local.region, &grant.region),
        ] {
            if own.origins.contains_key(key) && local != granted {
                eprintln!(
                    "warning: {key} = {local:?} has no effect, since the node's grant says {granted:?}"
                );
            }
        }
    }

    /// Refuses the directory of another unit than the one that the token is for.
    fn check_token(&self, own: &Config) -> Result<(), FleetError> {
        let Some(enrolment) = self.state.lock().enrolment.clone() else { return Ok(()) };
        let here = origin::of(&self.dir);
        if let Some(Ok(token)) = own.fleet.join_token_file.as_deref().map(Token::read) {
            origin::check(&enrolment, &token, &here).map_err(|why| {
                FleetError::OtherUnit(enrolment.node, why, own.node.data_dir.clone())
            })?;
        }
        // A full disk must not keep the node from starting.
        let _ =
            self.update(|it| it.enrolment.iter_mut().for_each(|it| it.origin = Some(here.clone())));
        Ok(())
    }

    fn boot(local: Box<dyn Local>) -> Result<Arc<Self>, FleetError> {
        let (mut this, own) = Self::open(local)?;
        launcher::launch(&this.dir, &this.release_keys, &this.program);
        this.check_token(&own)?;
        let is_enrolled = this.state.get_mut().enrolment.is_some();
        if let Some(file) = own.fleet.join_token_file.as_deref().filter(|_| !is_enrolled) {
            match applicant::enrol(&this, &own, file) {
                Err(error) if applicant::has_own_certificate(&own) => {
                    eprintln!("warning: not enrolled, so starting with mesh.cert: {error}");
                }
                Err(error) => return Err(error),
                Ok(()) => this.has_just_enrolled = true,
            }
        }
        this.warn_of_ungranted(&own);
        let this = Arc::new(this);
        let trial = this.state.lock().trial.clone();
        let Some(trial) = trial else { return Ok(this) };
        let cause = match trial.has_begun {
            _ if !this.accepts => Some(FleetError::NotAccepted.to_string()),
            true => Some("the process ended before it had rejoined".to_owned()),
            false => this
                .update(|it| it.trial.iter_mut().for_each(|it| it.has_begun = true))
                .err()
                .map(|it| it.to_string()),
        };
        if let Some(cause) = cause {
            // A full disk must not keep the node from starting.
            let _ = this.update(|state| state.fail_trial(cause.clone()));
            this.state.lock().fail_trial(cause);
            return Ok(this);
        }
        let limit = this.configuration().unwrap_or(own).fleet.rejoin_timeout.0;
        let ((starting, started), watched) = (sync_channel(0), Arc::clone(&this));
        (*this.active.lock(), *this.starting.lock()) = (trial.layer, Some(starting));
        let watchdog = move || {
            if started.recv_timeout(limit.0) == Err(RecvTimeoutError::Timeout) {
                watched.go_back(format!("it did not start within {limit}"));
                std::process::exit(launcher::restart(&watched.program).status.into());
            }
        };
        Builder::new().name("trial".into()).spawn(watchdog).map_err(Cause::from)?;
        Ok(this)
    }
}

fn with_port_status(failure: Failure) -> Failure {
    let is_taken =
        ["port in use", "Address already in use"].iter().any(|it| failure.line.contains(it));
    let status = std::env::var(PORT_IN_USE_VARIABLE).ok().and_then(|it| it.parse().ok());
    Failure { status: status.filter(|_| is_taken).unwrap_or(failure.status), ..failure }
}
