//! Replaces certificates while links stay up.
//!
//! ```text
//! renew ─▶ new connections present and trust the new certificates
//!       └▶ links whose peer is no longer trusted are closed
//! ```
//!
//! All other links stay up until the certificate they were made with expires, so a rotation loses
//! none of their traffic. A mesh moves to another authority in three steps, each without a time
//! limit: every node trusts both authorities, every node presents a certificate of the new one, and
//! every node trusts only the new one.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use verge_mesh_proto::LinkKind;

use super::{Links, client_config, server_config};
use crate::close::CloseCode;
use crate::config::LinksConfig;
use crate::identity::{IdentityError, MeshIdentity};
use crate::pem::expiry::{self, Expiry, ExpirySource};
use crate::quic::Connection;
use crate::revocation::Revocation;

/// An identity, and how it dials.
pub(super) struct Current {
    pub(super) identity: MeshIdentity,
    pub(super) fast: quinn::ClientConfig,
    pub(super) bulk: quinn::ClientConfig,
}

impl Current {
    pub(super) fn new(config: &LinksConfig, identity: MeshIdentity) -> Result<Self, rustls::Error> {
        Ok(Self {
            fast: client_config(config, &identity, LinkKind::Fast)?,
            bulk: client_config(config, &identity, LinkKind::Bulk)?,
            identity,
        })
    }

    /// Whether the peer's chain is valid under these authorities and revocation lists.
    pub(super) fn trusts(&self, conn: &Connection) -> bool {
        chain_of(conn)
            .is_some_and(|chain| self.identity.check_chain(&chain, UnixTime::now()).is_ok())
    }
}

fn chain_of(conn: &Connection) -> Option<Vec<CertificateDer<'static>>> {
    Some(*conn.peer_identity()?.downcast().ok()?)
}

/// Gives a node's current identity without keeping its links open; `None` once they are gone.
pub type IdentitySource = Arc<dyn Fn() -> Option<MeshIdentity> + Send + Sync>;

impl Links {
    /// Accepts [enrolment](crate::enrol) from now on. Only the first call has an effect.
    #[must_use]
    pub fn serve_enrolment(&self) -> tokio::sync::mpsc::Receiver<crate::enrol::Applicant> {
        let (shared, (server, applicants)) = (&self.shared, crate::enrol::server::Server::new());
        shared.enrolment.get_or_init(|| server);
        // The identity has made such a configuration before.
        if let Ok(server) = server_config(&shared.config, &shared.current().identity, true) {
            shared.endpoint.set_server_config(server);
        }
        applicants
    }

    /// The identity that new links are made with.
    #[must_use]
    pub fn identity_source(&self) -> IdentitySource {
        let shared = Arc::downgrade(&self.shared);
        Arc::new(move || Some(shared.upgrade()?.current().identity.clone()))
    }

    /// The revocation check of the current identity.
    #[must_use]
    pub fn revocation(&self) -> Arc<Revocation> {
        Arc::clone(&self.shared.current().identity.revocation)
    }

    /// The chains of the linked peers, relayed ones included, each once.
    #[must_use]
    pub fn peer_chains(&self) -> Vec<Vec<CertificateDer<'static>>> {
        let live = self.shared.table.lock().live();
        let mut chains: Vec<_> = live.iter().filter_map(|link| chain_of(link.conn())).collect();
        chains.extend(self.revocation().relayed());
        chains.sort_by(|one, other| {
            one.first().map(|it| &it[..]).cmp(&other.first().map(|it| &it[..]))
        });
        chains.dedup();
        chains
    }

    /// Closes the links of peers that are no longer trusted, and returns their number.
    pub fn close_untrusted(&self) -> usize {
        let current = self.shared.current();
        let mut live = self.shared.table.lock().live();
        live.retain(|link| !current.trusts(link.conn()));
        for link in &live {
            tracing::warn!(peer = %link.node, "the peer's certificate is no longer trusted");
            link.close(CloseCode::WrongNode, "this certificate is no longer trusted");
        }
        live.len()
    }

    /// The validity of this node's chain and of the authorities that are in use.
    #[must_use]
    pub fn expiries(&self) -> Vec<Expiry> {
        self.shared.current().identity.expiries.clone()
    }

    /// Gives [`expiries`](Self::expiries) without keeping the links open; none once they are gone.
    #[must_use]
    pub fn expiry_source(&self) -> ExpirySource {
        let shared = Arc::downgrade(&self.shared);
        Arc::new(move || {
            shared.upgrade().map(|shared| Self { shared }.expiries()).unwrap_or_default()
        })
    }

    /// From now on connections are made with another certificate, authority or list of revocations.
    /// Links to nodes that are not believed any more are closed; how many these were is returned.
    /// Certificates that expire soon are logged.
    ///
    /// # Errors
    /// It is another node's identity, is not yet valid, or cannot be used for TLS; nothing has changed.
    pub fn renew(&self, identity: MeshIdentity) -> Result<usize, IdentityError> {
        let shared = &self.shared;
        let node = shared.own_id().clone();
        if identity.node_id != node {
            return Err(IdentityError::Subject { node, subject: identity.node_id });
        }
        let refused = |error: rustls::Error| IdentityError::Refused {
            node: node.clone(),
            detail: error.to_string(),
        };
        identity.check_successor_of(&shared.current().identity)?;
        // Most reloads change none of it, and verifying hundreds of links again is their largest cost.
        if shared.current().identity.is_same_without_lists(&identity) {
            expiry::warn(&identity.expiries);
            return Ok(0);
        }
        identity.revocation.inherit(&self.revocation());
        let server = server_config(&shared.config, &identity, shared.enrolment.get().is_some())
            .map_err(refused)?;
        let current = Arc::new(Current::new(&shared.config, identity).map_err(refused)?);
        expiry::warn(&current.identity.expiries);
        *shared.current.write() = Arc::clone(&current);
        shared.endpoint.set_server_config(server);
        Ok(self.close_untrusted())
    }
}

impl MeshIdentity {
    /// Whether both have the same certificates from the same files, and no revocation lists in files.
    fn is_same_without_lists(&self, other: &Self) -> bool {
        self.chain == other.chain
            && self.expiries == other.expiries
            && self.revocation.authorities() == other.revocation.authorities()
            && !self.revocation.has_file()
            && !other.revocation.has_file()
    }
}
