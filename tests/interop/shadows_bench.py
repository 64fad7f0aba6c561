#!/usr/bin/env python3
"""Measure a regional node's resident memory before and after it stores many shadows, and their rate.

Usage: shadows_bench.py VERGE [COUNT]
"""

import json
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path


def text(value):
    return len(value).to_bytes(2, "big") + value.encode()


def packet(kind, body):
    return bytes([kind, len(body)] if len(body) < 128 else [kind, len(body) % 128 + 128, len(body) // 128]) + body


def update(number):
    reported = {"firmware": "2.3.1", "odometer": random.randrange(10**6), "charge": random.random(), "locked": True}
    state = {"reported": {**reported, "position": [random.random(), random.random()]}, "desired": {"firmware": "2.4.0"}}
    return "update", number, json.dumps({"state": state})


class Node:
    def __init__(self, verge, work):
        settings = ("node.role=regional", "things.enabled=true", "things.backends=bench", "log.level=error")
        own = ["--node-id", "one", "--data-dir", work, "--admin", "127.0.0.1:0", "--listen", "tcp://127.0.0.1:0"]
        command = [verge, "run", *own, *(word for it in settings for word in ("--set", it))]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.ready = dict(it.split("=") for it in self.process.stdout.readline().split()[1:])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.process.wait()

    def memory(self, field):
        return int(Path(f"/proc/{self.process.pid}/status").read_text().split(f"{field}:")[1].split()[0]) * 1024

    def count(self, label):
        answer = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{self.ready['admin']}/metrics")
        lines = answer.read().decode().splitlines()
        return sum(float(it.split()[-1]) for it in lines if it.startswith("verge_things_requests") and label in it)

    def rate(self, requests):
        """Sends them at QoS 0 over one connection, and waits for all to be accepted."""
        packets = [packet(0x30, text(f"$aws/things/WVW{n:014}/shadow/{verb}") + it.encode()) for verb, n, it in requests]
        began = time.monotonic()
        with socket.create_connection(("127.0.0.1", self.ready["listeners"].rsplit(":")[-1])) as client:
            client.sendall(packet(0x10, text("MQTT") + b"\x04\x82\0\0" + text("bench") * 2) + b"".join(packets))
            while self.count("") < len(packets):
                time.sleep(0.2)
        if self.count('status="200"') != len(packets):
            sys.exit("a request was rejected")
        return len(packets) / (time.monotonic() - began)


def main(verge, count=1_000_000):
    numbers, empty = random.sample(range(int(count)), int(count)), None
    with tempfile.TemporaryDirectory() as work:
        for name, requests in (("created", map(update, numbers)), ("read after a restart", (("get", it, "") for it in numbers))):
            with Node(os.path.abspath(verge), work) as node:
                time.sleep(2)
                empty = empty or node.memory("VmRSS")
                rate = node.rate(requests)
                now, peak = ((node.memory(it) - empty) / len(numbers) for it in ("VmRSS", "VmHWM"))
                print(f"{count} {name}: {rate:.0f}/s; {now:.0f} resident bytes each, at most {peak:.0f}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
