#!/usr/bin/env python3
"""Measure the resident memory of a unit whose absent sessions have long queues, also while one of them returns.

Usage: absent_bench.py VERGE [SESSIONS [MESSAGES]]
"""

import os
import sys
import tempfile
import threading
import time

from backlog_bench import TOPIC, Node, consume, publish


def main(verge, sessions=2_000, messages=100_000):
    sessions, messages, began = int(sessions), int(messages), time.monotonic()
    with tempfile.TemporaryDirectory() as work, Node(os.path.abspath(verge), work, "unit", "rsu") as unit:

        def report(when):
            now, peak, seconds = unit.megabytes("VmRSS"), unit.megabytes("VmHWM"), time.monotonic() - began
            print(f"{when}: {now:.0f} MB resident, at most {peak:.0f} MB, after {seconds:.0f} s", flush=True)

        for number in range(sessions):
            client, reader = unit.connect(b"car-%d" % number)
            with client, reader:
                client.sendall(b"\x82\x0b\0\x01" + TOPIC + b"\x01")
                reader.read(5)
        report(f"{sessions} absent sessions")
        publish(unit, messages, threading.Semaphore(messages))
        time.sleep(2)
        report(f"{unit.held('session_messages'):.0f} messages queued")
        is_quick, received = threading.Event(), threading.Event()
        is_quick.set()
        consume(*unit.connect(b"car-0"), messages, is_quick, threading.Semaphore(), received)
        if not received.is_set():
            sys.exit("a message was lost or out of order")
        report("one queue delivered")


if __name__ == "__main__":
    main(*sys.argv[1:])
