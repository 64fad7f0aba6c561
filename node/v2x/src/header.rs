//! The type and the sender of a binary message, which need no decoding.

/// What the start of a message says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The name of its type, in lower case.
    pub name: &'static str,
    /// The number of its type in its standard.
    pub message_id: u8,
    /// Its sender, if its type names one.
    pub station_id: Option<u32>,
}

impl Header {
    /// `None` unless the payload has known headers, and a known type of message behind them.
    #[must_use]
    pub fn of(payload: &[u8]) -> Option<Self> {
        crate::uper::header(payload)
    }

    /// The same for SAE's SRM, SSM, TIM and SDSM, of which nothing else is read.
    #[must_use]
    pub fn of_opaque(payload: &[u8]) -> Option<Self> {
        Self::of(payload).filter(|it| ["srm", "ssm", "tim", "sdsm"].contains(&it.name))
    }
}
