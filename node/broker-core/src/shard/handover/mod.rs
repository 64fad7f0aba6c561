//! Moves a session from its old owner, the *source*, to its new owner, the *target*.
//!
//! A session's data under one ownership epoch is a *log segment*. The target claims a greater
//! epoch, the source seals its segment, and the target pulls it. `docs/internals/sessions.md` has
//! the design.
//!
//! Owns the `Shard` fields `sealed`, `flushing`, `importing`, `settling`, `pull_window`, `peer_events`,
//! `barriers`, `fences`, `peers`, `offers`, `drain`, `steering` and `journal`. Called by `dispatch` with other
//! nodes' frames, timers and commits; by `session`, `registry`, `offline` and `replication` to
//! start or answer a claim; by `publish`, `delivery` and `connection` to keep message order; by
//! `admin` for its views; and by `Shard::end_turn` to steer clients.
//!
//! | file | responsibility |
//! |---|---|
//! | `target` | the new owner: claim, request, import |
//! | `leases` | acts on a lease that a server refuses or recalls |
//! | `conflicts` | resolves conflicting claims |
//! | `resume` | asks them in the background when a client resumes here |
//! | `roaming_token` | a client's hint at the previous owner |
//! | `unreachable` | handles a CONNECT whose owner does not answer |
//! | `recovery_request` | asks other nodes for a silent node's session |
//! | `storing` | stores what it has pulled |
//! | `source` | the old owner: seal, remind, delete |
//! | `sending` | sends a sealed segment's entries |
//! | `intent` | keeps a claim that no client waits for from closing a connection |
//! | `machine` | the phases of a move and of a segment, and all their transitions |
//! | `state`, `segment` | a session's state while it moves, private to this folder |
//! | `facade` | what other folders may ask and tell it |
//! | `listing` | the segments as rows and headers list them |
//! | `answers` | combines the answers of the source and of the registry |
//! | `sealed` | sealed segments, and their index |
//! | `closing` | withdraws a sealed segment's routes, and closes it |
//! | `requests` | sends segment requests within the pull window |
//! | `pull_window` | limits concurrent requests to one node |
//! | `merge` | merges pulled entries into the session |
//! | `left_groups` | takes older segments out of groups that the client has left |
//! | `frames` | routes each frame to its step |
//! | `last_values` | repeats a retained value after an older one |
//! | `header` | writes and reads a sealed segment's header |
//! | `senders` | choose between two packet ids of one outbound QoS 2 message |
//! | `receipts`, `qos2_ids` | merge and store unreleased inbound QoS 2 packet ids |
//! | `doubt` | decides which QoS 2 messages a silent node may have completed |
//! | `doubt_wait` | makes those wait for its answer, within a limit |
//! | `completed` | stores which of them a replicated session has completed |
//! | `held_packets` | a connection's QoS 2 packets that wait |
//! | `reorder` | orders messages that arrive by several paths |
//! | `places` | keeps a line in order when its stamps are not |
//! | `hold_back` | delays new messages until older segments arrive |
//! | `publish_barrier` | delays a moved client's publications behind its earlier ones |
//! | `cross_region` | prevents duplicates after a move between regions |
//! | `fence` | keeps segments open until a leaf's messages are routed |
//! | `peer_events` | applies link and membership changes to moving sessions |
//! | `abandon` | gives up segments on decommissioned nodes |
//! | `offer` | moves a session ahead of its client |
//! | `drain` | moves all clients and sessions off this node |
//! | `redirect` | closes the connection of a client that is to go on elsewhere |
//! | `steer` | redirects vehicles to the nearest node |
//! | `history` | running and recent handovers, for the operator |

mod abandon;
mod answers;
mod closing;
mod completed;
mod conflicts;
mod cross_region;
pub(super) mod doubt;
mod doubt_wait;
pub(super) mod drain;
mod facade;
pub(super) mod fence;
mod frames;
pub(super) mod header;
mod held_packets;
pub(super) mod history;
mod hold_back;
mod intent;
pub(super) mod last_values;
pub(super) mod leases;
pub(super) mod left_groups;
mod listing;
mod machine;
mod merge;
pub(super) mod offer;
pub(super) mod peer_events;
mod places;
pub(super) mod publish_barrier;
pub(super) mod pull_window;
pub(super) mod qos2_ids;
pub(super) mod receipts;
pub(super) mod recovery_request;
mod redirect;
pub(super) mod reorder;
mod requests;
mod resume;
pub(super) mod roaming_token;
pub(super) mod sealed;
mod segment;
mod senders;
mod sending;
pub(super) mod source;
pub(super) mod state;
pub(super) mod steer;
mod storing;
pub(super) mod target;
pub(super) mod unreachable;
