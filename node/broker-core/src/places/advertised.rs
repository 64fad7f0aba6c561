//! The listeners that nodes advertise, and which of them a client can use in place of its own.

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// What a listener must share with another to take its clients, beside the transport.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListenerKind {
    /// That of a node of an earlier release.
    Unknown,
    /// Its `name`.
    Named(Arc<str>),
    /// A hash of its authentication and mountpoint.
    Unnamed(u64),
}

/// A listener as clients reach it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advertised {
    /// `SCHEME://HOST:PORT`, and a WebSocket's path.
    pub url: Arc<str>,
    /// Whose clients it takes.
    pub kind: ListenerKind,
}

/// A listener of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnListener {
    /// Its URL, as its connections know it.
    pub bound: Arc<str>,
    /// Whose clients it takes.
    pub kind: ListenerKind,
    /// Its URL for clients elsewhere, if it has one.
    pub advertised: Option<Arc<str>>,
}

/// The listener that a client has come through.
#[derive(Debug, Clone)]
pub(crate) struct Entrance {
    own: OwnListener,
    /// Whether this node has no other of its transport.
    is_only: bool,
    pub(super) is_from_loopback: bool,
}

#[derive(Debug, Clone, Copy)]
struct UrlParts<'a> {
    scheme: &'a str,
    authority: &'a str,
    path: &'a str,
}

impl<'a> UrlParts<'a> {
    fn of(url: &'a str) -> Self {
        let (scheme, rest) = url.split_once("://").unwrap_or(("tcp", url));
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        Self { scheme, authority, path }
    }

    fn host(self) -> &'a str {
        let host = self.authority.rsplit_once(':').map_or(self.authority, |(host, _)| host);
        host.trim_matches(['[', ']'])
    }
}

/// A Server Reference has neither a scheme nor a path, so the client keeps both.
fn has_same_transport(one: &str, other: &str) -> bool {
    let (one, other) = (UrlParts::of(one), UrlParts::of(other));
    one.scheme == other.scheme && one.path == other.path
}

/// Whether a host name or address leads every machine to itself.
#[must_use]
pub fn is_loopback_host(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    host.parse::<IpAddr>().map_or(host.rsplit('.').next() == Some("localhost"), is_loopback)
}

pub(crate) fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

impl Advertised {
    /// A listener of which only the URL is known.
    pub(crate) fn unknown(url: &str) -> Self {
        Self { url: url.into(), kind: ListenerKind::Unknown }
    }

    /// `is_local`: the client connects from the machine of this listener, over loopback.
    pub(super) fn is_reachable(&self, is_local: bool) -> bool {
        let host = UrlParts::of(&self.url).host();
        !host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
            && (is_local || !is_loopback_host(host))
    }
}

impl OwnListener {
    pub(crate) fn announced(&self) -> Option<Advertised> {
        Some(Advertised { url: self.advertised.clone()?, kind: self.kind.clone() })
    }
}

impl Entrance {
    /// `None` if a reload has closed that listener. Without any listeners, only the transport counts.
    pub(super) fn of(listener: &str, all: &[OwnListener], is_from_loopback: bool) -> Option<Self> {
        let own = match all {
            [] => OwnListener {
                bound: listener.into(),
                kind: ListenerKind::Unknown,
                advertised: None,
            },
            all => all.iter().find(|own| &*own.bound == listener)?.clone(),
        };
        let is_only = all.iter().filter(|it| has_same_transport(&it.bound, listener)).count() <= 1;
        Some(Self { own, is_only, is_from_loopback })
    }

    /// The `HOST:PORT` among a node's listeners at which the client can go on.
    pub(super) fn reference_in<'a>(
        &self,
        listeners: &'a [Advertised],
        is_local: bool,
    ) -> Option<&'a str> {
        let alike = listeners.iter().filter(|it| has_same_transport(&it.url, &self.own.bound));
        let is_plain_choice = self.is_only && alike.clone().count() == 1;
        let mut fitting = alike.filter(|it| match (&self.own.kind, &it.kind) {
            (ListenerKind::Unknown, _) => true,
            (_, ListenerKind::Unknown) => is_plain_choice,
            (own, other) => own == other,
        });
        // An address that all nodes share leads to none in particular.
        let is_other = |it: &Advertised| Some(&it.url) != self.own.advertised.as_ref();
        let found = fitting.find(|it| it.is_reachable(is_local) && is_other(it))?;
        Some(UrlParts::of(&found.url).authority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str) -> ListenerKind {
        ListenerKind::Named(name.into())
    }

    fn own(bound: &str, kind: ListenerKind) -> OwnListener {
        OwnListener { bound: bound.into(), kind, advertised: Some("tls://here:1".into()) }
    }

    #[test]
    fn only_a_listener_of_the_same_kind_and_transport_is_given() {
        let all =
            [own("tls://[::]:1", named("south")), own("ws://[::]:2/a", ListenerKind::Unnamed(7))];
        let theirs = [
            ("tls://b:1", named("north")),
            ("quic://b:2", named("south")),
            ("tls://here:1", named("south")),
            ("tls://b:3", named("south")),
            ("ws://b:4/other", ListenerKind::Unnamed(7)),
            ("ws://b:5/a", ListenerKind::Unnamed(8)),
            ("ws://b:6/a", ListenerKind::Unnamed(7)),
        ];
        let theirs = theirs.map(|(url, kind)| Advertised { url: url.into(), kind });
        let reference = |bound| Entrance::of(bound, &all, false)?.reference_in(&theirs, false);
        assert_eq!(reference("tls://[::]:1"), Some("b:3"));
        assert_eq!(reference("ws://[::]:2/a"), Some("b:6"));
        assert_eq!(reference("tls://[::]:9"), None);
    }

    #[test]
    fn an_earlier_release_is_given_only_where_neither_node_has_a_choice() {
        let all = [own("tcp://a:1", named("north")), own("tcp://a:2", named("south"))];
        let theirs = ["tcp://b:1", "tcp://b:2"].map(Advertised::unknown);
        let reference = |own: usize, other: usize| {
            Entrance::of("tcp://a:1", &all[..own], false)?.reference_in(&theirs[..other], false)
        };
        assert_eq!([reference(1, 1), reference(2, 1), reference(1, 2)], [Some("b:1"), None, None]);
    }

    #[test]
    fn a_wildcard_is_never_reachable_and_loopback_only_from_its_machine() {
        let reach = |host: &str| {
            let listener = Advertised::unknown(&format!("tcp://{host}:1"));
            [false, true].map(|is_local| listener.is_reachable(is_local))
        };
        assert_eq!(["0.0.0.0", "[::]"].map(reach), [[false, false]; 2]);
        let loopback = ["127.0.0.2", "[::1]", "[::ffff:127.0.0.1]", "localhost", "a.localhost"];
        assert_eq!(loopback.map(reach), [[false, true]; 5]);
        assert_eq!(["192.0.2.1", "localhost.example"].map(reach), [[true, true]; 2]);
    }
}
