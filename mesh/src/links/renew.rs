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

use quinn::Connection;
use rustls::pki_types::CertificateDer;

use super::{Links, client_config, server_config};
use crate::LinkKind;
use crate::close::CloseCode;
use crate::config::LinksConfig;
use crate::identity::{self, IdentityError, MeshIdentity};
use crate::pem::expiry::{self, Expiry, ExpirySource};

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
        let (roots, crls) = (&self.identity.roots, &self.identity.crls);
        conn.peer_identity()
            .and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok())
            .is_some_and(|chain| identity::check_chain(&chain, roots, crls).is_ok())
    }
}

impl Links {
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
    /// It is another node's identity, or cannot be used for TLS; nothing has changed.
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
        let server = server_config(&shared.config, &identity).map_err(refused)?;
        let current = Arc::new(Current::new(&shared.config, identity).map_err(refused)?);
        expiry::warn(&current.identity.expiries);
        *shared.current.write() = Arc::clone(&current);
        shared.endpoint.set_server_config(Some(server));
        let live = shared.table.lock().live();
        let mut closed = 0;
        for link in live {
            if !current.trusts(link.conn()) {
                closed += 1;
                tracing::warn!(peer = %link.node, "the peer's certificate is not believed any more");
                link.close(CloseCode::WrongNode, "this certificate is not believed any more");
            }
        }
        Ok(closed)
    }
}
