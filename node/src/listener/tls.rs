//! TLS on the sockets of client listeners.

pub(crate) mod stream;
#[cfg(test)]
mod tests;

pub(crate) use crate::tls::TlsError;
