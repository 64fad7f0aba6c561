#!/usr/bin/env python3
"""Plays systemd with the shipped unit and configuration: start, reload, a taken port and stop.

Usage: package-notify.py PREFIX    (of an unpacked archive; in an empty directory)
"""

import os
import re
import shlex
import socket
import subprocess
import sys
import tomllib
from pathlib import Path


def wait_for(manager, state):
    while state not in manager.recv(4096).decode().splitlines():
        pass


def localised(prefix, file):
    text = re.sub(r"/(etc|var/lib)/verge", lambda it: str(Path.cwd() / it[1]), (prefix / file).read_text())
    return text.replace("/usr/local", str(prefix))


def status_of(command, environment):
    return subprocess.run(command, env=environment, capture_output=True, timeout=60, check=False).returncode


def main():
    prefix = Path(sys.argv[1])
    unit = dict(re.findall(r"(?m)^(\w+)=(.*)", localised(prefix, "lib/systemd/system/verge.service")))
    config = localised(prefix, "share/doc/verge/examples/verge.toml")
    # Any further key would override the configuration that comes through the mesh.
    keys = {name: list(section) for name, section in tomllib.loads(config).items()}
    assert keys == {"node": ["data_dir"], "admin": ["api_keys"]}, keys
    Path("etc").mkdir()
    Path("etc/verge.toml").write_text(config)
    Path("etc/admin.secret").write_text(os.urandom(16).hex())

    manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    manager.bind("notify")
    manager.settimeout(60)
    environment = os.environ | dict([unit["Environment"].split("=")])
    notifying = environment | {"NOTIFY_SOCKET": str(Path.cwd() / "notify")}
    start = [*shlex.split(unit["ExecStart"]), "--admin=127.0.0.1:0", "--set=log.level=warn"]
    command = [*start, "--listen=tcp://127.0.0.1:0"]
    with subprocess.Popen(command, env=notifying, stdout=subprocess.PIPE, text=True) as node:
        try:
            wait_for(manager, "READY=1")
            # `systemctl reload` may follow the start at once.
            reload = shlex.split(unit["ExecReload"].replace("$MAINPID", str(node.pid)))
            subprocess.run(reload, check=True, timeout=60)
            url = re.search(r"tcp://[\d.:]+", node.stdout.readline())[0]
            subprocess.run([start[0], "pub", "--url", url, "-t", "a", "-m", "b", "-q", "1"], check=True, timeout=60)

            second = [*start, "--data-dir=second"]
            final = int(unit["RestartPreventExitStatus"])
            assert status_of([*second, f"--listen={url}"], environment) == final, "a taken port is retried"
            Path("etc/admin.secret").unlink()
            assert status_of(reload, environment) != 0, "a reload passes without a named file"
            status = status_of([*second, "--listen=tcp://127.0.0.1:0"], environment)
            assert status not in (0, final), "another failure is not retried"

            node.terminate()
            wait_for(manager, "STOPPING=1")
            assert node.wait(60) == 0, node.returncode
        finally:
            node.kill()


if __name__ == "__main__":
    main()
