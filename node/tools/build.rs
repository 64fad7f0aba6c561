//! Builds the demo's WebAssembly function.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=../functions/guest/c");
    let module =
        Path::new(&std::env::var_os("OUT_DIR").unwrap_or_default()).join("stopped_vehicle.wasm");
    if !build_detector(&module) {
        println!("cargo::warning=clang cannot build WebAssembly here; the demo has no detector");
        std::fs::write(module, "").expect("the build directory can be written");
    }
}

/// Compiles the stopped-vehicle detector. Without `lld` installed, clang finds Rust's own.
fn build_detector(module: &Path) -> bool {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let Ok(answer) = Command::new(rustc).args(["--print", "target-libdir"]).output() else {
        return false;
    };
    let linkers = Path::new(String::from_utf8_lossy(&answer.stdout).trim()).join("../bin/gcc-ld");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let Ok(path) = std::env::join_paths(std::env::split_paths(&path).chain([linkers])) else {
        return false;
    };
    Command::new("clang")
        .env("PATH", path)
        .args([
            "--target=wasm32",
            "-std=c2x",
            "-O2",
            "-nostdlib",
            "-ffreestanding",
            "-mbulk-memory",
        ])
        .args(["-Wl,--no-entry", "-Wl,--strip-all", "../functions/guest/c/stopped_vehicle.c", "-o"])
        .arg(module)
        .status()
        .is_ok_and(|status| status.success())
}
