//! What the link and the listener that admitted a client attach to its [`Login`].

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::client::{Credential, Login};

/// Where a login's name is valid, and the conditions of its listener.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Context {
    /// The client's realm.
    pub realm: Option<Arc<str>>,
    /// Whether its link names that realm. Otherwise it is the client's mountpoint.
    pub is_realm_named: bool,
    /// Where its name comes from.
    pub name: NameSource,
    /// Which ClientIds it may use.
    pub client_id: ClientIdBinding,
    /// The largest payload that it may publish; 0 for any.
    pub payload_bytes_max: u32,
    /// Its protocol, if it is a terminal that does not speak MQTT.
    pub terminal: Option<&'static str>,
}

/// Where the name of a login comes from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NameSource {
    /// A certificate, a token, a file or a back end, in the spelling that it stores.
    #[default]
    Stored,
    /// The built-in database, which checked the user's password.
    Builtin,
    /// The client. A back end confirmed it, and may have ignored case or spaces.
    AsTyped,
    /// The client, on a listener that checks nothing.
    Claimed,
}

/// Which ClientIds the clients of a listener may use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientIdBinding {
    #[default]
    Any,
    /// Only the client's name.
    Match,
    /// Any, but the node uses the client's name in its place.
    Replace,
}

impl Credential for Context {
    fn context(&self) -> Option<&Context> {
        Some(self)
    }
}

impl Login {
    #[must_use]
    pub fn context(&self) -> &Context {
        static NONE: Context = Context {
            realm: None,
            is_realm_named: false,
            name: NameSource::Stored,
            client_id: ClientIdBinding::Any,
            payload_bytes_max: 0,
            terminal: None,
        };
        self.credentials.iter().find_map(|it| it.context()).unwrap_or(&NONE)
    }

    /// Changes its context. The default one takes no memory.
    pub fn change_context(&mut self, change: impl FnOnce(&mut Context)) {
        let mut context = self.context().clone();
        change(&mut context);
        self.credentials.retain(|it| it.context().is_none());
        if context != Context::default() {
            self.credentials.reserve_exact(1);
            self.credentials.push(Arc::new(context));
        }
    }

    /// The realm that its link names.
    #[must_use]
    pub fn named_realm(&self) -> Option<&str> {
        let context = self.context();
        context.realm.as_deref().filter(|_| context.is_realm_named)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_add_up_and_the_default_is_not_kept() {
        let mut login = Login::default();
        login.change_context(|it| it.name = NameSource::Builtin);
        login.change_context(|it| it.realm = Some("a".into()));
        assert_eq!((login.credentials.len(), login.context().name), (1, NameSource::Builtin));
        assert_eq!(login.named_realm(), None);
        login.change_context(|it| *it = Context::default());
        assert!(login.credentials.is_empty());
    }
}
