//! What only Verge's own crates use. It can change in any release.

pub use crate::catch_up::{CatchUp, Freshness};
pub use crate::components::{FileHost, Report};
pub use crate::copies::damage::outdated_sessions;
pub use crate::custody::{Holdings, Part};
pub use crate::hub::reports::Loss;
pub use crate::keep_alive::{Bulk, KeepAliveMail, ReturnPath};
pub use crate::loss_notices::Cut;
pub use crate::mail::{HubAction, LeaseMail, OutputLimits, ShardAction, ToHub, ToShard};
pub use crate::places::advertised::{Advertised, ListenerKind, OwnListener, is_loopback_host};
pub use crate::places::coverage::Unserved;
pub use crate::places::destinations::Destination;
pub use crate::places::surroundings::{Lookout, Purpose, Surrounding};
pub use crate::subscribers::{SubscriberSettings, Subscribers, Withheld};
pub use crate::things::driver::ThingTurn;
pub use crate::usage::{Amount, Amounts};
pub use crate::work_queues::QueueMail;
pub use verge_warnings::v2x::Radio;
