//! Lets sessions and Wills survive the loss of their node.
//!
//! With `session.copies = 2`, a *backup node* (*buddy* in the code) holds a replica of each
//! session.
//!
//! Owns the `Shard` fields `filling`, `gathering`, `waiting` and `wills_told`. Called by `handover`
//! when a source does not answer, by `session`, `offline` and `registry` as sessions start, load
//! and end, by `publish` for replicated messages, and by `dispatch` with other nodes' requests,
//! timers and commits.
//!
//! | file | responsibility |
//! |---|---|
//! | `sender` | sends this shard's sessions to the backup node |
//! | `recovery_reply` | answers such a request |
//! | `forward_index` | indexes the messages that wait for a silent node, by topic |
//! | `wills` | replicates Wills, and publishes those of dead nodes |

pub(super) mod forward_index;
pub(super) mod recovery_reply;
pub(super) mod sender;
pub(super) mod wills;
