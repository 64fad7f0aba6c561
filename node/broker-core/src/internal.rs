//! What only Verge's own crates use. It can change in any release.

pub use crate::catch_up::{CatchUp, Freshness};
pub use crate::components::{FileHost, Report};
pub use crate::copies::damage::outdated_sessions;
pub use crate::custody::{Holdings, Part};
pub use crate::hub::reports::Loss;
pub use crate::mail::{HubAction, OutputLimits, ShardAction, ToHub, ToShard};
pub use crate::things::driver::ThingTurn;
pub use crate::work_queues::QueueMail;
