//! Tells a copy of a data directory from the original, as far as the machine allows.

use std::os::unix::fs::MetadataExt as _;

use verge_mesh::enrol::fingerprint;

use super::FleetError;
use super::state::{Dir, Enrolment, KEY};
use super::token::Token;

/// An image that is made for many machines leaves it empty, and each fills it at its first boot.
const MACHINE_ID: &str = "/etc/machine-id";

/// What the key of a unit that has not enrolled yet was made for.
const KEY_PURPOSE: &str = "node.key.for";

/// Differs on another machine, and for a directory that was copied file by file.
pub(super) fn of(dir: &Dir) -> String {
    let machine = std::fs::read_to_string(MACHINE_ID).unwrap_or_default();
    let inode = dir.path("").metadata().map_or(0, |it| it.ino());
    fingerprint(format!("{} {inode}", machine.trim()).as_bytes())
}

/// Discards the key of a node that has not enrolled, unless it was made here and for this token.
pub(super) fn renew_key(dir: &Dir, token: &Token) -> Result<(), FleetError> {
    let purpose = || format!("{} {}", token.hash(), of(dir));
    if dir.read(KEY_PURPOSE)?.is_none_or(|it| it != purpose().as_bytes()) {
        dir.remove(KEY)?;
        dir.key()?;
        dir.write(KEY_PURPOSE, purpose().as_bytes())?;
    }
    Ok(())
}

/// Refuses to run an enrolled directory for a token that is meant for another unit.
pub(super) fn check(enrolment: &Enrolment, token: &Token, here: &str) -> Result<(), Stranger> {
    match token.is_batch {
        false if token.node != enrolment.node => Err(Stranger::Named(token.node.clone())),
        true if enrolment.origin.as_deref() != Some(here) => Err(Stranger::OfBatch),
        false | true => Ok(()),
    }
}

/// Why a token is not for the unit that has enrolled in a directory.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stranger {
    /// It has another name.
    #[error("the join token is for '{0}'")]
    Named(verge_model::NodeId),
    /// It is for many, and the directory is not where it was.
    #[error("it has been copied or moved since, and the join token is for a batch")]
    OfBatch,
}

#[cfg(test)]
mod tests {
    use verge_mesh_proto::grants::Grant;
    use verge_model::Role;

    use super::*;

    fn token(name: &str) -> Token {
        Token::new(name.parse().unwrap(), "desk".parse().unwrap(), String::new())
    }

    #[test]
    fn security_a_key_serves_one_token_in_one_directory() {
        let (homes, first) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), token("a"));
        let [dir, copy] = homes.each_ref().map(|it| Dir::of(it.path()));
        let key = |dir: &Dir, token: &Token| {
            renew_key(dir, token).map(|()| dir.read(KEY).unwrap()).unwrap()
        };
        let original = key(&dir, &first);
        assert_eq!(key(&dir, &first), original);
        for name in [KEY, KEY_PURPOSE] {
            copy.write(name, &dir.read(name).unwrap().unwrap()).unwrap();
        }
        assert_ne!(key(&copy, &first), original);
        assert_ne!(key(&dir, &token("a")), original);
    }

    #[test]
    fn a_batch_token_stops_only_a_copy() {
        let mut enrolment =
            Enrolment::new("a".parse().unwrap(), Grant::new(Role::Rsu, String::new()));
        enrolment.origin = Some("here".into());
        let batch = Token { is_batch: true, ..token("rsu") };
        assert_eq!(
            ["here", "there"].map(|it| check(&enrolment, &batch, it).is_ok()),
            [true, false]
        );
        assert_eq!(
            ["a", "b"].map(|it| check(&enrolment, &token(it), "there").is_ok()),
            [true, false]
        );
    }
}
