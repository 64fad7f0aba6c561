#!/usr/bin/env python3
"""Measure the resident memory that a slow subscriber's backlog costs its node, beside a subscriber that keeps up.

Usage: backlog_bench.py VERGE [COUNT]
"""

import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

PAYLOAD_BYTES = 100
WINDOW = 500
TOPIC = b"\0\x06report"
PUBLISH_HEADER = bytes([0x32, len(TOPIC) + 2 + PAYLOAD_BYTES]) + TOPIC
PUBLISH_BYTES = len(PUBLISH_HEADER) + 2 + PAYLOAD_BYTES


class Node:
    def __init__(self, verge, work, name, role, join=None, more=()):
        own = ["--node-id", name, "--data-dir", f"{work}/{name}", "--admin", "127.0.0.1:0"]
        own += ["--listen", "tcp://127.0.0.1:0", "--mesh-listen", "127.0.0.1:0", *(["--join", join] if join else [])]
        settings = (f"node.role={role}", "mesh.dev=true", "log.level=error", *more)
        command = [verge, "run", *own, *(word for it in settings for word in ("--set", it))]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.ready = dict(it.split("=") for it in self.process.stdout.readline().split()[1:])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def megabytes(self, field):
        return int(Path(f"/proc/{self.process.pid}/status").read_text().split(f"{field}:")[1].split()[0]) * 1024 / 1e6

    def held(self, part):
        answer = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{self.ready['admin']}/metrics")
        lines = answer.read().decode().splitlines()
        return sum(float(it.split()[-1]) for it in lines if it.startswith("verge_custody_held") and part in it)

    def connect(self, name):
        """A persistent session of MQTT 3.1.1, and the stream of what it receives."""
        client = socket.create_connection(("127.0.0.1", self.ready["listeners"].rsplit(":")[-1]), timeout=120)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.sendall(bytes([0x10, 12 + len(name)]) + b"\0\x04MQTT\x04\0\0\0\0" + bytes([len(name)]) + name)
        reader = client.makefile("rb")
        reader.read(4)
        return client, reader


def publish(node, count, credit):
    """Sends a window of messages for each credit."""
    client, reader = node.connect(b"p")
    for first in range(0, count, WINDOW):
        if not credit.acquire(timeout=120):
            sys.exit("the subscriber has stalled")
        numbers = range(first, min(first + WINDOW, count))
        ids = ((number, (number % WINDOW + 1).to_bytes(2, "big")) for number in numbers)
        client.sendall(b"".join(PUBLISH_HEADER + it + number.to_bytes(PAYLOAD_BYTES, "big") for number, it in ids))
        reader.read(4 * len(numbers))


def consume(client, reader, count, is_quick, credit, received):
    for number in range(count):
        packet = reader.read(PUBLISH_BYTES)
        if int.from_bytes(packet[-PAYLOAD_BYTES:], "big") != number:
            return
        is_quick.wait(0.1)
        client.sendall(b"\x40\x02" + packet[len(PUBLISH_HEADER) :][:2])
        if number % WINDOW == WINDOW - 1:
            credit.release()
    received.set()


def peak(verge, role, count, is_slow):
    """The most resident megabytes of the subscriber's node, above those that it has when idle."""
    is_quick, received = threading.Event(), threading.Event()
    # The publisher is never far ahead of the quick subscriber.
    credit = threading.Semaphore(count if is_slow else 2)
    with (
        tempfile.TemporaryDirectory() as work,
        Node(verge, work, "source", "regional") as source,
        Node(verge, work, "holder", role, source.ready["mesh"]) as holder,
    ):
        client, reader = holder.connect(b"s")
        client.sendall(b"\x82\x0b\0\x01" + TOPIC + b"\x01")
        reader.read(5)
        time.sleep(3)
        idle = holder.megabytes("VmRSS")
        if not is_slow:
            is_quick.set()
        args = (client, reader, count, is_quick, credit, received)
        consumer = threading.Thread(target=consume, args=args, daemon=True)
        consumer.start()
        publish(source, count, credit)
        while source.held("forward_log_messages"):
            time.sleep(0.5)
        backlog = holder.held("session_messages")
        is_quick.set()
        consumer.join()
        if not received.is_set():
            sys.exit("a message was lost or out of order")
        megabytes = holder.megabytes("VmHWM") - idle
        print(f"{role}: a backlog of {backlog:.0f} messages, at most {megabytes:.0f} MB above the idle node", flush=True)
        return megabytes


def main(verge, count=1_000_000):
    for role in ("rsu", "regional"):
        quick, slow = (peak(os.path.abspath(verge), role, int(count), is_slow) for is_slow in (False, True))
        print(f"{role}: the slow subscriber costs {slow - quick:.0f} MB more", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
