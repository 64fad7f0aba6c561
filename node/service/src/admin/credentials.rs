//! The keys and operators of an admin API.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ring::hmac;
use verge_access::mark::Stamp;
use verge_access::password::Authn;
use verge_config::Config;
use verge_config::sections::AdminSection;
use verge_config::security::AdminRole;
use verge_model::Role;
use verge_runtime::files::Secret;

use super::guard::{ANONYMOUS, GuardError};
use crate::access::users_file::read_users_of;

/// The file in the data directory with the key that a node makes for itself.
pub const AUTOMATIC_KEY_FILE: &str = "admin.secret";

/// The name of that key.
const AUTOMATIC_KEY: &str = "local";

pub(super) const SECRET_BYTES_MIN: usize = 16;

/// Who may call, under one configuration.
#[derive(Clone)]
pub(super) struct Credentials {
    /// Keys are compared by their HMAC, which takes the same time wherever they differ.
    blinding: hmac::Key,
    /// Whether the configuration names any, usable or not.
    are_configured: bool,
    keys: Vec<Key>,
    pub(super) operators: Option<Operators>,
    /// The file of the automatic key, if that is in use. Until it exists, nobody is admitted.
    pub(super) automatic: Option<PathBuf>,
}

#[derive(Clone)]
pub(super) struct Key {
    pub(super) name: String,
    pub(super) role: AdminRole,
    pub(super) stamp: Stamp,
    tag: hmac::Tag,
}

#[derive(Clone)]
pub(super) struct Operators {
    pub(super) passwords: Arc<Authn>,
    pub(super) roles: BTreeMap<String, AdminRole>,
}

impl Credentials {
    pub(super) fn none() -> Self {
        let blinding = hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>());
        Self { blinding, are_configured: false, keys: Vec::new(), operators: None, automatic: None }
    }

    /// Reads the secrets and passwords in place of these, and writes nothing. A key that cannot be read is withdrawn,
    /// and so are the operators of a file that is gone. The error is that of the first such file.
    pub(super) fn read(&mut self, config: &Config) -> Result<(), GuardError> {
        let (access, mut outcome) = (&config.admin, Ok(()));
        self.keys.clear();
        for (index, key) in access.api_keys.iter().enumerate() {
            let place = format!("admin.api_keys[{index}]");
            let secret =
                Secret::load(&place, key.secret_file.as_deref(), key.secret_env.as_deref());
            outcome = outcome.and(secret.map_err(GuardError::File).and_then(|secret| {
                self.add_key(&key.name, key.role, secret.as_ref())
                    .ok_or(GuardError::ShortSecret(place))
            }));
        }
        self.operators.take_if(|_| !access.users_file.as_deref().is_some_and(Path::exists));
        if let Some(path) = &access.users_file {
            outcome = outcome.and(
                read_users_of("admin.users_file", path).map_err(GuardError::File).map(|users| {
                    let roles = access
                        .operators
                        .iter()
                        .map(|operator| (operator.name.clone(), operator.role));
                    let passwords = Arc::new(Authn::new(users, &rand::random()));
                    self.operators = Some(Operators { passwords, roles: roles.collect() });
                }),
            );
        }
        (self.are_configured, self.automatic) = (is_configured(access), automatic_key_file(config));
        self.read_automatic_key();
        outcome
    }

    /// Writes a new automatic key, if its file is missing or unusable.
    pub(super) fn make_automatic_key(&mut self) {
        let Some(path) = self.automatic.as_deref().filter(|_| self.keys.is_empty()) else { return };
        // A node with a full disk must start, and an issuer can still reach it.
        match write_new_key(path) {
            Ok(()) => tracing::info!(file = %path.display(), "made a key for the admin API"),
            Err(error) => {
                tracing::error!(file = %path.display(), %error, "the admin API has no key")
            }
        }
        self.read_automatic_key();
    }

    /// Whether a caller needs any.
    pub(super) fn are_required(&self) -> bool {
        self.are_configured || self.automatic.is_some()
    }

    /// The key with a secret, and with this name if one is given.
    pub(super) fn key(&self, name: Option<&str>, secret: &str) -> Option<&Key> {
        self.keys.iter().find(|key| {
            name.is_none_or(|name| name == key.name)
                && hmac::verify(&self.blinding, secret.as_bytes(), key.tag.as_ref()).is_ok()
        })
    }

    /// The role of the key or operator with a name, if its secret still has this stamp.
    pub(super) fn role_of(&self, name: &str, stamp: Stamp) -> Option<AdminRole> {
        let key = self.keys.iter().find(|key| key.name == name && key.stamp == stamp);
        key.map(|key| key.role).or_else(|| {
            let Operators { passwords, roles } = self.operators.as_ref()?;
            roles.get(name).copied().filter(|_| passwords.stamp_of(name) == Some(stamp))
        })
    }

    fn read_automatic_key(&mut self) {
        let secret = Secret::load("", self.automatic.as_deref(), None).ok().flatten();
        self.add_key(AUTOMATIC_KEY, AdminRole::Administrator, secret.as_ref());
    }

    fn add_key(&mut self, name: &str, role: AdminRole, secret: Option<&Secret>) -> Option<()> {
        let secret = secret?.expose().trim().as_bytes();
        let (stamp, tag) = (Stamp::of(&[secret]), hmac::sign(&self.blinding, secret));
        (secret.len() >= SECRET_BYTES_MIN)
            .then(|| self.keys.push(Key { name: name.to_owned(), role, stamp, tag }))
    }
}

/// The files whose changes apply without a reload.
pub(crate) fn files_of(config: &Config) -> Vec<PathBuf> {
    let access = &config.admin;
    let secrets = access.api_keys.iter().map(|key| &key.secret_file);
    let named = secrets.chain([&access.users_file, &access.cert, &access.key]).flatten().cloned();
    named.chain(automatic_key_file(config)).collect()
}

/// The administrators that a change would lock out. [`ANONYMOUS`] and the automatic key are among them only if no
/// other takes their place. It blocks.
pub(crate) fn lost_administrators(before: &AdminSection, after: &AdminSection) -> Vec<String> {
    let (had, has) = (administrators(before), administrators(after));
    match (is_configured(before), is_configured(after)) {
        (false, true) if has.is_empty() => [ANONYMOUS, AUTOMATIC_KEY].map(str::to_owned).into(),
        _ => had.into_iter().filter(|one| !has.contains(one)).map(|(name, _)| name).collect(),
    }
}

/// Each with its secret, or with the file of its password.
fn administrators(access: &AdminSection) -> Vec<(String, String)> {
    let keys = access.api_keys.iter().filter(|key| key.role == AdminRole::Administrator);
    let keys = keys.filter_map(|key| {
        let secret = Secret::load("", key.secret_file.as_deref(), key.secret_env.as_deref());
        Some((key.name.clone(), secret.ok()??.expose().trim().to_owned()))
    });
    let operators = access.operators.iter().filter(|one| one.role == AdminRole::Administrator);
    let operators = operators.filter_map(|operator| {
        Some((operator.name.clone(), access.users_file.as_ref()?.display().to_string()))
    });
    keys.chain(operators).collect()
}

fn is_configured(access: &AdminSection) -> bool {
    !access.api_keys.is_empty() || access.users_file.is_some()
}

/// The API is never more open than the listeners. The cloud tier has none, and is open only in a development mesh.
fn automatic_key_file(config: &Config) -> Option<PathBuf> {
    let is_closed = match config.node.role {
        Role::Cloud => !config.mesh.dev,
        Role::Rsu | Role::Regional => config.restricts_clients(),
    };
    let access = &config.admin;
    let needs_key = is_closed || crate::fleet::is_enrolled(config);
    (needs_key && !access.trust_loopback && !is_configured(access))
        .then(|| config.node.data_dir.join(AUTOMATIC_KEY_FILE))
}

/// The file is whole or absent, and for its owner only.
fn write_new_key(path: &Path) -> io::Result<()> {
    let draft = path.with_added_extension("new");
    let mut file = super::audit::open(&draft)?;
    file.set_len(0)?;
    writeln!(file, "{}", hex::encode(rand::random::<[u8; 32]>()))?;
    file.sync_all()?;
    fs::rename(draft, path)
}
