//! Client identifiers.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::Principal;
use crate::hash::fnv1a;

/// "The Client Identifier (ClientID) identifies the Client to the Server. Each Client connecting to
/// the Server has a unique ClientID." [MQTT-3.1.3-2]
///
/// UTF-8 text of at most 65,535 bytes without U+0000; the codec admits nothing else.
pub type ClientId = Arc<str>;

/// The name of a session in the whole mesh: who proved to be whom, and the ClientId they chose.
///
/// Another principal with the same ClientId is another session, on every node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientKey {
    /// The text of its [`Principal`]; empty for an anonymous client outside all realms.
    pub principal: Arc<str>,
    /// The MQTT Client Identifier.
    pub client_id: ClientId,
}

impl ClientKey {
    /// The key of an anonymous client.
    #[must_use]
    pub fn anonymous(client_id: &str) -> Self {
        Self { principal: Arc::default(), client_id: client_id.into() }
    }

    /// The verified name; `None` for an anonymous client.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        Principal::parse(&self.principal).name
    }

    /// The realm, if it is in one.
    #[must_use]
    pub fn realm(&self) -> Option<&str> {
        Principal::parse(&self.principal).realm
    }

    /// The key that the same client has outside all realms.
    #[must_use]
    pub fn without_realm(&self) -> Self {
        Self { principal: self.name().unwrap_or_default().into(), ..self.clone() }
    }

    /// The session's name as one text, for messages that say who published them: the ClientId,
    /// and behind U+0000, which no name contains, the principal, if there is one.
    #[must_use]
    pub fn author(&self) -> Arc<str> {
        if self.principal.is_empty() {
            return Arc::clone(&self.client_id);
        }
        [&*self.client_id, "\0", &*self.principal].concat().into()
    }

    /// A hash that is the same on every node and in every version: FNV-1a over principal, a zero
    /// byte, and ClientId, then mixed, since the low bits choose shards and the high bits buckets.
    #[must_use]
    pub fn stable_hash(&self) -> u64 {
        self.hash_with(&self.principal)
    }

    /// The hash that selects the shard. It leaves out the realm, which only the shard determines.
    #[must_use]
    pub fn shard_hash(&self) -> u64 {
        self.hash_with(self.name().unwrap_or_default())
    }

    fn hash_with(&self, principal: &str) -> u64 {
        let mut hash = fnv1a(principal.bytes().chain([0]).chain(self.client_id.bytes()));
        // The finaliser of MurmurHash3.
        hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
        hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
        hash ^ (hash >> 33)
    }
}

/// The ClientId of an [author](ClientKey::author).
#[must_use]
pub fn client_id_of(author: &ClientId) -> ClientId {
    match author.split_once('\0') {
        None => Arc::clone(author),
        Some((client_id, _)) => client_id.into(),
    }
}

impl fmt::Display for ClientKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            None => f.write_str(&self.client_id),
            Some(name) => write!(f, "{name}/{}", self.client_id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_realm_gives_another_session_on_the_same_shard() {
        let principal = Principal::text("u", None, Some("a/"));
        let key = ClientKey { principal, client_id: "c".into() };
        let plain = key.without_realm();
        assert_ne!(key.stable_hash(), plain.stable_hash());
        assert_eq!([key.shard_hash(), plain.shard_hash()], [plain.stable_hash(); 2]);
        assert_eq!((key.to_string().as_str(), key.realm()), ("u/c", Some("a")));
    }

    #[test]
    fn an_author_names_the_session_and_its_client() {
        let anonymous = ClientKey::anonymous("c");
        let known = ClientKey { principal: "u".into(), ..anonymous.clone() };
        assert_eq!(*anonymous.author(), *"c");
        assert_ne!(known.author(), anonymous.author());
        assert_ne!(known.author(), ClientKey { principal: "v".into(), ..anonymous }.author());
        assert_eq!(client_id_of(&known.author()), known.client_id);
        assert_eq!(*client_id_of(&"c".into()), *"c");
    }
}
