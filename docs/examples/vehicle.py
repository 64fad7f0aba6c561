"""A vehicle that prints its commands and the warnings around it, and keeps its session from node to node.

It reads its position from standard input, as lines of LAT,LON.
"""

import itertools
import os
import random
import sys
import threading
import time

from paho.mqtt.client import Client, ConnectFlags, MQTTMessage, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode


class Vehicle:
    def __init__(self, name: str, ca_file: str) -> None:
        self.name = name
        self.redirect: str | None = None
        self.failures = 0
        self.token: str | None = None
        self.position: str | None = None
        self.reported_at: float | None = None
        # One client for all connections, because it holds the messages in flight.
        self.client = Client(CallbackAPIVersion.VERSION2, name, protocol=MQTTv5)
        self.client.tls_set(ca_file, os.environ.get("MQTT_CERT"), os.environ.get("MQTT_KEY"))
        if password := os.environ.get("MQTT_PASSWORD"):
            self.client.username_pw_set(name, password)
        self.client.on_connect = self.on_connect
        self.client.on_disconnect = self.on_disconnect
        self.client.on_message = self.on_message

    def on_connect(
        self, client: Client, _: None, flags: ConnectFlags, reason: ReasonCode, props: Properties | None
    ) -> None:
        if reason.is_failure:
            self.on_disconnect(client, None, flags, reason, props)
            return
        print(f"{'resumed' if flags.session_present else 'new'} session at {client.host}:{client.port}")
        self.failures = 0
        if token := dict(getattr(props, "UserProperty", [])).get("verge-token"):
            self.token = token
        # Also in a resumed session: the last connection may have ended before its SUBSCRIBE.
        client.subscribe(os.environ.get("MQTT_COMMANDS", f"cmd/{self.name}"), qos=1)
        self.reported_at = None

    def on_disconnect(
        self, _client: Client, _: None, _flags: object, reason: ReasonCode, props: Properties | None
    ) -> None:
        print(f"disconnected: {reason}")
        self.redirect = getattr(props, "ServerReference", self.redirect)

    def on_message(self, _client: Client, _: None, message: MQTTMessage) -> None:
        if message.topic.startswith("fleet/v2x/denm/"):
            print(f"warning: {message.topic}")
        else:
            print(f"command: {message.payload.decode(errors='replace')}")

    def read_positions(self) -> None:
        for line in sys.stdin:
            self.position = line.strip()

    def report(self) -> None:
        """Tells the node the position once a second. A vehicle that publishes CAMs need not."""
        is_due = self.reported_at is None or time.monotonic() >= self.reported_at + 1
        if not (self.position and is_due and self.client.is_connected()):
            return
        props = Properties(PacketTypes.PUBLISH)  # type: ignore[no-untyped-call]
        props.UserProperty = ("verge-position", self.position)
        self.client.publish(f"fleet/position/{self.name}", properties=props)
        if self.reported_at is None:
            self.client.subscribe("$near/0/fleet/v2x/denm/#", qos=1)
        self.reported_at = time.monotonic()

    def connect(self, address: str) -> None:
        props = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]
        props.SessionExpiryInterval = 3600
        props.UserProperty = ("verge-steer", "1")
        if self.token:
            props.UserProperty = ("verge-token", self.token)
        host, _, port = address.rpartition(":")
        self.client.connect(host.strip("[]"), int(port), keepalive=20, clean_start=False, properties=props)

    def run(self, nodes: list[str]) -> None:
        threading.Thread(target=self.read_positions, daemon=True).start()
        known = itertools.cycle(nodes)
        while True:
            address, self.redirect = self.redirect or next(known), None
            try:
                self.connect(address)
                while self.client.loop(0.2) == MQTTErrorCode.MQTT_ERR_SUCCESS and self.client.socket():
                    self.report()
            except OSError as error:
                print(f"{address}: {error}")
            time.sleep(random.uniform(0, 0.1 * 2 ** min(self.failures, 7)))
            self.failures += 1


if __name__ == "__main__":
    if len(sys.argv) < 4 or not {"MQTT_PASSWORD", "MQTT_CERT"} & os.environ.keys():
        sys.exit("usage: [MQTT_PASSWORD=...] [MQTT_CERT=FILE MQTT_KEY=FILE] vehicle.py NAME CA_FILE HOST:PORT...")
    Vehicle(sys.argv[1], sys.argv[2]).run(sys.argv[3:])
