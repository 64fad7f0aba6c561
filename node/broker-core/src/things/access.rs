//! Which things a client may use. This only narrows what its permissions allow.

use verge_access::context::NameSource;
use verge_access::{Action, Client, Policy, Request};
use verge_mqtt_proto::Connect;
use verge_things::{Reserved, is_thing};

use super::ThingSettings;

/// A client, as far as things are concerned.
pub(crate) struct User<'a> {
    pub(crate) client: Client<'a>,
    pub(crate) mountpoint: &'a str,
    pub(crate) is_of_api: bool,
    pub(crate) settings: &'a ThingSettings,
    pub(crate) policy: &'a Policy,
}

impl User<'_> {
    /// Its things, with the mountpoint.
    pub(crate) fn things(&self) -> Vec<String> {
        let Self { client, mountpoint, settings, policy, .. } = self;
        let is_unchecked =
            policy.trusts_claimed_names || client.login.context().name == NameSource::Claimed;
        let names = match client.username {
            // Another realm may have the same names, and only a mountpoint keeps their topics apart.
            _ if self.is_of_api
                || client.login.named_realm().is_some() && mountpoint.is_empty() =>
            {
                [None, None]
            }
            _ if !mountpoint.is_empty() && !mountpoint.ends_with('/') => [None, None],
            _ if settings.trusts_client_id => [Some(client.client_id), None],
            name => [name, Some(client.client_id).filter(|it| is_unchecked && name != Some(it))],
        };
        let names = names.into_iter().flatten().filter(|it| !it.contains('/'));
        names.map(|it| [mountpoint, it].concat()).filter(|it| is_thing(it)).collect()
    }

    /// Why a request is denied, if it is.
    pub(crate) fn objection(&self, request: &Request<'_>) -> Option<&'static str> {
        if !request.topic.contains('$') && !self.mountpoint.contains('$') {
            return None;
        }
        let topic = [self.mountpoint, request.filter()].concat();
        let Some(reserved) = Reserved::of(&topic) else {
            // It could not read other things' messages, but would take them from the group's other members.
            let is_wide = request.action == Action::Share
                && request.filter().starts_with("$aws/")
                && topic.contains(['+', '#']);
            return (is_wide && !self.is_backend())
                .then_some("things: only things.backends may share this filter");
        };
        if request.action == Action::Publish && reserved.request().is_none() {
            return Some("things: not a request topic of a valid thing");
        }
        let is_own = reserved
            .name
            .is_some_and(|it| self.things().contains(&[reserved.mountpoint, it].concat()));
        (!is_own && !self.is_backend())
            .then_some("things: not the client's own thing, and it is not in things.backends")
    }

    fn is_backend(&self) -> bool {
        let Self { client, settings, policy, .. } = self;
        // A tenant chooses its own names.
        let name = client
            .username
            .filter(|_| client.login.named_realm().is_none() || !self.mountpoint.is_empty());
        self.is_of_api
            || name.is_some_and(|it| {
                !it.contains('/') && settings.backends.contains(&[self.mountpoint, it].concat())
            })
            || policy.is_superuser(client)
            || policy.has_any_role(client, &settings.backend_roles)
    }
}

/// AWS's SDKs append `?SDK=…` to the User Name, also to an absent one.
#[cold]
#[must_use]
pub fn without_sdk_metrics<'a>(connect: &Connect<'a>) -> Connect<'a> {
    let username = match connect.username.and_then(|it| {
        it.split_once("?SDK=").or(it.split_once("&SDK=").filter(|it| it.0.contains('?')))
    }) {
        Some((name, _)) => Some(name).filter(|it| !it.is_empty()),
        None => connect.username,
    };
    Connect { username, ..connect.clone() }
}

#[cfg(test)]
mod tests {
    use verge_access::Login;

    use super::*;

    #[test]
    fn security_a_client_has_only_the_thing_of_its_verified_name_and_mountpoint() {
        let settings = &ThingSettings { backends: vec!["ops".into()], ..<_>::default() };
        let mut tenant = Login::default();
        tenant.change_context(|it| (it.realm, it.is_realm_named) = (Some("north".into()), true));
        let (own, none) = ("$aws/things/car/shadow/get", Login::none());
        for (username, login, mountpoint, topic, is_allowed) in [
            (Some("car"), none, "", own, true),
            (Some("car"), &tenant, "north/", own, true),
            (Some("ops"), none, "", own, true),
            (Some("van"), none, "", own, false),
            (None, none, "", own, false),
            (Some("car"), &tenant, "", own, false),
            (Some("ops"), &tenant, "", own, false),
            (Some("ops"), none, "north/", own, false),
            (Some("ops"), none, "", "$aws/things/car/shadow/update/delta", false),
            (Some("car"), none, "", "north/$aws/things/car/shadow/get", false),
            (Some("north/car"), none, "", "north/$aws/things/car/shadow/get", false),
            (Some("car"), none, "$aws/", "things/car/shadow/get", false),
        ] {
            let client = Client {
                client_id: "car",
                username,
                peer: ([127, 0, 0, 1], 1).into(),
                listener: "",
                login,
            };
            let user =
                User { client, mountpoint, is_of_api: false, settings, policy: &Policy::default() };
            let request = Request { action: Action::Publish, topic, qos: 0, retain: false };
            assert_eq!(
                user.objection(&request).is_none(),
                is_allowed,
                "{username:?} {mountpoint} {topic}"
            );
        }
    }
}
