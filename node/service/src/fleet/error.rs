//! Why enrolment or a change of the configuration fails.

use std::io;
use std::path::PathBuf;

use verge_config::ConfigError;
use verge_mesh::enrol::SessionError;
use verge_mesh::pki::{CertifyError, PkiError};
use verge_model::NodeId;

/// An error of the program around the fleet's tasks.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

/// One line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    /// A key or value is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A file of the node's own cannot be read or written.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, io::Error),
    /// The token's file cannot be read, or holds none.
    #[error("fleet.join_token_file = {0:?}: {1}")]
    TokenFile(PathBuf, io::Error),
    /// The token is another node's.
    #[error("the join token is for node '{0}', but this node is '{1}'")]
    OtherNode(NodeId, NodeId),
    /// The directory is another unit's.
    #[error(
        "{dir}: this is the data directory of '{0}', and {1}. If it is a copy, empty it, and the node enrols anew; if it is that unit's own, remove the token's file",
        dir = .2.display()
    )]
    OtherUnit(NodeId, super::origin::Stranger, PathBuf),
    /// One name cannot be both.
    #[error("'{0}' cannot be the name of a unit and of a batch: choose another")]
    UnitAndBatch(NodeId),
    /// There is nothing to approve.
    #[error("no unit named '{0}' waits for approval")]
    NotPending(NodeId),
    /// An approval would have no effect.
    #[error(
        "the token with which '{0}' applied was replaced or deleted: retire it, and give the unit the present token"
    )]
    TokenGone(NodeId),
    /// A program is not run.
    #[error("the program is refused: {0}")]
    Program(#[from] super::program::ProgramError),
    /// Its file cannot be fetched.
    #[error("the program's file is not in reach, or does not fit the cache")]
    NoProgramFile,
    /// There is no address to enrol at.
    #[error("a join token needs the address of its issuer: give --join or mesh.join")]
    NoAddress,
    /// No issuer answered at an address.
    #[error("{0}: {1}")]
    Unanswered(String, SessionError),
    /// Another node than the issuer did.
    #[error("{0}: node '{1}' answers, and not the issuer")]
    OtherIssuer(String, NodeId),
    /// The issuer refuses for good, with its words.
    #[error("{0} refuses: {1}")]
    Refused(NodeId, String),
    /// It cannot answer now.
    #[error("{0} cannot answer now: {1}")]
    Deferred(NodeId, String),
    /// The CA cannot be used.
    #[error("fleet.ca_dir: {0}")]
    Pki(#[from] PkiError),
    /// It does not certify a key.
    #[error(transparent)]
    Certify(#[from] CertifyError),
    /// Too many tokens are kept.
    #[error("there are {0} join tokens already: delete some")]
    TooManyTokens(usize),
    /// A value names a file that the mesh's configuration lacks.
    #[error("{0} names a file that is not in the configuration: add it with --file")]
    NoSuchFile(String),
    /// The node takes no configuration from the mesh.
    #[error("fleet.accept_config is off")]
    NotAccepted,
    /// Other nodes would refuse this one.
    #[error("grants would be enforced, and {0}")]
    Grant(#[from] verge_mesh_proto::grants::Excess),
    /// The issuer could not undo its change.
    #[error("{0} would leave out {1}, which makes this change: make it at another issuer")]
    LocksOut(&'static str, NodeId),
    /// The program cannot use it.
    #[error("{0}")]
    Host(#[from] Cause),
}
