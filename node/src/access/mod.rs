//! Authenticates clients and supplies the shards with their policy.
//!
//! ```text
//! listener ─▶ certificate ─▶ chain ─▶ Admission ─▶ shard ◀─ Policy ◀─ files, settings, reload
//!                  │           │                     │
//!              CRLs, OCSP   back ends ◀── Inquiry ───┘
//! ```
//!
//! Everything that waits for a server, a file or a password hash runs on the `access` runtime,
//! never on a shard. After any change the shards get the policy again and review their clients.
//!
//! | module | purpose |
//! |---|---|
//! | `chain`, `link`, `grant`, `jwt` | the authentication chain |
//! | `trust_roots` | refuses tenants whose certificates open each other's listeners |
//! | `realms` | the realms that a configuration can give a client |
//! | `fetch` | users and rules that a leaf gets on demand |
//! | `sources` | authorisation sources |
//! | `backend`, `cache` | HTTP, SQL, Redis and LDAP servers |
//! | `witness` | whether a credential is still valid |
//! | `certificate`, [`users`] | client certificates; the users file and password checks |

mod backend;
mod cache;
mod certificate;
mod chain;
mod fetch;
mod grant;
mod jwt;
mod link;
mod metrics;
mod passwords;
mod realms;
mod sources;
mod state;
#[cfg(test)]
mod tests;
mod trust_roots;
pub(crate) mod users;
mod warnings;
mod witness;

use std::io;
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::runtime::{Handle, Runtime};
use verge_access::directory::{Directory, copies};
use verge_access::password::Authn;
use verge_access::policy::{Answer, Denials, Question};
use verge_access::{Client, Decision, Policy, Request};
use verge_broker_core::mail::Mail;
use verge_broker_core::shard::api::Inquiry;
use verge_config::Config;
use verge_runtime::clock::Clock;
use verge_runtime::files;
use verge_service::access::ocsp::Ocsp;

pub(crate) use self::certificate::PeerCertificate;
pub(crate) use self::chain::unchecked;
pub(crate) use self::chain::{Attempt, ListenerAccess};
use self::passwords::Hashing;
pub(crate) use self::realms::Realms;
pub(crate) use self::sources::slips;
pub(crate) use self::state::State;
use self::witness::NodeWitness;
use crate::mailbox::shard::ShardMailbox;

/// Most threads that wait for HTTP responses and files, or hash passwords.
const BLOCKING_THREADS_MAX: usize = 300;

/// The access control of a node, shared by its threads.
pub(crate) struct Access {
    this: Weak<Self>,
    state: ArcSwap<State>,
    directory: Arc<Directory>,
    denials: Arc<Denials>,
    witness: Arc<NodeWitness>,
    hashing: Hashing,
    fetcher: fetch::Fetcher,
    ocsp: Option<Arc<Ocsp>>,
    runtime: Handle,
    shards: OnceLock<Arc<[ShardMailbox]>>,
    /// Held while a policy is built and sent, so that the shards get the newest one last.
    publishing: Mutex<()>,
    published: tokio::sync::watch::Sender<()>,
}

/// The runtime of [`Access`]. Dropping it abandons running requests without waiting for them.
pub(crate) struct AccessRuntime(Option<Runtime>);

impl AccessRuntime {
    /// Starts the runtime.
    ///
    /// # Errors
    /// The system gives no thread.
    pub(crate) fn start() -> io::Result<Self> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(1).max_blocking_threads(BLOCKING_THREADS_MAX).thread_name("access");
        builder.enable_all().build().map(|runtime| Self(Some(runtime)))
    }

    /// A handle to spawn tasks with.
    #[must_use]
    pub(crate) fn handle(&self) -> &Handle {
        self.0.as_ref().expect("the runtime lives until it is dropped").handle()
    }
}

impl Drop for AccessRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Access {
    /// Reads the security files and prepares the back ends.
    ///
    /// # Errors
    /// One line that names the key, the file and the cause.
    pub(crate) fn new(
        config: &Config,
        runtime: &AccessRuntime,
        clock: Clock,
    ) -> Result<Arc<Self>, String> {
        let state = State::load(config, None)?;
        let witness = Arc::<NodeWitness>::default();
        witness.set_password_files(state.apply_files());
        let this = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            state: ArcSwap::from_pointee(state),
            directory: Arc::default(),
            denials: Arc::default(),
            witness,
            hashing: Hashing::new(clock),
            fetcher: fetch::Fetcher::default(),
            ocsp: Ocsp::for_clients(&config.revocation),
            runtime: runtime.handle().clone(),
            shards: OnceLock::new(),
            publishing: Mutex::new(()),
            published: <_>::default(),
        });
        Ok(this)
    }

    /// Sends the policy to the shards, now and after every change. The data directory must be open.
    pub(crate) fn serve(&self, shards: Arc<[ShardMailbox]>) {
        self.shards.get_or_init(|| shards);
        if let Some(this) = self.this.upgrade() {
            this.watch_files();
        }
        self.publish();
    }

    /// Reads a new configuration and its files. Nothing changes until [`Access::commit`].
    ///
    /// # Errors
    /// As [`Access::new`].
    pub(crate) fn prepare(&self, config: &Config) -> Result<State, String> {
        State::load(config, Some(&self.state.load()))
    }

    /// Puts a prepared configuration into effect.
    pub(crate) fn commit(self: &Arc<Self>, state: State) {
        self.witness.set_password_files(state.apply_files());
        self.state.store(Arc::new(state));
        self.watch_files();
        self.publish();
    }

    /// Sends the current policy to every shard, which then reviews its connections.
    pub(crate) fn publish(&self) {
        let _turn = self.publishing.lock();
        self.directory.set_loose_names(self.state.load().has_loose_names());
        self.directory.set_login_rights(self.state.load().has_login_rights());
        let policy = Arc::new(self.policy());
        for shard in self.shards.get().into_iter().flat_map(|shards| shards.iter()) {
            shard.put(Mail::Policy(Arc::clone(&policy)));
        }
        self.published.send_replace(());
    }

    /// Tells of each new policy, and so of each change of a setting, a file or the configuration.
    pub(crate) fn changes(&self) -> tokio::sync::watch::Receiver<()> {
        self.published.subscribe()
    }

    /// The current policy.
    #[must_use]
    pub(crate) fn policy(&self) -> Policy {
        let (directory, denials) = (Arc::clone(&self.directory), Arc::clone(&self.denials));
        let witness = Some(Arc::clone(&self.witness) as _);
        Policy { directory, witness, denials, ..self.state.load().policy() }
    }

    pub(crate) fn witness(&self) -> &NodeWitness {
        &self.witness
    }

    /// The built-in database.
    #[must_use]
    pub(crate) fn directory(&self) -> &Arc<Directory> {
        &self.directory
    }

    /// The configuration in effect.
    #[must_use]
    pub(crate) fn state(&self) -> Arc<State> {
        self.state.load_full()
    }

    /// The users of `auth.users_file`.
    #[must_use]
    pub(crate) fn users(&self) -> Option<Arc<Authn>> {
        self.state.load().users.as_ref().map(|file| Arc::clone(&file.authn))
    }

    /// The OCSP client for client certificates, if it is enabled.
    #[must_use]
    pub(crate) fn ocsp(&self) -> Option<&Arc<Ocsp>> {
        self.ocsp.as_ref()
    }

    /// Puts a shard's question to its back end, and mails the answer to `shard`.
    pub(crate) fn answer(&self, inquiry: Inquiry, shard: ShardMailbox) {
        let (Some(this), state) = (self.this.upgrade(), self.state.load_full()) else { return };
        self.runtime.spawn(async move {
            let (client, mountpoint) = (inquiry.client(), inquiry.mountpoint.as_deref());
            let (answer, ttl) = this.ask(&state, &inquiry.question, &client, mountpoint).await;
            let Inquiry { conn, question, .. } = inquiry;
            shard.put(Mail::Authorized { conn, question, answer, ttl });
        });
    }

    /// Decides a request as a shard would. Returns whether it is allowed, and what decided.
    pub(crate) async fn explain(
        &self,
        client: &Client<'_>,
        request: &Request<'_>,
    ) -> (bool, String) {
        let (is_allowed, by) = self.decide(client, request).await;
        (is_allowed == Some(true), by)
    }

    /// The same, with `None` if a back end has failed.
    pub(crate) async fn decide(
        &self,
        client: &Client<'_>,
        request: &Request<'_>,
    ) -> (Option<bool>, String) {
        let (state, policy) = (self.state.load_full(), self.policy());
        let mut answers = std::collections::HashMap::<_, Answer>::new();
        loop {
            match policy.decide(client, request, Some(&answers)) {
                Decision::Decided(permission, origin) => {
                    return (
                        Some(permission == verge_access::Permission::Allow),
                        origin.to_string(),
                    );
                }
                Decision::Unavailable(source) => return (None, format!("{source} (failed)")),
                Decision::Ask(question) => {
                    let (answer, _) = self.ask(&state, &question, client, None).await;
                    answers.insert(question, answer);
                }
            }
        }
    }

    async fn ask(
        &self,
        state: &State,
        question: &Question,
        client: &Client<'_>,
        mountpoint: Option<&str>,
    ) -> (Answer, std::time::Duration) {
        match *question == copies::QUESTION {
            true => self.answer_with_copies(client).await,
            false => state.sources.answer(question, client, mountpoint).await,
        }
    }

    /// Runs a task on the access runtime. `None` if the node is shutting down.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        self.runtime.spawn(task).await.ok()
    }

    /// Watches the files and key sets of the current state for as long as it is current.
    fn watch_files(self: &Arc<Self>) {
        let state = self.state.load_full();
        if state.needs_watching() {
            self.runtime.spawn(watch(Arc::downgrade(self), Arc::downgrade(&state)));
        }
    }
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

async fn watch(access: Weak<Access>, state: Weak<State>) {
    let mut looks = files::Looks::default();
    loop {
        looks.next().await;
        let Some((access, state)) = access.upgrade().zip(state.upgrade()) else { return };
        state.refresh_keys();
        let has_changed = tokio::task::spawn_blocking(move || state.reload_changed_files()).await;
        if has_changed.unwrap_or(false) {
            access.publish();
        }
    }
}
