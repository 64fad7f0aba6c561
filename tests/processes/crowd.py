"""Many connections at once: crowd.py PORT COUNT slow|silent|connect|vanish|together|half-connect|half-publish

slow: each sends a byte of a CONNECT every second. silent: none says anything. connect: each sends
its CONNECT and waits for the answer. Ends with status 0 when every one was answered or closed, and
prints how many were accepted, and how many not. The accepted stay until standard input ends.

vanish and together connect too. vanish: then each pings, and is silent until its Keep Alive is over.
together: then all subscribe, all ping, and all say DISCONNECT.

half-connect: each sends 30,000 bytes of a longer CONNECT, and does not wait. half-publish: each connects, and then
sends as much of a PUBLISH.
"""

import contextlib
import os
import resource
import selectors
import socket
import struct
import sys
import time

ACCEPTED, UNAVAILABLE = b"\x20\x02\0\0", b"\x20\x02\0\x03"

port, count, how = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
speaks = how not in ("slow", "silent", "half-connect")
_, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def text(word):
    return struct.pack(">H", len(word)) + word


def packet(first, body=b""):
    return bytes([first, len(body)]) + body


def connect(number):
    client_id = f"crowd-{os.getpid()}-{number}".encode()
    if how != "vanish":
        return packet(0x10, text(b"MQTT") + b"\x04\x02\0\0" + text(client_id))
    # A Will, and a Keep Alive of two seconds.
    will = text(b"wills/" + client_id) + text(b"gone")
    return packet(0x10, text(b"MQTT") + b"\x04\x06\0\x02" + text(client_id) + will)


def all_say(said, answer):
    """Then each is given the answer, or is closed if that is empty."""
    for each in held:
        each.settimeout(60)
    for each in held:
        each.send(said)
    for each in held:
        assert each.recv(16) == answer


def all_send_half(sockets, first):
    """Of 32,768 bytes; some sixty megabytes a second."""
    for each in sockets:
        with contextlib.suppress(OSError):
            each.send(bytes([first, 0x80, 0x80, 0x02]) + bytes(30_000))
        time.sleep(0.0005)


selector = selectors.DefaultSelector()
waiting = {}
for number in range(count):
    each = socket.socket()
    # Who will not speak waits until it is in the listener's queue. Of SYNs that are repeated together the
    # kernel answers some with cookies, and forgets them if that queue is full then: the node never hears of
    # such a connection before its first byte.
    each.setblocking(not speaks)
    each.connect_ex(("127.0.0.1", port))
    each.setblocking(False)
    waiting[each] = connect(number)
    events = selectors.EVENT_WRITE if speaks else selectors.EVENT_READ
    selector.register(each, events)

answered = closed = sent = 0
held = []
if how == "half-connect":
    held, waiting = list(waiting), {}
    all_send_half(held, 0x10)
deadline = time.monotonic() + 60
while waiting:
    assert time.monotonic() < deadline, f"{len(waiting)} hang"
    if how == "slow" and sent < time.monotonic() - 1:
        sent = time.monotonic()
        for each, rest in waiting.items():
            try:
                # Never the last byte.
                each.send(rest[:1])
                waiting[each] = rest[1:] if len(rest) > 2 else rest[:1] * 2
            except OSError:
                pass
    for key, events in selector.select(0.2):
        each = key.fileobj
        try:
            if events & selectors.EVENT_WRITE:
                each.send(waiting[each])
                selector.modify(each, selectors.EVENT_READ)
                continue
            word = each.recv(4)
        except BlockingIOError:
            continue
        except OSError:
            word = b""
        selector.unregister(each)
        del waiting[each]
        assert word in (b"", ACCEPTED, UNAVAILABLE), word
        if word == ACCEPTED:
            answered += 1
            held.append(each)
        else:
            closed += 1
            each.close()
if how == "together":
    all_say(packet(0x82, b"\0\x01" + text(b"all") + b"\0"), packet(0x90, b"\0\x01\0"))
    all_say(packet(0xC0), packet(0xD0))
    all_say(packet(0xE0), b"")
if how == "half-publish":
    all_send_half(held, 0x30)
if how == "vanish":
    # On a busy machine the first are closed already.
    for each in held:
        with contextlib.suppress(OSError):
            each.send(packet(0xC0))
    for each in held:
        each.settimeout(60)
        with contextlib.suppress(ConnectionError):
            while each.recv(16):
                pass
print(answered, closed, flush=True)
sys.stdin.read()
