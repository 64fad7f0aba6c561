//! The sections whose addresses may be host names: `[mesh]` and `[admin]`.
//!
//! One key holds either an IP address or a name. The sections keep the two in separate fields,
//! and convert from and to the written form when they are read or printed.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use verge_model::NodeId;

use super::endpoint::{Endpoint, HostName};
use super::security::{ApiKeySection, OperatorSection};
use super::text::{Span, SpanOrNever, Text};
use super::topology::Topology;

/// `[mesh]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "WrittenMesh", into = "WrittenMesh")]
pub struct MeshSection {
    /// UDP address for links from other nodes.
    pub listen: Option<SocketAddr>,
    /// `mesh.listen`, if it is a name. [`verge_service::mesh::names::resolve_own`] sets `listen` from it.
    pub listen_name: Option<HostName>,
    /// The address that peers dial to reach this node.
    pub advertise: Option<SocketAddr>,
    /// `mesh.advertise`, if it is a name. `advertise` then holds its address at startup, if any.
    pub advertise_name: Option<HostName>,
    /// Seed nodes given by IP address.
    pub join: Vec<SocketAddr>,
    /// Seed nodes given by name.
    pub join_names: Vec<HostName>,
    /// Peers cannot dial this node; it dials them.
    pub dials_only: bool,
    /// Nodes of one user on loopback share a CA that is created on first use.
    pub dev: bool,
    /// This node's mesh certificate.
    pub cert: Option<PathBuf>,
    /// Its private key.
    pub key: Option<PathBuf>,
    /// File whose first line is the passphrase of that key.
    pub key_passphrase_file: Option<PathBuf>,
    /// The CA certificate of the mesh.
    pub ca: Option<PathBuf>,
    /// The revocation list for mesh certificates.
    pub crl: Option<PathBuf>,
    /// Whether every relayed link must prove the identity of its far end.
    pub verify_relayed: bool,
    /// The highest mesh protocol version to use.
    pub wire_max: u16,
    /// How long accepted messages are kept to backfill subscriptions that this node learns late.
    pub late_routes_age_max: Text<Span>,
    /// Memory for those messages.
    pub late_routes_bytes_max: usize,
    /// How long another node may be absent before it is decommissioned.
    pub forget_after: Text<SpanOrNever>,
    /// Regional nodes choose for the mesh. `Full` at a unit keeps only that unit linked to all nodes.
    pub topology: Topology,
    /// Most other units to which a leaf links.
    pub neighbours_max: u8,
    /// Within how long the Wills of a dead idle leaf are published.
    pub idle_dead_after: Text<Span>,
}

impl MeshSection {
    /// Whether this node is part of a mesh.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.listen.is_some() || self.listen_name.is_some() || self.seeds() > 0
    }

    /// The number of entries in `mesh.join`.
    pub(crate) fn seeds(&self) -> usize {
        self.join.len() + self.join_names.len()
    }

    /// `mesh.listen` as it was written.
    pub(crate) fn written_listen(&self) -> Option<Endpoint> {
        written(self.listen_name.clone(), self.listen)
    }
}

/// `[admin]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "WrittenAdmin", into = "WrittenAdmin")]
pub struct AdminSection {
    /// Address of the HTTP API. For a name, it is loopback until
    /// [`verge_service::mesh::names::resolve_own`] sets it.
    pub listen: SocketAddr,
    /// `admin.listen`, if it is a name.
    pub listen_name: Option<HostName>,
    /// Who may use the API.
    pub access: AdminAccess,
}

/// The keys of `[admin]` that protect the API.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AdminAccess {
    /// Address that serves only probes, metrics and `/api/v1/nearest`, without credentials.
    pub public_listen: Option<SocketAddr>,
    /// Certificate chain of the API.
    pub cert: Option<PathBuf>,
    /// Its private key.
    pub key: Option<PathBuf>,
    /// Further names that requests on loopback may have as their `Host`.
    pub hosts: Vec<String>,
    /// Whether callers on loopback need no key while none is configured.
    pub trust_loopback: bool,
    /// Keys for programs.
    pub api_keys: Vec<ApiKeySection>,
    /// The passwords of `operators`.
    pub users_file: Option<PathBuf>,
    /// Accounts for people.
    pub operators: Vec<OperatorSection>,
    /// The audit log; `audit.log` in the data directory if not set.
    pub audit_file: Option<PathBuf>,
    /// The nodes that may use this API over mesh links.
    pub peers: Vec<NodeId>,
    /// The URL template of the dashboard's map tiles.
    pub map_tiles: Option<String>,
    /// Whether `public_listen` has TLS.
    pub public_tls: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenMesh {
    listen: Option<Text<Endpoint>>,
    advertise: Option<Text<Endpoint>>,
    join: Vec<Text<Endpoint>>,
    dials_only: bool,
    dev: bool,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    key_passphrase_file: Option<PathBuf>,
    ca: Option<PathBuf>,
    crl: Option<PathBuf>,
    verify_relayed: bool,
    wire_max: u16,
    late_routes_age_max: Text<Span>,
    late_routes_bytes_max: usize,
    forget_after: Text<SpanOrNever>,
    topology: Topology,
    neighbours_max: u8,
    idle_dead_after: Text<Span>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenAdmin {
    listen: Text<Endpoint>,
    public_listen: Option<SocketAddr>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    hosts: Vec<String>,
    trust_loopback: bool,
    api_keys: Vec<ApiKeySection>,
    users_file: Option<PathBuf>,
    operators: Vec<OperatorSection>,
    audit_file: Option<PathBuf>,
    peers: Vec<NodeId>,
    map_tiles: Option<String>,
    public_tls: bool,
}

/// A name takes precedence over the address that it resolved to.
fn written(name: Option<HostName>, addr: Option<SocketAddr>) -> Option<Endpoint> {
    name.map(Endpoint::Name).or(addr.map(Endpoint::Addr))
}

impl From<WrittenMesh> for MeshSection {
    fn from(mesh: WrittenMesh) -> Self {
        Self {
            listen: mesh.listen.as_ref().and_then(|listen| listen.0.addr()),
            listen_name: mesh.listen.as_ref().and_then(|listen| listen.0.name()),
            advertise: mesh.advertise.as_ref().and_then(|advertise| advertise.0.addr()),
            advertise_name: mesh.advertise.as_ref().and_then(|advertise| advertise.0.name()),
            join: mesh.join.iter().filter_map(|seed| seed.0.addr()).collect(),
            join_names: mesh.join.iter().filter_map(|seed| seed.0.name()).collect(),
            dials_only: mesh.dials_only,
            dev: mesh.dev,
            cert: mesh.cert,
            key: mesh.key,
            key_passphrase_file: mesh.key_passphrase_file,
            ca: mesh.ca,
            crl: mesh.crl,
            verify_relayed: mesh.verify_relayed,
            wire_max: mesh.wire_max,
            late_routes_age_max: mesh.late_routes_age_max,
            late_routes_bytes_max: mesh.late_routes_bytes_max,
            forget_after: mesh.forget_after,
            topology: mesh.topology,
            neighbours_max: mesh.neighbours_max,
            idle_dead_after: mesh.idle_dead_after,
        }
    }
}

impl From<MeshSection> for WrittenMesh {
    fn from(mesh: MeshSection) -> Self {
        let addrs = mesh.join.into_iter().map(Endpoint::Addr);
        let names = mesh.join_names.into_iter().map(Endpoint::Name);
        Self {
            listen: written(mesh.listen_name, mesh.listen).map(Text),
            advertise: written(mesh.advertise_name, mesh.advertise).map(Text),
            join: addrs.chain(names).map(Text).collect(),
            dials_only: mesh.dials_only,
            dev: mesh.dev,
            cert: mesh.cert,
            key: mesh.key,
            key_passphrase_file: mesh.key_passphrase_file,
            ca: mesh.ca,
            crl: mesh.crl,
            verify_relayed: mesh.verify_relayed,
            wire_max: mesh.wire_max,
            late_routes_age_max: mesh.late_routes_age_max,
            late_routes_bytes_max: mesh.late_routes_bytes_max,
            forget_after: mesh.forget_after,
            topology: mesh.topology,
            neighbours_max: mesh.neighbours_max,
            idle_dead_after: mesh.idle_dead_after,
        }
    }
}

impl From<WrittenAdmin> for AdminSection {
    fn from(admin: WrittenAdmin) -> Self {
        let access = AdminAccess {
            public_listen: admin.public_listen,
            cert: admin.cert,
            key: admin.key,
            hosts: admin.hosts,
            trust_loopback: admin.trust_loopback,
            api_keys: admin.api_keys,
            users_file: admin.users_file,
            operators: admin.operators,
            audit_file: admin.audit_file,
            peers: admin.peers,
            map_tiles: admin.map_tiles,
            public_tls: admin.public_tls,
        };
        match admin.listen.0 {
            Endpoint::Addr(listen) => Self { listen, listen_name: None, access },
            Endpoint::Name(name) => {
                let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, name.port));
                Self { listen, listen_name: Some(name), access }
            }
        }
    }
}

impl From<AdminSection> for WrittenAdmin {
    fn from(admin: AdminSection) -> Self {
        let listen = admin.listen_name.map_or(Endpoint::Addr(admin.listen), Endpoint::Name);
        let access = admin.access;
        Self {
            listen: Text(listen),
            public_listen: access.public_listen,
            cert: access.cert,
            key: access.key,
            hosts: access.hosts,
            trust_loopback: access.trust_loopback,
            api_keys: access.api_keys,
            users_file: access.users_file,
            operators: access.operators,
            audit_file: access.audit_file,
            peers: access.peers,
            map_tiles: access.map_tiles,
            public_tls: access.public_tls,
        }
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
        resolved.mesh.advertise = Some("127.0.0.1:3".parse().unwrap());
        resolved.admin.listen = "127.0.0.2:4".parse().unwrap();
        assert_eq!(resolved.differences(&loaded), Vec::<String>::new());
    }
}
