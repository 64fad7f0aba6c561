//! The simulated MQTT clients.

pub mod application;
pub mod courier;
pub mod fleet;
pub(crate) mod intruder;
pub mod message;
pub mod nearest;
pub mod operator;
mod updater;
