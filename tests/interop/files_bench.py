#!/usr/bin/env python3
"""Measure a unit's files: bytes over its backhaul, its rate beside nginx's, and its memory.

Usage: files_bench.py VERGE NGINX

It needs 7 GB in the temporary directory. Backhaul bytes are the UDP payloads of both directions, with
28 bytes of headers each, counted by a relay between the unit and its regional node.
"""

import os
import select
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path

VEHICLES = 50


def free(kind=socket.SOCK_STREAM):
    with socket.socket(type=kind) as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


class Relay(threading.Thread):
    def __init__(self, port):
        super().__init__(daemon=True)
        self.front, self.back = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
        for it in (self.front, self.back):
            it.bind(("127.0.0.1", 0))
            it.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
        self.port, self.target, self.bytes = self.front.getsockname()[1], ("127.0.0.1", port), 0
        self.start()

    def run(self):
        unit = None
        while True:
            for ready in select.select([self.front, self.back], [], [])[0]:
                data, sender = ready.recvfrom(65536)
                self.bytes += len(data) + 28
                if ready is self.front:
                    unit = sender
                    self.back.sendto(data, self.target)
                else:
                    self.front.sendto(data, unit)


def fetch(url, clients=1):
    """The bytes per second of so many downloads at once."""
    began = time.monotonic()
    command = ["curl", "-fsS", "--noproxy", "*", "-o", os.devnull, "-w", "%{size_download}", url]
    running = [subprocess.Popen(command, stdout=subprocess.PIPE) for _ in range(clients)]
    total = sum(int(it.communicate()[0]) for it in running)
    if any(it.returncode for it in running):
        sys.exit("a download failed")
    return total / (time.monotonic() - began)


def peak(process):
    return int(Path(f"/proc/{process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) * 1024 / 1e6


class Mesh:
    """A regional node that has a file of random bytes, and a unit."""

    def __init__(self, stack, verge, megabytes, is_relayed=False):
        self.stack, self.work = stack, Path(stack.enter_context(tempfile.TemporaryDirectory()))
        mesh, admin, files = free(socket.SOCK_DGRAM), f"127.0.0.1:{free()}", f"127.0.0.1:{free()}"
        self.relay = Relay(mesh) if is_relayed else None
        door = f"127.0.0.1:{self.relay.port if self.relay else mesh}"
        self.head = self.node(verge, "head", mesh, admin, "node.role=regional", f"mesh.advertise={door}")
        of_unit = [f"mesh.join={door}", "mesh.dials_only=true", f"files.listen={files}"]
        self.unit = self.node(verge, "unit", 0, "127.0.0.1:0", *of_unit)
        time.sleep(2)
        with (self.work / "file").open("wb") as file:
            file.writelines(os.urandom(1_000_000) for _ in range(megabytes))
        add = [verge, "ctl", "--admin", admin, "files", "add", self.work / "file"]
        self.url = f"http://{files}/files/{subprocess.check_output(add, text=True).strip()}"

    def start(self, *command):
        env = {**os.environ, "HOME": str(self.work)}
        process = self.stack.enter_context(subprocess.Popen(command, cwd=self.work, env=env, stdout=subprocess.PIPE))
        self.stack.callback(process.kill)
        return process

    def node(self, verge, name, mesh, admin, *settings):
        settings += ("mesh.dev=true", "settings.issuers=head", "log.level=error", f"mesh.listen=127.0.0.1:{mesh}")
        own = ["--node-id", name, "--data-dir", name, "--admin", admin, "--listen", "tcp://127.0.0.1:0"]
        process = self.start(verge, "run", *own, *(word for it in settings for word in ("--set", it)))
        process.stdout.readline()
        return process


def compare(mesh, nginx):
    port = free()
    paths = " ".join(f"{it}_temp_path .;" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    http = f"{paths} access_log off; sendfile on; tcp_nopush on; server {{ listen 127.0.0.1:{port}; root .; }}"
    (mesh.work / "nginx.conf").write_text(f"daemon off; master_process off; pid pid; events {{}} http {{ {http} }}")
    mesh.start(nginx, "-e", "stderr", "-p", mesh.work, "-c", "nginx.conf")
    os.sync()
    time.sleep(1)
    for clients in (1, 8):
        rounds = [[fetch(it, clients) for it in (mesh.url, f"http://127.0.0.1:{port}/file")] for _ in range(9)]
        ours, theirs = (statistics.median(it) / 1e6 for it in zip(*rounds, strict=True))
        print(f"cached, {clients} at once: {ours:.0f} MB/s, nginx {theirs:.0f} MB/s, ratio {ours / theirs:.2f}")


def main(verge, nginx):
    with ExitStack() as stack:
        mesh = Mesh(stack, verge, 50, is_relayed=True)
        before = mesh.relay.bytes
        fetch(mesh.url, VEHICLES)
        print(f"backhaul, {VEHICLES} vehicles: {(mesh.relay.bytes - before) / 50e6:.3f} times the file")
    for megabytes in (200, 2000):
        with ExitStack() as stack:
            mesh = Mesh(stack, verge, megabytes)
            cold, _ = fetch(mesh.url), fetch(mesh.url)
            memory = f"unit {peak(mesh.unit):.0f} MB, origin {peak(mesh.head):.0f} MB"
            print(f"{megabytes} MB: {cold / 1e6:.0f} MB/s uncached; peak memory: {memory}")
            if megabytes == 200:
                compare(mesh, nginx)


if __name__ == "__main__":
    main(*map(os.path.abspath, sys.argv[1:]))
