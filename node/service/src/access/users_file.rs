//! Reads the users file in the encodings that editors save.

use std::fs::File;
use std::io::{self};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use verge_access::password::users::{Users, UsersError};
use verge_runtime::files::read_text;

/// Why the users file cannot be used, in one line.
#[derive(Debug, thiserror::Error)]
pub enum UsersFileError {
    /// The file cannot be read.
    #[error("auth.users_file = {path:?}: {source}{}", advice(source))]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A line is invalid.
    #[error("auth.users_file = {path:?}: {source}")]
    Line {
        /// The file.
        path: PathBuf,
        /// The line and the cause.
        source: UsersError,
    },
}

fn advice(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::NotFound { ": create it with `verge passwd`" } else { "" }
}

/// Reads a users file.
///
/// # Errors
/// It cannot be read, or a line is invalid.
pub(crate) fn read_users(path: &Path) -> Result<Users, UsersFileError> {
    let failed = |source| UsersFileError::Read { path: path.to_owned(), source };
    let file = File::open(path).map_err(failed)?;
    // Waits while `verge passwd` writes in place. A file system without locks is read anyway.
    let _ = file.lock_shared();
    let mode = file.metadata().map_err(failed)?.permissions().mode();
    let text = read_text(&file).map_err(failed)?;
    drop(file);
    if text.trim().is_empty() {
        return Err(failed(io::Error::other(
            "line 1: the file is empty: add a user with `verge passwd`",
        )));
    }
    let users = Users::parse(&text)
        .map_err(|source| UsersFileError::Line { path: path.to_owned(), source })?;
    let path = path.display();
    if mode & 0o027 != 0 {
        tracing::warn!(%path, "others can access the users file; set its mode to 600 or 640");
    }
    if let Some(name) = users.padded_name() {
        tracing::warn!(%path, user = name.as_str(), "a user name starts or ends with a space");
    }
    Ok(users)
}

/// Reads the users file that the configuration key `key` names.
pub fn read_users_of(key: &str, path: &Path) -> Result<Users, String> {
    read_users(path).map_err(|error| error.to_string().replacen("auth.users_file", key, 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_used_is_named_in_one_line() {
        let said = read_users(Path::new("/nowhere/users")).unwrap_err().to_string();
        assert!(said.starts_with("auth.users_file = \"/nowhere/users\": No such file"), "{said}");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "a:b\n").unwrap();
        let said = read_users(file.path()).unwrap_err().to_string();
        assert!(said.contains(": line 1: expected NAME:SCRAM-SHA-256$"), "{said}");
    }

    #[test]
    fn windows_encodings_give_the_same_text() {
        let files: [&[u8]; 4] = [
            b"\xEF\xBB\xBF\xC3\xAB\n\xC3\xBC",
            b"\xFF\xFE\xEB\0\n\0\xFC\0",
            b"\xEB\n\xFC",
            b"\xC3\xAB\n\xFC",
        ];
        for file in files {
            assert_eq!(read_text(file).unwrap(), "ë\nü");
        }
        let said = read_text(&b"\xEF\xBB\xBFa\n\xFC"[..]).unwrap_err().to_string();
        assert!(said.starts_with("line 2 "), "{said}");
    }
}
