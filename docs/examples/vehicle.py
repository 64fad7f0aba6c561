"""A vehicle that prints its commands, and keeps its session from node to node."""

import itertools
import os
import random
import sys
import time

from paho.mqtt.client import Client, ConnectFlags, MQTTMessage, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode


class Vehicle:
    def __init__(self, name: str, password: str, ca_file: str) -> None:
        self.name = name
        self.redirect: str | None = None
        self.failures = 0
        self.token: str | None = None
        # One client for all connections, because it holds the messages in flight.
        self.client = Client(CallbackAPIVersion.VERSION2, name, protocol=MQTTv5)
        self.client.tls_set(ca_file)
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
        client.subscribe(f"cmd/{self.name}", qos=1)

    def on_disconnect(
        self, _client: Client, _: None, _flags: object, reason: ReasonCode, props: Properties | None
    ) -> None:
        print(f"disconnected: {reason}")
        self.redirect = getattr(props, "ServerReference", self.redirect)

    def on_message(self, _client: Client, _: None, message: MQTTMessage) -> None:
        print(f"command: {message.payload.decode(errors='replace')}")

    def connect(self, address: str) -> None:
        props = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]
        props.SessionExpiryInterval = 3600
        if self.token:
            props.UserProperty = ("verge-token", self.token)
        host, _, port = address.rpartition(":")
        self.client.connect(host.strip("[]"), int(port), keepalive=20, clean_start=False, properties=props)

    def run(self, nodes: list[str]) -> None:
        known = itertools.cycle(nodes)
        while True:
            address, self.redirect = self.redirect or next(known), None
            try:
                self.connect(address)
                while self.client.loop() == MQTTErrorCode.MQTT_ERR_SUCCESS and self.client.socket():
                    pass
            except OSError as error:
                print(f"{address}: {error}")
            time.sleep(random.uniform(0, 0.1 * 2 ** min(self.failures, 7)))
            self.failures += 1


if __name__ == "__main__":
    if len(sys.argv) < 4 or "MQTT_PASSWORD" not in os.environ:
        sys.exit("usage: MQTT_PASSWORD=... vehicle.py NAME CA_FILE HOST:PORT...")
    Vehicle(sys.argv[1], os.environ["MQTT_PASSWORD"], sys.argv[2]).run(sys.argv[3:])
