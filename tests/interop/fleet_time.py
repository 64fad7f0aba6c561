#!/usr/bin/env python3
"""Measure how soon real units on loopback are enrolled, and how soon a change is in force at all.

Usage: fleet_time.py BIN_DIR UNITS [OPTION_OF_UNITS...]

UNITS_NICE=15 lets the issuer run first, as if it had a machine of its own.
"""

import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path


def free(kind):
    with socket.socket(type=kind) as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


def until(is_so, pause=0.1):
    end = time.monotonic() + 300
    while not is_so():
        if time.monotonic() > end:
            sys.exit("no result after five minutes")
        time.sleep(pause)


def measure(stack, verge, count, options):
    work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    mesh, admin = free(socket.SOCK_DGRAM), free(socket.SOCK_STREAM)
    names = [f"rsu-{number}" for number in range(count)]

    def start(name, *args):
        log = stack.enter_context((work / f"{name}.log").open("w"))
        nice = "0" if name == "issuer" else os.environ.get("UNITS_NICE", "0")
        command = ["nice", "-n", nice, verge, "run", *args]
        node = stack.enter_context(subprocess.Popen(command, cwd=work, stdout=log, stderr=log))
        stack.callback(node.kill)

    def call(path, body=None):
        headers = {"authorization": f"Bearer {secret}", "content-type": "application/json"}
        request = urllib.request.Request(f"http://{admin}/api/v1/{path}", body and json.dumps(body).encode(), headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as answer:
            return json.load(answer)

    def statuses():
        return [it["status"] for it in call("fleet?limit=1000")["items"] if it["status"]]

    def has_stored(name, revision):
        return json.loads((work / name / "fleet/state.json").read_text())["good"]["revision"] == revision

    init = [verge, "init", "--advertise", mesh, "--admin", admin, "--listen", "tls://127.0.0.1:0"]
    subprocess.run(init, cwd=work, check=True, stdout=subprocess.DEVNULL)
    secret = (work / "admin.secret").read_text().strip()
    start("issuer", "--config", "verge.toml")
    until(lambda: "ready node" in (work / "issuer.log").read_text())

    began = time.monotonic()
    for name in names:
        (work / f"{name}.token").write_text(call("join-tokens", {"node_id": name})["token"])
    for name in names:
        own = ["--join-token-file", f"{name}.token", "--data-dir", name, "--admin", "127.0.0.1:0"]
        own += ["--listen", "tls://127.0.0.1:0", "--set", "storage.reserve_bytes=0"]
        start(name, "--join", mesh, *own, *options)
    until(lambda: all((work / name / "fleet/state.json").exists() for name in names))
    print(f"{count} units have their certificates after {time.monotonic() - began:.1f} s", flush=True)
    until(lambda: all(has_stored(name, 1) for name in names), 0.5)
    print(f"all have joined with their configuration after {time.monotonic() - began:.1f} s", flush=True)
    until(lambda: sum(it["config_state"] == "applied" for it in statuses()) > count, 1)
    print(f"all answer through the mesh after {time.monotonic() - began:.1f} s", flush=True)
    until(lambda: len(now := statuses()) > count and sum(it["cpu_percent"] for it in now) < count, 3)
    memory = statistics.median(it["memory_bytes"] for it in statuses()) / 1e6
    print(f"at rest after {time.monotonic() - began:.0f} s, with {memory:.0f} MB resident each", flush=True)

    for limit in (20_000, 30_000, 40_000):
        began = time.monotonic()
        revision = call("config", {"set": {"queue.messages_max": str(limit)}})["revision"]
        checked = time.monotonic() - began
        until(lambda revision=revision: all(has_stored(name, revision) for name in names))
        print(f"a change is checked after {checked:.1f} s, and in force after {time.monotonic() - began:.1f} s")
        time.sleep(12)


if __name__ == "__main__":
    with ExitStack() as cleanup:
        measure(cleanup, Path(sys.argv[1]).resolve() / "verge", int(sys.argv[2]), sys.argv[3:])
