//! A node whose calls to the system fail, whose clock is wrong, or whose power fails, when a test says so.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::node::Node;
use crate::programs::{build_dir, installed, output_of};
use crate::site::Site;

/// Errors as this system numbers them (`man 3 errno`).
pub(crate) const EIO: u8 = 5;
pub(crate) const EROFS: u8 = 30;

/// What goes wrong for one node.
pub(crate) struct Faults {
    /// Says what fails, at the places that `shim.c` names.
    plan: File,
    /// Says how much of each file was synced.
    synced: PathBuf,
    data: PathBuf,
}

/// One fsync.
struct Synced {
    len: u64,
    inode: u64,
    path: PathBuf,
}

impl Faults {
    /// A node under the shim, not started.
    pub(crate) fn node(site: &Site, name: &str) -> (Node, Self) {
        Self::of(site, site.node(name))
    }

    /// Puts a node that is not started under the shim.
    pub(crate) fn of(site: &Site, node: Node) -> (Node, Self) {
        let data = site.path(&format!("{}.data", node.name));
        Self::below(data, site, node)
    }

    /// The same for the files of another directory than its own.
    pub(crate) fn below(data: PathBuf, site: &Site, node: Node) -> (Node, Self) {
        let [path, synced] =
            ["faults", "synced"].map(|end| site.path(&format!("{}.{end}", node.name)));
        fs::write(&path, [0; 16]).expect("a file can be written");
        let plan = OpenOptions::new().write(true).open(&path).expect("it was just made");
        let node = node.env("LD_PRELOAD", library()).env("VERGE_FAULTS", &path);
        let node = node.env("VERGE_FAULTS_DIR", &data).env("VERGE_FAULTS_SYNCED", &synced);
        (node, Self { plan, synced, data })
    }

    /// Ends the node, and takes from its write-ahead logs what was not synced. Says how many bytes that were.
    pub(crate) fn cut_power(&self, node: &mut Node) -> u64 {
        node.kill();
        let (synced, mut lost) = (self.synced(), 0);
        for log in files_below(&self.data)
            .iter()
            .filter(|path| path.extension().is_some_and(|end| end == "log"))
        {
            let of_log = synced.iter().filter(|sync| sync.path == *log);
            let kept = of_log.map(|sync| sync.len).max().unwrap_or(0);
            let file = OpenOptions::new().write(true).open(log).expect("it is there");
            lost += file.metadata().expect("it is open").len() - kept;
            file.set_len(kept).expect("a file can be cut");
        }
        lost
    }

    /// Ends the process, and empties each file that was not synced as it is now, by whatever name. Says which.
    pub(crate) fn cut_power_of_files(&self, node: &mut Node) -> Vec<PathBuf> {
        node.kill();
        let (synced, mut files) = (self.synced(), files_below(&self.data));
        files.retain(|path| {
            let file = fs::metadata(path).expect("it is there");
            !synced.iter().any(|sync| (sync.inode, sync.len) == (file.ino(), file.len()))
        });
        files.iter().for_each(|path| fs::write(path, []).expect("a file can be emptied"));
        files
    }

    fn synced(&self) -> Vec<Synced> {
        let parse = |line: &str| {
            let mut words = line.splitn(3, ' ');
            let (len, inode) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
            Some(Synced { len, inode, path: words.next()?.into() })
        };
        let lines = fs::read_to_string(&self.synced).expect("the shim makes it");
        lines.lines().filter_map(parse).collect()
    }

    pub(crate) fn writes(&self, errno: u8) {
        self.set(0, &[errno]);
    }

    pub(crate) fn syncs(&self, errno: u8) {
        self.set(1, &[errno]);
    }

    /// Each fsync takes so long. With `u8::MAX`, none ends.
    pub(crate) fn slow_syncs(&self, millis: u8) {
        self.set(3, &[millis]);
    }

    pub(crate) fn reads(&self, errno: u8) {
        self.set(2, &[errno]);
    }

    pub(crate) fn clock(&self, wrong_by_secs: i64) {
        self.set(8, &wrong_by_secs.to_ne_bytes());
    }

    fn set(&self, place: u64, bytes: &[u8]) {
        self.plan.write_all_at(bytes, place).expect("a file can be written");
    }
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).expect("it is a directory").flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// The shim, compiled once.
fn library() -> &'static PathBuf {
    static LIBRARY: OnceLock<PathBuf> = OnceLock::new();
    LIBRARY.get_or_init(|| {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/processes/faults/shim.c");
        let library = build_dir().join("faults.so");
        // Other tests may be loading it.
        let draft = library.with_extension(std::process::id().to_string());
        let mut compile = installed("cc");
        compile
            .args(["-std=gnu23", "-O1", "-shared", "-fPIC", "-o"])
            .arg(&draft)
            .args([source, "-ldl"]);
        output_of(&mut compile);
        fs::rename(draft, &library).expect("the build folder can be written");
        library
    })
}
