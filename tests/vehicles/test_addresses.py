"""Redirects and /api/v1/nearest give only addresses that the vehicle can use."""

import json
import ssl
import urllib.request

from harness import DEADLINE_SECONDS, free_port
from road import STEERING, Car, Node, Road, road

USE_ANOTHER_SERVER = 0x9C


def listeners(*entries):
    return "listeners = [" + ", ".join(f'{{ url = "tcp://0.0.0.0:{port}", {keys} }}' for port, keys in entries) + "]"


class Addresses(Road):
    def test_a_client_is_sent_to_a_listener_of_its_name_or_its_terms(self):
        named, mounted, plain = ports = [free_port() for _ in range(3)]
        mountpoint = 'mountpoint = "south/"'
        own = Node(self, "own", config=listeners((named, 'name = "cars"'), (mounted, mountpoint), (plain, 'auth = []')))
        theirs = [
            (free_port(), 'advertise = "north.example:1", mountpoint = "north/"'),
            (free_port(), 'advertise = "apps.example:2", name = "apps"'),
            (free_port(), f'advertise = "south.example:3", {mountpoint}'),
            (free_port(), 'advertise = "none"'),
        ]
        cars = (free_port(), 'name = "cars", advertise = "old.example:4"')
        other = Node(self, "other", f"node.position={road(0)}", join=own, config=listeners(*theirs, cars))
        self.linked(own, other)

        other.configure(listeners(*theirs, (cars[0], 'name = "cars", advertise = "cars.example"')))
        other.api("reload", "POST")
        reloaded = {"other": [f"tcp://cars.example:{cars[0]}"]}
        self.until("the reload is known", lambda: own.nearest(more="&listener=cars") == reloaded)
        self.assertEqual(len(own.nearest()["other"]), 4)

        clients = [Car(self, port, f"car-{port}", keep=True) for port in ports]
        self.run_program("verge", "ctl", "--admin", own.admin, "drain", "--stay")
        self.until("all are closed", lambda: all(car.closed for car in clients))
        references = [f"cars.example:{cars[0]}", "south.example:3", None]
        self.assertEqual([car.closed for car in clients], [(USE_ANOTHER_SERVER, it) for it in references])
        late = Car(self, mounted)
        self.assertEqual((late.reason.value, late.connack.ServerReference), (USE_ANOTHER_SERVER, "south.example:3"))

    def test_nearest_has_tls_and_gives_the_host_of_the_certificate(self):
        self.run_program("verge", "pki", "init", "--ca", "ca")
        self.run_program("verge", "pki", "issue", "server", "rsu.example", "localhost", "--ca", "ca", "--out", "certs")
        public = free_port()
        config = f"""
            listeners = ["tls://0.0.0.0:{{port}}"]
            tls = {{ cert = "certs/rsu.example.pem", key = "certs/rsu.example.key" }}
            admin = {{ public_listen = "127.0.0.1:{public}", public_tls = true }}
        """
        node = Node(self, "rsu", f"node.position={road(0)}", config=config)
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.dir / "certs/ca.pem"))
        https = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
        with https.open(f"https://localhost:{public}/api/v1/nearest?lat=48&lon=11", timeout=DEADLINE_SECONDS) as answer:
            self.assertEqual(json.load(answer)[0]["listeners"], [f"tls://rsu.example:{node.port}"])

        node.configure(config.replace('"tls://0.0.0.0:{port}"', '{ url = "tls://0.0.0.0:{port}", advertise = "b" }'))
        self.assertIn("certificate lacks the host b", self.run_program("verge", "check", "rsu.toml").stderr)
        node.api("reload", "POST")
        self.assertIn("certificate lacks the host b", node.get("readyz"))

    def steer_across_regions(self, topology):
        def start(name, km, *settings, join=None):
            common = (*STEERING, f"mesh.topology={topology}", f"node.region={name[0]}")
            return Node(self, name, *common, *([f"node.position={road(km)}"] if km else []), *settings, join=join)

        a_hub = start("a-hub", None, "node.role=regional")
        b_hub = start("b-hub", None, "node.role=regional", join=a_hub)
        a1, a2 = (start(name, km, "mesh.dials_only=true", join=a_hub) for name, km in (("a1", 1), ("a2", 4)))
        b1 = start("b1", 9, "mesh.dials_only=true", join=b_hub)
        self.linked(a_hub, a1, a2, b_hub)
        self.linked(b_hub, b1)
        self.until("a hub knows all units", lambda: list(a_hub.nearest(9)) == ["b1", "a2", "a1"])
        self.until("a unit does", lambda: list(a1.nearest(9, "&limit=2")) == ["b1", "a2"])

        wills = Car(self, a_hub.port, "desk")
        wills.subscribe("will")

        def connect(node):
            return Car(self, node.port, keep=True, tells={"verge-steer": "1"}, will="will")

        car = connect(a_hub)
        car.subscribe("cmd")
        for km, node in ((1, a1), (4, a2), (9, b1)):
            closed = self.until("it is steered", lambda car=car, km=km: car.report(km) or car.closed)
            self.assertEqual(closed, (USE_ANOTHER_SERVER, f"127.0.0.1:{node.port}"))
            b_hub.publish("cmd", f"to {km}")
            car = connect(node)
            self.assertTrue(car.is_resumed)
            self.until("the command has come", lambda car=car, km=km: f"to {km}" in car.texts())
        self.assertEqual(wills.got, [])

    def test_leaves_behind_nat_steer_a_vehicle_to_each_other_and_across_regions(self):
        self.steer_across_regions("leaves")

    def test_a_full_mesh_does_too(self):
        self.steer_across_regions("full")
