//! The clients for which a unit needs leases: those with a connection, a session or a log segment there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use verge_broker_types::ids::SessionNo;
use verge_model::ClientKey;

use super::frame::{Ask, Change};
use crate::router::parts::FilterParts;

/// Shards write it before they send any mail about a client, and the hub reads it before it takes any.
#[derive(Debug, Default)]
pub(crate) struct Holdings {
    inner: Mutex<Inner>,
    has_news: AtomicBool,
    /// Whether no shard has told the hub of that news.
    needs_mail: AtomicBool,
}

#[derive(Debug, Default)]
struct Inner {
    clients: BTreeMap<ClientKey, Held>,
    sessions: FxHashMap<SessionNo, ClientKey>,
    /// `None` while nobody is told.
    news: Option<News>,
}

/// The changes that servers have not been told, in order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct News {
    pub(crate) changes: Vec<Change>,
    /// Whether a server waits for one of them.
    pub(crate) is_urgent: bool,
}

#[derive(Debug, Default)]
struct Held {
    /// Its connections, sessions and offers.
    uses: u32,
    connections: u32,
    mountpoint: Box<str>,
    has_own_rights: bool,
    /// A connection has told the mountpoint, or a filter that there is none. Otherwise it is a guess.
    is_mountpoint_known: bool,
    /// What the servers were told.
    is_connected: bool,
    is_refused: bool,
}

/// Keeps a client's lease until it is dropped.
#[derive(Debug)]
pub(crate) struct Hold {
    holdings: Arc<Holdings>,
    client: ClientKey,
    is_connection: bool,
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holdings.change(|inner| inner.release(&self.client, self.is_connection));
    }
}

impl Holdings {
    pub(crate) fn hold_connection(
        self: &Arc<Self>,
        client: &ClientKey,
        mountpoint: &str,
        has_own_rights: bool,
    ) -> Hold {
        self.change(|inner| {
            let held = inner.clients.entry(client.clone()).or_default();
            let is_news = !held.is_connected || *held.mountpoint != *mountpoint;
            (held.uses, held.connections) = (held.uses + 1, held.connections + 1);
            (held.mountpoint, held.is_mountpoint_known) = (mountpoint.into(), true);
            (held.is_connected, held.has_own_rights) = (true, has_own_rights);
            if is_news {
                inner.ask(client);
            }
        });
        Hold { holdings: Arc::clone(self), client: client.clone(), is_connection: true }
    }

    /// For a session that another node offers.
    pub(crate) fn hold_offer(self: &Arc<Self>, client: &ClientKey) -> Hold {
        self.change(|inner| inner.hold(client));
        Hold { holdings: Arc::clone(self), client: client.clone(), is_connection: false }
    }

    /// It may be known already.
    pub(crate) fn add_session(&self, session: SessionNo, client: &ClientKey) {
        self.change(|inner| {
            if inner.sessions.insert(session, client.clone()).is_none() {
                inner.hold(client);
            }
        });
    }

    pub(crate) fn remove_session(&self, session: SessionNo) {
        self.change(|inner| {
            if let Some(client) = inner.sessions.remove(&session) {
                inner.release(&client, false);
            }
        });
    }

    /// A session has a filter. That tells whether its realm is a mountpoint, which its key does not.
    pub(crate) fn note_filter(&self, session: SessionNo, filter: &str) {
        self.change(|inner| {
            let client = inner.sessions.get(&session).filter(|it| it.realm().is_some()).cloned();
            let Some((client, held)) =
                client.and_then(|it| Some((it.clone(), inner.clients.get_mut(&it)?)))
            else {
                return;
            };
            let mountpoint = mountpoint_in(&client, FilterParts::of(filter).filter);
            if !held.is_mountpoint_known && *held.mountpoint != *mountpoint {
                (held.mountpoint, held.is_mountpoint_known) =
                    (mountpoint.into(), mountpoint.is_empty());
                inner.ask(&client);
            }
        });
    }

    /// A client is about to be sent to another node, which must get its lease however far away it is.
    pub(crate) fn note_leaving(&self, client: &ClientKey) {
        self.change(|inner| inner.leave(client));
    }

    pub(crate) fn note_refused(&self, client: &ClientKey) {
        self.inner.lock().clients.get_mut(client).into_iter().for_each(|it| it.is_refused = true);
    }

    /// Starts or stops collecting news. Returns whether that is a change.
    pub(crate) fn set_telling(&self, is_on: bool) -> bool {
        let news = &mut self.inner.lock().news;
        let is_change = news.is_some() != is_on;
        if is_change {
            *news = is_on.then(News::default);
        }
        is_change
    }

    /// What the servers are told of a client.
    pub(crate) fn get(&self, client: &ClientKey) -> Option<Ask> {
        self.inner.lock().clients.get(client).map(|held| held.ask(client))
    }

    /// All clients, unless nobody is told.
    pub(crate) fn all(&self) -> Option<Vec<Ask>> {
        let inner = self.inner.lock();
        let all = inner.clients.iter().map(|(client, held)| held.ask(client));
        inner.news.is_some().then(|| all.collect())
    }

    #[inline]
    pub(crate) fn has_news(&self) -> bool {
        self.has_news.load(Ordering::Acquire)
    }

    /// True once for each time that news begins to wait.
    #[inline]
    pub(crate) fn take_need_for_mail(&self) -> bool {
        self.needs_mail.load(Ordering::Relaxed) && self.needs_mail.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn take_news(&self) -> News {
        let mut inner = self.inner.lock();
        self.has_news.store(false, Ordering::Release);
        inner.news.as_mut().map(std::mem::take).unwrap_or_default()
    }

    fn change(&self, change: impl FnOnce(&mut Inner)) {
        let mut inner = self.inner.lock();
        change(&mut inner);
        let has_news = inner.news.as_ref().is_some_and(|news| !news.changes.is_empty());
        if has_news && !self.has_news.swap(true, Ordering::AcqRel) {
            self.needs_mail.store(true, Ordering::Release);
        }
    }
}

impl Inner {
    fn hold(&mut self, client: &ClientKey) {
        let held = self.clients.entry(client.clone()).or_default();
        held.uses += 1;
        if held.uses == 1 {
            held.mountpoint =
                realm_text(client).map_or_else(Box::default, |it| format!("{it}/").into());
            self.ask(client);
        }
    }

    fn release(&mut self, client: &ClientKey, is_connection: bool) {
        let Some(held) = self.clients.get_mut(client) else { return };
        held.uses -= 1;
        held.connections -= u32::from(is_connection);
        let (is_used, is_refused) = (held.uses > 0, held.is_refused);
        if held.connections == 0 {
            self.leave(client);
        }
        if !is_used {
            self.clients.remove(client);
            // Messages may wait for a refused lease.
            self.tell(Change::Release(client.clone()), is_refused);
        }
    }

    fn leave(&mut self, client: &ClientKey) {
        if self.clients.get_mut(client).is_some_and(|it| std::mem::take(&mut it.is_connected)) {
            self.tell(Change::Left(client.clone()), false);
        }
    }

    fn ask(&mut self, client: &ClientKey) {
        if let Some(ask) = self.clients.get(client).map(|held| held.ask(client)) {
            self.tell(Change::Ask(ask), true);
        }
    }

    fn tell(&mut self, change: Change, is_urgent: bool) {
        if let Some(news) = &mut self.news {
            news.changes.push(change);
            news.is_urgent |= is_urgent;
        }
    }
}

impl Held {
    fn ask(&self, client: &ClientKey) -> Ask {
        let Self { ref mountpoint, is_connected, has_own_rights, .. } = *self;
        Ask { client: client.clone(), mountpoint: mountpoint.clone(), is_connected, has_own_rights }
    }
}

/// The part of a key that stands for its mountpoint, if it has one.
fn realm_text(client: &ClientKey) -> Option<String> {
    client.realm()?;
    verge_model::Principal::mountpoint_of(&client.author()).map(str::to_owned)
}

/// The mountpoint that all filters of a session begin with.
pub(super) fn mountpoint_of_session(client: &ClientKey, filters: &[String]) -> String {
    let each = filters.iter().map(|it| mountpoint_in(client, FilterParts::of(it).filter));
    each.min_by_key(|it| it.len()).unwrap_or_default().to_owned()
}

fn mountpoint_in<'a>(client: &ClientKey, filter: &'a str) -> &'a str {
    let text = realm_text(client).unwrap_or_default();
    let Some(rest) = filter.strip_prefix(&text) else { return "" };
    &filter[..text.len() + usize::from(rest.starts_with('/') && !text.ends_with('/'))]
}

#[cfg(test)]
mod tests {
    use verge_model::Principal;

    use super::*;

    fn telling() -> Arc<Holdings> {
        let holdings = Arc::<Holdings>::default();
        assert!(holdings.all().is_none() && holdings.set_telling(true));
        holdings
    }

    fn ask(client: &ClientKey, mountpoint: &str, is_connected: bool) -> Change {
        Change::Ask(Ask {
            client: client.clone(),
            mountpoint: mountpoint.into(),
            is_connected,
            has_own_rights: false,
        })
    }

    #[test]
    fn a_lease_lasts_from_the_connection_to_the_last_segment() {
        let (holdings, car) = (telling(), ClientKey::anonymous("car"));
        let first = holdings.hold_connection(&car, "", false);
        [1, 2, 2].into_iter().for_each(|no| holdings.add_session(SessionNo(no), &car));
        let second = holdings.hold_connection(&car, "", false);
        drop(first);
        assert!(holdings.take_need_for_mail() && !holdings.take_need_for_mail());
        assert_eq!(
            holdings.take_news(),
            News { changes: vec![ask(&car, "", true)], is_urgent: true }
        );
        drop(second);
        holdings.remove_session(SessionNo(1));
        assert_eq!(holdings.all().unwrap().len(), 1);
        holdings.remove_session(SessionNo(2));
        let changes = vec![Change::Left(car.clone()), Change::Release(car)];
        assert_eq!(holdings.take_news(), News { changes, is_urgent: false });
    }

    #[test]
    fn the_filters_of_a_stored_session_tell_its_mountpoint() {
        let principal = Principal::text("car", Some("north"), None);
        let (holdings, car) = (telling(), ClientKey { principal, client_id: "c".into() });
        holdings.add_session(SessionNo(1), &car);
        ["north/a", "a", "north/b"]
            .into_iter()
            .for_each(|it| holdings.note_filter(SessionNo(1), it));
        assert_eq!(
            holdings.take_news().changes,
            [ask(&car, "north/", false), ask(&car, "", false)]
        );
    }
}
