//! `rasn` 0.28 does not skip unknown extensions in UPER, and so misreads the fields after them.
//! Remove this crate and its `[patch]` when `c-its-parser` takes `rasn` 0.30.

#![no_std]

pub use current::*;
