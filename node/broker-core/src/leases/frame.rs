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
