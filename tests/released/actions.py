"""What operators and vehicles do in several tests."""

import hashlib
import json
import os

from nodes import Client

PASSWORD = "for tests only"
NOT_AUTHORIZED = 0x87

# Several chunks, of which the last is short.
FILE_BYTES = 3_000_000


def add_user(issuer, name):
    issuer.ctl("users", "set", name, stdin=f"{PASSWORD}\n")


def login(listener, name):
    """The name of the CONNACK's reason code."""
    try:
        Client(listener, name, password=PASSWORD).close()
    except AssertionError as refusal:
        return str(refusal)
    return "Success"


def deny_publishing(issuer, topic):
    rules = issuer.site.dir / "rules.json"
    rules.write_text(json.dumps([{"permission": "deny", "action": "publish", "topic": topic}]))
    issuer.ctl("acl", "set", "all", rules)


def add_file(issuer):
    """Returns the SHA-256 of a new file of random bytes."""
    file = issuer.site.dir / "update.bin"
    file.write_bytes(os.urandom(FILE_BYTES))
    issuer.ctl("files", "add", file)
    return hashlib.sha256(file.read_bytes()).hexdigest()


def downloaded_hash(node, sha256):
    return hashlib.sha256(node.download(sha256)).hexdigest()


def ask(car, operation, **request):
    """The answer to a request for the vehicle's shadow or jobs, which must be accepted."""
    topic = f"$aws/things/{car.name}/{operation}"
    if operation.startswith("shadow"):
        car.subscribe(f"{topic}/accepted")
        car.subscribe(f"{topic}/rejected")
    car.publish(topic, json.dumps(request))
    (answer,) = car.take(1)
    assert answer.topic == f"{topic}/accepted", (answer.topic, answer.payload)
    return json.loads(answer.payload)


def shadow(node, thing):
    document = node.api(f"/things/{thing}/shadow")
    return document["version"], document["state"]


def executions(node, job):
    return {it["thing"]: it["status"] for it in node.items(f"jobs/{job}/executions")}


def publish_some(client, topic, count=20):
    """Returns the payloads, which name the client."""
    payloads = [f"{client.name} {number}".encode() for number in range(count)]
    for payload in payloads:
        assert client.publish(topic, payload) < 0x80
    return payloads


def take_all(client, payloads):
    """Waits for these payloads, which may repeat. No others may come."""
    received = set()
    while received < set(payloads):
        received |= {it.payload for it in client.take(1)}
    assert received == set(payloads), f"{client.name} also got {received - set(payloads)}"
