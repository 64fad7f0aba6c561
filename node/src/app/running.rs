//! A node from its announcement to its shutdown.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use verge_broker_core::mail::Mail;
use verge_mesh::pem::expiry;
use verge_rules::Closing;
use verge_runtime::idle::Pace;
use verge_runtime::{clock, systemd};

use super::signals::Signals;
use super::{Node, Reason, Wanted, threads};

/// How often it is looked whether the node has room for clients: other nodes may be told a little late.
const SERVICE_PERIOD: Duration = Duration::from_secs(1);

const RESTART: Reason = Reason::Asked("a change of its configuration or identity");

impl Node {
    /// Says on standard output that the node serves.
    ///
    /// From now on SIGHUP, SIGINT and SIGTERM are left to [`Self::wait`], because a supervisor may
    /// send one at once.
    pub(crate) fn announce(&self) {
        self.signals.get_or_init(Signals::register);
        let listeners = self.listeners.urls().join(",");
        let mut line = format!("ready node={} listeners={listeners}", self.config.node.id);
        if let Some(addr) = self.mesh_addr {
            line.push_str(&format!(" mesh={addr}"));
        }
        if let Some(url) = self.listeners.files().and_then(|it| it.url.get()) {
            line.push_str(&format!(" files={url}"));
        }
        line.push_str(&format!(" admin={}\n", self.admin_addr));
        let mut out = io::stdout().lock();
        // Whoever started the node may not listen.
        let _ = out.write_all(line.as_bytes()).and_then(|()| out.flush());
        systemd::ready();
    }

    /// Serves until the node is to stop or restart, and drains it.
    pub(crate) fn serve(mut self) -> Reason {
        self.announce();
        let (fleet, mut signals) =
            (Arc::clone(&self.fleet), self.signals.take().unwrap_or_else(Signals::register));
        let reason = self.wait_for(&mut signals);
        tracing::info!(?reason, "shutting down");
        self.drain();
        if reason != RESTART || signals.is_ok_and(Signals::has_stop) {
            fleet.managed().cancel_restart();
        }
        reason
    }

    fn restart_if_copied(&self) {
        let Some(original) = self.shared.disk_copies().original else { return };
        tracing::error!(
            "peers know a later state of this data directory: it is a copy or an old snapshot, and the node restarts with a new log id"
        );
        match super::store::mark_copied(self.shared.store(), original) {
            Ok(()) => self.fleet.managed().restart(),
            Err(error) => tracing::error!(%error, "the data directory cannot be marked as a copy"),
        }
    }

    fn wait_for(&mut self, signals: &mut io::Result<Signals>) -> Reason {
        let Signals { terminate, interrupt, hangup, runtime } = match signals {
            Ok(signals) => signals,
            Err(error) => return Reason::Broken(format!("signals cannot be waited for: {error}")),
        };
        runtime.block_on(async {
            let reloads = async {
                while hangup.recv().await.is_some() {
                    // What came of it is in the log.
                    let _ = self.listeners.reload();
                    verge_runtime::idle::note_input();
                }
            };
            let mut reloads = std::pin::pin!(reloads);
            let mut service = Pace::new(SERVICE_PERIOD);
            let listeners = Arc::downgrade(&self.listeners);
            tokio::spawn(expiry::watch(Arc::new(move || {
                listeners.upgrade().map(|it| it.expiries()).unwrap_or_default()
            })));
            let mut wanted = self.wanted.clone();
            let (mut emptied, mut is_leaving) =
                (std::pin::pin!(super::going::emptied(self.mailboxes.clone())), false);
            loop {
                tokio::select! {
                    () = &mut reloads => {
                        return Reason::Broken("signals cannot be waited for".to_owned());
                    }
                    _ = terminate.recv() => return Reason::Asked("SIGTERM"),
                    _ = interrupt.recv() => return Reason::Asked("SIGINT"),
                    () = self.fleet.managed().restart_wanted() => return RESTART,
                    () = &mut emptied, if is_leaving => return Reason::Asked("the admin API"),
                    Ok(()) = wanted.changed(), if !is_leaving => {
                        let wanted = *wanted.borrow_and_update();
                        match wanted {
                            Wanted::Ended => {
                                self.begin_leaving();
                                is_leaving = true;
                            }
                            Wanted::Empty => self.set_empty(true),
                            Wanted::Serving => self.set_empty(false),
                        }
                    }
                    () = service.tick() => {
                        self.restart_if_copied();
                        let is_draining = is_leaving || *self.wanted.borrow() != Wanted::Serving;
                        self.tell_service(is_draining);
                        if is_draining && matches!(self.listeners.seats(), (0, _)) {
                            self.mailboxes.shards[0].put(Mail::CloseWindows(Closing::All));
                        }
                    }
                    thread = self.alarms.recv() => {
                        return Reason::Broken(format!("thread {thread} ended"));
                    }
                }
            }
        })
    }

    /// Takes the node down: clients and their sessions go to other nodes as far as there are any and
    /// time allows, no new ones are accepted, the rest are told, everything is written, and the mesh
    /// hears of it. Gives up, and says so, after `shutdown.deadline`; what is on disk then
    /// is taken up at the next start.
    pub(crate) fn drain(self) {
        let deadline = clock::instant() + self.config.shutdown.deadline.0.0;
        self.ready.store(false, Ordering::Release);
        self.fleet.stop();
        if !self.fleet.managed().is_restarting() {
            systemd::stopping();
        }
        if self.config.mesh.is_on() && self.shared.disk_copies().original.is_none() {
            self.hand_over(deadline);
        }
        let mut threads = self.threads;
        self.listeners.stop();
        drop(self.access_runtime);
        for mailbox in self.mailboxes.shards.iter() {
            mailbox.put(Mail::Shutdown);
        }
        let mut done = threads::join_by(std::mem::take(&mut threads.shards), deadline);
        self.mailboxes.hub.stop();
        done &= threads::join_by(threads.mesh.take(), deadline);
        self.admin_stop.send_replace(true);
        done &= threads::join_by(threads.fleet.take(), deadline);
        done &= threads::join_by(
            threads.things.take().into_iter().chain(threads.radios.take()),
            deadline,
        );
        done &= threads::join_by(threads.sys.take(), deadline);
        done &= threads::join_by(threads.disk.take(), deadline);
        let memory = threads.memory.take();
        done &= threads::join_by(memory, deadline);
        done &= threads::join_by(threads.admin.take(), deadline);
        // Every handle of the writer went with its thread, so it flushes and ends.
        done &= threads::join_by(threads.writer.take(), deadline);
        if done {
            self.rules.save_windows(&*self.disk);
        }
        if done && let Err(error) = self.disk.write_out() {
            tracing::warn!(%error, "the next start replays the write-ahead log");
        }
        if done {
            tracing::info!("everything is written");
        } else {
            tracing::warn!("not everything ended within shutdown.deadline");
        }
    }
}
