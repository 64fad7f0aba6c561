//! Makes an MQTT client with a persistent session of a terminal that speaks another protocol. Internal to Verge.
//!
//! ```text
//! terminal ── frames ──▶ Terminal ── CONNECT, SUBSCRIBE, PUBLISH, PUBACK ──▶ broker
//!          ◀─ answers, commands ──  ◀──────── CONNACK, PUBACK, PUBLISH ─────
//! ```
//!
//! A [`Terminal`] stores nothing: it answers a report after the broker's PUBACK, and acknowledges a command after
//! the terminal's answer.
//!
//! | file | responsibility |
//! |---|---|
//! | `terminal` | login, framing, silence, and the end of a connection |
//! | `terms`, `end` | the conditions of a listener, and why a connection ends |
//! | `buffer` | bytes on their way |
//! | `client` | writes MQTT packets |
//! | `reports` | reports that wait for their PUBACK |
//! | `commands` | the command in flight, and those behind it |
//! | `counts` | what a listener's terminals have sent and been sent |
//! | `codec` | the contract of a protocol, and with the feature `codecs` the protocols |

mod buffer;
mod client;
mod codec;
mod commands;
mod counts;
mod end;
mod reports;
mod terminal;
mod terms;

pub use self::codec::{Protocol, Registered};
pub use self::counts::{CommandResult, Counts, FrameResult};
pub use self::end::End;
pub use self::terminal::{Registration, Terminal};
pub use self::terms::Terms;
