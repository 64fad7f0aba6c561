//! The connection that left a Will or a delayed message, as far as bans and withdrawn credentials concern it.
//!
//! A Will carries it in its record. A delayed message has it as a row of its own in `meta`.

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use verge_access::directory::copies::Pin;
use verge_access::mark::Mark;
use verge_access::{Certificate, Client, Login, Policy};
use verge_model::writer::Writer;
use verge_model::{MessageId, NodeKey, Now};
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, Op, Store, meta};

/// The bytes before the parts that follow the [`Facts`], which begin with neither.
const WRITER: u8 = 0xff;
const CREDENTIALS: u8 = 0xfe;

/// [`Facts`], for a retained Will its writer, and its [`Credentials`], in postcard's encoding. Each may be absent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::shard) struct Provenance(Box<[u8]>);

#[derive(Serialize, Deserialize)]
struct Facts<'a> {
    username: Option<&'a str>,
    realm: Option<&'a str>,
    address: IpAddr,
    behind_proxy: bool,
    common_name: Option<&'a str>,
    fingerprint: Option<[u8; 32]>,
}

#[derive(Serialize, Deserialize)]
struct Credentials {
    /// The node that checked them.
    node: NodeKey,
    marks: Vec<Mark>,
}

/// A [`Provenance`] as it is read.
struct Parts<'a> {
    facts: Option<Facts<'a>>,
    writer: Option<Writer>,
    /// The encoded [`Credentials`], with the byte before them.
    rest: &'a [u8],
}

impl Provenance {
    pub(in crate::shard) fn of(client: &Client<'_>, node: NodeKey, marks: Vec<Mark>) -> Self {
        let certificate = client.login.certificate.as_ref();
        let facts = Facts {
            username: client.username,
            realm: client.login.context().realm.as_deref(),
            address: client.peer.ip(),
            behind_proxy: client.login.behind_proxy,
            common_name: certificate.and_then(|it| it.common_name.as_deref()),
            fingerprint: certificate.and_then(|it| it.fingerprint),
        };
        let bytes = match marks.is_empty() {
            true => postcard::to_stdvec(&facts),
            false => postcard::to_stdvec(&(facts, CREDENTIALS, Credentials { node, marks })),
        };
        Self(bytes.expect("postcard encodes every field").into())
    }

    pub(in crate::shard) fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    pub(in crate::shard) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(in crate::shard) fn add_writer(&mut self, writer: Writer) {
        let rest = self.parts().rest;
        let facts = &self.0[..self.0.len() - rest.len()];
        let bytes = postcard::to_extend(&(WRITER, writer), facts.to_vec());
        *self = Self([&bytes.expect("postcard encodes every field"), rest].concat().into());
    }

    pub(in crate::shard) fn writer(&self) -> Option<Writer> {
        self.parts().writer
    }

    /// Keeps its built-in user at a leaf, so that a change of the password is heard of.
    pub(in crate::shard) fn pin(&self, policy: &Policy) -> Option<Arc<Pin>> {
        let (name, Credentials { marks, .. }) = self.credentials()?;
        marks.iter().find(|mark| matches!(mark, Mark::Builtin(_)))?;
        policy.directory.pin(name)
    }

    /// Whether a credential of its client is withdrawn, as far as the node `here` can tell.
    pub(super) fn is_withdrawn(&self, policy: &Policy, here: NodeKey) -> bool {
        self.credentials().is_some_and(|(name, Credentials { node, marks })| {
            let mut known = marks.iter().filter(|mark| node == here || !mark.is_local());
            known.any(|mark| policy.has_withdrawn(name, mark))
        })
    }

    pub(in crate::shard) fn has_credentials(&self) -> bool {
        self.credentials().is_some()
    }

    fn credentials(&self) -> Option<(&str, Credentials)> {
        let Parts { facts, rest, .. } = self.parts();
        let credentials = postcard::from_bytes(rest.strip_prefix(&[CREDENTIALS])?).ok()?;
        Some((facts?.username.unwrap_or_default(), credentials))
    }

    fn parts(&self) -> Parts<'_> {
        let (facts, rest) = postcard::take_from_bytes(&self.0).ok().unzip();
        let rest = rest.unwrap_or(&self.0);
        let writer =
            rest.strip_prefix(&[WRITER]).and_then(|bytes| postcard::take_from_bytes(bytes).ok());
        let (writer, after) = writer.unzip();
        Parts { facts, writer, rest: after.unwrap_or(rest) }
    }

    pub(super) fn is_banned(&self, client_id: &str, policy: &Policy, now: Now) -> bool {
        let Some(facts) = self.parts().facts else { return false };
        let certificate = Certificate {
            common_name: facts.common_name.map(Into::into),
            fingerprint: facts.fingerprint,
            ..Certificate::default()
        };
        let mut login = Login {
            certificate: Some(certificate),
            behind_proxy: facts.behind_proxy,
            ..Login::default()
        };
        login.change_context(|context| context.realm = facts.realm.map(Into::into));
        let client = Client {
            client_id,
            username: facts.username,
            peer: (facts.address, 0).into(),
            listener: "",
            login: &login,
        };
        policy.directory.ban_of(&client, now.wall.0).is_some()
    }

    /// Stores it for a delayed message.
    pub(in crate::shard) fn put(&self, message: MessageId, batch: &mut Batch) {
        if !self.0.is_empty() {
            let value = self.0.to_vec().into();
            batch.push(Op::Put { family: Family::Meta, key: key_of(message), value });
        }
    }

    pub(in crate::shard) fn delete(&self, message: MessageId, batch: &mut Batch) {
        if !self.0.is_empty() {
            batch.push(Op::Delete { family: Family::Meta, key: key_of(message) });
        }
    }

    pub(in crate::shard) fn load(message: MessageId, store: &dyn Store) -> Self {
        let row = store.get(Family::Meta, &key_of(message)).ok().flatten();
        row.map(|it| Self::from_bytes(&it)).unwrap_or_default()
    }
}

fn key_of(message: MessageId) -> KeyBuf {
    KeyBuf::from_slice(&[meta::DELAYED_PROVENANCE.prefix, &message.to_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use verge_storage::MemoryStore;

    use super::*;

    #[test]
    fn an_origin_is_read_back_until_it_is_deleted() {
        let store = MemoryStore::new(&"n".parse().unwrap(), 1);
        let peer = ([127, 0, 0, 9], 1).into();
        let client = Client {
            client_id: "c",
            username: Some("u"),
            peer,
            listener: "",
            login: Login::none(),
        };
        let (origin, mut batch) = (Provenance::of(&client, NodeKey(1), Vec::new()), Batch::new());
        let ids = [1, 2].map(|byte| MessageId::from_bytes([byte; MessageId::BYTES]));
        ids.iter().for_each(|id| origin.put(*id, &mut batch));
        origin.delete(ids[1], &mut batch);
        store.commit(&[batch], false).unwrap();
        assert_eq!(ids.map(|id| Provenance::load(id, &store)), [origin, Provenance::default()]);
    }
}
