//! The handover protocol, which moves a session from one node to the next.
//!
//! A session is a set of log segments (*fragments* in the code): single-writer logs
//! `L(epoch, node)`, one for each owner it has had. The newest ownership epoch (*claim*) owns the
//! session and pulls every older segment that is still open. A segment ends only when all of it is
//! durable at the node that pulls it. This follows Apache BookKeeper's logs and fences, with epochs
//! in place of a coordinator.
//!
//! ```text
//!  new owner B                                   old owner A
//!      │  Takeover(fragment, claim)  ─────────────▶ │  stops sending, seals the log durably
//!      │ ◀───────────── Sealed(header)              │
//!      │  header durable; CONNACK                   │
//!      │  Pull(after)  ───────────────────────────▶ │  deletes what is ≤ after
//!      │ ◀───────────── Entries(…, more, closed)    │
//!      │  entries durable; Pull(after) …            │
//!      │ ◀───────────── Nudge                       │  a late message came
//!      │  Routed(head)  ──────────────────────────▶ │  after the linger, once all that any node
//!      │                                            │  planned without B's routes has arrived:
//!      │ ◀───────────── Entries(closed)             │  no route leads here any more
//!      │  Drained  ───────────────────────────────▶ │  forgets the session
//! ```
//!
//! Any frame may be lost, duplicated or delayed. B repeats a request until it is answered, and A
//! always gives the same answer to the same request.
//!
//! [`frame`] defines the frames, and [`Import`] is B's side for one segment. A's side has no state
//! beyond the sealed session.

pub mod frame;
mod heading;
pub mod import;

pub(crate) use self::heading::{Heading, Kind};
pub use frame::{
    Body, Cursor, EntryState, FrameError, HandoverFrame, Offer, Refusal, SealedHeader, TakenLog,
    TransferEntry,
};
pub use import::{Action, Import, ImportConfig};
