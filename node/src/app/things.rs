//! The thread of [shadows and jobs](verge_broker_core::things).

use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use tokio::sync::{Notify, watch};
use verge_broker_core::shared::NodeShared;
use verge_broker_core::things::driver::ThingTurn;
use verge_broker_core::things::{ThingDriver, ThingSettings};
use verge_config::Config;
use verge_mesh_proto::settings::Setting;
use verge_runtime::clock::Clock;
use verge_runtime::idle::HEARTBEAT;
use verge_runtime::thread::with_timers;
use verge_storage::StoreError;

use crate::alarm::Alarm;
use crate::mailbox::shard::Mailboxes;

pub(super) struct ThingThread(ThingDriver, Arc<Notify>);

impl ThingThread {
    /// `None` without `things.enabled`.
    pub(super) fn open(
        config: &Config,
        shared: &Arc<NodeShared>,
        stored: &[Setting],
    ) -> Result<Option<Self>, StoreError> {
        if !config.things.enabled {
            return Ok(None);
        }
        let (mut settings, section) = (ThingSettings::default(), config.things.clone());
        (settings.backends, settings.backend_roles) = (section.backends, section.backend_roles);
        (settings.trusts_client_id, settings.documents_max) =
            (section.trust_client_id, section.cache_documents_max);
        settings.has_seeds = config.mesh.seeds() > 0;
        let woken = Arc::new(Notify::new());
        let wake = Arc::clone(&woken);
        let driver = ThingDriver::open(shared, (settings, stored), rand::random(), move || {
            wake.notify_one()
        })?;
        Ok(Some(Self(driver, woken)))
    }

    pub(super) fn spawn(
        self,
        (mailboxes, clock): (Mailboxes, Clock),
        alarm: Alarm,
        mut stop: watch::Receiver<bool>,
    ) -> io::Result<JoinHandle<()>> {
        let Self(mut driver, woken) = self;
        Builder::new().name("things".into()).spawn(move || {
            let _alarm = alarm;
            with_timers(async {
                loop {
                    let ThingTurn { hub, shard, due } = driver.step(clock.now());
                    hub.into_iter().for_each(|mail| mailboxes.hub.send(mail));
                    shard.into_iter().for_each(|mail| mailboxes.shards[0].put(mail));
                    let wait = due.map_or(HEARTBEAT, |due| due.since(clock.now().mono));
                    tokio::select! {
                        biased;
                        _ = stop.wait_for(|stop| *stop) => return,
                        () = std::future::ready(()), if wait.is_zero() => {}
                        _ = tokio::time::timeout(wait, woken.notified()) => {}
                    }
                }
            });
        })
    }
}
