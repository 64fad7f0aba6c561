//! The realms that a configuration can give a client, for callers that know only its name or a topic.

use std::collections::BTreeSet;

use verge_access::template::Part;
use verge_access::{Client, Login, Template};
use verge_config::Config;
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

    /// The keys that a client may have: in `realm`, or else outside all realms and in each.
    pub(crate) fn keys_of(&self, key: &ClientKey, realm: Option<&str>) -> BTreeSet<ClientKey> {
        let mut principals = Vec::new();
        for named in self.named.iter().map(String::as_str).chain(realm).map(Some).chain([None]) {
            let mut login = Login::default();
            login.change_context(|context| context.realm = named.map(Into::into));
            let (client_id, peer) = (&*key.client_id, ([0, 0, 0, 0], 0).into());
            let client =
                Client { client_id, username: key.name(), peer, listener: "", login: &login };
            let mounted = self.mountpoints.iter().map(|template| template.mountpoint(&client));
            let text = |it: Option<String>| {
                Principal::text(key.name().unwrap_or_default(), named, it.as_deref())
            };
            principals.extend(mounted.chain([None]).map(text));
        }
        let keys = principals.into_iter().map(|principal| ClientKey { principal, ..key.clone() });
        keys.filter(|key| realm.is_none() || key.realm() == realm).collect()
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
        assert_eq!(realms.keys_of(&key, Some("a")).first(), keys.iter().nth(1));
        assert_eq!(realms.mountpoints_in("t/u/cmd"), ["t/u/"].into());
        assert!(realms.mountpoints_in("b/cmd").is_empty());
    }
}
