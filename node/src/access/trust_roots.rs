//! Refuses a configuration in which one tenant's certificate would open another's listener.

use std::path::Path;

use verge_config::Config;
use verge_config::sections::ListenerSection;
use verge_config::security::{BackendKind, BackendSection};
use verge_mesh::pem::read_certs;

/// Why certificates do not keep the tenants apart.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    #[error(
        "auth.chain: link {0}: no handshake would accept its clients: add the certificates of its ca_file to tls.client_ca"
    )]
    Untrusted(String),
    #[error(
        "auth.chain: one certificate would open both {0} and {1}: give each tenant a certificate link whose ca_file has only that tenant's CA, or both the same realm"
    )]
    Shared(String, String),
    #[error(
        "listeners: {0} admits the certificates of several realms, and those of link {1} also open the mountpoint {2}: name only its tenant's link in each listener's auth"
    )]
    Mountpoints(String, String, String),
}

/// A CA's certificate, as far as it tells who may issue under it.
#[derive(PartialEq, Eq)]
struct Authority {
    subject: Vec<u8>,
    issuer: Vec<u8>,
    key: Vec<u8>,
}

/// A way in with a certificate: a listener, and a link unless there is no chain.
struct Entrance<'a> {
    listener: &'a ListenerSection,
    link: Option<&'a BackendSection>,
    /// Those of the link's `ca_file`.
    own: Option<Vec<Authority>>,
}

/// Files that cannot be read count as empty: their readers say why.
pub(super) fn check(config: &Config) -> Result<(), Fault> {
    let all = config.tls.client_ca.as_deref().map(read).unwrap_or_default();
    let entrances =
        Vec::from_iter(config.listeners.iter().flat_map(|listener| entrances(config, listener)));
    for (index, one) in entrances.iter().enumerate() {
        if !one.own.iter().flatten().all(|own| all.iter().any(|trusted| trusted.overlaps(own))) {
            return Err(Fault::Untrusted(
                one.link.map(BackendSection::name).unwrap_or_default().to_owned(),
            ));
        }
        if let Some(other) = entrances[..index].iter().find(|other| one.opens(other, &all)) {
            return Err(Fault::Shared(other.to_string(), one.to_string()));
        }
    }
    entrances.iter().try_for_each(|one| check_mountpoint(one, &entrances))
}

/// Refuses a fixed mountpoint that several tenants share, while one of them has another.
fn check_mountpoint(one: &Entrance<'_>, all: &[Entrance<'_>]) -> Result<(), Fault> {
    let Some((link, mountpoint)) = one.link.zip(one.fixed_mountpoint()) else { return Ok(()) };
    let is_shared = all.iter().any(|other| {
        other.fixed_mountpoint() == Some(mountpoint) && other.tenant() != one.tenant()
    });
    let of_tenant = all.iter().filter(|other| is_shared && other.tenant() == one.tenant());
    match of_tenant.filter_map(Entrance::fixed_mountpoint).find(|other| *other != mountpoint) {
        Some(other) => Err(Fault::Mountpoints(
            one.listener.url.0.to_string(),
            link.name().to_owned(),
            other.to_owned(),
        )),
        None => Ok(()),
    }
}

fn entrances<'a>(config: &'a Config, listener: &'a ListenerSection) -> Vec<Entrance<'a>> {
    if listener.trust_username || !listener.asks_for_certificates(&config.tls) {
        return Vec::new();
    }
    let is_used = |link: &&BackendSection| {
        link.kind == BackendKind::Certificate
            && (listener.auth.is_empty() || listener.auth.iter().any(|name| name == link.name()))
    };
    let links = config
        .auth
        .chain
        .iter()
        .filter(is_used)
        .map(Some)
        .chain(config.auth.chain.is_empty().then_some(None));
    links
        .map(|link| Entrance {
            listener,
            link,
            own: link.and_then(|link| link.ca_file.as_deref()).map(read),
        })
        .collect()
}

fn read(path: &Path) -> Vec<Authority> {
    let parse = |der: &rustls::pki_types::CertificateDer<'_>| {
        let (_, ca) = x509_parser::parse_x509_certificate(der).ok()?;
        Some(Authority {
            subject: ca.subject().as_raw().into(),
            issuer: ca.issuer().as_raw().into(),
            key: ca.public_key().raw.into(),
        })
    };
    read_certs(path).unwrap_or_default().iter().filter_map(parse).collect()
}

impl Authority {
    fn is_root(&self) -> bool {
        self.subject == self.issuer
    }

    /// Whether one certificate can lead to both. Two roots may have one name.
    fn overlaps(&self, other: &Self) -> bool {
        let is_below = |low: &Self, high: &Self| !low.is_root() && low.issuer == high.subject;
        self.key == other.key || is_below(self, other) || is_below(other, self)
    }
}

impl Entrance<'_> {
    fn fixed_mountpoint(&self) -> Option<&str> {
        self.listener.mountpoint.as_deref().filter(|mountpoint| !mountpoint.contains("${"))
    }

    /// The realm that its link names, or else its mountpoint.
    fn tenant(&self) -> Option<&str> {
        let realm = self.link.and_then(|link| link.realm.as_deref());
        realm.or(self
            .listener
            .mountpoint
            .as_deref()
            .map(|mountpoint| mountpoint.trim_end_matches('/')))
    }

    /// Whether a certificate for it opens the entrance of another tenant. `all` is `tls.client_ca`.
    fn opens(&self, other: &Self, all: &[Authority]) -> bool {
        // With one CA, its owner's clients may be mounted on one listener and not on another.
        let has_one_owner = [self, other].iter().all(|entrance| entrance.own.is_none())
            && self.tenant().zip(other.tenant()).is_none()
            && all.iter().all(|one| all[0].overlaps(one));
        let [ours, theirs] = [self, other].map(|entrance| entrance.own.as_deref().unwrap_or(all));
        self.tenant() != other.tenant()
            && !has_one_owner
            && ours.iter().any(|one| theirs.iter().any(|other| one.overlaps(other)))
    }
}

impl std::fmt::Display for Entrance<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ", self.listener.url.0)?;
        match self.tenant() {
            Some(tenant) => write!(f, "(realm {tenant})"),
            None => f.write_str("(no realm)"),
        }
    }
}
