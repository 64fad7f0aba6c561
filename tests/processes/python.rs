//! Python with a client library from PyPI, installed once per build folder.

use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

use crate::programs::{build_dir, installed, output_of};

/// Python that can import `package`, given as `name==version`. The folder's name has it too, so
/// that another version is another folder.
pub(crate) fn python_with(package: &str) -> PathBuf {
    let dir = build_dir().with_file_name(package.replace("==", "-").replace(['[', ']'], "-"));
    // Tests in other processes may want the same package.
    let lock = File::create(dir.with_added_extension("lock")).expect("a file can be made");
    lock.lock().expect("a file can be locked");
    let python = dir.join("bin/python");
    let done = dir.join("installed");
    if !done.exists() {
        // What an interrupted installation left.
        let _ = std::fs::remove_dir_all(&dir);
        output_of(installed("python3").args(["-m", "venv"]).arg(&dir));
        let pip = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", package];
        // It may take longer than a program under test may, and gives up on a silent registry by itself.
        let said = Command::new(&python).args(pip).output().expect("it was just made");
        assert!(said.status.success(), "{package}: {}", String::from_utf8_lossy(&said.stderr));
        std::fs::write(&done, package).expect("the build folder can be written");
    }
    python
}
