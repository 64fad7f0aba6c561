pub(super) mod authenticate;
pub mod capabilities;
pub(super) mod publish_limits;
pub(super) mod resolve_topic;
