//! What only Verge's own crates use. It can change in any release.

pub use crate::components::{FileHost, Report};
pub use crate::mail::{HubAction, OutputLimits, ShardAction, ToHub, ToShard};
pub use crate::things::driver::ThingTurn;
pub use crate::work_queues::QueueMail;
