"""The examples of docs/develop/vehicles.md follow redirects and steering, and keep their session, over TLS."""

import json
import os
import shutil
import socket
import sys
import tomllib

from harness import free_port, is_listening
from road import ROOT, STEERING, Car, Node, Road, cam, denm, road

EXAMPLES = ROOT / "docs/examples"
PRODUCTION = ROOT / "edge-configs/production"
PASSWORD = "trial-password"
CONFIG = """
listeners = ["tls://127.0.0.1:{port}"]
tls = { cert = "certs/localhost.pem", key = "certs/localhost.key" }
auth = { allow_anonymous = "never", users_file = "users" }
"""
HAPROXY = """
defaults
    mode tcp
    timeout connect 5s
    timeout client 1m
    timeout server 1m
"""


class Examples(Road):
    def python(self):
        return sys.executable, "-u", EXAMPLES / "vehicle.py"

    def javascript(self):
        return self.with_node_modules(EXAMPLES / "vehicle.mjs")

    def start_vehicle(self, name, *command):
        """Returns a function that gives it its kilometre."""
        os.mkfifo(self.dir / f"{name}.positions")
        positions = os.open(self.dir / f"{name}.positions", os.O_RDWR)
        self.addCleanup(os.close, positions)
        self.start(name, "sh", "-c", f'exec "$@" <{name}.positions', "sh", *map(str, command))
        return lambda km: os.write(positions, f"{road(km)}\n".encode())

    def with_password(self):
        self.env["MQTT_PASSWORD"] = PASSWORD
        self.make_server_certificate()
        self.run_program("verge", "passwd", "users", "car-7", stdin=f"{PASSWORD}\n")

    def drive(self, *program):
        self.with_password()
        near = Node(self, "near", f"node.position={road(0)}", config=CONFIG)
        far = Node(self, "far", f"node.position={road(100)}", join=near, config=CONFIG)
        near.mqtt, far.mqtt = (f"127.0.0.1:{node.port}" for node in (near, far))
        both = {"near": [f"tls://{near.mqtt}"], "far": [f"tls://{far.mqtt}"]}
        self.until("both nodes are found", lambda: near.nearest() == far.nearest() == both)
        vehicle = (*program, "car-7", "certs/ca.pem", near.mqtt)

        self.start("first", *vehicle)
        self.printed("first", f"new session at {near.mqtt}")
        self.until("it has subscribed", lambda: near.api("subscriptions?client=car-7")["items"])
        near.publish("cmd/car-7", "before")
        self.printed("first", "command: before")

        # Only a redirect can tell it the other address: here in DISCONNECT.
        far.api("traces/car-7", "PUT")
        near.api("drain?stay=true", "POST")
        far.publish("cmd/car-7", "during")
        self.printed("first", f"resumed session at {far.mqtt}")
        self.printed("first", "command: during")
        self.assertIn("roaming_token", json.dumps(far.api("traces/car-7")))

        # Here in CONNACK, with a command in the queue.
        self.stop("first")
        far.publish("cmd/car-7", "while off")
        self.start("second", *vehicle)
        self.printed("second", f"resumed session at {far.mqtt}")
        self.printed("second", "command: while off")

        # Without a redirect, it returns to the address that it knows.
        near.api("drain", "DELETE")
        far.api("clients/car-7/kick", "POST")
        self.printed("second", f"resumed session at {near.mqtt}")
        far.publish("cmd/car-7", "back")
        self.printed("second", "command: back")

    def test_python(self):
        self.drive(*self.python())

    def test_java(self):
        self.drive(*self.java(EXAMPLES / "Vehicle.java"))

    def test_javascript(self):
        self.drive(*self.javascript())

    def test_a_vehicle_is_steered_and_drained_across_three_nodes_behind_haproxy(self):
        self.with_password()
        nodes, fronts, proxy = [], [free_port() for _ in range(3)], HAPROXY
        for number, front in enumerate(fronts):
            proxied = f'{{ url = "tls://127.0.0.1:{{port}}", proxy_protocol = true, advertise = "localhost:{front}" }}'
            config = CONFIG.replace('"tls://127.0.0.1:{port}"', proxied)
            settings = (*STEERING, f"node.position={road(3 * number)}")
            nodes.append(Node(self, f"n{number}", *settings, join=nodes and nodes[0], config=config))
            proxy += f"listen n{number}\n bind 127.0.0.1:{front}\n server n 127.0.0.1:{nodes[-1].port} send-proxy-v2\n"
        (self.dir / "haproxy.cfg").write_text(proxy)
        self.start("haproxy", "haproxy", "-db", "-f", "haproxy.cfg")
        self.until("all is up", lambda: is_listening(fronts[2]) and all(len(it.nearest()) == 3 for it in nodes))

        move = self.start_vehicle("car", *self.python(), "car-7", "certs/ca.pem", f"localhost:{fronts[0]}")
        self.until("it has subscribed", lambda: nodes[0].api("subscriptions")["items"])
        for number in (1, 2):
            move(3 * number)
            self.printed("car", f"resumed session at localhost:{fronts[number]}")
        nodes[2].api("drain?stay=true", "POST")
        self.printed("car", f"resumed session at localhost:{fronts[1]}", 2)
        nodes[0].publish("cmd/car-7", "arrived")
        self.printed("car", "command: arrived")
        # A node's own port would refuse it, for lack of a PROXY header.
        self.assertNotRegex(self.log("car"), r"(?m)^\S+:\d+: ")

    def start_production_unit(self, name, km, mesh_port, seed):
        """Only addresses, paths and what differs between units change. Returns the port of its TLS listener."""
        etc, port = self.dir / name, free_port()
        for file, ca, *what in (
            ("server", "client-ca", "server", "localhost"),
            ("mesh", "mesh-ca", "node", name),
            ("admin", "mesh-ca", "server", "localhost"),
        ):
            self.run_program("verge", "pki", "issue", *what, "--ca", ca, "--out", etc / file)
            for ending in ("pem", "key"):
                (etc / file / f"{what[1]}.{ending}").rename(etc / f"{file}.{ending}")
        for ca in ("client", "mesh"):
            for kind in ("ca", "crl"):
                shutil.copy(self.dir / f"{ca}-ca/{kind}.pem", etc / f"{ca}-{kind}.pem")
        for key in ("monitoring", "deploy"):
            (etc / f"{key}.secret").write_text(os.urandom(32).hex())
        shutil.copy(PRODUCTION / "acl.toml", etc)
        config = (PRODUCTION / "rsu.toml").read_text()
        for old, new in {
            'id = "rsu-1"': f'id = "{name}"',
            tomllib.loads(config)["node"]["position"]: road(km),
            "/etc/verge": str(etc),
            "/var/lib/verge": str(etc / "data"),
            "0.0.0.0:8883": f"127.0.0.1:{port}",
            "0.0.0.0:14567": "127.0.0.1:0",
            "127.0.0.1:18083": "127.0.0.1:0",
            '["192.0.2.1:7883", "192.0.2.2:7883"]': json.dumps([f"127.0.0.1:{seed}"]),
            "0.0.0.0:7883": f"127.0.0.1:{mesh_port}",
            "192.0.2.11:7883": f"127.0.0.1:{mesh_port}",
        }.items():
            self.assertIn(old, config)
            config = config.replace(old, new)
        (etc / "verge.toml").write_text(config)
        # No issuer runs, so nobody signs grants; tests/deploy/doors.py has one.
        settings = ("--set=storage.reserve_bytes=0", "--set=fleet.grants=count")
        self.start(name, "verge", "run", "--config", etc / "verge.toml", *settings)
        self.printed(name, "ready .*")
        return port

    def certified(self, name):
        self.run_program("verge", "pki", "issue", "client", name, "--ca", "client-ca", "--out", "clients")
        return [str(self.dir / it) for it in ("client-ca/ca.pem", f"clients/{name}.pem", f"clients/{name}.key")]

    def test_the_production_example_steers_the_example_vehicles_and_warns_them(self):
        for ca in ("client-ca", "mesh-ca"):
            self.run_program("verge", "pki", "init", "--ca", ca)
        meshes = [free_port(socket.SOCK_DGRAM) for _ in range(2)]
        first, second = (self.start_production_unit(f"rsu-{n}", 5 * n, meshes[n], meshes[0]) for n in range(2))
        programs = {"car-py": self.python(), "car-js": self.javascript(), "car-java": self.java(EXAMPLES / "Vehicle.java")}
        for name, program in programs.items():
            ca, self.env["MQTT_CERT"], self.env["MQTT_KEY"] = self.certified(name)
            self.env["MQTT_COMMANDS"] = f"fleet/command/{name}"
            self.start_vehicle(name, *program, name, ca, f"localhost:{first}")(5)

        app = Car(self, second, "app", tls=self.certified("v2x-app"))
        self.assertLess(app.publish("fleet/v2x/denm/works", denm(5)), 0x80)
        for kind in ("ivim", "mapem", "spatem"):
            self.assertLess(app.publish(f"fleet/v2x/{kind}/1"), 0x80)
        dispatch = Car(self, first, "dispatch", tls=self.certified("fleet-operator"))
        for name in programs:
            self.printed(name, f"resumed session at localhost:{second}")
            self.printed(name, "warning: fleet/v2x/denm/works")
            dispatch.publish(f"fleet/command/{name}", "park")
            self.printed(name, "command: park")

        # An MQTT 3.1.1 vehicle has only its CAMs for a position, and stays at its unit.
        old = Car(self, first, "old", v3=True, tls=self.certified("car-old"))
        old.subscribe("$near/0/fleet/v2x/denm/#")
        old.publish("fleet/v2x/cam/car-old", cam(5))
        self.assertEqual(self.until("it is warned", old.topics)[0], "fleet/v2x/denm/works")
