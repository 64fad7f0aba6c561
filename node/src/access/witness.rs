//! Tells whether a password file's line, an admin credential or a certificate is still valid.

use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, ArcSwapOption};
use verge_access::mark::{Mark, Stamp, Witness};
use verge_access::password::Authn;
use verge_service::admin::guard::Guard;

use crate::tls::live::Live;

/// What the node checks credentials against now. A reload may replace each part.
#[derive(Debug, Default)]
pub(crate) struct NodeWitness {
    password_files: ArcSwap<Vec<Arc<Authn>>>,
    guard: OnceLock<Arc<Guard>>,
    tls: ArcSwapOption<Live>,
}

impl NodeWitness {
    pub(crate) fn set_guard(&self, guard: &Arc<Guard>) {
        self.guard.get_or_init(|| Arc::clone(guard));
    }

    pub(crate) fn set_tls(&self, live: Option<&Arc<Live>>) {
        self.tls.store(live.cloned());
    }

    pub(super) fn set_password_files(&self, files: Vec<Arc<Authn>>) {
        self.password_files.store(Arc::new(files));
    }
}

impl Witness for NodeWitness {
    fn has_withdrawn(&self, name: &str, mark: &Mark) -> bool {
        match mark {
            // A file that comes through the mesh has another path after each change.
            Mark::File(stamp) => {
                self.password_files.load().iter().all(|file| file.stamp_of(name) != Some(*stamp))
            }
            Mark::Admin(stamp) => {
                self.guard.get().is_some_and(|guard| guard.role_of(name, *stamp).is_none())
            }
            Mark::Certificate { issuer, serial } => {
                let check = self.tls.load().as_ref().and_then(|live| live.revocation());
                let is_issuer = |name: &[u8]| Stamp::of(&[name]) == *issuer;
                check.is_some_and(|check| check.revokes_serial(serial, is_issuer))
            }
            Mark::Builtin(_) => false,
        }
    }
}
