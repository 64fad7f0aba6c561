"""Generated subscription filters against a model, through Paho: subscription_filters.py PORT_A PORT_B

The subscribers subscribe at A and move to B; the publisher is at A.
"""

import math
import queue
import random
import re
import sys

import paho.mqtt.client as mqtt
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

SOON = 30
KEYS = ["soc", "region", "a b", "ü"]
NUMBERS = ["0", "-0", "20", "20.0", "2e1", "19.5", "-3", "100"]
OTHERS = ["north", "North", "x y", "NaN", "inf", "1e999", "0x10", "a/+/#", "?"]
CLAUSE = re.compile(r"([^=<>]*)(<=|>=|=|<|>)([^=<>]*)")
NUMBER = re.compile(r"-?\d+(\.\d+)?(e\d+)?")
COMPARE = {
    "<": float.__lt__,
    "<=": float.__le__,
    ">": float.__gt__,
    ">=": float.__ge__,
}


def number(text):
    return float(text) if NUMBER.fullmatch(text) and math.isfinite(float(text)) else None


def parse(expression):
    """The clauses, or None if it is malformed."""
    matches = [CLAUSE.fullmatch(clause) for clause in expression.split("&")]
    if not all(matches) or len(matches) > 8 or len(expression.encode()) > 256:
        return None
    clauses = [[part.strip() for part in match.groups()] for match in matches]
    for key, operator, value in clauses:
        if not key or not value or (operator != "=" and number(value) is None):
            return None
    return clauses


def satisfies(found, operator, value):
    if operator == "=":
        return found == value
    return number(found) is not None and COMPARE[operator](number(found), number(value))


def holds(clauses, properties):
    return all(
        any(name == key and satisfies(found, operator, value) for name, found in properties)
        for key, operator, value in clauses
    )


def expression(rng):
    def clause():
        if rng.random() < 0.08:
            return rng.choice(["", "soc", "=1", "soc=", "soc=1=2", "soc=>1", "soc<>1"])
        operator = rng.choice(["=", "=", *COMPARE])
        value = rng.choice(NUMBERS if operator != "=" and rng.random() < 0.9 else NUMBERS + OTHERS)
        parts = [rng.choice(KEYS), operator, value]
        return "".join(rng.choice(["", "", " "]) + part for part in parts)

    return "&".join(clause() for _ in range(rng.choice([1, 1, 1, 1, 2, 2, 3, 8, 9])))


class Client:
    def __init__(self, name):
        self.events, self.messages = queue.Queue(), queue.Queue()
        self.paho = mqtt.Client(CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5)
        self.paho.on_connect = lambda _c, _u, flags, _r, _p: self.events.put(flags.session_present)
        self.paho.on_subscribe = lambda _c, _u, _m, codes, _p: self.events.put(codes[0].value)
        self.paho.on_message = lambda _c, _u, message: self.messages.put(message.payload.decode())

    def connect(self, port):
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 3600
        self.paho.connect("127.0.0.1", port, clean_start=False, properties=properties)
        self.paho.loop_start()
        return self.events.get(timeout=SOON)

    def subscribe(self, topic):
        self.paho.subscribe(topic, 1)
        return self.events.get(timeout=SOON)

    def publish(self, topic, payload, pairs=()):
        properties = Properties(PacketTypes.PUBLISH)
        if pairs:
            properties.UserProperty = list(pairs)
        self.paho.publish(topic, payload, 1, properties=properties).wait_for_publish(SOON)

    def disconnect(self):
        self.paho.disconnect()
        self.paho.loop_stop()


def check_round(rng, publisher, subscribers):
    messages = [
        [(rng.choice(KEYS), rng.choice(NUMBERS + OTHERS)) for _ in range(rng.randrange(7))]
        for _ in range(120)
    ]
    for index, properties in enumerate(messages):
        publisher.publish("fleet/car/state", str(index), properties)
    publisher.publish("end", "end")
    passed = 0
    for client, clauses in subscribers:
        got = list(iter(lambda client=client: client.messages.get(timeout=SOON), "end"))
        expected = [str(index) for index, it in enumerate(messages) if holds(clauses, it)]
        assert got == expected, (clauses, got, expected)
        passed += len(got)
    assert passed > 100, passed


def main(here, there):
    rng, subscribers, refused = random.Random(85), [], 0
    publisher = Client("publisher")
    publisher.connect(here)
    while len(subscribers) < 24:
        client = Client(f"subscriber-{len(subscribers)}")
        client.connect(here)
        client.subscribe("end")
        # Each accepted expression replaces the one before.
        for _ in range(2):
            while not parse(text := expression(rng)):
                assert client.subscribe(f"fleet/+/state?{text}") == 0x8F, text
                refused += 1
            assert client.subscribe(f"fleet/+/state?{text}") == 1, text
        subscribers.append((client, parse(text)))
    assert refused > 10, refused
    check_round(rng, publisher, subscribers)
    for client, _ in subscribers:
        client.disconnect()
        assert client.connect(there)
    check_round(rng, publisher, subscribers)
    print("ok")


main(*map(int, sys.argv[1:]))
