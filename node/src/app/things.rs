//! The thread of [shadows and jobs](verge_broker_core::things).

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use tokio::sync::watch;
use verge_broker_core::internal::ThingTurn;
use verge_broker_core::shared::NodeShared;
use verge_broker_core::things::{ThingDriver, ThingSettings};
use verge_config::Config;
use verge_mesh_proto::settings::Setting;
use verge_runtime::clock::Clock;
use verge_storage::StoreError;

use crate::alarm::Alarm;
use crate::mailbox::shard::Mailboxes;

/// How soon the thread notices a shutdown.
const WAIT_MAX: Duration = Duration::from_millis(250);

pub(super) struct ThingThread(ThingDriver, Receiver<()>);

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
        settings.has_seeds = config.mesh.join.len() + config.mesh.join_names.len() > 0;
        let (wake, woken) = sync_channel(1);
        let driver = ThingDriver::open(shared, (settings, stored), rand::random(), move || {
            _ = wake.try_send(())
        })?;
        Ok(Some(Self(driver, woken)))
    }

    pub(super) fn spawn(
        self,
        (mailboxes, clock): (Mailboxes, Clock),
        alarm: Alarm,
        stop: watch::Receiver<bool>,
    ) -> io::Result<JoinHandle<()>> {
        let Self(mut driver, woken) = self;
        Builder::new().name("things".into()).spawn(move || {
            let _alarm = alarm;
            while stop.has_changed().is_ok() && !*stop.borrow() {
                let ThingTurn { hub, shard, due } = driver.step(clock.now());
                hub.into_iter().for_each(|mail| mailboxes.hub.send(mail));
                shard.into_iter().for_each(|mail| mailboxes.shards[0].send(mail));
                let _ = woken.recv_timeout(
                    due.map_or(WAIT_MAX, |it| it.since(clock.now().mono).min(WAIT_MAX)),
                );
            }
        })
    }
}
