"""Runs a node, the cloud tier and other servers on loopback, in a temporary directory."""

import json
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
import unittest
import urllib.request
from pathlib import Path

# Generous, because the machine may be busy. No test asserts a duration.
DEADLINE_SECONDS = 90

PORTS = range(12_000, 20_000)

# Servers are on loopback: ignore any proxy of the environment.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def free_port(kind=socket.SOCK_STREAM):
    """A port below the ephemeral range, reserved by name as in tests/processes/ports.rs."""
    for port in random.SystemRandom().sample(PORTS, len(PORTS)):
        with socket.socket(socket.AF_UNIX) as name, socket.socket(type=kind) as probe:
            try:
                name.bind(f"\0verge-port-{port}")
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            # The name is held until this process ends.
            name.detach()
            return port
    raise OSError("no port is free")


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Site(unittest.TestCase):
    """A test with its own directory. Its processes end with it."""

    def setUp(self):
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="verge-interop-")))
        # Nothing is inherited, so no setting, proxy or cloud credential reaches a server.
        path = [os.environ["BIN_DIR"], str(Path(sys.executable).parent), os.defpath]
        self.env = {"PATH": os.pathsep.join(path), "HOME": str(self.dir)}
        self.servers = {}

    def run_program(self, *command, stdin="", check=True):
        done = subprocess.run(
            command,
            input=stdin,
            capture_output=True,
            text=True,
            cwd=self.dir,
            env=self.env,
            timeout=DEADLINE_SECONDS,
            check=False,
        )
        if check:
            self.assertEqual(done.returncode, 0, f"{command}\n{done.stdout}{done.stderr}")
        return done

    def start(self, name, *command):
        """Starts a server whose output is appended to `NAME.log`."""
        with (self.dir / f"{name}.log").open("a") as log:
            self.servers[name] = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.dir,
                env=self.env,
            )
        self.addCleanup(self.stop, name)

    def stop(self, name):
        """Returns the exit status."""
        if server := self.servers.pop(name, None):
            server.terminate()
            try:
                return server.wait(DEADLINE_SECONDS)
            except subprocess.TimeoutExpired:
                server.kill()
                server.wait()
                self.fail(f"{name} ignored SIGTERM")
        return None

    def logs(self, tail=None):
        """What all servers printed, or the last `tail` lines of each."""
        lines = []
        for log in sorted(self.dir.glob("*.log")):
            lines += [f"--- {log.name}", *log.read_text().splitlines()[-(tail or 0) :]]
        return "\n".join(lines)

    def until(self, what, probe):
        """Returns the first true result of `probe`. Fails at once if a server ends."""
        deadline = time.monotonic() + DEADLINE_SECONDS
        while not (result := probe()):
            ended = [name for name, server in self.servers.items() if server.poll() is not None]
            self.assertFalse(ended, f"ended before {what}\n{self.logs(20)}")
            if time.monotonic() > deadline:
                self.fail(f"timed out until {what}\n{self.logs(20)}")
            time.sleep(0.1)
        return result

    def start_node(self, config):
        self.mqtt_port = free_port()
        self.mqtt_url = f"tcp://127.0.0.1:{self.mqtt_port}"
        self.node_admin = f"127.0.0.1:{free_port()}"
        self.mesh = f"127.0.0.1:{free_port(socket.SOCK_DGRAM)}"
        (self.dir / "node.toml").write_text(config)
        self.start(
            "node",
            *("verge", "run", "--config", "node.toml", "--node-id", "rsu-1", "--data-dir", "node"),
            *("--listen", self.mqtt_url, "--admin", self.node_admin),
            *("--mesh-listen", self.mesh, "--set", "mesh.dev=true"),
        )
        log = self.dir / "node.log"
        self.until("the node is ready", lambda: "\nready" in "\n" + log.read_text())

    def start_cloud(self, config):
        self.admin_port = free_port()
        (self.dir / "cloud.toml").write_text(config)
        self.start(
            "cloud",
            *("verge-cloud", "run", "--config", "cloud.toml", "--data-dir", "cloud"),
            *("--lake", "lake", "--admin", f"127.0.0.1:{self.admin_port}"),
            *("--mesh-listen", f"127.0.0.1:{free_port(socket.SOCK_DGRAM)}"),
            *("--join", self.mesh, "--set", "mesh.dev=true"),
        )
        self.until("the cloud tier listens", lambda: is_listening(self.admin_port))

    def publish(self, client, topic, payloads):
        """Publishes each payload as JSON, and returns after the last PUBACK."""
        self.run_program(
            *("verge", "pub", "--url", self.mqtt_url, "-i", client, "-t", topic, "-q", "1", "-l"),
            stdin="".join(json.dumps(payload) + "\n" for payload in payloads),
        )

    def get(self, path):
        """The cloud tier's answer to an HTTP GET."""
        url = f"http://127.0.0.1:{self.admin_port}{path}"
        with HTTP.open(url, timeout=DEADLINE_SECONDS) as answer:
            return answer.read().decode()

    def metric(self, name):
        """The sum of the cloud tier's series of that name."""
        series = (line.rpartition(" ") for line in self.get("/metrics").splitlines())
        values = [float(value) for key, _, value in series if key.partition("{")[0] == name]
        assert values, f"no sample {name}"
        return sum(values)
