//! Lists the dashboard's files for embedding, and chooses how the program is linked.

use std::path::Path;
use std::process::Command;

/// One copy of functions that are compiled to the same code, where nobody compares their addresses: 2 % of the
/// program. Rust's own linker for this machine knows it, others may not.
const FOLD: &str = "-Wl,--icf=safe";

/// The first C library whose loader reads packed relocations, as major and minor version.
const PACKED_SINCE: (u32, u32) = (2, 36);

/// A tenth of the program's file were addresses of pointers, each of 24 bytes, which the loader also keeps in
/// memory. Packed they are a bit each. The program then starts with `PACKED_SINCE` or later only, so that they
/// are packed where it is built with one.
fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let of = |name: &str| std::env::var(name).unwrap_or_default();
    println!("cargo::rerun-if-changed=dashboard");
    let root = Path::new(&of("CARGO_MANIFEST_DIR")).join("dashboard");
    let files = embedded(&root, "").expect("node/dashboard can be read");
    let table = Path::new(&of("OUT_DIR")).join("dashboard.rs");
    std::fs::write(table, format!("&[{files}]")).expect("the build directory can be written");
    let same_machine = of("HOST") == of("TARGET") && of("CARGO_CFG_TARGET_ENV") == "gnu";
    if same_machine && c_library().is_some_and(|version| version >= PACKED_SINCE) {
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
    // Cargo caches the path, and a build directory may outlive its checkout.
    let layout = Path::new(&of("OUT_DIR")).join("layout.ld");
    let script = match option_env!("VERGE_BUILD") {
        Some("roadside") => include_str!("layout-roadside.ld"),
        _ => include_str!("layout.ld"),
    };
    std::fs::write(&layout, script).expect("the build directory can be written");
    for argument in [FOLD, &format!("-T{}", layout.display())] {
        if same_machine && links_with(argument, Path::new(&of("OUT_DIR"))) {
            println!("cargo::rustc-link-arg-bins={argument}");
        }
    }
}

/// The source of one `(path, content)` entry for each file below `directory`.
fn embedded(directory: &Path, prefix: &str) -> std::io::Result<String> {
    let mut entries = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let path = format!("{prefix}/{}", entry.file_name().display());
        entries.push(match entry.file_type()?.is_dir() {
            true => embedded(&entry.path(), &path)?,
            false => format!(
                "({path:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/dashboard\", {path:?}))),\n"
            ),
        });
    }
    entries.sort();
    Ok(entries.concat())
}

/// Whether a program can be linked with this argument, by trying.
fn links_with(argument: &str, directory: &Path) -> bool {
    let source = directory.join("empty.rs");
    if std::fs::write(&source, "fn main() {}").is_err() {
        return false;
    }
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    rustc
        .arg(&source)
        .arg("-o")
        .arg(directory.join("empty"))
        .args(["-C", &format!("link-arg={argument}")]);
    if let Some(linker) = std::env::var_os("RUSTC_LINKER") {
        rustc.arg("-C").arg(format!("linker={}", linker.display()));
    }
    rustc.output().is_ok_and(|output| output.status.success())
}

/// This machine's, which `getconf` names as `glibc 2.36`.
fn c_library() -> Option<(u32, u32)> {
    let answer = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?;
    let text = String::from_utf8(answer.stdout).ok()?;
    let (major, minor) = text.trim().strip_prefix("glibc ")?.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}
