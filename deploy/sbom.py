#!/usr/bin/env python3
"""Writes what each program is made of: a CycloneDX SBOM, and the licence notices of its crates.

Usage: deploy/sbom.py [--target=TRIPLE] [--build=CARGO_ARGUMENTS] OUT_DIR PROGRAM...

It describes that build, by default `--workspace` for this machine, without the crates that only run
during the build. Files go to OUT_DIR/PROGRAM.cdx.json and OUT_DIR/PROGRAM.licenses.
"""

import argparse
import json
import os
import re
import shlex
import subprocess
import sys
import tomllib
from collections import defaultdict
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import quote

ROOT = Path(__file__).resolve().parent.parent
HOST = "host-tuple"
NOTICE = re.compile(r"licen[cs]e|copying|copyright|notice|unlicense", re.IGNORECASE)

Key = tuple[str, str]
"""A crate's name and version."""
Graph = dict[Key, set[Key]]


@dataclass(frozen=True)
class Crate:
    name: str
    version: str
    licence: str
    directory: Path
    repository: str | None
    sha256: str | None
    """Of the registry's archive; the workspace's own crates have none."""

    @property
    def reference(self) -> str:
        # A `cargo` URL means crates.io, where a crate of the same name would be somebody else's.
        kind = "cargo" if self.sha256 else "generic"
        return f"pkg:{kind}/{self.name}@{quote(self.version)}"

    def component(self, kind: str) -> dict[str, object]:
        component: dict[str, object] = {
            "type": kind,
            "bom-ref": self.reference,
            "name": self.name,
            "version": self.version,
            "purl": self.reference,
        }
        if self.licence:
            component["licenses"] = [{"expression": self.licence}]
        if self.sha256:
            component["hashes"] = [{"alg": "SHA-256", "content": self.sha256}]
        if self.repository:
            component["externalReferences"] = [{"type": "vcs", "url": self.repository}]
        return component

    def notices(self) -> list[str]:
        """The texts of its licence files, and of the C libraries that a `-sys` crate carries."""
        patterns = ["*", "*/*", "*/*/*"] if self.name.endswith("-sys") else ["*"]
        paths = sorted(path for pattern in patterns for path in self.directory.glob(pattern))
        found = (path for path in paths if NOTICE.match(path.name) and path.is_file())
        return [path.read_text(encoding="utf-8", errors="replace").strip() for path in found]


def cargo(*arguments: str) -> str:
    command = [os.environ.get("CARGO", "cargo"), *arguments, "--locked", "--quiet"]
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def read_crates(target: str) -> dict[Key, Crate]:
    locked = tomllib.loads((ROOT / "Cargo.lock").read_text(encoding="utf-8"))["package"]
    sums = {(entry["name"], entry["version"]): entry.get("checksum") for entry in locked}
    metadata = json.loads(cargo("metadata", "--format-version=1", f"--filter-platform={target}"))
    crates = {}
    for package in metadata["packages"]:
        key = (package["name"], package["version"])
        # Older crates write a slash for SPDX's OR.
        licence = re.sub(r"\s*/\s*", " OR ", package["license"] or "")
        directory = Path(package["manifest_path"]).parent
        crates[key] = Crate(*key, licence, directory, package["repository"], sums[key])
    return crates


def read_graph(target: str, build: list[str]) -> Graph:
    """From `cargo tree`: the graph of `cargo metadata` also has what only tests enable."""
    selection = build if target == HOST else [*build, f"--target={target}"]
    tree = cargo("tree", *selection, "--edges=normal,no-proc-macro", "--prefix=depth", "--color=never")
    graph: Graph = defaultdict(set)
    path: list[Key] = []
    for depth, name, version in re.findall(r"^(\d+)(\S+) v(\S+)", tree, re.MULTILINE):
        del path[int(depth) :]
        if path:
            graph[path[-1]].add((name, version))
        path.append((name, version))
    return graph


def reachable(graph: Graph, root: Key) -> list[Key]:
    seen = {root}
    waiting = [root]
    while waiting:
        new = graph[waiting.pop()] - seen
        seen |= new
        waiting.extend(new)
    return sorted(seen)


def bill(crates: dict[Key, Crate], graph: Graph, root: Key) -> dict[str, object]:
    used = reachable(graph, root)
    epoch = os.environ.get("SOURCE_DATE_EPOCH")
    made = datetime.fromtimestamp(int(epoch), UTC) if epoch else datetime.now(UTC)
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "timestamp": made.isoformat(timespec="seconds"),
            "component": crates[root].component("application"),
        },
        "components": [crates[key].component("library") for key in used if key != root],
        "dependencies": [
            {"ref": crates[key].reference, "dependsOn": [crates[on].reference for on in sorted(graph[key])]}
            for key in used
        ],
    }


def notices(used: list[Crate]) -> str:
    """Every crate with its licence and source, then each distinct text once."""
    foreign = [crate for crate in used if crate.sha256]
    lines = ["The program includes these crates. Their source is at the address given.", ""]
    users: dict[str, set[str]] = defaultdict(set)
    for crate in foreign:
        source = f"https://crates.io/crates/{crate.name}/{crate.version}"
        lines.append(f"{crate.name} {crate.version}: {crate.licence}; {source}")
        for text in crate.notices():
            users[text].add(crate.name)
    for text, names in users.items():
        lines += ["", "=" * 80, ", ".join(sorted(names)), "=" * 80, "", text]
    return "\n".join(lines) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--target", default=HOST)
    parser.add_argument("--build", default="--workspace", type=shlex.split)
    parser.add_argument("out", type=Path)
    parser.add_argument("programs", nargs="+")
    given = parser.parse_args()
    out = given.out
    crates, graph = read_crates(given.target), read_graph(given.target, given.build)
    own = {crate.name: key for key, crate in crates.items() if not crate.sha256}
    for program in given.programs:
        if program not in own:
            sys.exit(f"{program} is not a package of the workspace")
        root = own[program]
        document = json.dumps(bill(crates, graph, root), indent=1)
        (out / f"{program}.cdx.json").write_text(document + "\n", encoding="utf-8")
        text = notices([crates[key] for key in reachable(graph, root)])
        (out / f"{program}.licenses").write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
