//! The users file: one name and verifier per line.
//!
//! ```text
//! # made by `verge passwd FILE USER`
//! # salt-secret: 3q2+7w…
//! car-17:SCRAM-SHA-256$20000:c2FsdA==$StoredKey…:ServerKey…
//! ```
//!
//! Lines of Mosquitto's password file are read too. Those users cannot use SCRAM.
//!
//! The salts of unknown users are derived from the salt secret. It is a comment so that every
//! version can read the file.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use thiserror::Error;

use super::name::{self, UserName};
use super::verifier::{ITERATIONS_DEFAULT, KEY_BYTES, SCHEME, Verifier, VerifierError};
use crate::hash::PasswordHash;
use crate::mark::Stamp;

/// Most users of a file: some hundred megabytes of memory. Larger fleets have certificates.
const USERS_MAX: usize = 1_000_000;

/// The first line of a new file.
const HEADING: &str = "# made by `verge passwd FILE USER`";

/// The start of the comment that holds the salt secret.
const SALT_SECRET: &str = "# salt-secret:";

/// Shortest salt secret, in bytes of text. A client could guess a shorter one.
const SALT_SECRET_BYTES_MIN: usize = 16;

/// An invalid line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("line {line}: {cause}")]
pub struct UsersError {
    /// From 1.
    pub line: usize,
    /// What is wrong.
    pub cause: LineError,
}

/// What is wrong with a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum LineError {
    #[error("expected NAME:SCRAM-SHA-256$…: add users with `verge passwd`")]
    Form,
    /// The name before the verifier.
    #[error("invalid user name (RFC 4013)")]
    Name,
    #[error("{0}")]
    Verifier(#[from] VerifierError),
    /// A hash of Mosquitto's.
    #[error("not a $6$, $7$ or bcrypt hash: set the password again with `verge passwd`")]
    Hash,
    /// The name stands above already.
    #[error("duplicate user: remove one of its lines")]
    Twice,
    /// More than are kept.
    #[error("more than {USERS_MAX} users")]
    TooMany,
}

/// The contents of a users file.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Users {
    verifiers: BTreeMap<UserName, Arc<Verifier>>,
    /// Users from Mosquitto's lines, with the text of each hash.
    imported: BTreeMap<UserName, (PasswordHash, Box<str>)>,
    /// The iteration count of the first user that was added.
    iterations: Option<u32>,
    salt_secret: Option<Box<str>>,
}

impl Users {
    /// Parses a file's text.
    ///
    /// # Errors
    /// The first invalid line.
    pub fn parse(text: &str) -> Result<Self, UsersError> {
        let mut users = Self::default();
        for (index, (line, _)) in lines(text).enumerate() {
            users.add(&content(line)).map_err(|cause| UsersError { line: index + 1, cause })?;
        }
        Ok(users)
    }

    fn add(&mut self, line: &str) -> Result<(), LineError> {
        let Some((name, verifier)) = entry(line)? else {
            let secret = line.trim_start().strip_prefix(SALT_SECRET).map(str::trim);
            if self.salt_secret.is_none() {
                let secret = secret.filter(|secret| secret.len() >= SALT_SECRET_BYTES_MIN);
                self.salt_secret = secret.map(Box::from);
            }
            return Ok(());
        };
        if self.len() == USERS_MAX {
            return Err(LineError::TooMany);
        }
        if self.contains(name.as_str()) {
            return Err(LineError::Twice);
        }
        if verifier.starts_with('$') {
            let hash = PasswordHash::of_mosquitto(verifier).map_err(|_| LineError::Hash)?;
            self.imported.insert(name, (hash, verifier.into()));
        } else {
            self.put(name, verifier.parse()?);
        }
        Ok(())
    }

    /// Adds a user, or replaces the one with the same name.
    pub fn put(&mut self, name: UserName, verifier: Verifier) {
        self.iterations.get_or_insert(verifier.iterations.get());
        self.imported.remove(&name);
        self.verifiers.insert(name, Arc::new(verifier));
    }

    /// The stamp of the password of the user with this prepared name.
    #[must_use]
    pub fn stamp_of(&self, name: &str) -> Option<Stamp> {
        let own = self.verifiers.get(name).map(|verifier| Stamp::of(&[&verifier.server_key]));
        own.or_else(|| Some(self.imported.get(name)?.0.stamp()))
    }

    /// The text of a file with these users, sorted by name.
    #[cfg(test)]
    fn to_text(&self) -> String {
        use std::fmt::Write as _;
        let mut text = format!("{HEADING}\n");
        if let Some(secret) = &self.salt_secret {
            let _ = writeln!(text, "{SALT_SECRET} {secret}");
        }
        for (name, verifier) in &self.verifiers {
            let _ = writeln!(text, "{name}:{verifier}");
        }
        for (name, (_, hash)) in &self.imported {
            let _ = writeln!(text, "{name}:{hash}");
        }
        text
    }

    /// Whether there is a user of this prepared name.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.verifiers.contains_key(name) || self.imported.contains_key(name)
    }

    /// The hash of a user from a line of Mosquitto's.
    pub(super) fn imported(&self, name: &UserName) -> Option<&PasswordHash> {
        self.imported.get(name).map(|(hash, _)| hash)
    }

    /// The verifier of a user.
    #[must_use]
    pub fn get(&self, name: &UserName) -> Option<&Arc<Verifier>> {
        self.verifiers.get(name)
    }

    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.verifiers.len() + self.imported.len()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the file has a salt secret.
    #[must_use]
    pub fn has_salt_secret(&self) -> bool {
        self.salt_secret.is_some()
    }

    /// The first name that starts or ends with a space, which is usually an editing mistake.
    #[must_use]
    pub fn padded_name(&self) -> Option<&UserName> {
        self.verifiers.keys().find(|name| name.as_str().trim() != name.as_str())
    }

    pub(super) fn salt_secret(&self) -> Option<&str> {
        self.salt_secret.as_deref()
    }

    /// The iteration count shown for unknown users. Appending a user does not change it.
    pub(super) fn iterations(&self) -> u32 {
        self.iterations.unwrap_or(ITERATIONS_DEFAULT)
    }
}

impl fmt::Debug for Users {
    /// Omits the salt secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Users").field("verifiers", &self.verifiers).finish_non_exhaustive()
    }
}

/// Returns `text` with the user's line replaced or appended, or removed if `verifier` is `None`.
/// All other lines are unchanged.
#[must_use]
pub fn with_user(text: &str, name: &UserName, verifier: Option<&Verifier>) -> String {
    let mut new_line = verifier.map(|verifier| format!("{name}:{verifier}"));
    let mut out = String::with_capacity(text.len());
    for (line, end) in lines(text) {
        if !matches!(entry(&content(line)), Ok(Some((found, _))) if found == *name) {
            out.extend([line, end]);
        } else if let Some(new_line) = new_line.take() {
            out.extend([new_line.as_str(), end]);
        }
    }
    if let Some(new_line) = new_line {
        push_line(&mut out, &new_line);
    }
    out
}

/// Returns `text` with a salt secret appended, under a heading if `text` is empty.
#[must_use]
pub fn with_salt_secret(text: &str, secret: &[u8; KEY_BYTES]) -> String {
    let mut out = text.to_owned();
    if out.is_empty() {
        push_line(&mut out, HEADING);
    }
    push_line(&mut out, &format!("{SALT_SECRET} {}", BASE64.encode(secret)));
    out
}

/// Appends a line, with the line ending that `text` uses first.
fn push_line(text: &mut String, line: &str) {
    let end = lines(text).map(|(_, end)| end).find(|end| !end.is_empty()).unwrap_or("\n");
    let end = end.to_owned();
    if !text.is_empty() && !text.ends_with(['\n', '\r']) {
        text.push_str(&end);
    }
    text.extend([line, end.as_str()]);
}

/// Each line and its ending: LF, CRLF, CR, or nothing at the end of the text.
fn lines(mut text: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::from_fn(move || {
        if text.is_empty() {
            return None;
        }
        let (line, rest) = text.split_at(text.find(['\n', '\r']).unwrap_or(text.len()));
        let end_bytes = if rest.starts_with("\r\n") { 2 } else { rest.len().min(1) };
        let (end, rest) = rest.split_at(end_bytes);
        text = rest;
        Some((line, end))
    })
}

/// A line without what editors and spreadsheets add: a byte order mark, trailing white space and
/// separators, and quotes around the whole line. A verifier ends with none of these.
fn content(line: &str) -> Cow<'_, str> {
    let line = line.trim_start_matches('\u{feff}');
    let line = line.trim_end_matches(|c: char| c.is_whitespace() || matches!(c, ',' | ';'));
    match line.strip_prefix('"').and_then(|line| line.strip_suffix('"')) {
        Some(quoted) => Cow::Owned(quoted.replace("\"\"", "\"")),
        None => Cow::Borrowed(line),
    }
}

/// The name and verifier text of a line; `None` for a blank line or comment.
fn entry(line: &str) -> Result<Option<(UserName, &str)>, LineError> {
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    // A name may contain a colon; a verifier contains its scheme only once.
    let Some(at) = line.rfind(&format!(":{SCHEME}")).or_else(|| line.rfind(":$")) else {
        return if line.trim_start().starts_with('#') { Ok(None) } else { Err(LineError::Form) };
    };
    let name = prepare(&line[..at]).ok_or(LineError::Name)?;
    Ok(Some((name, &line[at + 1..])))
}

/// A name that a file can hold: a line that begins with `#` is a comment.
#[must_use]
pub fn prepare(name: &str) -> Option<UserName> {
    name::prepare(name).filter(|name| !name.as_str().starts_with('#'))
}

#[cfg(test)]
mod tests {
    use super::super::verifier::ITERATIONS_MIN;
    use super::*;

    #[test]
    fn a_file_reads_back_as_written() {
        let mut users = Users::default();
        for (name, password) in [("car-17", "a"), ("Zoë: x", "b")] {
            let verifier = Verifier::of_password(password.as_bytes(), b"s", ITERATIONS_MIN);
            users.put(prepare(name).unwrap(), verifier.unwrap());
        }
        let text = users.to_text();
        assert_eq!(Users::parse(&format!("\n{text}\n# end\r\n")), Ok(users.clone()));
        assert!(users.get(&prepare("car-17").unwrap()).unwrap().is_password(b"a"));
        assert_eq!((users.get(&prepare("car-18").unwrap()), users.len()), (None, 2));

        let line = text.lines().find(|line| line.starts_with("car")).unwrap();
        let rows = [
            (format!("{line}\n{line}"), 2, LineError::Twice),
            ("car-17:secret".to_owned(), 1, LineError::Form),
            (line.replace("car-17", "car\u{7}"), 1, LineError::Name),
            (line.replace("$4096", "$1"), 1, LineError::Verifier(VerifierError::Iterations)),
            (line[..line.len() - 9].to_owned(), 1, LineError::Verifier(VerifierError::Form)),
        ];
        for (text, line, cause) in rows {
            assert_eq!(Users::parse(&text), Err(UsersError { line, cause }), "{text}");
        }
        assert_eq!(prepare("#x"), None);
    }

    #[test]
    fn lines_are_read_as_editors_and_spreadsheets_save_them() {
        let v = verifier("x");
        for text in [
            format!("# c\r\na,b:{v}\r\n"),
            format!("# c\ra,b:{v}"),
            format!("  # c\n \t\n\u{feff}a,b:{v} \n"),
            format!("\"# c, d\",\n\"a,b:{v}\",\n,\n"),
        ] {
            let users = Users::parse(&text).unwrap();
            assert_eq!(users.to_text(), format!("{HEADING}\na,b:{v}\n"), "{text:?}");
        }
        assert_eq!(Users::parse("#\r\n\rx").unwrap_err().line, 3);
    }

    #[test]
    fn an_edit_changes_one_line() {
        let (old, new) = (verifier("old"), verifier("new"));
        let text = format!("# fleet\r\nb:{old}\r\n\r\n#a:{old}\r\nb:c:{old}");
        let (a, b) = (prepare("a").unwrap(), prepare("b").unwrap());
        let replaced = format!("# fleet\r\nb:{new}\r\n\r\n#a:{old}\r\nb:c:{old}");
        assert_eq!(with_user(&text, &b, Some(&new)), replaced);
        assert_eq!(with_user(&text, &a, Some(&new)), format!("{text}\r\na:{new}\r\n"));
        assert_eq!(with_user(&text, &b, None), format!("# fleet\r\n\r\n#a:{old}\r\nb:c:{old}"));
    }

    #[test]
    fn security_a_short_salt_secret_is_ignored_and_none_is_logged() {
        assert!(!Users::parse("# salt-secret: todo").unwrap().has_salt_secret());
        let users = Users::parse(&with_salt_secret("", &[0; KEY_BYTES])).unwrap();
        assert!(users.has_salt_secret() && !format!("{users:?}").contains("AAAA"));
    }

    fn verifier(password: &str) -> Verifier {
        Verifier::of_password(password.as_bytes(), b"s", ITERATIONS_MIN).unwrap()
    }
}
