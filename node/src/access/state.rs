//! The authenticators and authorisation sources that one configuration describes.

use std::sync::Arc;

use verge_access::flapping::Flapping;
use verge_access::password::Authn;
use verge_access::{Permission, Policy};
use verge_config::Config;
use verge_config::sections::{AuthSection, ClientCertificate};
use verge_config::security::{BackendKind, DenyAction};

use super::Realms;
use super::link::Link;
use super::passwords::{PasswordFile, PasswordFiles};
use super::sources::Sources;

/// A configuration whose files were read. A reload replaces it as a whole.
pub(crate) struct State {
    pub(super) links: Vec<Link>,
    pub(super) sources: Sources,
    /// `auth.users_file`.
    pub(super) users: Option<Arc<PasswordFile>>,
    pub(crate) realms: Realms,
    password_files: PasswordFiles,
    auth: AuthSection,
    flapping: Option<Arc<Flapping>>,
    no_match: Option<Permission>,
    disconnects: bool,
    trusts_claimed_names: bool,
    warnings: Vec<String>,
}

impl State {
    /// Keeps those back ends and files of `previous` whose configuration is the same.
    pub(crate) fn load(config: &Config, previous: Option<&Self>) -> Result<Self, String> {
        let mut auth = config.auth.clone();
        // Shards keep the users file that they started with.
        if let Some(previous) = previous {
            auth.users_file.clone_from(&previous.auth.users_file);
        }
        let mut password_files = PasswordFiles::after(previous.map(|it| &it.password_files));
        let users =
            auth.users_file.as_deref().map(|path| password_files.open("auth.users_file", path));
        let users = users.transpose()?;
        let mut links = Vec::new();
        for (index, section) in auth.chain.iter().enumerate() {
            let key = format!("auth.chain[{index}]");
            let earlier = previous.map_or(&[][..], |it| &it.links);
            let files = (&mut password_files, config.node.data_dir.as_path());
            links.push(Link::load(&key, section, earlier, users.as_ref(), files)?);
        }
        super::trust_roots::check(config).map_err(|fault| fault.to_string())?;
        let has_certificates = config.tls.client_certificate != ClientCertificate::None
            || config.listeners.iter().any(|listener| listener.proxy_protocol);
        let verifies_nobody = links.is_empty() && users.is_none() && !has_certificates;
        // A name that anybody may claim must not earn a permission.
        let has_sources = config.authz.acl_file.is_some()
            || !config.authz.sources.is_empty()
            || config.listeners.iter().any(|listener| listener.acl_file.is_some());
        let trusts_claimed_names = verifies_nobody && !has_sources;
        let claims_names =
            trusts_claimed_names || config.listeners.iter().any(|it| it.trust_username);
        let mut this = Self {
            trusts_claimed_names,
            links,
            sources: Sources::load(config, claims_names, previous.map(|it| &it.sources))?,
            realms: Realms::of(config),
            users,
            password_files,
            flapping: flapping(&auth, previous),
            auth,
            no_match: config.authz.no_match,
            disconnects: config.authz.deny_action == DenyAction::Disconnect,
            warnings: Vec::new(),
        };
        this.warnings = this.find_warnings(config, verifies_nobody && has_sources);
        this.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        Ok(this)
    }

    /// Settings that are probably not what the operator meant.
    #[must_use]
    pub(crate) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Whether listeners run an authentication chain.
    #[must_use]
    pub(crate) fn has_chain(&self) -> bool {
        !self.links.is_empty()
    }

    /// Whether the chain has a link of this type.
    #[must_use]
    pub(crate) fn authenticates_by(&self, kind: BackendKind) -> bool {
        self.links.iter().any(|link| link.section.kind == kind)
    }

    /// Whether all links of the chain are of this type.
    pub(crate) fn has_only(&self, kind: BackendKind) -> bool {
        self.has_chain() && self.links.iter().all(|link| link.section.kind == kind)
    }

    pub(super) fn policy(&self) -> Policy {
        Policy {
            sources: self.sources.for_policy(),
            no_match: self.no_match,
            disconnects: self.disconnects,
            trusts_claimed_names: self.trusts_claimed_names,
            flapping: self.flapping.clone(),
            ..Policy::default()
        }
    }

    /// Puts the password files that [`State::load`] has read into effect, and returns them.
    pub(super) fn apply_files(&self) -> Vec<Arc<Authn>> {
        self.password_files.apply()
    }

    pub(super) fn needs_watching(&self) -> bool {
        self.users.is_some() || self.has_chain() || self.sources.has_files()
    }

    /// Reads the files that have changed. True if any of them now applies.
    pub(super) fn reload_changed_files(&self) -> bool {
        self.password_files.reload_changed() | self.sources.reload_changed()
    }

    pub(super) fn refresh_keys(&self) {
        self.links.iter().filter_map(Link::jwt).for_each(|jwt| jwt.refresh_keys());
    }

    /// Whether a back end may confirm a name without returning its stored spelling.
    pub(super) fn has_loose_names(&self) -> bool {
        let is_loose = |kind| matches!(kind, BackendKind::Http | BackendKind::Postgres);
        self.links
            .iter()
            .any(|link| is_loose(link.section.kind) && link.section.name_field.is_none())
    }

    /// Whether a token or a back end may make a superuser, or bring rules.
    pub(super) fn has_login_rights(&self) -> bool {
        use BackendKind::{Builtin, Certificate, File, PasswordFile};
        self.links
            .iter()
            .any(|it| !matches!(it.section.kind, Certificate | PasswordFile | File | Builtin))
    }

    /// What is wrong with the key sets and the ACL files just now.
    pub(crate) fn troubles(&self) -> impl Iterator<Item = String> {
        let of =
            |link: &Link| Some(format!("link {}: {}", link.section.name(), link.jwt()?.trouble()?));
        self.links.iter().filter_map(of).chain(self.sources.slips())
    }

    fn find_warnings(&self, config: &Config, ignores_names: bool) -> Vec<String> {
        let asks_for_none = config.tls.client_certificate == ClientCertificate::None;
        let all = [
            (
                config.tls.client_ca.is_some() && asks_for_none,
                "tls.client_ca verifies no client: set tls.client_certificate to required or optional",
            ),
            (
                self.users.is_some()
                    && self.has_chain()
                    && !self.links.iter().any(|link| link.reads(self.users.as_ref())),
                "auth.users_file has no effect: add a password_file link to auth.chain",
            ),
            (
                ignores_names && !config.listeners.iter().all(|listener| listener.trust_username),
                "no authentication is configured, so permissions take every client for anonymous: configure it, or set trust_username on a listener",
            ),
        ];
        let own = all.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned());
        own.chain(super::warnings::of_backends(config)).collect()
    }
}

/// The detector of flapping clients. A reload keeps its counts unless its limits change.
fn flapping(auth: &AuthSection, previous: Option<&State>) -> Option<Arc<Flapping>> {
    let limits = |it: &AuthSection| (it.flapping_connects_max, it.flapping_window, it.flapping_ban);
    if let Some(previous) = previous.filter(|it| limits(&it.auth) == limits(auth)) {
        return previous.flapping.clone();
    }
    let (max, window, ban) = limits(auth);
    (max > 0).then(|| Arc::new(Flapping::new(max, window.0.0, ban.0.0)))
}
