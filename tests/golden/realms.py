#!/usr/bin/env python3
"""Makes the data directory of a release without realms, for tests/processes/access/realms.rs.

    python3 tests/golden/realms.py VERGE_OF_8e8271c tests/golden/format-3/guarded

It has the built-in users car, van and thief, and a ban of thief. The session of car is under the
mountpoint a/ and that of van under b/. Each has cmd/1, cmd/2 and cmd/3 in its queue.
"""

import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def main(verge: str, target: Path, work: Path) -> None:
    a, b, admin = free_port(), free_port(), free_port()
    config = work / "verge.toml"
    config.write_text(
        f"[[listeners]]\nurl = 'tcp://127.0.0.1:{a}'\nmountpoint = 'a/'\n"
        f"[[listeners]]\nurl = 'tcp://127.0.0.1:{b}'\nmountpoint = 'b/'\n"
        "[[auth.chain]]\ntype = 'builtin'\n"
        "[session]\nexpiry_max = '100years'\n[queue]\nage_max = '100years'\n"
    )
    data, api = work / "data", f"127.0.0.1:{admin}"
    options = ["--config", str(config), "--data-dir", str(data), "--admin", api]
    node = subprocess.Popen([verge, "run", "--node-id", "guarded", *options], stdout=subprocess.PIPE)
    try:
        assert node.stdout and node.stdout.readline()
        for name in ("car", "van", "thief"):
            add = [verge, "ctl", "--admin", api, "users", "set", name]
            subprocess.run(add, input=b"right\n", check=True)
        subprocess.run([verge, "ctl", "--admin", api, "ban", "username", "thief"], check=True)
        for name, port in (("car", a), ("van", b)):
            login = ["-V", "5", "-h", "127.0.0.1", "-p", str(port), "-u", name, "-P", "right", "-q", "1"]
            lasting = ["-i", name, "-c", "-x", str(2**32 - 1)]
            subprocess.run(["mosquitto_sub", *login, *lasting, "-t", "cmd/#", "-E"], check=True)
            for number in (1, 2, 3):
                subprocess.run(["mosquitto_pub", *login, "-t", f"cmd/{number}", "-m", "x"], check=True)
    finally:
        node.kill()
        node.wait()
    left_out = shutil.ignore_patterns("LOCK", "LOG*", "OPTIONS-*", "audit.log", "room-to-start")
    shutil.copytree(data, target, ignore=left_out)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(sys.argv[1], Path(sys.argv[2]), Path(folder))
