//! One link of the authentication chain. It allows a client, denies it, or passes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use verge_access::context::NameSource;
use verge_access::directory::copies::Need;
use verge_access::hash::PasswordHash;
use verge_access::mark::Mark;
use verge_access::password::name;
use verge_access::password::{Authn, cache};
use verge_access::{Login, data};
use verge_config::security::{BackendKind, BackendSection, UserIdType};
use verge_mesh::pem::Setting;
use verge_runtime::clock::wall;
use verge_runtime::files::Secret;

use super::backend::{Backend, Failure, Fields, Purpose, Reply};
use super::cache::Cache;
use super::grant::{Outcome, login_of, time_of};
use super::jwt::Jwt;
use super::passwords::{PasswordFile, PasswordFiles};
use super::{Access, Attempt, PeerCertificate};
use crate::tls::clients::Clients;

const WRONG_PASSWORD: &str = "the password is wrong";

pub(super) struct Link {
    pub(super) section: BackendSection,
    method: Method,
    /// Clients that it allowed, denied and passed, and its failures.
    pub(super) counts: Arc<[AtomicU64; 4]>,
}

enum Method {
    /// With the authorities of `ca_file`.
    Certificate(Option<Clients>),
    File(Arc<PasswordFile>),
    /// With the passwords that were verified lately.
    Builtin(Box<Cache<()>>),
    Jwt(Box<Jwt>),
    Remote(Arc<Backend<Outcome>>),
}

impl Link {
    /// `earlier` are the links of the previous configuration, `users` is `auth.users_file`.
    pub(super) fn load(
        key: &str,
        section: &BackendSection,
        earlier: &[Self],
        users: Option<&Arc<PasswordFile>>,
        (files, data_dir): (&mut PasswordFiles, &Path),
    ) -> Result<Self, String> {
        use BackendKind::{Builtin, Certificate, File, Http, Ldap, Mysql, Postgres, Redis};
        let secret =
            Secret::load(key, section.secret_file.as_deref(), section.secret_env.as_deref())?;
        let same = earlier.iter().find(|link| link.section == *section);
        let in_entry = |cause| format!("{key}.{cause}");
        let method = match (section.kind, same.map(|link| &link.method)) {
            (Certificate, _) => {
                let of_file =
                    |path| Clients::of(Setting { name: "ca_file", path }, None, &mut Vec::new());
                let authorities = section.ca_file.as_deref().map(of_file).transpose();
                Method::Certificate(authorities.map_err(|error| in_entry(error.to_string()))?)
            }
            (Builtin, _) => Method::Builtin(Box::new(Cache::new(section.cache_entries_max))),
            (BackendKind::PasswordFile | File, _) => Method::File(match &section.path {
                Some(path) => files.open(&format!("{key}.path"), path)?,
                None => users.cloned().ok_or(format!("{key}: auth.users_file needs a restart"))?,
            }),
            (BackendKind::Jwt, previous) => {
                let previous =
                    if let Some(Method::Jwt(jwt)) = previous { Some(&**jwt) } else { None };
                Method::Jwt(Box::new(
                    Jwt::new(section, secret.as_ref(), previous, data_dir).map_err(in_entry)?,
                ))
            }
            (_, Some(Method::Remote(kept))) if kept.is_as(section, secret.as_ref()) => {
                Method::Remote(Arc::clone(kept))
            }
            (Http | Postgres | Mysql | Redis | Ldap, _) => {
                let backend = Backend::new(section, secret, Purpose::Authentication);
                Method::Remote(Arc::new(backend.map_err(in_entry)?))
            }
        };
        let counts = same.map(|link| Arc::clone(&link.counts)).unwrap_or_default();
        Ok(Self { section: section.clone(), method, counts })
    }

    /// Whether it checks passwords against this file.
    pub(super) fn reads(&self, file: Option<&Arc<PasswordFile>>) -> bool {
        matches!((&self.method, file), (Method::File(ours), Some(file)) if Arc::ptr_eq(ours, file))
    }

    pub(super) fn jwt(&self) -> Option<&Jwt> {
        if let Method::Jwt(jwt) = &self.method { Some(jwt) } else { None }
    }

    /// Whether it names a CA, and the client has a certificate of another.
    pub(super) fn disowns(&self, attempt: &Attempt) -> bool {
        let Method::Certificate(Some(ca)) = &self.method else { return false };
        attempt.certificate.as_ref().is_some_and(|certificate| !certificate.is_issued_by(ca))
    }

    /// Whether it has a password for this name.
    pub(super) fn has_password_of(&self, name: &str, access: &Access) -> bool {
        match &self.method {
            Method::File(file) => {
                name::prepare(name).is_some_and(|name| file.authn.stamp_of(name.as_str()).is_some())
            }
            Method::Builtin(_) => {
                access.directory.user(name).is_some_and(|user| user.password.is_some())
            }
            Method::Certificate(_) | Method::Jwt(_) | Method::Remote(_) => false,
        }
    }

    /// `transport` is what is known of the client without any link.
    pub(super) async fn check(
        &self,
        attempt: &Attempt,
        transport: &Login,
        access: &Access,
    ) -> Outcome {
        let outcome = match &self.method {
            Method::Certificate(authorities) => {
                let is_ours = |certificate: &&PeerCertificate| {
                    authorities.iter().all(|ca| certificate.is_issued_by(ca))
                };
                match attempt
                    .certificate
                    .as_ref()
                    .filter(is_ours)
                    .and_then(|certificate| certificate.field(self.section.field))
                {
                    Some(name) => Outcome::allow(Some(&name), Login::default()),
                    None => Outcome::Pass,
                }
            }
            Method::File(file) => of_file(&file.authn, attempt, access).await,
            Method::Builtin(verified) => self.builtin(verified, attempt, access).await,
            Method::Jwt(jwt) => jwt.check(attempt, transport).await,
            Method::Remote(backend) => remote(backend, attempt, transport, access).await,
        };
        let counter = match outcome {
            Outcome::Allow(_) => 0,
            Outcome::Deny(_) => 1,
            Outcome::Pass => 2,
            Outcome::Failed(_) | Outcome::Busy => 3,
        };
        self.counts[counter].fetch_add(1, Ordering::Relaxed);
        outcome
    }

    async fn builtin(&self, verified: &Cache<()>, attempt: &Attempt, access: &Access) -> Outcome {
        let name = match self.section.user_id_type {
            UserIdType::Username => attempt.username.as_deref().unwrap_or_default(),
            UserIdType::Clientid => &attempt.client_id,
        };
        let leases = match access.fetch(Need::Password(name)).await {
            Ok(leases) => leases,
            Err(cause) => return Outcome::Failed(cause.to_string()),
        };
        let Some(hash) = access.directory.user(name).and_then(|user| user.password.clone()) else {
            return Outcome::Pass;
        };
        let (password, mark) =
            (attempt.password.clone().unwrap_or_default(), Mark::Builtin(hash.stamp()));
        let stored = serde_json::to_vec(&hash).unwrap_or_default();
        let key = verified.key([&stored[..], &password]);
        let is_right = match verified.get(&key, cache::CACHED) {
            Some(()) => Some(true),
            None => access.hashing.run(move || hash.verify(&password)).await,
        };
        verified.set(key, (is_right == Some(true)).then_some(()));
        if is_right == Some(true) {
            leases.note_use();
        }
        let mut login =
            Login { credentials: vec![Arc::new(mark), Arc::new(leases)], ..Login::default() };
        login.change_context(|context| context.name = NameSource::Builtin);
        by_password(is_right, name, login)
    }
}

async fn of_file(authn: &Arc<Authn>, attempt: &Attempt, access: &Access) -> Outcome {
    let name = attempt.username.as_deref().and_then(name::prepare);
    let stamp = name.as_ref().and_then(|name| authn.stamp_of(name.as_str()));
    let Some((name, stamp)) = name.zip(stamp) else {
        return Outcome::Pass;
    };
    let password = attempt.password.as_deref().unwrap_or_default();
    let is_right = access.hashing.check(authn, &name, password).await;
    by_password(
        is_right,
        name.as_str(),
        Login { credentials: vec![Arc::new(Mark::File(stamp))], ..Login::default() },
    )
}

fn by_password(is_right: Option<bool>, name: &str, login: Login) -> Outcome {
    match is_right {
        Some(true) => Outcome::allow(Some(name), login),
        Some(false) => Outcome::deny(WRONG_PASSWORD),
        None => Outcome::Busy,
    }
}

/// Asks a server, or reuses a login that it allowed lately.
async fn remote(
    backend: &Backend<Outcome>,
    attempt: &Attempt,
    transport: &Login,
    access: &Access,
) -> Outcome {
    let section = &backend.section;
    let value = |name: &str| attempt.value(transport, name);
    let told = backend.verified_name();
    let name = told.and_then(value);
    let password = attempt.password.as_deref().unwrap_or_default();
    if section.kind != BackendKind::Http && told.is_some() && name.is_none() {
        return Outcome::Pass;
    }
    if backend.uses("password") && str::from_utf8(password).is_err() {
        return Outcome::deny("the password is not UTF-8");
    }
    let (values, key) = backend.request(value, &[password]);
    let is_current = |outcome: &Outcome| matches!(outcome, Outcome::Allow(it) if it.login.expires_at.is_none_or(|at| wall().0 < at));
    if let Some(outcome) = backend.cached(&key).filter(is_current) {
        return outcome;
    }
    let earlier = backend.within_grace(&key).filter(is_current);
    let outcome = match backend.fetch(&values, earlier.is_some()).await {
        Ok(Reply::Decision(fields)) => of_decision(&fields, name.as_deref(), section),
        Ok(Reply::Rows(rows)) => of_rows(&rows, name.as_deref(), password, section, access).await,
        Ok(Reply::Status(status)) => Outcome::Failed(format!("HTTP status {status}")),
        Err(failure) => {
            backend.note_failure(&failure);
            let earlier = earlier.filter(|_| matches!(failure, Failure::Outage(_)));
            return earlier.unwrap_or_else(|| Outcome::Failed(failure.to_string()));
        }
    };
    if matches!(outcome, Outcome::Allow(_)) {
        backend.forget_other_password(&values, key);
    }
    if !matches!(outcome, Outcome::Busy) {
        backend.remember(key, Some(outcome.clone()).filter(is_current));
    }
    outcome
}

/// The name of a client that a server knows: in its stored spelling if the answer has that, or else as
/// the client `typed` it, which `login` then records.
fn name_in(
    fields: &Fields,
    typed: Option<&str>,
    section: &BackendSection,
    login: &mut Login,
) -> Result<String, String> {
    // The LDAP driver has applied `name_field` itself.
    let named = section.name_field.as_deref().filter(|_| section.kind != BackendKind::Ldap);
    let field = named.or((section.kind != BackendKind::Http).then_some("username"));
    let stored =
        field.and_then(|field| data::scalar(fields.get(field)?)).filter(|it| !it.is_empty());
    if let (None, Some(field)) = (&stored, &section.name_field) {
        return Err(format!("the answer has no {field}"));
    }
    // Redis compares keys exactly.
    if stored.is_none() && section.kind != BackendKind::Redis {
        login.change_context(|context| context.name = NameSource::AsTyped);
    }
    Ok(stored.unwrap_or_else(|| typed.unwrap_or_default().to_owned()))
}

fn of_decision(fields: &Fields, name: Option<&str>, section: &BackendSection) -> Outcome {
    match fields.get("result").and_then(|result| result.as_str()) {
        Some("allow") => {}
        Some("deny") => return Outcome::deny("the server denied the client"),
        Some("ignore") | None => return Outcome::Pass,
        Some(_) => return Outcome::Failed("result is not allow, deny or ignore".to_owned()),
    }
    match login_of(fields, "acl", "roles").and_then(|it| Ok((it, time_of(fields, "expire_at")?))) {
        Ok((_, Some(at))) if at <= wall().0 => Outcome::deny("expire_at has passed"),
        Ok((mut login, expires_at)) => match name_in(fields, name, section, &mut login) {
            Ok(name) => Outcome::allow(Some(&name), Login { expires_at, ..login }),
            Err(cause) => Outcome::Failed(cause),
        },
        Err(cause) => Outcome::Deny(cause),
    }
}

async fn of_rows(
    rows: &[Fields],
    name: Option<&str>,
    password: &[u8],
    section: &BackendSection,
    access: &Access,
) -> Outcome {
    let Some(row) = rows.first() else { return Outcome::Pass };
    let text = |column: &str| row.get(column).and_then(data::scalar);
    let Some(stored) = text("password_hash").or_else(|| text("password")) else {
        return Outcome::deny("the row has no password_hash");
    };
    let hash = PasswordHash::of_emqx(section.scheme(), &stored, &text("salt").unwrap_or_default());
    let (hash, mut login) = match hash.and_then(|hash| Ok((hash, login_of(row, "", "roles")?))) {
        Ok(both) => both,
        Err(cause) => return Outcome::Deny(cause),
    };
    let name = match name_in(row, name, section, &mut login) {
        Ok(name) => name,
        Err(cause) => return Outcome::Failed(cause),
    };
    let password = password.to_vec();
    let is_right = access.hashing.run(move || hash.verify(&password)).await;
    by_password(is_right, &name, login)
}
