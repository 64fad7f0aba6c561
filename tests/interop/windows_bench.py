#!/usr/bin/env python3
"""Measure the CPU time of a message that a window aggregates, beside a program that does not store windows.

Usage: windows_bench.py VERGE BASELINE
"""

import contextlib
import json
import os
import statistics
import sys
import tempfile
import time
from pathlib import Path

from backlog_bench import Node

SQL = """SELECT geo_quadkey(payload.lat, payload.lon, 16) AS tile, count(*) AS reports, avg(payload.speed) AS speed
FROM 'car/+/state' GROUP BY tile, tumbling('10s')"""
RULES = f'rules=[{{id="mean",sql={json.dumps(SQL)},actions=[{{type="republish",topic="mean"}}]}}]'
ROUNDS = 5
# Messages in a burst, bursts, and the pause after each.
LOADS = {"at full rate": (500, 200, 0), "1,000 a second": (1, 3_000, 0.001)}


def packet(number, qos):
    topic = b"car/%03d/state" % (number % 1_000)
    payload = json.dumps({"lat": 48 + number % 100 / 100, "lon": 11.5, "speed": number % 40}).encode()
    body = len(topic).to_bytes(2) + topic + (number + 1).to_bytes(2) * qos + payload
    return bytes([0x30 | qos << 1, len(body)]) + body


def nanoseconds(node):
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{node.process.pid}/task").glob("*/schedstat"))


def microseconds(node, qos, load):
    size, bursts, pause = load
    packets = [packet(number, qos) for number in range(1_000)]
    client, reader = node.connect(b"car")
    before = nanoseconds(node)
    with client, reader:
        for burst in range(bursts):
            first = burst * size % len(packets)
            client.sendall(b"".join(packets[first : first + size]))
            reader.read(4 * size * qos)
            time.sleep(pause)
        client.sendall(b"\xc0\0")
        reader.read(2)
    return (nanoseconds(node) - before) / 1_000 / (size * bursts)


def main(*programs):
    for is_leaf in (True, False):
        with contextlib.ExitStack() as stack:
            nodes = []
            for program in map(os.path.abspath, programs):
                work = stack.enter_context(tempfile.TemporaryDirectory())
                join = is_leaf and stack.enter_context(Node(program, work, "region", "regional")).ready["mesh"]
                nodes.append(stack.enter_context(Node(program, work, "unit", "rsu", join, [RULES])))
            time.sleep(3)
            for qos in (0, 1):
                for name, load in LOADS.items():
                    rounds = [[microseconds(node, qos, load) for node in nodes] for _ in range(ROUNDS)]
                    ours, theirs = map(statistics.median, zip(*rounds, strict=True))
                    what = f"{'a leaf' if is_leaf else 'alone'}, QoS {qos}, {name}"
                    print(f"{what}: {ours:.1f} and {theirs:.1f} µs, ratio {ours / theirs:.2f}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
