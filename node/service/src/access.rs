//! Revocation, signed settings and the users file.

pub mod copy;
pub mod crl;
pub mod ocsp;
pub mod settings;
pub mod users_file;
