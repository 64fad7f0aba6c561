//! Renews an enrolled node's certificates, and follows the certificate files of any node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use verge_config::Config;
use verge_mesh::pem::expiry::Expiry;
use verge_mesh::pki::Lifetime;
use verge_mesh::{Links, MeshIdentity};
use verge_mesh_proto::grants::Grant;
use verge_model::{NodeId, Role};
use verge_runtime::clock::{instant, now_secs};
use verge_runtime::files::{self, FileWatch, Looks};
use verge_runtime::idle::{HEARTBEAT, Pace};

use super::admission::Refusal;
use super::applicant::{self, Credentials, Proof, Request};
use super::state::Enrolment;
use super::token::Token;
use super::{Cause, Fleet, FleetError, Host, trust};

/// The part of a certificate's life after which its node asks for the next.
const RENEW_AT_PERCENT: i64 = 33;
const LOOK: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(300);
/// A node that has had no link to a server or has refused settings for so long asks its issuer, since its grant or
/// the issuers may have changed.
const UNLINKED_MAX: Duration = Duration::from_secs(5);
/// The same for a node that has just enrolled, or that has lost its links and is refused by nobody. More likely,
/// its regional node is restarting, or busy with many others.
const UNLINKED_MAX_LONG: Duration = Duration::from_secs(45);

const NOT_RENEWED: &str = "the certificate is not renewed";

/// The sections with certificates, and what is reported of each if they are unusable.
const SECTIONS: [(&str, &str); 3] = [
    ("mesh", "the mesh's certificate files are not reloaded"),
    ("tls", "the listeners' certificate files are not reloaded"),
    ("admin", "the admin API's credentials or certificate are not reloaded"),
];

pub(super) async fn renew(fleet: &Fleet, host: &dyn Host, links: Option<Links>) {
    let (mut linked_at, mut next_at, mut pause) = (instant(), instant(), LOOK);
    let (mut refused_token, mut fetched, mut was_linked) = (None, Vec::new(), false);
    let (mut looks, mut had_link, mut ups_when_linked) = (Pace::new(LOOK), false, 0);
    let mut renewed_for = None;
    if fleet.managed.state.lock().is_revoked {
        host.set_revoked(true);
    }
    fleet
        .started_with
        .fleet
        .join_token_file
        .as_deref()
        .into_iter()
        .for_each(files::events::subscribe);
    loop {
        looks.tick().await;
        let enrolment = fleet.managed.state.lock().enrolment.clone();
        let Some((enrolment, identity)) = enrolment.zip(fleet.authority.identity()) else { return };
        let Some(life) =
            Lifetime::of(&identity.certificates()).filter(|_| !fleet.started_with.mesh.dev)
        else {
            return;
        };
        remember_issuers(fleet, host, links.as_ref());
        let is_refusing = fleet.authority.refusal().is_some();
        let (ups, open) = links.as_ref().map_or((0, 0), |it| (it.stats().ups, it.links().len()));
        let can_wait = match was_linked {
            // A peer that refuses a grant closes a link that was up.
            true => !is_refusing && ups - ups_when_linked <= open as u64,
            false => fleet.managed.has_just_enrolled,
        };
        let patience = if can_wait { UNLINKED_MAX_LONG } else { UNLINKED_MAX };
        // Units that a restored issuer has forgotten still link to each other.
        let is_server =
            |it: &NodeId| fleet.grants.is_for_a_server(it.key()) || fleet.issuers().contains(it);
        let is_linked =
            fleet.issuer.is_some() || host.linked().iter().any(is_server) && !is_refusing;
        // The last look may be a heartbeat ago, but losing a link is input.
        let was_just_linked = std::mem::replace(&mut had_link, is_linked);
        if was_just_linked || is_linked {
            (linked_at, was_linked, ups_when_linked) = (instant(), true, ups);
        }
        // A node that is being retired still has its links.
        if is_linked && !was_just_linked {
            set_revoked(fleet, host, false);
        }
        let token_file = fleet.started_with.fleet.join_token_file.as_deref();
        let token = token_file.and_then(|it| Token::read(it).ok());
        let token = token.filter(|it| {
            it.node == enrolment.node
                && !it.is_batch
                && it.hash() != enrolment.token
                && Some(it) != refused_token.as_ref()
        });
        let is_regranted = fleet
            .grants
            .get(fleet.node().key())
            .is_some_and(|it| needs_restart(&it, &enrolment.grant));
        let announced = trust::announced(fleet);
        if announced != fetched && announced.iter().all(|it| *it == identity.authorities_pem()) {
            fetched.clone_from(&announced);
        }
        let phased_out = trust::phased_out(fleet);
        let is_phased_out = phased_out != renewed_for
            && trust::is_phased_out(
                fleet,
                identity.authority_of(&identity.certificates()).as_deref(),
            );
        let is_due = announced != fetched
            || is_phased_out
            || is_regranted
            || links.as_ref().is_some_and(|it| is_postdated(&it.expiries(), now_secs()))
            || token.is_some()
            || now_secs() >= life.at_percent(RENEW_AT_PERCENT);
        if !is_due && linked_at.elapsed() < patience {
            (next_at, pause) = (instant(), LOOK);
            fleet.note(NOT_RENEWED, Ok(()));
        } else if next_at <= instant() {
            let asked =
                ask((fleet, host), (&enrolment, &identity), token.as_ref(), links.as_ref()).await;
            // Its issuer may still sign with the authority that is phased out.
            let is_certified = asked.as_ref().is_ok_and(|it| it.chains.is_some());
            let outcome = match asked {
                Ok(given) => install((fleet, host), enrolment, given, token.as_ref()).await,
                Err(error) => Err(error),
            };
            if outcome.is_ok() {
                fetched = announced;
                renewed_for = if is_certified { phased_out } else { renewed_for };
            }
            match &outcome {
                Err(FleetError::Refused(_, why)) if *why == Refusal::RevokedNode.to_string() => {
                    set_revoked(fleet, host, true);
                }
                Ok(()) => set_revoked(fleet, host, false),
                Err(_) => {}
            }
            let is_refused = outcome.as_ref().is_err_and(applicant::is_final);
            refused_token = token.filter(|_| is_refused).or(refused_token);
            fleet.note(NOT_RENEWED, if is_due || is_refused { outcome } else { Ok(()) });
            let tenth = Duration::from_secs(life.at_percent(10).abs_diff(life.at_percent(0)));
            pause = (pause * 2).min(tenth.clamp(8 * LOOK, RETRY_MAX));
            next_at = instant() + pause.mul_f64(0.75 + rand::random::<f64>() / 4.0);
        }
        let soon = now_secs().saturating_add_unsigned(2 * HEARTBEAT.as_secs());
        looks.stay_awake_if(is_due || !is_linked || soon >= life.at_percent(RENEW_AT_PERCENT));
    }
}

/// Keeps the issuers' addresses, for a time when no link can be made.
fn remember_issuers(fleet: &Fleet, host: &dyn Host, links: Option<&Links>) {
    let links = links.map(Links::links).unwrap_or_default();
    let known = fleet.managed.state.lock().issuers.clone();
    let address = |issuer: &NodeId| {
        let linked = || links.iter().find(|it| it.peer == *issuer).map(|it| it.addr);
        let announced = host
            .member(issuer)
            .and_then(|it| it.addr)
            .filter(|it| it.port() != 0 && !it.ip().is_unspecified());
        Some((issuer.clone(), announced.or_else(linked).or(known.get(issuer).copied())?))
    };
    let now = BTreeMap::from_iter(
        fleet.issuers().iter().filter(|it| *it != fleet.node()).filter_map(address),
    );
    if now != known
        && let Err(error) = fleet.managed.update(|state| state.issuers = now)
    {
        tracing::debug!(%error, "the issuers' addresses are not stored");
    }
}

/// A revoked node takes no clients, since what it acknowledged would never leave it.
pub(super) fn set_revoked(fleet: &Fleet, host: &dyn Host, is_revoked: bool) {
    if fleet.managed.state.lock().is_revoked != is_revoked {
        // Otherwise the next start asks again.
        let _ = fleet.managed.update(|state| state.is_revoked = is_revoked);
        fleet.managed.state.lock().is_revoked = is_revoked;
        host.set_revoked(is_revoked);
    }
}

async fn ask(
    (fleet, host): (&Fleet, &dyn Host),
    (enrolment, identity): (&Enrolment, &MeshIdentity),
    token: Option<&Token>,
    links: Option<&Links>,
) -> Result<Credentials, FleetError> {
    let (key, role) = (fleet.managed.dir.key()?, enrolment.grant.role);
    let linked =
        links.into_iter().flat_map(Links::links).filter(|it| fleet.issuers().contains(&it.peer));
    let mut addresses: Vec<_> = linked.map(|it| it.addr.to_string()).collect();
    addresses.extend(applicant::seeds(&fleet.started_with));
    addresses.extend(enrolment.addresses.iter().cloned());
    addresses.extend(fleet.managed.state.lock().issuers.values().map(ToString::to_string));
    let proof = Proof::Certificates(identity.certificates(), enrolment.grant.hosts.clone());
    let request = Request { node: enrolment.node.clone(), is_cloud: role == Role::Cloud, proof };
    let named = match (token, fleet.issuer()) {
        (Some(token), _) => applicant::redeem(token, &token.node, role, &key, &addresses).await?,
        (None, Some(own)) => own
            .answer((fleet, host), &request, &key.public_key(), None, &[])
            .await
            .map_err(Cause::from)?,
        (None, None) => {
            let issuers: Vec<_> =
                fleet.issuers().iter().filter(|it| !fleet.is_revoked(it)).cloned().collect();
            let identify = |it: &_| trust::identify(fleet, identity, it);
            applicant::ask((&addresses, &issuers), &identify, &key, &request, &fleet.own_record())
                .await?
        }
    };
    let (_, credentials) = named;
    Ok(credentials)
}

async fn install(
    (fleet, host): (&Fleet, &dyn Host),
    before: Enrolment,
    given: Credentials,
    token: Option<&Token>,
) -> Result<(), FleetError> {
    given.write_certificates(&fleet.managed, fleet.node())?;
    let mut after = Enrolment { grant: given.grant, ..before.clone() };
    if let Some(token) = token {
        (after.token, after.defaults) = (token.hash(), given.defaults);
    }
    let moves = after.grant.region != fleet.started_with.node.region;
    let restarts = needs_restart(&after.grant, &before.grant) || after.defaults != before.defaults;
    fleet.managed.update(|state| state.enrolment = Some(after))?;
    if restarts {
        // The next start needs the new grant in its store.
        fleet.managed.dir.write(
            super::state::SETTINGS,
            &postcard::to_stdvec(&given.settings).map_err(Cause::from)?,
        )?;
    }
    host.merge(given.settings);
    if restarts {
        if moves {
            // Only a handover keeps a session's messages in order, and single, across a border.
            tracing::info!("draining before the move to another region");
            host.drain().await;
        }
        tracing::info!("restarting for a changed grant");
        fleet.managed.restart();
    } else if given.chains.is_some() {
        ["mesh", "tls"].into_iter().try_for_each(|section| host.reload_certificates(section))?;
        tracing::info!("certificates renewed");
    }
    Ok(())
}

/// Whether the node's certificate, which comes first, was issued by a clock that was ahead. If no CA
/// has begun either, it is this clock that is wrong.
fn is_postdated(expiries: &[Expiry], now: i64) -> bool {
    let mut has_begun = expiries.iter().map(|it| it.not_before <= now);
    has_begun.next() == Some(false) && has_begun.any(|it| it)
}

/// Whether two grants differ in what a node announces at its start.
fn needs_restart(one: &Grant, other: &Grant) -> bool {
    let announced = |it: &Grant| (it.role, it.region.clone(), it.area, it.hosts.clone());
    announced(one) != announced(other)
}

/// Reads a section's certificates and keys again when one of their files has changed.
pub(super) async fn watch(fleet: &Fleet, host: &dyn Host) {
    let mut watches = [const { BTreeMap::new() }; SECTIONS.len()];
    let mut looks = Looks::default();
    for has_looked in std::iter::once(false).chain(std::iter::repeat(true)) {
        looks.next().await;
        let files = fleet.health.lock().certificate_files.clone();
        for (((section, trouble), files), watches) in
            SECTIONS.into_iter().zip(files).zip(&mut watches)
        {
            if !watches.keys().all(|path| files.contains(path)) {
                watches.retain(|path, _| files.contains(path));
                fleet.note(trouble, Ok(()));
            }
            // A key's file may have changed since the reload that added it.
            let has_new_key = section == "admin"
                && has_looked
                && files.iter().any(|path| !watches.contains_key(path));
            for path in files {
                watches.entry(path).or_insert_with_key(|path| FileWatch::new(path));
            }
            if watches.values().filter(|watch| watch.has_changed()).count() > 0 || has_new_key {
                let outcome = host.reload_certificates(section).map_err(FleetError::from);
                fleet
                    .note(trouble, outcome.inspect(|()| tracing::info!(section, "files reloaded")));
            }
        }
    }
}

/// The files of each of the [`SECTIONS`]. Revocation lists have their own watch.
pub(super) fn files_of(config: &Config) -> [Vec<PathBuf>; 3] {
    let (mesh, tls) = (&config.mesh, &config.tls);
    let set = |paths: &[&Option<PathBuf>]| {
        paths.iter().filter_map(|it| (*it).clone()).collect::<Vec<_>>()
    };
    let mut listeners = set(&[&tls.cert, &tls.key, &tls.key_passphrase_file, &tls.client_ca]);
    listeners.extend(tls.certificates.iter().flat_map(|it| [it.cert.clone(), it.key.clone()]));
    [
        set(&[&mesh.cert, &mesh.key, &mesh.key_passphrase_file, &mesh.ca]),
        listeners,
        crate::admin::credentials::files_of(config),
    ]
}

/// Closes the links that an issuer's new revocation list refuses.
pub(super) async fn close_revoked(fleet: &Fleet, links: Option<Links>) {
    let Some(links) = links else { return };
    loop {
        fleet.revoked.notified().await;
        links.close_untrusted();
    }
}
