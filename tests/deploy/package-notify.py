#!/usr/bin/env python3
"""Plays systemd: a node says READY=1 when it serves, survives SIGHUP, and says STOPPING=1 on SIGTERM.

Usage: package-notify.py VERGE CONFIG    (in an empty directory)
"""

import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path


def wait_for(manager, state):
    while state not in manager.recv(4096).decode().splitlines():
        pass


def main():
    verge, shipped = sys.argv[1:]
    here = Path.cwd()
    config = Path(shipped).read_text()
    config = re.sub(r"/(etc|var/lib)/verge", str(here), config)
    Path("verge.toml").write_text(re.sub(r"127\.0\.0\.1:\d+", "127.0.0.1:0", config))
    Path("admin.secret").write_text(os.urandom(16).hex())

    manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    manager.bind("notify")
    manager.settimeout(60)
    environment = os.environ | {"NOTIFY_SOCKET": str(here / "notify")}
    command = [verge, "run", "--config", "verge.toml", "--data-dir", "data", "--set", "log.level=warn"]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as node:
        try:
            wait_for(manager, "READY=1")
            # `systemctl reload` may follow the start at once.
            node.send_signal(signal.SIGHUP)
            url = re.search(r"tcp://[\d.:]+", node.stdout.readline())[0]
            subprocess.run([verge, "pub", "--url", url, "-t", "a", "-m", "b", "-q", "1"], check=True, timeout=60)
            node.terminate()
            wait_for(manager, "STOPPING=1")
            assert node.wait(60) == 0, node.returncode
        finally:
            node.kill()


if __name__ == "__main__":
    main()
