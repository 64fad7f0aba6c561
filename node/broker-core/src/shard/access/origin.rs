//! What bans can name of the connection that left a Will or a delayed message.
//!
//! Such a message records only its ClientId and principal. The rest is a row of its own in `meta`, as
//! JSON.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use verge_access::{Certificate, Client, Login, Policy};
use verge_model::{MessageId, Now};
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, Op, Store};

use crate::shard::api::SessionNo;

/// The facts of one connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::shard) struct Origin {
    client_id: String,
    username: Option<String>,
    realm: Option<String>,
    address: IpAddr,
    behind_proxy: bool,
    common_name: Option<String>,
    fingerprint: Option<[u8; 32]>,
}

/// The message that a row belongs to.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) enum OriginKey {
    /// The session's last Will with a Will Delay Interval.
    Will(SessionNo),
    Delayed(MessageId),
}

impl Origin {
    pub(in crate::shard) fn of(client: &Client<'_>) -> Self {
        let certificate = client.login.certificate.as_ref();
        Self {
            client_id: client.client_id.to_owned(),
            username: client.username.map(str::to_owned),
            realm: client.login.context().realm.as_deref().map(str::to_owned),
            address: client.peer.ip(),
            behind_proxy: client.login.behind_proxy,
            common_name: certificate.and_then(|it| it.common_name.as_deref()).map(str::to_owned),
            fingerprint: certificate.and_then(|it| it.fingerprint),
        }
    }

    pub(super) fn is_banned(&self, policy: &Policy, now: Now) -> bool {
        let certificate = Certificate {
            common_name: self.common_name.as_deref().map(Into::into),
            fingerprint: self.fingerprint,
            ..Certificate::default()
        };
        let mut login = Login {
            certificate: Some(certificate),
            behind_proxy: self.behind_proxy,
            ..Login::default()
        };
        login.change_context(|context| context.realm = self.realm.as_deref().map(Into::into));
        let client = Client {
            client_id: &self.client_id,
            username: self.username.as_deref(),
            peer: (self.address, 0).into(),
            listener: "",
            login: &login,
        };
        policy.directory.ban_of(&client, now.wall.0).is_some()
    }
}

impl OriginKey {
    pub(in crate::shard) fn put(self, origin: &Origin, batch: &mut Batch) {
        let value = serde_json::to_vec(origin).expect("it has no map").into();
        batch.push(Op::Put { family: Family::Meta, key: self.encode(), value });
    }

    pub(in crate::shard) fn delete(self, batch: &mut Batch) {
        batch.push(Op::Delete { family: Family::Meta, key: self.encode() });
    }

    /// `None` for a message that an earlier release stored.
    pub(in crate::shard) fn load(self, store: &dyn Store) -> Option<Origin> {
        serde_json::from_slice(&store.get(Family::Meta, &self.encode()).ok()??).ok()
    }

    fn encode(self) -> KeyBuf {
        KeyBuf::from_slice(&match self {
            Self::Will(no) => [&b"origin/will/"[..], &no.0.to_be_bytes()].concat(),
            Self::Delayed(id) => [&b"origin/delayed/"[..], &id.to_bytes()].concat(),
        })
    }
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
        let (origin, mut batch) = (Origin::of(&client), Batch::new());
        let keys = [1, 2].map(|no| OriginKey::Will(SessionNo(no)));
        keys.iter().for_each(|key| key.put(&origin, &mut batch));
        keys[1].delete(&mut batch);
        store.commit(&[batch], false).unwrap();
        assert_eq!(keys.map(|key| key.load(&store)), [Some(origin), None]);
    }
}
