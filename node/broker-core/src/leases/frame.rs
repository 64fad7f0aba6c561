//! What a leaf and its servers say about leases.

use serde::{Deserialize, Serialize};
use verge_model::ClientKey;
use verge_mqtt_proto::ReasonCode;

/// Variants are only added, at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaseFrame {
    /// The leaf names all its clients up to `Presented`. It has no others.
    Presenting,
    Presented,
    Changes(Vec<Change>),
    Refused(ClientKey, Cause),
    /// A lease that was refused is granted after all.
    Granted(ClientKey),
    /// The client is far away. The leaf is to give its session to the server before the lease ends.
    Recalled(ClientKey),
    /// The digest of the server's permissions. `None`, as on a new link, if it withholds nothing.
    Permissions(Option<u64>),
    Question(Question),
    Answer(Answer),
    /// Start or stop checking whether a client's connection is alive.
    Probe {
        client: ClientKey,
        is_on: bool,
    },
}

/// Whether a server would send the messages for the subscriptions of a SUBSCRIBE.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    pub(crate) ticket: u64,
    pub(crate) client: ClientKey,
    pub(crate) mountpoint: Box<str>,
    /// For each subscription, the filters whose messages the leaf would deliver.
    pub(crate) subscriptions: Vec<Vec<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    pub(crate) ticket: u64,
    pub(crate) client: ClientKey,
    /// For each subscription.
    pub(crate) are_served: Vec<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    Ask(Ask),
    /// Its last connection has ended, or is about to be sent elsewhere.
    Left(ClientKey),
    /// The leaf has nothing of it any more.
    Release(ClientKey),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ask {
    pub(crate) client: ClientKey,
    pub(crate) mountpoint: Box<str>,
    pub(crate) is_connected: bool,
    /// Whether its login has rights that servers cannot know.
    pub(crate) has_own_rights: bool,
}

/// Why a lease is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Cause {
    #[error("a client of this name is connected at a unit far from here")]
    Present,
    #[error("this unit may not take the session of a back-office client")]
    BackOffice,
    #[error("this unit claims new clients faster than it may")]
    Rate,
    #[error("this unit has as many leases as it may")]
    Quota,
}

impl Cause {
    pub(crate) fn reason(self) -> ReasonCode {
        match self {
            Self::Present => ReasonCode::ServerBusy,
            Self::BackOffice => ReasonCode::NotAuthorized,
            Self::Rate | Self::Quota => ReasonCode::QuotaExceeded,
        }
    }
}
