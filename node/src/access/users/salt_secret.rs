//! The node's own salt secret, for users files that have none.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use tempfile::NamedTempFile;
use verge_access::password::Authn;
use verge_access::password::verifier::KEY_BYTES;

/// The file, in the data directory.
const FILE: &str = "salt-secret";

/// Gives `authn` the secret in the data directory, creating it at the first start. A failure is
/// only logged, because a node must start on a full disk.
pub(crate) fn load_salt_secret(authn: &Authn, data_dir: &Path) {
    match load_or_create(data_dir) {
        Ok(secret) => authn.set_salt_secret(&secret),
        Err(error) => tracing::warn!(
            path = %data_dir.join(FILE).display(),
            %error,
            "cannot keep the salt secret; salts of unknown users may change at the next start"
        ),
    }
}

fn load_or_create(dir: &Path) -> io::Result<[u8; KEY_BYTES]> {
    let path = dir.join(FILE);
    if fs::exists(&path)? {
        let secret = <[u8; KEY_BYTES]>::try_from(fs::read(&path)?);
        return secret.map_err(|_| io::Error::other("wrong length: delete the file"));
    }
    let secret: [u8; KEY_BYTES] = rand::random();
    // A temporary file has mode 0600.
    let mut file = NamedTempFile::new_in(dir)?;
    file.write_all(&secret)?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    File::open(dir)?.sync_all()?;
    Ok(secret)
}
