"""Vehicles with persistent sessions that publish to each other, and an account of every message."""

import socket
import threading
import time
from collections import Counter
from contextlib import suppress

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

# Classes of both links, each at QoS 1 and 2.
STREAMS = [(name, qos) for name in ("control", "bulk") for qos in (1, 2)]
PUBLISH_EVERY_SECONDS = 0.1
# A vehicle pauses with so many unacknowledged messages, well below the Receive Maximum.
WINDOW = 32


class Vehicle(threading.Thread):
    """Keeps connecting to its `target`. Only its own thread calls Paho."""

    def __init__(self, number, target):
        super().__init__(name=f"car-{number}", daemon=True)
        self.is_v5, self.returns_token = number % 3 != 0, number % 3 == 1
        self.target, self.node, self.token = target, None, []
        self.is_subscribed = self.is_publishing = self.is_ended = False
        # The node, its release and Session Present of each accepted CONNECT.
        self.visits = []
        # A message is its topic, payload and QoS.
        self.sent, self.received, self.unacknowledged = [], [], {}
        options = {"protocol": mqtt.MQTTv5} if self.is_v5 else {"clean_session": False}
        self.paho = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, self.name, **options)
        self.paho.max_inflight_messages = 0
        self.paho.on_connect = self.on_connect
        self.paho.on_subscribe = lambda *_: setattr(self, "is_subscribed", True)
        self.paho.on_publish = lambda _c, _u, mid, *_: self.unacknowledged.pop(mid)
        self.paho.on_message = lambda _c, _u, it: self.received.append(
            (it.topic, it.payload, it.qos)
        )
        self.start()

    def __repr__(self):
        return self.name

    def run(self):
        while not self.is_ended:
            with suppress(OSError):
                self.visit(self.target)
            self.node = None
            time.sleep(0.1)
        if connection := self.paho.socket():
            connection.close()

    def visit(self, node):
        self.connect(node)
        due = 0
        while self.target is node and not self.is_ended:
            if self.paho.loop(0.05) != mqtt.MQTT_ERR_SUCCESS or not self.paho.socket():
                return
            if time.monotonic() >= due:
                due = time.monotonic() + PUBLISH_EVERY_SECONDS
                self.publish()
        # It reads no more and sends no DISCONNECT, so messages are in flight in both directions.
        for _ in STREAMS:
            self.publish()

    def connect(self, node):
        options = {}
        if self.is_v5:
            properties = Properties(PacketTypes.CONNECT)
            properties.SessionExpiryInterval = 3600
            properties.UserProperty = self.token
            options = {"clean_start": False, "properties": properties}
        # After an attempt that has failed, Paho would publish again what it has already released.
        for message in self.paho._out_messages.values():
            if message.state == mqtt.mqtt_ms_resend_pubrel:
                message.state = mqtt.mqtt_ms_wait_for_pubcomp
        self.paho.user_data_set(node)
        self.paho.connect("127.0.0.1", node.port, **options)
        if connection := self.paho.socket():
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def on_connect(self, paho, node, flags, code, properties):
        if code.is_failure:
            return
        if not self.visits:
            paho.subscribe("traffic/#", 2)
        if self.returns_token:
            pairs = getattr(properties, "UserProperty", [])
            self.token = [pair for pair in pairs if pair[0] == "verge-token"] or self.token
        self.visits.append((node, node.release, flags.session_present))
        self.node = node

    def publish(self):
        if self.is_publishing and self.node and len(self.unacknowledged) < WINDOW:
            name, qos = STREAMS[len(self.sent) % len(STREAMS)]
            payload = f"{len(self.sent)} at {self.node}".encode()
            message = f"traffic/{name}/{self.name}", payload, qos
            self.sent.append(message)
            self.unacknowledged[self.paho.publish(*message).mid] = message


class Traffic:
    """Every vehicle must get every message. They use MQTT 3.1.1, and 5.0 with and without token."""

    def __init__(self, test, nodes):
        """Starts a vehicle at each of these nodes."""
        self.test, self.until = test, test.site.until
        self.vehicles = [Vehicle(number, node) for number, node in enumerate(nodes)]
        test.addCleanup(self.end)
        self.until("all have subscribed", lambda: all(it.is_subscribed for it in self.vehicles))
        test.wait_for_links(test.nodes)
        for vehicle in self.vehicles:
            vehicle.is_publishing = True
        self.flow()

    def at(self, node):
        return [it for it in self.vehicles if it.target is node]

    def move(self, targets):
        """Sends each of these vehicles to its node, and waits for the CONNACKs."""
        for vehicle, node in targets.items():
            vehicle.target = node
        self.until("they have moved", lambda: all(it.node is it.target for it in targets))

    def flow(self):
        """Waits until every vehicle has published on each stream again, and all have got that."""
        counts = {it: len(it.sent) + len(STREAMS) for it in self.vehicles}
        for vehicle, count in counts.items():
            self.until(f"{vehicle.name} publishes", lambda it=vehicle, n=count: len(it.sent) >= n)
        self.assert_nothing_is_lost()

    def assert_nothing_is_lost(self):
        sent = self.sent()
        self.test.assert_becomes(
            self.vehicles, lambda it: {"lost": sorted(sent - set(it.received))[:20]}, {"lost": []}
        )

    def finish(self):
        """Ends the publishing, and checks each message and each CONNACK."""
        test = self.test
        self.flow()
        for vehicle in self.vehicles:
            vehicle.is_publishing = False
        test.assert_becomes(self.vehicles, lambda it: dict(it.unacknowledged), {})
        # When the nodes hold nothing, no repetition can follow.
        test.assert_becomes(test.nodes, pending, {"held": 0, "balance": 0, "forwarding": 0})
        self.assert_nothing_is_lost()
        self.end()
        for vehicle in self.vehicles:
            test.assertEqual(set(vehicle.received), self.sent(), vehicle.name)
            counts = Counter(it for it in vehicle.received if it[2] == 2)
            repeated = [it for it, count in counts.items() if count > 1]
            test.assertEqual(repeated, [], f"{vehicle.name} got these more than once at QoS 2")
            absent = [node for node, _, is_present in vehicle.visits[1:] if not is_present]
            test.assertEqual(absent, [], f"{vehicle.name} found no session at these nodes")

    def sent(self):
        return set().union(*(it.sent for it in self.vehicles))

    def end(self):
        for vehicle in self.vehicles:
            vehicle.is_ended = True
        for vehicle in self.vehicles:
            vehicle.join()


def pending(node):
    forwarding = sum(it["messages"] for peer in node.items("members") for it in peer["custody"])
    ledger = node.api("/api/v1/ledger")
    return {"held": ledger["held"], "balance": ledger["balance"], "forwarding": forwarding}
