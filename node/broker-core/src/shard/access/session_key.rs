//! Gives a CONNECT the key of its session: its principal, realm included, and its ClientId.
//!
//! Releases before realms stored the sessions of mounted clients without one. Such an *older session*
//! keeps its key until it ends, because the registry knows it by that key. It
//! belongs to the client under whose mountpoint its subscriptions are. An unmounted client's session has
//! the same key, and is told apart by a mark in its registry entry or, without a mesh, by its number.
//!
//! | the client has | the node |
//! |---|---|
//! | a session in its realm | uses that |
//! | an older session | uses that, or ends it for Clean Start |
//! | neither | begins one in its realm |

use std::sync::Arc;

use verge_access::context::ClientIdBinding;
use verge_access::password::credentials;
use verge_access::redact::without_token;
use verge_access::{Client, Login};
use verge_mesh_proto::RegistryEntry;
use verge_model::principal::is_valid_part;
use verge_model::{ClientKey, Now, Principal};
use verge_mqtt_proto::{Connect, ReasonCode};

use crate::ledger::Settled;
use crate::router::parts::FilterParts;
use crate::shard::access::quota::Tenants;
use crate::shard::api::ConnId;
use crate::shard::connection::Conn;
use crate::shard::session::Session;
use crate::shard::session::connect::PendingConnect;
use crate::shard::{Lookup, Shard};
use crate::shared::NodeShared;

impl Shard {
    /// The key of a client whose verified name, or claim to one, is `name`.
    #[inline(always)]
    pub(in crate::shard) fn key_of(
        &mut self,
        id: ConnId,
        name: Arc<str>,
        connect: &Connect<'_>,
    ) -> Result<ClientKey, ReasonCode> {
        let conn = self.conns.get_mut(&id).ok_or(ReasonCode::ServerUnavailable)?;
        let admission = conn.guard.as_mut().and_then(|guard| guard.admission.take());
        let login = admission.as_ref().map_or(Login::none(), |admission| &admission.login);
        let is_trusted = self.authz.trusts_claimed_name(login);
        let may_claim = name.is_empty() && connect.username.is_some();
        let claimed = may_claim.then(|| credentials(connect).0).flatten();
        if let Some(claimed) = claimed.filter(|_| is_trusted || self.shared.extensions.keep_user())
        {
            conn.guard.get_or_insert_default().claimed_user = Some(without_token(claimed).into());
        }
        let username = Some(&*name).filter(|it| !it.is_empty()).or(claimed.filter(|_| is_trusted));
        let client_id = match bound(login.context().client_id, username, connect.client_id)? {
            _ if !is_valid_part(&name) => return Err(ReasonCode::NotAuthorized),
            "" => self.assign_client_id(&name),
            given => given.into(),
        };
        let Some(conn) = admission.as_ref().and_then(|_| self.conns.get_mut(&id)) else {
            return Ok(ClientKey { principal: name, client_id });
        };
        let (peer, listener) = (conn.peer, Arc::clone(&conn.listener.name));
        let client = Client { client_id: &client_id, username, peer, listener: &listener, login };
        let mountpoint =
            admission.as_ref().and_then(|it| it.mountpoint.as_ref()?.mountpoint(&client));
        let principal = match (login.named_realm(), mountpoint.as_deref()) {
            (None, None) => name,
            (realm, mountpoint) => match realm.zip(login.context().terminal) {
                Some((realm, protocol)) => {
                    Principal::of_terminal(&name, realm, protocol, mountpoint)
                }
                None => Principal::text(&name, realm, mountpoint),
            },
        };
        conn.guard.get_or_insert_default().admission = admission;
        Ok(ClientKey { principal, client_id })
    }

    /// Places the CONNECT of an admitted client under its key, or under that of its older session.
    #[inline]
    pub(super) fn place_in_realm(&mut self, pending: PendingConnect, now: Now) {
        match pending.client.realm() {
            Some(_) => self.place_tenant(pending, now),
            None if self.tenants.is_on() => self.place_within_quota(pending, now),
            None => self.place(pending, now),
        }
    }

    fn place_tenant(&mut self, mut pending: PendingConnect, now: Now) {
        // No link named a realm in those releases.
        let has_no_name = |conn: &&Conn| {
            self.authz.client(conn).is_some_and(|client| client.login.named_realm().is_none())
        };
        let conn = self.conns.get(&pending.conn).filter(has_no_name);
        let mountpoint = conn.and_then(|conn| conn.mountpoint());
        let mountpoint = mountpoint.filter(|_| self.shared.realms.has_older_sessions());
        let Some(mountpoint) = mountpoint.map(str::to_owned) else {
            return self.place_within_quota(pending, now);
        };
        let older = pending.client.without_realm();
        let found = [&pending.client, &older].map(|client| self.find(client, now));
        let no = match found {
            [Err(error), _] | [_, Err(error)] => {
                return self.refuse_unread(pending.conn, &error, now);
            }
            [Ok(Some(_)), _] => return self.place_within_quota(pending, now),
            [Ok(None), Ok(no)] => no,
        };
        let is_own = no.and_then(|no| self.sessions.get(&no)).map(|session| {
            let filters = session.subscriptions.keys().map(|filter| filter.as_str());
            let may_be_older = match &session.entry {
                Some(entry) => !entry.is_without_realm(),
                None => self.shared.predates_realms(session.no),
            };
            may_be_older && is_under(&mountpoint, filters) == Some(true)
        });
        match (no, is_own) {
            (Some(no), Some(true)) if pending.clean_start => {
                self.take_over_here(no, now);
                self.end_with_logs(no, Settled::Discarded, now);
            }
            (_, Some(true)) => self.use_key(&mut pending, older),
            (None, _) => pending.may_be_older = !pending.clean_start,
            (Some(_), _) => {}
        }
        self.place_within_quota(pending, now);
    }

    /// The registry has no session in a client's realm. Asks it for an older one.
    pub(in crate::shard) fn seek_older(&mut self, pending: PendingConnect, now: Now) {
        let (ticket, older) = (self.number(), pending.client.without_realm());
        self.ask_registry(ticket, Lookup::Older(Box::new((older, pending))), now);
    }

    /// The registry has answered [`Self::seek_older`].
    pub(in crate::shard) fn older_answered(
        &mut self,
        (older, mut pending): (ClientKey, PendingConnect),
        entry: Option<&RegistryEntry>,
        now: Now,
    ) {
        let Some(mountpoint) = self.conns.get(&pending.conn).and_then(|it| it.mountpoint()) else {
            return;
        };
        let is_own = entry.filter(|entry| !entry.is_ended()).and_then(|entry| {
            match entry.is_without_realm() {
                true => Some(false),
                false => is_under(mountpoint, entry.subscriptions().keys().map(String::as_str)),
            }
        });
        if is_own == Some(true) {
            self.use_key(&mut pending, older);
        }
        self.place(PendingConnect { may_be_older: false, ..pending }, now);
    }

    fn use_key(&mut self, pending: &mut PendingConnect, key: ClientKey) {
        if let Some(conn) = self.conns.get_mut(&pending.conn) {
            conn.client = Some(key.clone());
        }
        (pending.client, pending.token) = (key, None);
    }
}

/// A connection of `realm` gets a session whose key has none. Counts an older session in that realm, and
/// marks a new one of a client without a realm.
#[cold]
pub(in crate::shard) fn note_realm(
    session: &mut Session,
    (realm, is_new): (Option<&str>, bool),
    tenants: &mut Tenants,
    shared: &NodeShared,
    now: Now,
) {
    match (realm, &mut session.entry) {
        (Some(_), _) => tenants.insert(session.no, realm, shared, now),
        (None, Some(entry)) if is_new && shared.realms.has_older_sessions() => {
            entry.mark_without_realm()
        }
        (None, _) => {}
    }
}

/// The ClientId that a client may use; empty if the node is to assign one.
fn bound<'a>(
    binding: ClientIdBinding,
    name: Option<&'a str>,
    given: &'a str,
) -> Result<&'a str, ReasonCode> {
    if binding == ClientIdBinding::Any {
        return Ok(given);
    }
    let name = name.ok_or(ReasonCode::NotAuthorized)?;
    let is_allowed = binding == ClientIdBinding::Replace || given == name || given.is_empty();
    if is_allowed { Ok(name) } else { Err(ReasonCode::ClientIdentifierNotValid) }
}

/// Whether all filters are under a mountpoint; `None` if there are none.
fn is_under<'a>(mountpoint: &str, filters: impl Iterator<Item = &'a str>) -> Option<bool> {
    filters.map(|it| FilterParts::of(it).filter.starts_with(mountpoint)).reduce(|all, it| all && it)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_a_bound_client_id_is_the_name() {
        use ClientIdBinding::{Any, Match, Replace};
        for (binding, name, given, wanted) in [
            (Any, None, "c", Ok("c")),
            (Match, Some("u"), "u", Ok("u")),
            (Match, Some("u"), "", Ok("u")),
            (Match, Some("u"), "c", Err(ReasonCode::ClientIdentifierNotValid)),
            (Replace, Some("u"), "c", Ok("u")),
            (Replace, None, "c", Err(ReasonCode::NotAuthorized)),
        ] {
            assert_eq!(bound(binding, name, given), wanted, "{binding:?} {name:?} {given:?}");
        }
    }

    #[test]
    fn security_an_older_session_belongs_where_all_its_filters_are() {
        let is_own = |filters: &[&str]| is_under("a/", filters.iter().copied());
        assert_eq!(is_own(&["a/x", "$share/g/a/#", "$local/a/+"]), Some(true));
        assert_eq!(
            [is_own(&["a/x", "b/x"]), is_own(&["ab/x"]), is_own(&[])],
            [Some(false), Some(false), None]
        );
    }
}
