#!/usr/bin/env python3
"""Measures how long a deploy takes to be in force at every node of a mesh on loopback.

Usage: tests/interop/deploy_time.py BIN_DIR [NODES [MODULE_BYTES]]

The time runs from the start of `verge fn deploy` until the last node reports the new module.
Nodes are asked in turn, so it is an upper bound. Every round deploys a module that no node has.
"""

import hashlib
import json
import os
import socket
import statistics
import sys
import time

from harness import DEADLINE_SECONDS, HTTP, Site, free_port

ROUNDS = 7

# Exports `memory`, and a `verge_call` that returns 0.
EMPTY_FUNCTION = (
    b"\0asm\1\0\0\0\1\5\1\x60\0\1\x7f\3\2\1\0\5\3\1\0\1"
    b"\7\x17\2\6memory\2\0\x0averge_call\0\0\x0a\6\1\4\0\x41\0\x0b"
)


def main(bin_dir, count="16", module_bytes="4096"):
    os.environ["BIN_DIR"] = os.path.realpath(bin_dir)
    site = Site()
    site.setUp()
    try:
        nodes = start_mesh(site, int(count))
        times = [deploy(site, nodes, new_module(int(module_bytes))) for _ in range(ROUNDS)]
    finally:
        site.doCleanups()
    print(
        f"{count} nodes, a module of {module_bytes} bytes, in ms:", *(f"{ms:.0f}" for ms in times)
    )
    print(f"median {statistics.median(times):.0f} ms")


def start_mesh(site, count):
    """Returns the admin addresses. The first node is regional, and issues the settings."""
    seed = f"127.0.0.1:{free_port(socket.SOCK_DGRAM)}"
    nodes = []
    for number in range(count):
        name = f"node-{number}"
        nodes.append(f"127.0.0.1:{free_port()}")
        mesh = (
            ("--join", seed, "--mesh-listen", "127.0.0.1:0") if number else ("--mesh-listen", seed)
        )
        site.start(
            name,
            *("verge", "run", "--node-id", name, "--data-dir", name, "--admin", nodes[-1], *mesh),
            *("--role", "rsu" if number else "regional", "--listen", "tcp://127.0.0.1:0"),
            *("--set", "mesh.dev=true", "--set", "settings.issuers=['node-0']"),
        )
        log = site.dir / f"{name}.log"
        site.until(f"{name} is ready", lambda log=log: "\nready" in "\n" + log.read_text())
    # Shows that all links are up.
    deploy(site, nodes, new_module(64))
    return nodes


def new_module(size):
    """The empty function, filled up to that size with a custom section of random bytes."""
    length = size - len(EMPTY_FUNCTION) - 4
    leb128 = bytes([length & 0x7F | 0x80, length >> 7 & 0x7F | 0x80, length >> 14])
    return EMPTY_FUNCTION + b"\0" + leb128 + b"\0" + os.urandom(length - 1)


def deploy(site, nodes, module):
    """Returns milliseconds."""
    (site.dir / "empty.wasm").write_bytes(module)
    digest = hashlib.sha256(module).hexdigest()
    time.sleep(1)
    began = time.monotonic()
    site.run_program("verge", "fn", "deploy", "empty.wasm", "--on", "car/#", "--admin", nodes[0])
    for node in nodes:
        while not is_in_force(node, digest):
            site.assertLess(time.monotonic() - began, DEADLINE_SECONDS, site.logs(5))
            time.sleep(0.005)
    return (time.monotonic() - began) * 1000


def is_in_force(node, digest):
    with HTTP.open(f"http://{node}/api/v1/functions", timeout=DEADLINE_SECONDS) as answer:
        items = json.load(answer)["items"]
    return any(item["hash"] == digest and item["state"] in ("idle", "running") for item in items)


if __name__ == "__main__":
    if not 2 <= len(sys.argv) <= 4:
        sys.exit(__doc__)
    main(*sys.argv[1:])
