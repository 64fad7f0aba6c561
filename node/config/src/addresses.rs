//! The sections whose addresses may be host names: `[mesh]` and `[admin]`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use verge_model::NodeId;

use super::endpoint::{Endpoint, HostName};
use super::security::{ApiKeySection, OperatorSection};
use super::text::{Span, SpanOrNever, Text};
use super::topology::Topology;
use crate::keys::section;
use crate::profile::MIB;
use crate::text::{never, secs};

section! {
    /// `[mesh]`
    MeshSection(profile) {
        /// UDP address for links from other nodes; the mesh is off without it or mesh.join
        listen: NodeAddress,
        /// address that peers dial to reach this node; defaults to mesh.listen
        advertise: NodeAddress,
        /// seed nodes; every address of a host name is dialled
        join: Seeds,
        /// this node is behind NAT: it dials its peers, and they do not dial it
        dials_only: bool,
        /// whether units link to all nodes, or only to regional nodes and neighbours; auto is leaves unless the mesh was upgraded; set it at the regional nodes
        topology: Topology = Topology::Auto => reloaded,
        /// maximum other units to which a leaf links
        neighbours_max: u8 = 8,
        /// time within which the Wills of a dead idle leaf are published; an idle link is probed at this interval less 25 s
        idle_dead_after: Text<Span> = secs(45),
        /// trust this user's nodes on loopback without certificates; for trials
        dev: bool,
        /// mesh certificate of this node
        cert: Option<PathBuf> => reloaded,
        /// private key of mesh.cert
        key: Option<PathBuf> => reloaded,
        /// file whose first line is the passphrase of mesh.key
        key_passphrase_file: Option<PathBuf> => reloaded,
        /// CA certificate of the mesh
        ca: Option<PathBuf> => reloaded,
        /// revocation lists for mesh certificates; a changed file is read again
        crl: Option<PathBuf> => reloaded,
        /// time after which an absent node is decommissioned, or never
        forget_after: Text<SpanOrNever> = never(),
        /// how long messages are kept to backfill subscriptions made during a partition
        late_routes_age_max: Text<Span> = secs(600),
        /// memory for backfill messages, and a 16th of their disk space at a cut-off node; 0 disables backfill
        late_routes_bytes_max: usize = profile.pick(16 * MIB, 64 * MIB),
    }
}

impl MeshSection {
    /// Whether this node is part of a mesh.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.listen.written().is_some() || self.seeds() > 0
    }

    /// The number of entries in `mesh.join`.
    pub fn seeds(&self) -> usize {
        self.join.addrs.len() + self.join.names.len()
    }
}

section! {
    /// `[admin]`
    AdminSection {
        /// address of the admin HTTP API
        listen: AdminAddress,
        /// IP address and port that serve only probes, metrics and /api/v1/nearest, without credentials
        public_listen: Option<SocketAddr>,
        /// serve public_listen over TLS, with tls.cert if that is set, or else admin.cert
        public_tls: bool,
        /// certificate chain; makes admin.listen use TLS
        cert: Option<PathBuf> => reloaded,
        /// private key of admin.cert
        key: Option<PathBuf> => reloaded,
        /// further Host names that an API on loopback answers to
        hosts: Vec<String> => reloaded,
        /// while no key or operator is configured, let every local program use the API, instead of asking for DATA_DIR/admin.secret
        trust_loopback: bool => reloaded,
        /// passwords of admin.operators, written by `verge passwd FILE USER`
        users_file: Option<PathBuf> => reloaded,
        /// audit log; defaults to audit.log in the data directory
        audit_file: Option<PathBuf>,
        /// nodes that may use this API over mesh links; if empty, all may read lists, and settings.issuers may kick, trace and query
        peers: Vec<NodeId>,
        /// URL of the dashboard's map tiles, with {z}, {x} and {y}
        map_tiles: Option<String>,
        /// API keys
        api_keys: Vec<ApiKeySection> => reloaded,
        /// operator accounts
        operators: Vec<OperatorSection> => reloaded,
    }
}

/// An optional IP address or host name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Option<Text<Endpoint>>", into = "Option<Text<Endpoint>>")]
pub struct NodeAddress {
    /// For a name, `resolve_own` sets it at the start.
    pub addr: Option<SocketAddr>,
    pub name: Option<HostName>,
}

impl NodeAddress {
    /// As it was written.
    #[must_use]
    pub fn written(&self) -> Option<Endpoint> {
        self.name.clone().map(Endpoint::Name).or(self.addr.map(Endpoint::Addr))
    }
}

impl From<Option<Text<Endpoint>>> for NodeAddress {
    fn from(written: Option<Text<Endpoint>>) -> Self {
        written.map_or_else(Self::default, |Text(at)| Self { addr: at.addr(), name: at.name() })
    }
}

impl From<NodeAddress> for Option<Text<Endpoint>> {
    fn from(address: NodeAddress) -> Self {
        address.written().map(Text)
    }
}

/// `admin.listen`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "Text<Endpoint>", into = "Text<Endpoint>")]
pub struct AdminAddress {
    /// For a name, it is loopback until `resolve_own` sets it.
    pub addr: SocketAddr,
    pub name: Option<HostName>,
}

impl Default for AdminAddress {
    fn default() -> Self {
        Self { addr: (Ipv4Addr::LOCALHOST, crate::profile::ADMIN_PORT).into(), name: None }
    }
}

impl From<Text<Endpoint>> for AdminAddress {
    fn from(Text(written): Text<Endpoint>) -> Self {
        match written {
            Endpoint::Addr(addr) => Self { addr, name: None },
            Endpoint::Name(name) => {
                Self { addr: (Ipv4Addr::LOCALHOST, name.port).into(), name: Some(name) }
            }
        }
    }
}

impl From<AdminAddress> for Text<Endpoint> {
    fn from(address: AdminAddress) -> Self {
        Self(address.name.map_or(Endpoint::Addr(address.addr), Endpoint::Name))
    }
}

/// `mesh.join`
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Vec<Text<Endpoint>>", into = "Vec<Text<Endpoint>>")]
pub struct Seeds {
    pub addrs: Vec<SocketAddr>,
    pub names: Vec<HostName>,
}

impl From<Vec<Text<Endpoint>>> for Seeds {
    fn from(written: Vec<Text<Endpoint>>) -> Self {
        let addrs = written.iter().filter_map(|seed| seed.0.addr()).collect();
        Self { addrs, names: written.iter().filter_map(|seed| seed.0.name()).collect() }
    }
}

impl From<Seeds> for Vec<Text<Endpoint>> {
    fn from(seeds: Seeds) -> Self {
        let addrs = seeds.addrs.into_iter().map(Endpoint::Addr);
        addrs.chain(seeds.names.into_iter().map(Endpoint::Name)).map(Text).collect()
    }
}

#[cfg(test)]
mod tests {
    use verge_model::Role;

    use crate::Loader;

    #[test]
    fn names_are_printed_and_compared_as_written() {
        let mut loader = Loader::new();
        for setting in ["mesh.join=seed:1,127.0.0.1:2", "mesh.advertise=me:3", "admin.listen=me:4"]
        {
            loader.set(setting).unwrap();
        }
        let loaded = loader.resolve(Role::Rsu).unwrap();
        let text = loaded.explain();
        for line in [r#"join = ["127.0.0.1:2","seed:1"]"#, r#"advertise = "me:3""#, r#""me:4""#] {
            assert!(text.contains(line), "{text}");
        }
        let mut resolved = loaded.clone();
        resolved.mesh.advertise.addr = Some("127.0.0.1:3".parse().unwrap());
        resolved.admin.listen.addr = "127.0.0.2:4".parse().unwrap();
        assert_eq!(resolved.differences(&loaded), Vec::<String>::new());
    }
}
