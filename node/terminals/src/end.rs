//! The ends of a connection.

/// Why a connection ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// It did not begin with a login that names a terminal.
    NoLogin,
    /// Its bytes are no frames.
    Framing,
    /// It was silent for too long.
    Idle,
    /// The terminal registers again, which it must do before a login.
    Registers,
    /// The terminal has closed it.
    Closed,
    /// The broker has refused or disconnected it, and has counted that.
    Broker,
}

impl End {
    /// Its name in metrics, unless it is no fault or the broker counts it.
    #[must_use]
    pub fn label(self) -> Option<&'static str> {
        match self {
            Self::NoLogin | Self::Registers => Some("terminal_login"),
            Self::Framing => Some("terminal_framing"),
            Self::Idle => Some("terminal_idle"),
            Self::Closed | Self::Broker => None,
        }
    }
}
