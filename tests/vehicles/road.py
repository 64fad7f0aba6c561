"""Nodes along a road, and vehicles that use Paho."""

import json
import os
import queue
import re
import shutil
import socket
import time
import urllib.request
from pathlib import Path

from harness import DEADLINE_SECONDS, HTTP, Site, free_port
from paho.mqtt.client import Client, MQTTv5, MQTTv311
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

ROOT = Path(__file__).resolve().parents[2]
ITS_EPOCH = 1_072_915_200
STEERING = ("steering.enabled=true", "steering.dwell=0s")


def road(km):
    """The position at that kilometre."""
    return f"{48 + km / 111.2:.6f},11"


def its_client(kind, km, body):
    """The JSON of its-client. `body` makes the message from its position."""
    latitude, longitude = (round(float(degrees) * 1e7) for degrees in road(km).split(","))
    message = {"protocol_version": 2, "station_id": 7} | body({"latitude": latitude, "longitude": longitude})
    head = {"message_type": kind, "version": "2.3.0", "source_uuid": "test", "timestamp": int(time.time() * 1000)}
    return json.dumps(head | {"message": message})


def cam(km):
    return its_client(
        "cam", km, lambda at: {"generation_delta_time": 0, "basic_container": {"reference_position": at}}
    )


def denm(km):
    now = int((time.time() - ITS_EPOCH) * 1000)
    management = {"action_id": {"originating_station_id": 7, "sequence_number": 1}}
    management |= {"detection_time": now, "reference_time": now}
    return its_client("denm", km, lambda at: {"management": management | {"event_position": at}})


class Node:
    """A node on fixed ports. `{port}` in its configuration is that of its first listener."""

    def __init__(self, site, name, *settings, join=None, config='listeners = ["tcp://127.0.0.1:{port}"]'):
        self.site, self.name, self.port = site, name, free_port()
        self.admin, self.mesh = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port(socket.SOCK_DGRAM)}"
        self.configure(config)
        self.command = [
            *("verge", "run", "--config", f"{name}.toml", "--node-id", name, "--data-dir", name),
            *("--admin", self.admin, "--mesh-listen", self.mesh, *(("--join", join.mesh) if join else ())),
            "--set=admin.trust_loopback=true",
            *(f"--set={it}" for it in ("mesh.dev=true", "storage.reserve_bytes=0", "handover.hold=200ms", *settings)),
        ]
        self.starts = 0
        self.start()

    def configure(self, config):
        (self.site.dir / f"{self.name}.toml").write_text(config.replace("{port}", str(self.port)))

    def start(self):
        self.site.start(self.name, *self.command)
        self.starts += 1
        self.site.printed(self.name, "ready .*", self.starts)

    def stop(self):
        self.site.assertEqual(self.site.stop(self.name), 0)

    def get(self, path, method="GET", body=None):
        data = body and json.dumps(body).encode()
        request = urllib.request.Request(
            f"http://{self.admin}/{path}", data, {"Content-Type": "application/json"}, method=method
        )
        with HTTP.open(request, timeout=DEADLINE_SECONDS) as answer:
            return answer.read().decode()

    def api(self, path, method="GET", body=None):
        return json.loads(self.get(f"api/v1/{path}", method, body) or "null")

    def metric(self, series):
        return float(re.search(rf"(?m)^{re.escape(series)} (\S+)$", self.get("metrics"))[1])

    def nearest(self, km=0, more=""):
        """The listeners of each node, by its name and nearest first."""
        nodes = self.api(f"nearest?lat={road(km).replace(',', '&lon=')}{more}")
        return {node["node_id"]: node["listeners"] for node in nodes}

    def publish(self, topic, text):
        self.api("publish", "POST", {"topic": topic, "payload": text, "qos": 1})

    def warn(self, topic, km):
        raised = ("warnings", "raise", topic, "--position", road(km), "--cause", "3", "--radius", "300")
        self.site.run_program("verge", "ctl", "--admin", self.admin, *raised)


class Car:
    """One connection. Paho does not reconnect it."""

    def __init__(self, site, port, name="car", *, keep=False, v3=False, tells=(), login=None, will=None, tls=None, **options):
        self.site, self.got, self.acks, self.closed = site, [], queue.Queue(), None
        self.client = client = Client(
            CallbackAPIVersion.VERSION2,
            name,
            clean_session=not keep if v3 else None,
            protocol=MQTTv311 if v3 else MQTTv5,
            reconnect_on_failure=False,
        )
        client.on_connect = lambda _c, _u, flags, reason, props: self.acks.put((flags.session_present, reason, props))
        client.on_subscribe = lambda _c, _u, _id, reasons, _p: self.acks.put(reasons[0].value)
        client.on_publish = lambda _c, _u, _id, reason, _p: self.acks.put(reason.value)
        client.on_message = lambda _c, _u, message: self.got.append((message.topic, message.payload.decode()))
        client.on_disconnect = self.on_disconnect
        if login:
            client.username_pw_set(*login)
        if will:
            client.will_set(will, name)
        if tls:
            client.tls_set(*tls)
        if not v3:
            props = Properties(PacketTypes.CONNECT)
            props.SessionExpiryInterval = 600 if keep else 0
            props.UserProperty = list(dict(tells).items())
            options |= {"clean_start": not keep, "properties": props}
        client.connect("localhost" if tls else "127.0.0.1", port, **options)
        client.loop_start()
        site.addCleanup(self.leave)
        self.is_resumed, self.reason, self.connack = self.answer()

    def on_disconnect(self, _client, _data, flags, reason, props):
        code = reason.value if flags.is_disconnect_packet_from_server else None
        self.closed = (code, getattr(props, "ServerReference", None))

    def answer(self):
        return self.acks.get(timeout=DEADLINE_SECONDS)

    def subscribe(self, topic_filter):
        self.client.subscribe(topic_filter, 1)
        return self.answer()

    def publish(self, topic, payload="", **options):
        self.client.publish(topic, payload, 1, **options)
        return self.answer()

    def report(self, km):
        """Gives its position, and waits for nothing."""
        props = Properties(PacketTypes.PUBLISH)
        props.UserProperty = ("verge-position", road(km))
        self.client.publish("position", properties=props)

    def topics(self):
        return [topic for topic, _ in self.got]

    def texts(self):
        return [text for _, text in self.got]

    def leave(self):
        self.client.disconnect()
        self.client.loop_stop()


class Road(Site):
    def setUp(self):
        super().setUp()
        self.env["PATH"] += os.pathsep + os.environ["PATH"]

    def log(self, name):
        return (self.dir / f"{name}.log").read_text()

    def printed(self, name, line, times=1):
        def probe():
            found = [it[0] for it in re.finditer(f"(?m)^{line}\n", self.log(name))]
            return found[times - 1] if len(found) >= times else None

        return self.until(f"{name} prints {line}", probe)

    def linked(self, hub, *nodes):
        """Waits until `hub` and each of the nodes can send clients to each other."""
        for one, other in [pair for node in nodes for pair in ((hub, node), (node, hub))]:
            self.until(
                f"{one.name} is linked to {other.name}",
                lambda one=one, other=other: any(
                    it["node_id"] == other.name and it["linked"] and it.get("clients") is not None
                    for it in one.api("members")["items"]
                ),
            )

    def make_server_certificate(self):
        """certs/localhost.pem, by the CA in certs/ca.pem."""
        self.run_program("verge", "pki", "init", "--ca", "ca")
        self.run_program("verge", "pki", "issue", "server", "localhost", "127.0.0.1", "--ca", "ca", "--out", "certs")

    def with_node_modules(self, script):
        """A copy of a script beside MQTT.js."""
        if not (self.dir / "node_modules").exists():
            (self.dir / "node_modules").symlink_to(Path(os.environ["NPM_DIR"]) / "node_modules")
        return "node", shutil.copy(script, self.dir)

    @staticmethod
    def java(source):
        # The optimising compiler only costs time in so short a run.
        return shutil.which("java"), "-XX:TieredStopAtLevel=1", "-cp", f"{os.environ['JAR_DIR']}/*", source
