//! Authenticates clients by User Name and Password or by SCRAM (MQTT 5.0, 4.12).
//!
//! | file | holds |
//! |---|---|
//! | [`name`] | normalisation of names and passwords |
//! | [`verifier`] | the stored form of a password |
//! | [`users`] | the users file |
//! | [`scram`] | the server's side of a SCRAM exchange |
//! | [`cache`] | recently verified passwords |
//!
//! A client's *principal* is the name it is known by. It comes from the CONNECT and never changes
//! ([`claimed_principal`]), because it selects the client's shard and session before it is
//! verified. The client is not served until then.
//!
//! A password check takes milliseconds and runs on a separate thread ([`Authn::check_password`]).
//! It takes equally long for an unknown user.

pub mod cache;
pub mod name;
pub mod scram;
pub mod scram_client;
pub mod users;
pub mod verifier;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use parking_lot::{Mutex, RwLock};
use ring::hmac;
use verge_model::Millis;
use verge_mqtt_proto::Connect;

use self::cache::Cache;
use self::name::UserName;
use self::scram::{ClientFirst, Exchange, ScramError};
use self::users::Users;
use self::verifier::{KEY_BYTES, SALT_BYTES, Verifier};
use crate::mark::Stamp;

/// Bytes of a server's nonce: more than can be guessed.
const NONCE_BYTES: usize = 18;

/// The authenticator of a node, shared by its threads.
pub struct Authn {
    /// A lock, since the file may be read anew; it is taken for CONNECT only.
    users: RwLock<Arc<Users>>,
    /// The source of nonces and cache keys. It is new at every start, so nonces never repeat.
    secret: hmac::Key,
    /// The source of unknown users' salts when the users file has no salt secret.
    salt_secret: OnceLock<hmac::Key>,
    nonces: AtomicU64,
    /// A lock held for one look-up.
    cache: Mutex<Cache>,
}

impl std::fmt::Debug for Authn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authn").field("users", &self.users.read().len()).finish_non_exhaustive()
    }
}

/// The password of a CONNECT that waits to be checked.
pub struct PasswordCheck {
    /// Whose it is said to be.
    pub name: UserName,
    /// What the client gave.
    pub password: Box<[u8]>,
}

impl std::fmt::Debug for PasswordCheck {
    /// Without the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PasswordCheck").field("name", &self.name).finish_non_exhaustive()
    }
}

/// How a password was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PasswordVerdict {
    /// It is the user's.
    Right,
    /// It is not, or there is no such user.
    Wrong,
    /// Too many wait to be checked.
    Busy,
}

impl Authn {
    /// An authenticator of these users. `secret` comes from the system's randomness.
    #[must_use]
    pub fn new(users: Users, secret: &[u8; KEY_BYTES]) -> Self {
        Self {
            users: RwLock::new(Arc::new(users)),
            secret: hmac::Key::new(hmac::HMAC_SHA256, secret),
            salt_secret: OnceLock::new(),
            nonces: AtomicU64::new(0),
            cache: Mutex::default(),
        }
    }

    /// Sets the node's own salt secret, which applies while the users file has none. It must
    /// outlive restarts: a salt that changes shows a client that the user is unknown. Only the
    /// first call has an effect.
    pub fn set_salt_secret(&self, secret: &[u8; KEY_BYTES]) {
        self.salt_secret.get_or_init(|| hmac::Key::new(hmac::HMAC_SHA256, secret));
    }

    /// Takes other users from now on; nothing found about the earlier ones counts.
    pub fn replace(&self, users: Users) {
        *self.users.write() = Arc::new(users);
        self.cache.lock().clear();
    }

    /// The stamp of the password of the user with this prepared name, if there is one.
    #[must_use]
    pub fn stamp_of(&self, name: &str) -> Option<Stamp> {
        self.users.read().stamp_of(name)
    }

    /// Begins a SCRAM exchange, and writes the server's first message.
    ///
    /// # Errors
    /// The client's first message is not one, or asks for what is not offered.
    pub fn begin(&self, first: &[u8]) -> Result<(Exchange, String), ScramError> {
        let first = ClientFirst::parse(first)?;
        let (verifier, known) = self.verifier(&first.name);
        let number = self.nonces.fetch_add(1, Ordering::Relaxed);
        let nonce = self.derive("nonce", &number.to_be_bytes());
        let nonce = BASE64.encode(&nonce.as_ref()[..NONCE_BYTES]);
        Ok(Exchange::begin(first, verifier, known, &nonce))
    }

    /// Whether the password was found right a moment ago.
    #[must_use]
    pub fn was_right(&self, check: &PasswordCheck, now: Millis) -> bool {
        self.cache.lock().contains(&self.fingerprint(check), now)
    }

    /// Whether the password is right. Takes milliseconds; not for a thread that serves clients.
    #[must_use]
    pub fn check_password(&self, check: &PasswordCheck, now: Millis) -> PasswordVerdict {
        let users = Arc::clone(&self.users.read());
        let (verifier, known) = self.verifier(&check.name);
        let is_right = verifier.is_password(&check.password) && known;
        let imported = users.imported(&check.name);
        if !is_right && !imported.is_some_and(|hash| hash.verify(&check.password)) {
            return PasswordVerdict::Wrong;
        }
        let mut cache = self.cache.lock();
        // Not if the users changed meanwhile.
        if Arc::ptr_eq(&users, &self.users.read()) {
            cache.insert(self.fingerprint(check), now);
        }
        PasswordVerdict::Right
    }

    /// The verifier of a user, or one that nothing fits, which looks like a user's: the same salt
    /// every time.
    fn verifier(&self, name: &UserName) -> (Arc<Verifier>, bool) {
        let users = Arc::clone(&self.users.read());
        // Derived either way, so that both take the same time.
        let salt = self.mock_salt(&users, name);
        let key = self.derive("key", name.as_str().as_bytes());
        if let Some(verifier) = users.get(name) {
            return (Arc::clone(verifier), true);
        }
        let mut stored_key = [0; KEY_BYTES];
        stored_key.copy_from_slice(key.as_ref());
        let verifier = Verifier {
            iterations: users.iterations().try_into().expect("iterations of a verifier"),
            salt: salt.as_ref()[..SALT_BYTES].into(),
            stored_key,
            server_key: stored_key,
        };
        (Arc::new(verifier), false)
    }

    /// The salt shown for an unknown user. It depends on no verifier, so it is unaffected by other
    /// users and gives a client nothing to test passwords against.
    fn mock_salt(&self, users: &Users, name: &UserName) -> hmac::Tag {
        let of_file =
            users.salt_secret().map(|text| hmac::Key::new(hmac::HMAC_SHA256, text.as_bytes()));
        let key = of_file.as_ref().or(self.salt_secret.get()).unwrap_or(&self.secret);
        hmac::sign(key, format!("salt\0{name}").as_bytes())
    }

    fn fingerprint(&self, check: &PasswordCheck) -> [u8; KEY_BYTES] {
        let mut context = hmac::Context::with_key(&self.secret);
        context.update(b"password");
        context.update(&(check.name.as_str().len() as u64).to_be_bytes());
        context.update(check.name.as_str().as_bytes());
        context.update(&check.password);
        let mut out = [0; KEY_BYTES];
        out.copy_from_slice(context.sign().as_ref());
        out
    }

    fn derive(&self, what: &str, from: &[u8]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.secret);
        context.update(what.as_bytes());
        context.update(&[0]);
        context.update(from);
        context.sign()
    }
}

/// The User Name and Password of a CONNECT. Clients with blank settings send empty fields, so an
/// empty name counts as none, and so does an empty password without a name.
#[must_use]
pub fn credentials<'a>(connect: &Connect<'a>) -> (Option<&'a str>, Option<&'a [u8]>) {
    let name = connect.username.filter(|name| !name.is_empty());
    (name, connect.password.filter(|password| name.is_some() || !password.is_empty()))
}

/// Who a CONNECT says its client is, before any proof: by certificate, by SCRAM, by User Name if
/// there are users to compare with, or nobody in particular. It decides the client's shard.
#[must_use]
pub fn claimed_principal(
    connect: &Connect<'_>,
    certificate_subject: Option<&Arc<str>>,
    has_users: bool,
) -> Arc<str> {
    if let Some(subject) = certificate_subject {
        return Arc::clone(subject);
    }
    if !has_users {
        return "".into();
    }
    let name = match connect.properties.authentication_method {
        Some(_) => {
            let first = connect.properties.authentication_data.unwrap_or_default();
            ClientFirst::parse(first).ok().map(|first| first.name)
        }
        None => connect.username.and_then(name::prepare),
    };
    name.map_or_else(|| "".into(), |name| name.to_principal())
}

#[cfg(test)]
mod tests {
    use super::verifier::ITERATIONS_MIN;
    use super::*;

    pub(crate) fn authn(users: &[(&str, &str)]) -> Authn {
        let mut all = Users::default();
        for (name, password) in users {
            let verifier = Verifier::of_password(password.as_bytes(), b"salt", ITERATIONS_MIN);
            all.put(users::prepare(name).unwrap(), verifier.unwrap());
        }
        Authn::new(all, &[7; KEY_BYTES])
    }

    fn check(name: &str, password: &str) -> PasswordCheck {
        let name = name::prepare(name).unwrap();
        PasswordCheck { name, password: password.as_bytes().into() }
    }

    #[test]
    fn a_right_password_is_remembered_for_a_while_and_a_wrong_one_never() {
        let authn = authn(&[("a", "x")]);
        let now = Millis(0);
        let right = check("a", "x");
        assert!(!authn.was_right(&right, now));
        assert_eq!(authn.check_password(&right, now), PasswordVerdict::Right);
        assert!(authn.was_right(&right, now));
        assert!(!authn.was_right(&right, now + cache::CACHED));
        for wrong in [check("a", "y"), check("b", "x"), check("ax", "")] {
            assert_eq!(authn.check_password(&wrong, now), PasswordVerdict::Wrong);
            assert!(!authn.was_right(&wrong, now));
        }
    }

    #[test]
    fn other_users_end_what_was_found_about_the_earlier_ones() {
        let authn = authn(&[("a", "x")]);
        let right = check("a", "x");
        assert_eq!(authn.check_password(&right, Millis(0)), PasswordVerdict::Right);
        authn.replace(Users::default());
        assert!(!authn.was_right(&right, Millis(0)));
        assert_eq!(authn.check_password(&right, Millis(0)), PasswordVerdict::Wrong);
    }

    #[test]
    fn security_a_user_that_does_not_exist_looks_like_one_that_does() {
        let authn = authn(&[("a", "x")]);
        let salt = |name: &str| {
            let (_, message) = authn.begin(format!("n,,n={name},r=n").as_bytes()).unwrap();
            message.split(',').skip(1).map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(salt("ghost"), salt("ghost"), "the same salt each time");
        assert_ne!(salt("ghost")[0], salt("ghost2")[0]);
        assert_eq!(salt("ghost")[1], salt("a")[1], "as many iterations");
    }

    #[test]
    fn security_the_salt_of_an_unknown_user_outlives_restarts_and_added_users() {
        let challenge = |text: &str, process: u8, node: u8| {
            let authn = Authn::new(Users::parse(text).unwrap(), &[process; KEY_BYTES]);
            authn.set_salt_secret(&[node; KEY_BYTES]);
            let (_, message) = authn.begin(b"n,,n=ghost,r=n").unwrap();
            let (nonce, salting) = message.split_once(',').unwrap();
            (nonce.to_owned(), salting.to_owned())
        };
        let with = |text: &str, name: &str, iterations: u32| {
            let verifier = Verifier::of_password(b"x", b"salt", iterations).unwrap();
            users::with_user(text, &users::prepare(name).unwrap(), Some(&verifier))
        };
        let plain = with("", "m", ITERATIONS_MIN);
        let shared = users::with_salt_secret(&plain, &[9; KEY_BYTES]);
        for text in [&plain, &shared] {
            let before = challenge(text, 1, 5);
            let after = challenge(&with(text, "a", ITERATIONS_MIN + 1), 2, 5);
            assert_eq!(before.1, after.1);
            assert_ne!(before.0, after.0, "nonces differ between starts");
        }
        assert_eq!(challenge(&shared, 1, 5).1, challenge(&shared, 2, 6).1, "at another node");
        assert_ne!(challenge(&plain, 1, 5).1, challenge(&plain, 1, 6).1, "it needs a secret");
    }

    #[test]
    fn security_no_nonce_comes_twice() {
        let authn = authn(&[]);
        let nonce = || authn.begin(b"n,,n=a,r=n").unwrap().1;
        assert_ne!(nonce(), nonce());
    }
}
