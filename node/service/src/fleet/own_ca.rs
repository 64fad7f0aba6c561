//! Makes an enrolled issuer trust what is added to the `ca.pem` of its CA, and no longer what is removed from it.
//!
//! Its `mesh.ca` came with its enrolment, and it renews at no other node. That file may name more
//! authorities than its own, or fewer, so only the changes count.

use std::path::Path;

use verge_mesh::pem::read_certs;
use verge_mesh::pki::to_pem_of;

use super::state::CA;
use super::{Cause, Fleet, FleetError, Host};

const FOLLOWED: &str = "issuer-ca.pem";

pub(super) fn follow(fleet: &Fleet, host: &dyn Host, ca_dir: &Path) -> Result<(), FleetError> {
    let dir = &fleet.managed.dir;
    if fleet.started_with.mesh.ca != Some(dir.path(CA)) {
        return Ok(());
    }
    let now = certificates(&ca_dir.join("ca.pem"))?;
    if dir.path(FOLLOWED).exists() {
        let before = certificates(&dir.path(FOLLOWED))?;
        if before == now {
            return Ok(());
        }
        let trusted = certificates(&dir.path(CA))?;
        let wanted = changed(&trusted, &before, &now);
        if wanted != trusted {
            // The next call confirms it, since a renewal may be about to write the file too.
            dir.write(CA, wanted.concat().as_bytes())?;
            return Ok(host.reload_certificates("mesh")?);
        }
    }
    dir.write(FOLLOWED, now.concat().as_bytes())
}

/// Each in PEM.
fn certificates(file: &Path) -> Result<Vec<String>, Cause> {
    Ok(read_certs(file)?.iter().map(|it| to_pem_of("CERTIFICATE", it)).collect())
}

fn changed(trusted: &[String], before: &[String], now: &[String]) -> Vec<String> {
    let kept = trusted.iter().filter(|it| now.contains(it) || !before.contains(it));
    let added = now.iter().filter(|it| !before.contains(it) && !trusted.contains(it));
    kept.chain(added).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_changes_of_the_file_apply() {
        let list = |names: &str| Vec::from_iter(names.split(' ').map(str::to_owned));
        let after = |trusted, before, now| changed(&list(trusted), &list(before), &list(now));
        assert_eq!(after("other old", "old root", "old root new"), list("other old new"));
        assert_eq!(after("other old new", "old new", "new"), list("other new"));
        assert_eq!(after("other new", "old", "new"), list("other new"));
    }
}
