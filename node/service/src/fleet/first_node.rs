//! Enrols the first node of a mesh with its own CA.

use verge_mesh::enrol::fingerprint;
use verge_mesh::pki::{Occasion, Validity};
use verge_mesh::{IdentityFiles, MeshIdentity};
use verge_mesh_proto::grants::confinement::{CONFINEMENT_KEY, Confinement};
use verge_mesh_proto::grants::{GRANT_PREFIX, Grant};
use verge_model::Role;
use verge_runtime::clock::wall;

use super::applicant::Credentials;
use super::revisions::{BY_INIT, Edit, History};
use super::state::{CA, KEY, MESH_CERT};
use super::token::Token;
use super::units::Invite;
use super::units::record::{Holder, Part as _, Scope};
use super::{Cause, FleetError, Issuer, Local, Managed};
use crate::access::settings::{Issuers, Settings};

/// Gives the node its key, certificates and grant, and the mesh its first revision.
/// Returns the texts of tokens for nodes of these roles. No earlier certificate is revoked.
///
/// # Errors
/// The CA cannot issue a node's certificate, or the data directory cannot be written.
pub fn found_mesh(
    local: impl Local,
    hosts: Vec<String>,
    edits: Vec<Edit>,
    invites: &[(Invite, Role)],
) -> Result<Vec<String>, FleetError> {
    let (managed, own) = Managed::open(Box::new(local))?;
    let (config, node, dir) = (&own, &own.node.id, &managed.dir);
    let issuer =
        Issuer::open(config, dir.clone())?.ok_or(Cause::from("fleet.ca_dir is not set"))?;
    let mut grant = Grant::new(config.node.role, config.node.region.clone());
    grant.hosts = hosts;
    let (key, validity) =
        (dir.key()?.public_key(), Validity(config.fleet.certificate_lifetime.0.0));
    let chains = issuer.ca().certify(
        (node, &grant.hosts),
        (&key, None),
        validity,
        Occasion::Renewal,
        None,
    )?;
    dir.write(MESH_CERT, chains[0].as_bytes())?;
    let files = IdentityFiles {
        cert: dir.path(MESH_CERT),
        key: dir.path(KEY),
        ca: issuer.ca().dir.join(CA),
        crl: None,
    };
    let identity = MeshIdentity::load(node, &files).map_err(Cause::from)?;
    let (authorities, token) =
        (identity.authorities_pem(), Token::new(node.clone(), node.clone(), identity.pin()));

    let history = History::default();
    let first = history.next(node.clone(), BY_INIT.to_owned(), edits);
    let mut changes: Vec<_> = first.iter().flat_map(|it| history.settings_for(it)).collect();
    changes.push((format!("{GRANT_PREFIX}{node}"), Some(grant.encode())));
    let confinement = Confinement { is_enforced: true, ..Confinement::default() };
    changes.push((CONFINEMENT_KEY.to_owned(), Some(confinement.encode())));
    let holder = Holder {
        key: fingerprint(&key),
        since: Some(wall()),
        ca: issuer.ca().id().ok(),
        ..Holder::default()
    };
    changes.push(holder.change(node));
    let mut tokens = Vec::new();
    for (invite, role) in invites {
        let (token, invitation) = invite.make(node, identity.pin(), Scope::First);
        let grant = Grant::new(*role, config.node.region.clone());
        changes.push(invitation.change(&invite.name));
        changes.extend(
            (!token.is_batch)
                .then(|| (format!("{GRANT_PREFIX}{}", invite.name), Some(grant.encode()))),
        );
        tokens.push(token.to_string());
    }
    let signer = Settings::new(node.clone(), Issuers::new(config, Some(identity)), <_>::default());
    let settings = signer.sign(changes).map_err(Cause::from)?;
    let credentials = Credentials {
        chains: Some(chains),
        authorities,
        defaults: <_>::default(),
        settings,
        grant,
    };
    credentials.install(&managed, &token, Vec::new())?;
    // Somebody watches this start, and there is nothing to go back to.
    managed
        .update(|state| state.good = state.trial.take().unwrap_or_default().layer)
        .map(|()| tokens)
}
