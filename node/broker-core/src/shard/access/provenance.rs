//! What bans can name of the connection that left a Will or a delayed message, besides its ClientId.
//!
//! A Will carries it in its record. A delayed message has it as a row of its own in `meta`.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use verge_access::{Certificate, Client, Login, Policy};
use verge_model::internal::writer::Writer;
use verge_model::{MessageId, Now};
use verge_storage::internal::meta;
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, Op, Store};

/// No [`Facts`] begin with this byte.
const WRITER: u8 = 0xff;

/// [`Facts`], and for a retained Will its writer, in postcard's encoding. It is empty for a message from an earlier release.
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

impl Provenance {
    pub(in crate::shard) fn of(client: &Client<'_>) -> Self {
        let certificate = client.login.certificate.as_ref();
        let facts = Facts {
            username: client.username,
            realm: client.login.context().realm.as_deref(),
            address: client.peer.ip(),
            behind_proxy: client.login.behind_proxy,
            common_name: certificate.and_then(|it| it.common_name.as_deref()),
            fingerprint: certificate.and_then(|it| it.fingerprint),
        };
        Self(postcard::to_stdvec(&facts).expect("postcard encodes every field").into())
    }

    pub(in crate::shard) fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    pub(in crate::shard) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(in crate::shard) fn add_writer(&mut self, writer: Writer) {
        let bytes = postcard::to_extend(&(WRITER, writer), self.as_bytes().to_vec());
        *self = Self(bytes.expect("postcard encodes every field").into());
    }

    pub(in crate::shard) fn writer(&self) -> Option<Writer> {
        let bytes = self.as_bytes();
        let rest = postcard::take_from_bytes::<Facts<'_>>(bytes).map_or(bytes, |(_, rest)| rest);
        postcard::from_bytes(rest.strip_prefix(&[WRITER])?).ok()
    }

    pub(super) fn is_banned(&self, client_id: &str, policy: &Policy, now: Now) -> bool {
        let Ok(facts) = postcard::from_bytes::<Facts<'_>>(&self.0) else { return false };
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
        let (origin, mut batch) = (Provenance::of(&client), Batch::new());
        let ids = [1, 2].map(|byte| MessageId::from_bytes([byte; MessageId::BYTES]));
        ids.iter().for_each(|id| origin.put(*id, &mut batch));
        origin.delete(ids[1], &mut batch);
        store.commit(&[batch], false).unwrap();
        assert_eq!(ids.map(|id| Provenance::load(id, &store)), [origin, Provenance::default()]);
    }
}
