//! Tests of the `access` subsystem.

pub(super) mod authenticate;
mod denied;
