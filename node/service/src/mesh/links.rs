//! Builds the links from the configuration: this node's identity and listen address.
//!
//! Shared with `verge-cloud`, which joins the mesh by the same configuration.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;

use verge_config::sections::MeshSection;
use verge_mesh::pki::{self, PkiError};
use verge_mesh::{
    DIALS_AT_ONCE_NARROW, IdentityError, IdentityFiles, KEEP_ALIVE_MAX_BEHIND_NAT, LinksConfig,
    MeshIdentity,
};
use verge_mesh_proto::{Lane, LinkKind};
use verge_model::{NodeId, Role};

/// Why a node cannot show who it is: one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum IdentitySetupError {
    /// Certificate, key or authority cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The development authority cannot be used.
    #[error("mesh.dev = true: {0}")]
    Dev(#[from] PkiError),
    /// There is no place for the development authority.
    #[error("mesh.dev = true: HOME is not set, so there is no place for the development authority")]
    NoHome,
    /// A file is not set.
    #[error("the mesh needs {0}: see `verge pki`, or set mesh.dev=true for nodes on loopback")]
    NotSet(&'static str),
}

/// What the links of a node need.
///
/// # Errors
/// The node has no certificate that can be used.
pub fn links_config(
    section: &MeshSection,
    node: &NodeId,
    role: Role,
) -> Result<LinksConfig, IdentitySetupError> {
    let mut config = LinksConfig::new(listen_addr(section), identity(section, node)?);
    config.dev = section.dev;
    if role == Role::Rsu {
        config.dials_at_once = DIALS_AT_ONCE_NARROW;
    }
    if advertised(section, config.listen).1 {
        config.timing.keep_alive_max = KEEP_ALIVE_MAX_BEHIND_NAT;
    }
    Ok(config)
}

/// What a node shows other nodes, as it is on disk now; `None` if that is the development
/// authority's affair.
///
/// # Errors
/// The node has no certificate that can be used.
pub fn identity_anew(
    section: &MeshSection,
    node: &NodeId,
) -> Result<Option<MeshIdentity>, IdentitySetupError> {
    if section.dev { Ok(None) } else { identity(section, node).map(Some) }
}

fn identity(section: &MeshSection, node: &NodeId) -> Result<MeshIdentity, IdentitySetupError> {
    if section.dev {
        let home = std::env::home_dir().ok_or(IdentitySetupError::NoHome)?;
        return Ok(pki::dev_identity(&home, node)?);
    }
    let needed = |path: &Option<PathBuf>, key| path.clone().ok_or(IdentitySetupError::NotSet(key));
    let files = IdentityFiles {
        cert: needed(&section.cert, "mesh.cert")?,
        key: needed(&section.key, "mesh.key")?,
        ca: needed(&section.ca, "mesh.ca")?,
        crl: section.crl.clone(),
    };
    Ok(MeshIdentity::load_configured(node, &files, section.key_passphrase_file.as_deref())?)
}

/// The address of the mesh socket: `mesh.listen`, or an ephemeral port that can reach the seeds.
#[must_use]
pub fn listen_addr(section: &MeshSection) -> SocketAddr {
    if let Some(listen) = section.listen.addr {
        return listen;
    }
    let any_v4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let any_v6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
    if !section.dev && section.join.names.iter().any(|name| name.host != "localhost") {
        // A name may resolve to either family, and an IPv6 socket reaches both.
        return if UdpSocket::bind(any_v6).is_ok() { any_v6 } else { any_v4 };
    }
    match section.join.addrs.first().map(SocketAddr::ip) {
        Some(ip) if ip.is_loopback() => SocketAddr::new(ip, 0),
        Some(ip) if ip.is_ipv6() => any_v6,
        None if !section.join.names.is_empty() => (Ipv4Addr::LOCALHOST, 0).into(),
        Some(_) | None => any_v4,
    }
}

/// The address that peers are told at startup, and whether they cannot dial this node.
///
/// A node whose advertised name does not resolve yet can be dialled once it does.
#[must_use]
pub fn advertised(section: &MeshSection, bound: SocketAddr) -> (SocketAddr, bool) {
    let addr = section.advertise.addr.unwrap_or(bound);
    let has_no_address = addr.ip().is_unspecified() && section.advertise.name.is_none();
    (addr, section.dials_only || has_no_address)
}

/// Logs why a dial gave no link. A refused certificate needs the operator, and other causes pass.
pub fn log_failed_dial(addr: SocketAddr, reason: &str) {
    if reason.contains("invalid peer certificate") {
        tracing::warn!(%addr, reason, "dial failed: check mesh.ca, mesh.cert and the clock of both nodes");
    } else {
        tracing::debug!(%addr, reason, "dial failed");
    }
}

/// The core's lane as the links name it.
#[must_use]
pub fn lane_of(lane: verge_mesh_proto::Lane) -> Lane {
    match lane {
        verge_mesh_proto::Lane::Safety => Lane::Safety,
        verge_mesh_proto::Lane::Control => Lane::Control,
        verge_mesh_proto::Lane::Telemetry => Lane::Telemetry,
        verge_mesh_proto::Lane::Bulk => Lane::Bulk,
    }
}

/// The links' lane as the core names it.
#[must_use]
pub fn core_lane(lane: Lane) -> verge_mesh_proto::Lane {
    match lane {
        Lane::Safety => verge_mesh_proto::Lane::Safety,
        Lane::Control => verge_mesh_proto::Lane::Control,
        Lane::Telemetry => verge_mesh_proto::Lane::Telemetry,
        Lane::Bulk => verge_mesh_proto::Lane::Bulk,
    }
}

/// The core's kind of link as the links name it.
#[must_use]
pub fn kind_of(kind: verge_mesh_proto::LinkKind) -> LinkKind {
    match kind {
        verge_mesh_proto::LinkKind::Fast => LinkKind::Fast,
        verge_mesh_proto::LinkKind::Bulk => LinkKind::Bulk,
    }
}

/// The links' kind as the core names it.
#[must_use]
pub fn core_kind(kind: LinkKind) -> verge_mesh_proto::LinkKind {
    match kind {
        LinkKind::Fast => verge_mesh_proto::LinkKind::Fast,
        LinkKind::Bulk => verge_mesh_proto::LinkKind::Bulk,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use verge_config::profile;

    #[test]
    fn a_node_that_only_joins_listens_where_it_can_be_answered() {
        let config = profile::defaults(Role::Rsu, profile::default_node_id());
        let addr_for = |join: &str| {
            listen_addr(&MeshSection {
                join: verge_config::addresses::Seeds {
                    addrs: vec![join.parse().unwrap()],
                    names: Vec::new(),
                },
                ..config.mesh.clone()
            })
        };
        assert_eq!(addr_for("127.0.0.1:7").to_string(), "127.0.0.1:0");
        assert_eq!(addr_for("[::1]:7").to_string(), "[::1]:0");
        assert_eq!(addr_for("192.0.2.1:7").to_string(), "0.0.0.0:0");
        let (_, dials_only) = advertised(&config.mesh, "0.0.0.0:5".parse().unwrap());
        assert!(dials_only, "an address that says nothing cannot be dialled");
    }
}
