//! What only Verge's own crates use. It can change in any release.

pub mod clock_steps;
pub mod component;
pub mod hash;
pub mod personal;
pub mod writer;

/// The principal of messages that rules publish. No client can authenticate under it.
pub const RULE_PRINCIPAL: &str = "\u{1}rule";

/// The listener through which a node's radios are its clients.
pub const RADIO_LISTENER: &str = "radio";

/// The user property of what a radio has received, with that radio's name.
pub const RADIO_PROPERTY: &str = "verge-radio";

/// The user property by which a radio's client, and no other, learns who has published a message.
pub const PUBLISHER_PROPERTY: &str = "verge-publisher";
