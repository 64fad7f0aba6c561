//! The tools of the `verge` program, from [`verge_tools`] and [`verge_client`].

pub use verge_tools::{bench, demo};

/// The MQTT client, with the commands `verge pub` and `verge sub`.
pub mod client {
    pub use verge_client::*;
    pub use verge_tools::command;
}
