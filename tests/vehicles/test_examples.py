"""The examples of docs/develop/vehicles.md follow redirects and keep their session, over TLS."""

import json
import os
import re
import shutil
import sys
import urllib.request
from pathlib import Path

from harness import DEADLINE_SECONDS, HTTP, Site

EXAMPLES = Path(__file__).resolve().parents[2] / "docs/examples"
PASSWORD = "trial-password"
CONFIG = """
listeners = [{ url = "tls://127.0.0.1:0" }]
tls = { cert = "certs/localhost.pem", key = "certs/localhost.key" }
auth = { allow_anonymous = "never", users_file = "users" }
admin = { listen = "127.0.0.1:0" }
mesh = { listen = "127.0.0.1:0", dev = true }
"""

class Node:
    def __init__(self, site, name, *options):
        site.start(
            name, "verge", "run", "--config", "node.toml", "--node-id", name, "--data-dir", name, *options
        )
        ready = site.printed(name, "ready .*")
        self.mqtt, self.admin, self.mesh = (
            re.search(rf"{key}\D*(127\.0\.0\.1:\d+)", ready)[1] for key in ("tls", "admin", "mesh")
        )

    def api(self, path, method="GET", body=None):
        data = body and json.dumps(body).encode()
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(f"http://{self.admin}/api/v1/{path}", data, headers, method=method)
        with HTTP.open(request, timeout=DEADLINE_SECONDS) as answer:
            return json.loads(answer.read() or "null")

    def nearest(self):
        return [node["listeners"] for node in self.api("nearest?lat=48&lon=11")]

    def command(self, text):
        self.api("publish", "POST", {"topic": "cmd/car-7", "payload": text, "qos": 1})

class Examples(Site):
    def setUp(self):
        super().setUp()
        self.env["MQTT_PASSWORD"] = PASSWORD
        self.run_program("verge", "pki", "init", "--ca", "ca")
        self.run_program(
            "verge", "pki", "issue", "server", "localhost", "127.0.0.1", "--ca", "ca", "--out", "certs"
        )
        self.run_program("verge", "passwd", "users", "car-7", stdin=f"{PASSWORD}\n")
        (self.dir / "node.toml").write_text(CONFIG)

    def printed(self, name, line):
        log = self.dir / f"{name}.log"
        found = self.until(f"{name} prints {line}", lambda: re.search(f"(?m)^{line}\n", log.read_text()))
        return found[0]

    def drive(self, *program):
        near = Node(self, "near", "--set", "node.position=48,11")
        far = Node(self, "far", "--set", "node.position=49,11", "--join", near.mesh)
        both = [[f"tls://{near.mqtt}"], [f"tls://{far.mqtt}"]]
        self.until("both nodes are found", lambda: near.nearest() == far.nearest() == both)
        vehicle = (*program, "car-7", "certs/ca.pem", near.mqtt)

        self.start("first", *vehicle)
        self.printed("first", f"new session at {near.mqtt}")
        self.until("it has subscribed", lambda: near.api("subscriptions?client=car-7")["items"])
        near.command("before")
        self.printed("first", "command: before")

        # Only a redirect can tell it the other address: here in DISCONNECT.
        far.api("traces/car-7", "PUT")
        near.api("drain?stay=true", "POST")
        far.command("during")
        self.printed("first", f"resumed session at {far.mqtt}")
        self.printed("first", "command: during")
        self.assertIn("roaming_token", json.dumps(far.api("traces/car-7")))

        # Here in CONNACK, with a command in the queue.
        self.stop("first")
        far.command("while off")
        self.start("second", *vehicle)
        self.printed("second", f"resumed session at {far.mqtt}")
        self.printed("second", "command: while off")

        # Without a redirect, it returns to the address that it knows.
        near.api("drain", "DELETE")
        far.api("clients/car-7/kick", "POST")
        self.printed("second", f"resumed session at {near.mqtt}")
        far.command("back")
        self.printed("second", "command: back")

    def test_python(self):
        self.drive(sys.executable, "-u", EXAMPLES / "vehicle.py")

    def test_java(self):
        # The optimising compiler only costs time in so short a run.
        java = (shutil.which("java"), "-XX:TieredStopAtLevel=1")
        self.drive(*java, "-cp", f"{os.environ['JAR_DIR']}/*", EXAMPLES / "Vehicle.java")
