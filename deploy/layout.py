#!/usr/bin/env python3
"""Writes node/layout-roadside.ld: the code that an idle roadside unit never runs, for the linker to set apart.

Usage: deploy/layout.py VERGE    (a program of `make dist` with its symbols; `make layout` builds one)

Linux maps code 64 KiB at a time, so a function beside a used one is resident too. This runs a unit and its
regional node on loopback, the unit under Valgrind, and lists the prefixes of symbols under which nothing ran.
"""

import re
import socket
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from itertools import groupby
from os.path import commonprefix
from pathlib import Path

OUT = Path(__file__).resolve().parent.parent / "node/layout-roadside.ld"
IDLE_SECS = 30

GROUP_BYTES_MIN = 1_000
"""Less code is not worth a line."""

HASH = re.compile(r"17h[0-9a-f]{16}E.*")
"""What ends a Rust symbol, and differs from build to build."""


def free_port() -> int:
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def symbols_that_run(verge: str, work: Path) -> set[str]:
    def node(name: str, more: str) -> list[str]:
        common = "--listen tcp://127.0.0.1:0 --admin 127.0.0.1:0 --set mesh.dev=true"
        own = ["--node-id", name, "--data-dir", str(work / name)]
        return [verge, "run", *own, *common.split(), *more.split()]

    address, profile = f"127.0.0.1:{free_port()}", work / "profile"
    valgrind = ["valgrind", "-q", "--tool=callgrind", "--demangle=no", "--compress-strings=no"]
    commands = [
        node("server", f"--role regional --mesh-listen {address}"),
        [*valgrind, f"--callgrind-out-file={profile}"]
        + node("unit", f"--mesh-listen 127.0.0.1:{free_port()} --join {address}"),
    ]
    processes = [subprocess.Popen(it, stdout=subprocess.DEVNULL) for it in commands]
    try:
        time.sleep(IDLE_SECS)
        if any(it.poll() is not None for it in processes):
            sys.exit("a node has ended")
    finally:
        for process in reversed(processes):
            process.terminate()
            process.wait()
    lines = profile.read_text().splitlines()
    return {line[3:].split("'")[0] for line in lines if line.startswith("fn=")}


def stem_sizes(verge: str) -> dict[str, int]:
    listed = subprocess.run(["nm", "-S", verge], check=True, capture_output=True, text=True)
    sizes: dict[str, int] = defaultdict(int)
    for fields in map(str.split, listed.stdout.splitlines()):
        if len(fields) == 4 and fields[2] in "tTwW":
            sizes[HASH.sub("17h", fields[3])] += int(fields[1], 16)
    return sizes


def unused(stems: list[str], sizes: dict[str, int], used: set[str]) -> list[str]:
    """Prefixes that cover the large unused groups among these sorted stems."""
    if sum(sizes[it] for it in stems if it not in used) < GROUP_BYTES_MIN:
        return []
    prefix = commonprefix(stems)
    if used.isdisjoint(stems):
        return [prefix]
    longer = (it for it in stems if it != prefix)
    groups = groupby(longer, key=lambda it: it[len(prefix)])
    return [it for _, group in groups for it in unused(list(group), sizes, used)]


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as work:
        used = {HASH.sub("17h", it) for it in symbols_that_run(sys.argv[1], Path(work))}
    sizes = stem_sizes(sys.argv[1])
    patterns = "".join(f"      .text.{it}*\n" for it in unused(sorted(sizes), sizes, used))
    OUT.write_text(
        "/* Written by `make layout`. A pattern that matches nothing is harmless. */\n"
        "SECTIONS {\n  .text.on_demand : {\n    *(\n      .text.unlikely.*7rocksdb*\n"
        f"{patterns}    )\n  }}\n}} INSERT AFTER .text;\n"
    )


if __name__ == "__main__":
    main()
