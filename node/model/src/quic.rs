//! The constants of MQTT over QUIC (`docs/develop/quic.md`).

/// The ALPN of MQTT over QUIC.
pub const ALPN: &[u8] = b"mqtt";

/// The UDP port that brokers and clients of MQTT over QUIC agree on.
pub const PORT: u16 = 14_567;

/// Why this side closes a connection. The numbers are those of the brokers that were first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseCode {
    /// MQTT ended in order, on either side's wish.
    NoError = 0,
    /// The control stream ended or broke without a DISCONNECT.
    ControlStreamDown = 1,
    /// The node cannot take the connection now.
    Overloaded = 2,
}

impl CloseCode {
    /// The code as the integer type of a QUIC library.
    #[must_use]
    pub fn varint<T: From<u32>>(self) -> T {
        T::from(self as u32)
    }
}
