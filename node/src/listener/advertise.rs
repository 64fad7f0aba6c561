//! Works out the address at which clients elsewhere reach each listener, and whose clients it takes.

use std::net::IpAddr;
use std::sync::Arc;

use verge_broker_core::places::advertised::{ListenerKind, OwnListener, is_loopback_host};
use verge_config::Config;
use verge_config::sections::{ClientCertificate, ListenerSection};
use verge_config::text::{ListenerUrl, Text};
use verge_config::vehicles::Advertise;
use verge_mesh_proto::grants::Grant;
use verge_model::hash::fnv1a;

use crate::tls::names::ServerNames;

/// What a node's addresses depend on.
pub(crate) struct Advertiser<'a> {
    pub(crate) config: &'a Config,
    /// The names of the listeners' certificates, if there are any.
    pub(crate) names: Option<ServerNames>,
    pub(crate) grant: Option<Grant>,
}

fn host_of(url: &ListenerUrl) -> &str {
    url.authority.rsplit_once(':').map_or(&url.authority, |(host, _)| host)
}

fn is_wildcard(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
}

/// The URL at another host, and perhaps port.
fn moved(url: &ListenerUrl, host: &str, port: Option<u16>) -> ListenerUrl {
    let own = url.authority.rsplit(':').next().unwrap_or_default();
    let port = port.map_or_else(|| own.to_owned(), |port| port.to_string());
    ListenerUrl { authority: format!("{host}:{port}"), ..url.clone() }
}

impl Advertiser<'_> {
    /// `bound` gives the URL, with its real port, of each listener of the configuration in turn.
    pub(crate) fn listeners(&self, bound: &[Arc<str>]) -> Vec<OwnListener> {
        let own = self.config.listeners.iter().zip(bound).map(|(section, bound)| {
            let url = bound.parse().unwrap_or_else(|_| section.url.0.clone());
            let advertised = self.url_of(&url, section).map(|url| self.granted(&url).into());
            let kind = match section.name.as_deref() {
                Some(name) => ListenerKind::Named(name.into()),
                None => ListenerKind::Unnamed(self.terms_of(section)),
            };
            OwnListener { bound: Arc::clone(bound), kind, advertised }
        });
        own.collect()
    }

    /// One line for each listener to which clients should be sent and cannot.
    pub(crate) fn problems(&self) -> Vec<String> {
        let is_steering = self.config.steering.enabled && self.config.mesh.is_on();
        let problem = |section: &ListenerSection| {
            let url = &section.url.0;
            let cause = match (&section.advertise, self.url_of(url, section)) {
                _ if section.terminals.is_on() => return None,
                (Some(_), Some(chosen)) if self.granted(&chosen) != chosen.to_string() => {
                    format!("this node's grant lacks the host {}", host_of(&chosen))
                }
                // A proxy may show a certificate of its own.
                (Some(_), Some(chosen))
                    if !section.proxy_protocol && !self.is_verified(&chosen) =>
                {
                    format!("its certificate lacks the host {}", host_of(&chosen))
                }
                (None, chosen)
                    if is_steering
                        && !is_loopback_host(host_of(url))
                        && chosen.as_ref().is_none_or(|it| is_loopback_host(host_of(it))) =>
                {
                    "no vehicle is steered to it: set its address for clients, or \"none\""
                        .to_owned()
                }
                (Some(_) | None, _) => return None,
            };
            Some(format!("listeners.advertise of {url}: {cause}"))
        };
        self.config.listeners.iter().filter_map(problem).collect()
    }

    fn url_of(&self, url: &ListenerUrl, section: &ListenerSection) -> Option<ListenerUrl> {
        match &section.advertise {
            _ if section.terminals.is_on() => return None,
            Some(Text(Advertise::At { host, port })) => return Some(moved(url, host, *port)),
            Some(Text(Advertise::None)) => return None,
            // Its own address admits only the proxy.
            None if section.proxy_protocol => return None,
            None => {}
        }
        let own = host_of(&section.url.0);
        let granted = self.granted(url).parse().ok().filter(|it| it != url);
        let mut hosts = Vec::from_iter(granted.iter().map(host_of));
        if is_wildcard(own) {
            hosts.extend(self.config.mesh.advertise.name.iter().map(|name| name.host.as_str()));
        } else {
            hosts.push(own);
        }
        if let Some(names) = self.names.as_ref().filter(|_| url.scheme.has_tls()) {
            // A name of the node itself leads here, and one that all nodes share anywhere.
            let is_own = |name: &&str| name.split('.').next() == Some(self.config.node.id.as_str());
            let names = names.hosts().filter(is_own).chain(names.hosts());
            hosts
                .extend(names.filter(|it| {
                    is_wildcard(own) || is_loopback_host(it) == is_loopback_host(own)
                }));
        }
        hosts.extend(is_wildcard(own).then_some("127.0.0.1"));
        hosts.sort_by_key(|host| is_loopback_host(host));
        hosts.into_iter().map(|host| moved(url, host, None)).find(|url| self.is_verified(url))
    }

    /// Whether a client that dials this URL accepts the certificate that it is shown.
    fn is_verified(&self, url: &ListenerUrl) -> bool {
        !url.scheme.has_tls() || self.names.as_ref().is_none_or(|it| it.covers(host_of(url)))
    }

    fn granted(&self, url: &ListenerUrl) -> String {
        let url = url.to_string();
        self.grant.as_ref().map_or_else(|| url.clone(), |grant| grant.advertised(&url))
    }

    /// A hash of what decides who a listener's clients are, and which topics they see. Nodes of different
    /// releases compare it, so its input must not change.
    fn terms_of(&self, section: &ListenerSection) -> u64 {
        let auth = &self.config.auth;
        let chain = auth.chain.iter().filter(|it| {
            section.auth.is_empty() || it.name.as_ref().is_some_and(|it| section.auth.contains(it))
        });
        let chain = Vec::from_iter(chain.map(|it| (it.kind.as_str(), &it.name, &it.realm)));
        let certificate = match section.url.0.scheme.has_tls() {
            true => section.client_certificate.unwrap_or(self.config.tls.client_certificate),
            false => ClientCertificate::None,
        };
        let terms = serde_json::json!([
            section.auth,
            chain,
            auth.users_file.is_some(),
            section.allow_anonymous.unwrap_or(auth.allow_anonymous),
            certificate,
            section.trust_username,
            section.client_id,
            section.mountpoint,
        ]);
        fnv1a(terms.to_string().into_bytes())
    }
}

/// The URLs for a node's handshake, by which earlier releases redirect. `usual` has one for each listener.
pub(crate) fn for_handshake(
    config: &Config,
    own: &[OwnListener],
    usual: Vec<String>,
) -> Vec<String> {
    let chosen =
        config.listeners.iter().zip(own).zip(&usual).filter_map(|((section, own), usual)| {
            match section.advertise {
                _ if section.terminals.is_on() => None,
                Some(_) => own.advertised.as_deref().map(str::to_owned),
                None => Some(usual.clone()),
            }
        });
    // A node without any counts as one that serves no clients.
    let shown = config.listeners.iter().zip(&usual);
    let shown = shown.map(|(section, usual)| section.terminals.protocol.in_url(usual));
    Some(Vec::from_iter(chosen)).filter(|all| !all.is_empty()).unwrap_or_else(|| shown.collect())
}

#[cfg(test)]
mod tests {
    use verge_config::Loader;
    use verge_model::Role;

    use super::*;

    fn advertised(listener: &str, certified: &[&str], more: &[&str]) -> (Option<String>, usize) {
        let mut loader = Loader::new();
        let listener = format!("listeners=[{{{listener}}}]");
        let fixed =
            ["node.id=rsu-1", "mesh.listen=192.0.2.9:7", "steering.enabled=true", &listener];
        fixed.iter().chain(more).for_each(|it| loader.set(it).unwrap());
        let config = loader.resolve(Role::Rsu).unwrap();
        let names = Some(ServerNames::of_texts(certified));
        let advertiser = Advertiser { config: &config, names, grant: None };
        let own = advertiser.listeners(&[config.listeners[0].url.0.to_string().into()]);
        (own[0].advertised.as_deref().map(str::to_owned), advertiser.problems().len())
    }

    #[test]
    fn an_address_is_one_that_a_client_can_reach_and_verify() {
        let (tcp, tls) = ("url='tcp://0.0.0.0:1'", "url='tls://0.0.0.0:1'");
        for (listener, certified, more, url, problems) in [
            (tcp, &[][..], &[][..], Some("tcp://127.0.0.1:1"), 1),
            (tcp, &[], &["mesh.advertise=pod.example:7"], Some("tcp://pod.example:1"), 0),
            ("url='tcp://192.0.2.1:1'", &[], &[], Some("tcp://192.0.2.1:1"), 0),
            ("url='tcp://192.0.2.1:1', proxy_protocol=true", &[], &[], None, 1),
            ("url='ws://[::]:1/a', advertise='lb:2'", &[], &[], Some("ws://lb:2/a"), 0),
            ("url='tcp://[::]:1', advertise='none'", &[], &[], None, 0),
            (
                tls,
                &["localhost", "all.example", "rsu-1.example"],
                &[],
                Some("tls://rsu-1.example:1"),
                0,
            ),
            (tls, &["*.example"], &[], None, 1),
            (tls, &["*.example"], &["mesh.advertise=a.example:7"], Some("tls://a.example:1"), 0),
            ("url='tls://192.0.2.1:1'", &["a.example"], &[], Some("tls://a.example:1"), 0),
            (
                "url='tls://127.0.0.1:1'",
                &["a.example", "localhost"],
                &[],
                Some("tls://localhost:1"),
                0,
            ),
            ("url='tls://[::]:1', advertise='b'", &["a"], &[], Some("tls://b:1"), 1),
        ] {
            let wanted = (url.map(str::to_owned), problems);
            assert_eq!(advertised(listener, certified, more), wanted, "{listener} {certified:?}");
        }
    }
}
