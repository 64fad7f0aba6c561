//! The text of join tokens.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use serde::Serialize;
use utoipa::ToSchema;
use verge_mesh::enrol::fingerprint;
use verge_model::NodeId;
use verge_runtime::files::read_text;

use super::FleetError;

const VERSION: &str = "verge1";
const BATCH_VERSION: &str = "verge1b";
const FILE_BYTES_MAX: u64 = 4_096;
const SECRET_BYTES: usize = 24;

/// `verge1:NODE:ISSUER:PIN:SECRET`. It names the issuer, so that no other member can collect the secret.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Token {
    pub(super) node: NodeId,
    pub(super) issuer: NodeId,
    pub(super) pin: String,
    pub(super) secret: String,
    /// Whether `node` is the start of the names of many units.
    pub(super) is_batch: bool,
}

/// A join token.
#[derive(Debug, Serialize, ToSchema)]
pub struct TokenView {
    /// The node that it enrols, or the start of the names of a batch.
    pub node_id: String,
    /// `unused`, `used`, `expired`, or `invalid` after a change of the CA or the issuers. A batch is unused while it has room.
    pub state: &'static str,
    /// Until when it can be used.
    pub expires_at: String,
    /// Its text, only when it is made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The address that its issuer advertises, only when it is made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join: Option<String>,
    /// How many units a batch may have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<usize>,
    /// How many it has, with those that wait for approval.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<usize>,
    /// What it replaces, only when it is made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The option of both programs that names a token.
#[derive(Debug, Default, clap::Args)]
pub struct TokenArgs {
    /// File with the token of `verge ctl join-token`, by which this node enrols at --join
    #[arg(long, value_name = "FILE")]
    join_token_file: Option<String>,
}

impl TokenArgs {
    /// Adds it to the configuration.
    #[must_use]
    pub fn add_to(&self, mut loader: verge_config::Loader) -> verge_config::Loader {
        if let Some(file) = self.join_token_file.as_deref() {
            loader.flag("--join-token-file", "fleet.join_token_file", file);
        }
        loader
    }
}

impl Token {
    pub(super) fn new(node: NodeId, issuer: NodeId, pin: String) -> Self {
        let secret = hex::encode(rand::random::<[u8; SECRET_BYTES]>());
        Self { node, issuer, pin, secret, is_batch: false }
    }

    pub(super) fn read(path: &Path) -> Result<Self, FleetError> {
        let text = File::open(path).and_then(|file| read_text(file.take(FILE_BYTES_MAX)));
        let malformed = || {
            io::Error::other("not a whole join token: make one with `verge ctl join-token NODE`")
        };
        text.and_then(|it| Self::parse(&it).ok_or_else(malformed))
            .map_err(|error| FleetError::TokenFile(path.to_owned(), error))
    }

    pub(super) fn hash(&self) -> String {
        fingerprint(self.secret.as_bytes())
    }

    /// Mail programs wrap a token, and people quote it.
    fn parse(text: &str) -> Option<Self> {
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        let text: String = lines.flat_map(str::split_whitespace).collect();
        let parts: Vec<&str> =
            text.trim_matches(|c: char| !c.is_alphanumeric()).split(':').collect();
        let [version @ (VERSION | BATCH_VERSION), node, issuer, pin, secret] = parts[..] else {
            return None;
        };
        let (node, issuer) = (node.parse().ok()?, issuer.parse().ok()?);
        (secret.len() == 2 * SECRET_BYTES && pin.is_ascii()).then(|| Self {
            node,
            issuer,
            pin: pin.into(),
            secret: secret.into(),
            is_batch: version == BATCH_VERSION,
        })
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = if self.is_batch { BATCH_VERSION } else { VERSION };
        write!(f, "{version}:{}:{}:{}:{}", self.node, self.issuer, self.pin, self.secret)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> Token {
        Token::new("rsu.1".parse().unwrap(), "desk".parse().unwrap(), fingerprint(b"ca"))
    }

    #[test]
    fn a_token_is_read_wrapped_or_quoted_but_not_cut() {
        let (token, is) =
            (token(), |text: &str, token: &Token| Token::parse(text).as_ref() == Some(token));
        let text = token.to_string();
        assert!(is(&format!("# mast 7\r\n “{}\r\n{}”\n", &text[..70], &text[70..]), &token));
        assert!(Token::parse(&text[..text.len() - 1]).is_none());
    }
}
