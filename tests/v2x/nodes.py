"""A mesh of real nodes, and Paho clients that can tell when a message is not coming."""

import itertools
import json
import socket
import threading
import unittest
import urllib.request
from urllib.parse import quote

import paho.mqtt.client as mqtt
from harness import DEADLINE_SECONDS, HTTP, Site, free_port
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

NUMBERS = itertools.count()


class Node:
    def __init__(self, site, name, options, join=None, listener=None):
        self.site, self.name = site, name
        self.port, self.admin = free_port(), f"127.0.0.1:{free_port()}"
        self.mesh = f"127.0.0.1:{free_port(socket.SOCK_DGRAM)}"
        url = f"tcp://127.0.0.1:{self.port}"
        self.options = [
            *("--node-id", name, "--data-dir", name),
            *(("--set", f'listeners=[{{url="{url}", {listener}}}]') if listener else ("--listen", url)),
            *("--admin", self.admin, "--mesh-listen", self.mesh, "--set", "mesh.dev=true"),
            *("--set", "admin.trust_loopback=true"),
            *(("--join", join.mesh) if join else ("--set", "mesh.join=[]")),
            *options,
        ]
        self.starts = 0
        self.start()

    def start(self):
        self.site.start(self.name, "verge", "run", *self.options)
        self.starts += 1

    def stop(self):
        self.site.assertEqual(self.site.stop(self.name), 0)

    def kill(self):
        self.site.servers[self.name].kill()
        self.site.stop(self.name)

    def wait_until_ready(self):
        log = self.site.dir / f"{self.name}.log"
        self.site.until(
            f"{self.name} is ready", lambda: f"\n{log.read_text()}".count("\nready") == self.starts
        )

    def call(self, path, body=None):
        """A GET, or a POST if there is a body."""
        data = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(f"http://{self.admin}{path}", data, headers)
        with HTTP.open(request, timeout=DEADLINE_SECONDS) as answer:
            return answer.read().decode()

    def api(self, path, body=None):
        return json.loads(self.call(path, body))

    def metric(self, series):
        lines = (line.rpartition(" ") for line in self.call("/metrics").splitlines())
        values = [float(value) for key, _, value in lines if key == series]
        assert values, f"no sample {series}"
        return sum(values)

    def retained(self, topic_filter):
        items = self.api(f"/api/v1/retained?filter={quote(topic_filter)}")["items"]
        return [item["topic"] for item in items]

    def ctl(self, *words):
        command = "verge", "ctl", "--admin", self.admin, "--json", *words
        return json.loads(self.site.run_program(*command).stdout)

    def is_linked_to(self, name):
        members = self.api("/api/v1/members")["items"]
        return any(it["node_id"] == name and it["linked"] for it in members)

    def warnings(self, prefix):
        items = self.api("/api/v1/warnings?limit=1000")["items"]
        return [item for item in items if item["topic"].startswith(f"{prefix}/")]

    def position_of(self, client):
        (item,) = self.api(f"/api/v1/clients?search={client.name}")["items"]
        return (it := item.get("position")) and (it["lat"], it["lon"])


class Client:
    """A connected client. MQTT 5.0, unless `version` says otherwise."""

    def __init__(
        self,
        node,
        name,
        version=mqtt.MQTTv5,
        persistent=False,
        user_properties=(),
        password=None,
        will=None,
        anonymous=False,
    ):
        self.name, self.is_v5 = name, version == mqtt.MQTTv5
        self.changed = threading.Condition()
        self.inbox, self.markers, self.answers = [], set(), {}
        self.paho = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2, name, protocol=version, reconnect_on_failure=False
        )
        self.paho.username_pw_set(None if anonymous else name, password)
        if will:
            self.paho.will_set(*will, qos=1)
        self.paho.on_connect = lambda _c, _u, flags, code, _p: self.note("CONNACK", (flags, code))
        self.paho.on_disconnect = lambda _c, _u, _f, *answer: self.note("DISCONNECT", answer)
        self.paho.on_subscribe = lambda _c, _u, mid, codes, _p: self.note(mid, codes[0])
        self.paho.on_publish = lambda _c, _u, mid, code, _p: self.note(mid, code)
        self.paho.on_message = lambda _c, _u, message: self.receive(message)
        options = {}
        if self.is_v5:
            properties = Properties(PacketTypes.CONNECT)
            properties.SessionExpiryInterval = 600 if persistent else 0
            properties.UserProperty = list(user_properties)
            options = {"clean_start": not persistent, "properties": properties}
        self.paho.connect("127.0.0.1", node.port, **options)
        self.paho.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.paho.loop_start()
        flags, code = self.answer("CONNACK")
        assert not code.is_failure, code
        self.session_present = flags.session_present

    def close(self):
        self.paho.disconnect()
        self.paho.loop_stop()

    def subscribe(self, topic_filter, qos=1, **options):
        """Returns the reason code."""
        options = mqtt.SubscribeOptions(qos, **options) if self.is_v5 else qos
        return self.answer(self.paho.subscribe([(topic_filter, options)])[1]).value

    def publish(self, topic, payload, qos=1, retain=False, **properties):
        """Returns the reason code of the last acknowledgement."""
        packet = Properties(PacketTypes.PUBLISH) if properties else None
        for name, value in properties.items():
            setattr(packet, name, value)
        return self.answer(self.paho.publish(topic, payload, qos, retain, packet).mid).value

    def sync(self, publisher):
        """Sends a marker from `publisher` to this client.

        Routes and the messages of a class travel in order. After the marker, the publisher's node
        knows this client's subscriptions, and the publisher's earlier messages have arrived.
        The topics are those of its-client, so that its permissions allow them.
        """
        number = next(NUMBERS)
        topic = f"marker/{{}}/v2x/denm/{publisher.name}/{number}"
        incoming = topic.format("outQueue")
        assert self.subscribe(incoming) == 1
        for _ in range(DEADLINE_SECONDS * 20):
            publisher.publish(topic.format("inQueue"), b"")
            with self.changed:
                if self.changed.wait_for(lambda: incoming in self.markers, 0.05):
                    return
        raise AssertionError(f"no marker from {publisher.name} reached {self.name}")

    def take(self, count):
        """Waits for that many messages, and removes and returns all that have arrived."""
        with self.changed:
            self.wait(f"{count} messages", lambda: len(self.inbox) >= count)
            messages, self.inbox = self.inbox, []
        return messages

    def answer(self, key):
        with self.changed:
            self.wait(f"the answer {key}", lambda: key in self.answers)
            return self.answers.pop(key)

    def wait(self, what, condition):
        if not self.changed.wait_for(condition, DEADLINE_SECONDS):
            topics = [message.topic for message in self.inbox]
            raise AssertionError(f"{self.name} waited in vain for {what}, and has {topics}")

    def note(self, key, answer):
        with self.changed:
            self.answers[key] = answer
            self.changed.notify_all()

    def receive(self, message):
        with self.changed:
            if message.topic.startswith("marker/"):
                self.markers.add(message.topic)
            else:
                self.inbox.append(message)
            self.changed.notify_all()


class MeshTest(unittest.TestCase):
    """The tests of a class share their nodes. Each test has a first topic level of its own."""

    @classmethod
    def setUpClass(cls):
        cls.site = Site()
        cls.site.setUp()
        cls.addClassCleanup(cls.site.doCleanups)

    @classmethod
    def wait_for_links(cls, nodes, **options):
        for node in nodes:
            node.wait_until_ready()
        clients = [Client(node, f"link-{next(NUMBERS)}", **options) for node in nodes]
        for one, other in itertools.permutations(clients, 2):
            one.sync(other)
        for client in clients:
            client.close()

    def setUp(self):
        self.prefix = f"t{next(NUMBERS)}"

    def connect(self, node, name=None, **options):
        client = Client(node, name or f"{self.prefix}-{next(NUMBERS)}-{node.name}", **options)
        self.addCleanup(client.close)
        return client

    def subscriber(self, node, topic_filter, publisher, **options):
        """A client whose subscription is known at the publisher's node."""
        client = self.connect(node, **options)
        self.assertEqual(client.subscribe(topic_filter), 1)
        client.sync(publisher)
        return client

    def assert_gets(self, client, payloads, publisher):
        """The client gets these payloads, in any order, and no others that were sent so far."""
        messages = client.take(len(payloads))
        client.sync(publisher)
        messages += client.take(0)
        self.assertCountEqual([message.payload for message in messages], payloads, client.name)
        return messages
