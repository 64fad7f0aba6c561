//! Waits for a leaf's [copies of users and rules](verge_access::directory::copies).

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use verge_access::Client;
use verge_access::directory::copies::{Leases, Need};
use verge_access::policy::Answer;
use verge_broker_core::mail::HubMail;
use verge_broker_core::shard::api::Admission;
use verge_model::personal::CopyEvent;
use verge_mqtt_proto::ReasonCode;

use super::Access;
use crate::mailbox::hub::HubMailbox;

/// How long a client waits for a server's answer.
const COPY_WAIT: Duration = Duration::from_secs(3);

/// Most clients that wait so.
const COPY_WAITERS_MAX: usize = 1_024;

/// How soon a connection whose entries could not be fetched asks again.
const RETRY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("this unit has no copy of the client's user or rules, and reaches no regional node")]
    CutOff,
    #[error("no regional node has sent the client's user or rules in time")]
    Silent,
    #[error("too many clients wait for their users or rules")]
    Busy,
}

pub(super) struct Fetcher {
    hub: OnceLock<HubMailbox>,
    waiters: Semaphore,
    news: watch::Sender<()>,
}

impl Default for Fetcher {
    fn default() -> Self {
        Self {
            hub: OnceLock::new(),
            waiters: Semaphore::new(COPY_WAITERS_MAX),
            news: watch::Sender::new(()),
        }
    }
}

impl Access {
    /// Makes this unit ask its servers for users and their rules while it has only copies. Call it before the
    /// first policy is made.
    pub(crate) fn fetch_through(&self, hub: HubMailbox, has_only_copies: bool) {
        self.fetcher.hub.get_or_init(|| hub);
        if has_only_copies {
            self.directory.hold_only_copies();
        }
    }

    /// Puts what the mesh has fetched or forgotten into effect.
    pub(crate) fn take_copies(&self, events: Vec<CopyEvent>) {
        let mut needs_review = false;
        for event in events {
            let taken = self.directory.take_copy(event);
            needs_review |= taken
                .inspect_err(|cause| tracing::error!(cause, "a setting is not understood"))
                .unwrap_or(true);
        }
        if needs_review {
            self.publish();
        }
        self.fetcher.news.send_replace(());
    }

    /// Returns at once at any node but a leaf.
    pub(super) async fn fetch(&self, need: Need<'_>) -> Result<Leases, FetchError> {
        let Fetcher { hub, waiters, news } = &self.fetcher;
        let (mut news, mut place) = (news.subscribe(), None);
        let fetching = async {
            loop {
                let missing = match self.directory.lease(need) {
                    Ok(leases) => return Ok(leases),
                    Err(_) if self.directory.is_cut_off() => return Err(FetchError::CutOff),
                    Err(missing) => missing,
                };
                if place.is_none() {
                    place = Some(waiters.try_acquire().map_err(|_| FetchError::Busy)?);
                    hub.get().inspect(|hub| hub.send(HubMail::WantSettings(missing)));
                }
                news.changed().await.map_err(|_| FetchError::CutOff)?;
            }
        };
        tokio::time::timeout(COPY_WAIT, fetching).await.unwrap_or(Err(FetchError::Silent))
    }

    /// Makes a user known, if there is one.
    pub(crate) async fn fetch_user(&self, name: &str) -> Result<(), FetchError> {
        self.fetch(Need::Password(name)).await.map(drop)
    }

    /// Gives a client that is not refused the entries that its requests need, or refuses it for their lack.
    pub(crate) async fn complete(
        &self,
        admission: &mut Admission,
        name: Option<&str>,
        client_id: &str,
    ) {
        if matches!(admission.principal, Some(Err(_))) {
            return;
        }
        let policy = self.policy();
        match self.fetch(policy.need_of(name, client_id)).await {
            Ok(leases) => {
                leases.note_use();
                admission.login.credentials.push(Arc::new(leases));
            }
            Err(_) if policy.is_open() => {}
            Err(cause) => {
                tracing::info!(client_id = verge_broker_types::report::logged(client_id), %cause, "authentication failed");
                admission.principal = Some(Err(ReasonCode::ServerUnavailable));
            }
        }
    }

    /// The answer to [`verge_access::directory::copies::QUESTION`], and how long it holds.
    pub(super) async fn answer_with_copies(&self, client: &Client<'_>) -> (Answer, Duration) {
        let need = self.policy().need_of(client.username, client.client_id);
        match self.fetch(need).await {
            Ok(leases) => {
                leases.note_use();
                (Answer::Pass, RETRY)
            }
            Err(_) => (Answer::Failed, RETRY),
        }
    }
}
