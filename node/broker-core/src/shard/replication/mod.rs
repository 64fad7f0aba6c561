pub(super) mod forward_index;
pub(super) mod recovery_reply;
pub(super) mod recovery_request;
pub mod sender;
pub(super) mod wills;
