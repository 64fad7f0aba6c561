//! TLS on the sockets of client listeners.

pub(crate) mod stream;
#[cfg(test)]
mod tests;

pub use crate::tls::{TlsError, live};
