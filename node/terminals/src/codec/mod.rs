//! The contract of a terminal protocol, and the protocols.
//!
//! | file | responsibility |
//! |---|---|
//! | `gbt32960` | GB/T 32960.3, editions 2016 and 2025 |
//! | `jt808` | JT/T 808, editions 2011, 2013 and 2019 |
//! | `teltonika` | Teltonika's codecs 8, 8E, 16 and 12 |
//! | `layout` | turns binary fields into JSON by a table |
//! | `json` | writes JSON without building a tree |
//! | `fields` | reads the fields of a command |

#![cfg_attr(not(feature = "codecs"), allow(dead_code, reason = "only the codecs build these"))]

#[cfg(feature = "codecs")]
mod fields;
#[cfg(feature = "codecs")]
mod gbt32960;
#[cfg(feature = "codecs")]
mod json;
#[cfg(feature = "codecs")]
mod jt808;
#[cfg(feature = "codecs")]
mod layout;
#[cfg(feature = "codecs")]
mod teltonika;

use std::fmt::Debug;

use verge_model::Now;
use verge_model::feature::MissingFeature;

use crate::counts::FrameResult;
use crate::terminal::Registration;

/// What terminals speak.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// GB/T 32960.3.
    Gbt32960 {
        /// Whether reports are answered, which the standard leaves open.
        answers_reports: bool,
    },
    /// JT/T 808.
    Jt808,
    /// Teltonika's codecs.
    Teltonika,
}

impl Protocol {
    #[cfg(feature = "codecs")]
    pub(crate) fn codec(self) -> Result<Box<dyn Codec>, MissingFeature> {
        Ok(match self {
            Self::Gbt32960 { answers_reports } => {
                Box::new(gbt32960::Gbt32960::new(answers_reports))
            }
            Self::Jt808 => Box::<jt808::Jt808>::default(),
            Self::Teltonika => Box::<teltonika::Teltonika>::default(),
        })
    }

    #[cfg(not(feature = "codecs"))]
    pub(crate) fn codec(self) -> Result<Box<dyn Codec>, MissingFeature> {
        Err(MissingFeature::new("terminals"))
    }
}

/// One connection's side of a protocol. A `frame` is what [`Codec::frame`] has found sound.
pub(crate) trait Codec: Debug + Send + Sync {
    /// What stands at the front of `input`, which is not empty.
    fn frame(&self, input: &[u8]) -> Framing;

    /// Takes a frame before the login. That of a login comes to [`Codec::read`] once it is accepted.
    fn greet(&mut self, frame: &[u8], now: Now) -> Greeting;

    /// The answer to the login at the front of `input`, which the broker has refused.
    fn refuse_login(&mut self, input: &[u8], now: Now) -> Vec<u8>;

    /// The answer to the last [`Greeting::Registration`].
    fn answer_registration(&mut self, _answer: &Registered) -> Vec<u8> {
        Vec::new()
    }

    fn read(&mut self, frame: &[u8], now: Now) -> Reading;

    /// Encodes a published command, and notes what will answer it.
    fn command(&mut self, payload: &[u8], now: Now) -> Result<Command, CommandError>;

    fn command_topic(&self) -> String;

    /// Where the failure of a command is published.
    fn response_topic(&self) -> String;
}

/// The numbers are bytes, and never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    Incomplete,
    Sound(usize),
    /// A frame with a wrong checksum.
    Corrupt(usize),
    /// Bytes before a frame.
    Noise(usize),
    /// No further frame can be found.
    Impossible,
}

/// What a frame before the login is.
#[derive(Debug)]
pub(crate) enum Greeting {
    Login(Login),
    Registration(Registration),
    /// Something else, with its answer.
    Answered(Vec<u8>),
    /// The same, and the connection ends.
    Refused(Vec<u8>),
}

#[derive(Debug)]
pub(crate) struct Login {
    /// It is one level of a topic.
    pub(crate) identity: String,
    pub(crate) password: Option<Vec<u8>>,
}

/// What a registry says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Registered {
    /// The terminal logs in with this code.
    Code(String),
    /// The protocol's reason, which is not 0.
    Refused(u8),
}

/// What a frame after the login comes to.
#[derive(Debug)]
pub(crate) struct Reading {
    pub(crate) result: FrameResult,
    pub(crate) reports: Vec<Report>,
    pub(crate) answer: Option<Answer>,
    /// Whether it answers the last command.
    pub(crate) answers_command: bool,
    /// Whether the terminal begins again with a registration.
    pub(crate) registers: bool,
}

impl Reading {
    /// A frame that causes nothing.
    fn of(result: FrameResult) -> Self {
        Self { result, reports: Vec::new(), answer: None, answers_command: false, registers: false }
    }
}

/// A message to publish.
#[derive(Debug, Clone)]
pub(crate) struct Report {
    pub(crate) topic: String,
    pub(crate) payload: Vec<u8>,
    /// The value of `verge-position`.
    pub(crate) position: Option<String>,
}

/// What a terminal is told when the reports of its frame are settled.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) stored: Vec<u8>,
    pub(crate) refused: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) frame: Vec<u8>,
    pub(crate) awaits_answer: bool,
    /// Whether an answer to the command before it cannot be taken for its own.
    pub(crate) is_distinct: bool,
}

/// Why a command is not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("it is not JSON")]
    Json,
    #[error("{0} is missing, of the wrong type or out of range")]
    Field(&'static str),
    #[error("it is empty, or too long for a frame")]
    Length,
}
