//! Lets connections share a login that says nothing of them but their realm and the conditions of their listener.

use std::collections::VecDeque;
use std::sync::Arc;

use verge_access::Login;

/// A few listeners and realms connect at a time.
const KEPT_MAX: usize = 8;

/// The latest of them, the newest first.
#[derive(Debug, Default)]
pub(super) struct CommonLogins(VecDeque<Arc<Login>>);

impl CommonLogins {
    /// Replaces a login by an equal one that another connection has.
    pub(super) fn share(&mut self, login: &mut Arc<Login>) {
        if !has_only_context(login) {
            return;
        }
        match self.0.iter().find(|known| known.context() == login.context()) {
            Some(known) => *login = Arc::clone(known),
            None => {
                self.0.truncate(KEPT_MAX - 1);
                self.0.push_front(Arc::clone(login));
            }
        }
    }
}

fn has_only_context(login: &Login) -> bool {
    let Login {
        superuser: false,
        roles,
        attributes,
        rules: None,
        expires_at: None,
        certificate: None,
        behind_proxy: false,
        credentials,
    } = login
    else {
        return false;
    };
    roles.is_empty()
        && attributes.is_empty()
        && credentials.iter().all(|credential| credential.context().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_logins_that_differ_in_nothing_are_shared() {
        let mut common = CommonLogins::default();
        let mut shared = |realm: &str, mut login: Login| {
            login.change_context(|context| context.realm = Some(realm.into()));
            let mut login = Arc::new(login);
            common.share(&mut login);
            login
        };
        let superuser = shared("a", Login { superuser: true, ..Login::default() });
        let (first, other) = (shared("a", Login::default()), shared("b", Login::default()));
        let with_role = shared("a", Login { roles: vec!["r".into()], ..Login::default() });
        assert!(Arc::ptr_eq(&first, &shared("a", Login::default())));
        assert!([superuser, other, with_role].iter().all(|login| !Arc::ptr_eq(login, &first)));
    }
}
