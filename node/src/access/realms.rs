//! The realms that a configuration can give a client, for callers that know only its name or a topic.

use std::collections::BTreeSet;

use verge_access::template::Part;
use verge_access::{Client, Login, Template};
use verge_config::Config;
use verge_config::terminals::ListenerProtocol::{Gbt32960, Jt808, Teltonika};
use verge_model::{ClientKey, Principal};

/// The mountpoints of the listeners, and the realms that links name.
pub(crate) struct Realms {
    mountpoints: Vec<Template>,
    named: BTreeSet<String>,
}

impl Realms {
    pub(super) fn of(config: &Config) -> Self {
        let mountpoints = config.listeners.iter().filter_map(|it| it.mountpoint.as_ref());
        Self {
            mountpoints: mountpoints.filter_map(|text| Template::parse(text, &[]).ok()).collect(),
            named: config.auth.chain.iter().filter_map(|link| link.realm.clone()).collect(),
        }
    }

    /// The keys that a client may have: in `realm`, or else outside all realms and in each. Those of terminals are last.
    pub(crate) fn keys_of(&self, key: &ClientKey, realm: Option<&str>) -> Vec<ClientKey> {
        let name = key.name().unwrap_or_default();
        let named = || self.named.iter().map(String::as_str).chain(realm);
        let (mut clients, mut terminals) = (BTreeSet::new(), BTreeSet::new());
        for realm in named().map(Some).chain([None]) {
            let text = |it: Option<String>| Principal::text(name, realm, it.as_deref());
            clients.extend(self.mountpoints_of(key, realm).map(text));
        }
        let protocols = [Gbt32960, Jt808, Teltonika].map(|protocol| protocol.as_str());
        for protocol in protocols.into_iter().filter(|_| *key.client_id == *name) {
            for realm in named().chain([protocol]) {
                let text = |it: Option<String>| {
                    Principal::of_terminal(name, realm, protocol, it.as_deref())
                };
                terminals.extend(self.mountpoints_of(key, Some(realm)).map(text));
            }
        }
        let principals = clients.into_iter().chain(terminals);
        let keys = principals.map(|principal| ClientKey { principal, ..key.clone() });
        keys.filter(|key| realm.is_none() || key.realm() == realm).collect()
    }

    /// What each listener would give a client of a realm.
    fn mountpoints_of(
        &self,
        key: &ClientKey,
        realm: Option<&str>,
    ) -> impl Iterator<Item = Option<String>> {
        let mut login = Login::default();
        login.change_context(|context| context.realm = realm.map(Into::into));
        let (client_id, peer) = (&*key.client_id, ([0, 0, 0, 0], 0).into());
        let client = Client { client_id, username: key.name(), peer, listener: "", login: &login };
        let mounted = self.mountpoints.iter().map(|template| template.mountpoint(&client));
        Vec::from_iter(mounted.chain([None])).into_iter()
    }

    /// The starts of a topic that may be a client's mountpoint.
    pub(crate) fn mountpoints_in<'a>(&self, topic: &'a str) -> BTreeSet<&'a str> {
        let prefix = |template: &Template| {
            if let Some(Part::Text(start)) = template.parts().first() {
                topic.strip_prefix(start)?;
            }
            let levels = template.render(|_| Some("".into()))?.matches('/').count();
            topic.match_indices('/').nth(levels.checked_sub(1)?).map(|(at, _)| &topic[..=at])
        };
        self.mountpoints.iter().filter_map(prefix).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_or_a_topic_leads_to_the_mountpoints_that_fit() {
        let mountpoints =
            ["a/", "t/${username}/"].map(|it| Template::parse(it, &[]).unwrap()).into();
        let realms = Realms { mountpoints, named: BTreeSet::new() };
        let key = ClientKey { principal: "u".into(), client_id: "c".into() };
        let keys = realms.keys_of(&key, None);
        assert_eq!(
            keys.iter().map(ClientKey::realm).collect::<Vec<_>>(),
            [None, Some("a"), Some("t/u")]
        );
        assert_eq!(realms.keys_of(&key, Some("a")).first(), keys.get(1));
        let terminal = ClientKey { principal: "c".into(), ..key };
        let principal = Principal::of_terminal("c", "north", "jt808", None);
        assert!(
            realms.keys_of(&terminal, Some("north")).iter().any(|it| it.principal == principal)
        );
        assert_eq!(realms.mountpoints_in("t/u/cmd"), ["t/u/"].into());
        assert!(realms.mountpoints_in("b/cmd").is_empty());
    }
}
