#!/usr/bin/env python3
"""Compile programs written for earlier releases against the present crates.

For each COMMIT.rs in this folder: that file, which names the release's public items, and the
release's examples as Git has them.

Usage: check.py CARGO_COMMAND...    (a command that builds or checks the whole workspace)
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
RUSTC = ["rustc", "--edition=2024", "--emit=metadata", "--cap-lints=allow"]


def output(*command):
    return subprocess.check_output(command, cwd=ROOT)


def libraries(cargo):
    """The arguments that give rustc the workspace's libraries and their direct dependencies."""
    metadata = json.loads(output(cargo[0], "metadata", "--locked", "--format-version=1"))
    members = set(metadata["workspace_members"])
    wanted = members.union(*(it["dependencies"] for it in metadata["resolve"]["nodes"] if it["id"] in members))
    files, folders = {}, set()
    for message in map(json.loads, output(*cargo, "--message-format=json-render-diagnostics").splitlines()):
        folders.update(Path(file).parent for file in message.get("filenames", []))
        is_wanted = message["reason"] == "compiler-artifact" and message["package_id"] in wanted
        if is_wanted and "lib" in message["target"]["kind"] and not message["profile"]["test"]:
            files[message["target"]["name"]] = Path(message["filenames"][-1])
    searched = [f"-Ldependency={folder}" for folder in sorted(folders)]
    return [*searched, *(f"--extern={name}={file}" for name, file in files.items())]


def guest_library(work):
    """The library for functions in Rust, which is a workspace of its own."""
    file = work / "libverge_guest.rmeta"
    output(*RUSTC, "--crate-type=lib", "--crate-name=verge_guest", "node/functions/guest/rust/src/lib.rs", "-o", file)
    return f"--extern=verge_guest={file}"


def examples(commit, folder):
    if subprocess.run(["git", "cat-file", "-e", commit], cwd=ROOT, capture_output=True, check=False).returncode:
        message = f"the examples of {commit} need a clone with that commit"
        if os.environ.get("CI"):
            sys.exit(message)
        print(f"skipped: {message}")
        return []
    folder.mkdir()
    archive = output("git", "archive", commit, "*/examples/*", "*/benches/*")
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return sorted([*folder.glob("**/examples/*.rs"), *folder.glob("**/examples/*/main.rs")])


def main():
    with tempfile.TemporaryDirectory() as name:
        work = Path(name)
        rustc = [*RUSTC, "--crate-type=lib", "--out-dir", work, *libraries(sys.argv[1:]), guest_library(work)]
        programs = [it for file in sorted(HERE.glob("*.rs")) for it in [file, *examples(file.stem, work / file.stem)]]
        failed = sum(subprocess.run([*rustc, it], check=False).returncode != 0 for it in programs)
    print(f"released: {len(programs) - failed} passed, {failed} failed")
    sys.exit(failed > 0 or not programs)


if __name__ == "__main__":
    main()
