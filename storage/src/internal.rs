//! What only Verge's own crates use. It can change in any release.

pub mod meta;
pub mod sent_rows;
