//! The workloads other than plain message exchanges.

pub(crate) mod backhaul;
pub(crate) mod conns;
pub(crate) mod crowd;
pub(crate) mod durable;
pub(crate) mod fleet;
pub(crate) mod held;
pub(crate) mod live;
pub(crate) mod overload;
pub(crate) mod roam;
pub(crate) mod store;
pub(crate) mod subs;
