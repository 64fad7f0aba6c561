"""What the tests of the Helm chart, HAProxy and monitoring share: processes, certificates and waiting."""

import os
import secrets
import socket
import ssl
import subprocess
import tempfile
import time
import unittest
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Generous, because the machine may be busy. No test asserts a duration.
DEADLINE_SECONDS = 120


def free_port(kind=socket.SOCK_STREAM):
    """A free loopback port that no earlier call returned.

    It lies below the ports of outgoing connections, which could take it before its server does.
    """
    while True:
        port = 10_000 + secrets.randbelow(10_000)
        with socket.socket(type=kind) as probe:
            if port not in _ports_given and _binds(probe, port):
                _ports_given.add(port)
                return port


_ports_given = set()


def _binds(probe, port):
    try:
        probe.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True


def http(url, data=None, headers=None, method=None, ca=None):
    """The body of the answer. Ignores any proxy of the environment."""
    handlers = [urllib.request.ProxyHandler({})]
    if ca:
        handlers.append(urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=ca)))
    request = urllib.request.Request(url, data, headers or {}, method=method)
    with urllib.request.build_opener(*handlers).open(request, timeout=DEADLINE_SECONDS) as answer:
        return answer.read().decode()


def replaced(text, replacements):
    """A shipped file with the test's addresses and paths. Fails if the file lacks one of them."""
    for old, new in replacements.items():
        assert old in text, f"{old} is not in\n{text}"
        text = text.replace(old, str(new))
    return text


class Site(unittest.TestCase):
    """A test with its own directory. Its processes end with it."""

    maxDiff = None

    def setUp(self):
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="verge-deploy-")))
        # No setting, proxy or credential of the caller reaches a server.
        path = [os.environ["BIN_DIR"], os.environ["PATH"], "/usr/sbin", "/sbin"]
        self.env = {"PATH": os.pathsep.join(path), "HOME": str(self.dir)}
        self.servers = {}

    def call(self, *command, stdin="", check=True):
        done = subprocess.run(
            [str(word) for word in command],
            input=stdin,
            capture_output=True,
            text=True,
            cwd=self.dir,
            env=self.env,
            timeout=DEADLINE_SECONDS,
            check=False,
        )
        if check and done.returncode != 0:
            self.fail(f"{command}\n{done.stdout}{done.stderr}\n{self.logs()}")
        return done

    def start(self, name, *command):
        """Starts a server whose output is appended to NAME.log."""
        with (self.dir / f"{name}.log").open("a") as log:
            self.servers[name] = subprocess.Popen(
                [str(word) for word in command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.dir,
                env=self.env,
            )
        self.addCleanup(self.kill, name)

    def kill(self, name):
        if server := self.servers.pop(name, None):
            server.kill()
            server.wait()

    def log(self, name):
        return (self.dir / f"{name}.log").read_text()

    def logs(self):
        """The last lines of every server."""
        return "\n".join(
            line[:300]
            for log in sorted(self.dir.glob("*.log"))
            for line in [f"--- {log.name}", *log.read_text().splitlines()[-12:]]
        )

    def until(self, what, probe):
        """Returns the first true result of `probe`, which may fail to connect meanwhile."""
        deadline = time.monotonic() + DEADLINE_SECONDS
        while True:
            try:
                if result := probe():
                    return result
            except OSError as error:
                result = error
            ended = [name for name, server in self.servers.items() if server.poll() is not None]
            if ended or time.monotonic() > deadline:
                self.fail(f"waited in vain until {what}: {result!r}; ended: {ended}\n{self.logs()}")
            time.sleep(0.2)

    def until_empty(self, what, probe):
        """Waits until `probe` lists no more faults, and reports the last ones if it never does."""
        faults = ["no answer"]

        def is_empty():
            faults[:] = probe()
            return not faults

        try:
            self.until(what, is_empty)
        except AssertionError as error:
            raise AssertionError("\n".join([str(error), "--- faults", *faults])) from None

    def issue(self, ca, kind, *names):
        """Issues a certificate from the CA in the directory `ca`, and returns its path and its key's."""
        folder = self.dir / ca
        if not folder.exists():
            self.call("verge", "pki", "init", "--ca", folder)
        self.call("verge", "pki", "issue", kind, *names, "--ca", folder, "--out", folder / "out")
        return folder / "out" / f"{names[0]}.pem", folder / "out" / f"{names[0]}.key"

    def write_secret(self, name):
        secret = secrets.token_hex(16)
        (self.dir / name).write_text(secret + "\n")
        return secret
