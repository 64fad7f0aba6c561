"""Many connections over TLS or WebSocket: wrapped_crowd.py tls|ws|wss PORT CA COUNT subscribe|half-record

Each connects. subscribe: then it subscribes to `all` and reads nothing. half-record: then it sends a TLS record of
16 KB without its last byte. Prints how many were accepted.

For each line of standard input, a length, each then reads a PUBLISH whose payload is so many bytes that count up to
250 again and again; prints "ok". They stay until standard input ends.
"""

import contextlib
import os
import resource
import socket
import ssl
import struct
import sys
import time

REQUEST = (
    b"GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Protocol: mqtt\r\n\r\n"
)

scheme, port, ca, count, how = sys.argv[1:]
_, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
context = ssl.create_default_context(cafile=ca)
# Whatever the system prefers: P-384 costs ten times as much, and handshakes are not what this is about.
context.set_ecdh_curve("prime256v1")


def text(word):
    return struct.pack(">H", len(word)) + word


def packet(first, body):
    return bytes([first, len(body)]) + body


class Client:
    def __init__(self):
        self.socket = socket.socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16_384)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.settimeout(60)
        self.socket.connect(("127.0.0.1", int(port)))
        self.frame_left = 0
        if scheme != "ws":
            self.socket = context.wrap_socket(self.socket, server_hostname="localhost")
        if scheme != "tls":
            self.socket.sendall(REQUEST)
            head = b""
            while not head.endswith(b"\r\n\r\n"):
                head += self.exactly(1)

    def exactly(self, size):
        data = bytearray()
        while len(data) < size:
            more = self.socket.recv(size - len(data))
            if not more:
                raise ConnectionResetError
            data += more
        return data

    def send(self, short):
        # A mask of zeros changes nothing.
        head = b"" if scheme == "tls" else bytes([0x82, 0x80 | len(short), 0, 0, 0, 0])
        self.socket.sendall(head + short)

    def read(self, size):
        if scheme == "tls":
            return self.exactly(size)
        data = b""
        while len(data) < size:
            if not self.frame_left:
                first, length = self.exactly(2)
                assert first == 0x82, first
                more = {126: 2, 127: 8}.get(length)
                self.frame_left = int.from_bytes(self.exactly(more), "big") if more else length
            part = self.exactly(min(self.frame_left, size - len(data)))
            data, self.frame_left = data + part, self.frame_left - len(part)
        return data


crowd = []
for number in range(int(count)):
    with contextlib.suppress(OSError):
        each = Client()
        each.send(packet(0x10, text(b"MQTT") + b"\x04\x02\0\0" + text(b"%s-%d" % (scheme.encode(), number))))
        if each.read(4) == b"\x20\x02\0\0":
            crowd.append(each)
for each in crowd:
    if how == "subscribe":
        each.send(packet(0x82, b"\0\x01" + text(b"all") + b"\0"))
        assert each.read(5) == packet(0x90, b"\0\x01\0")
    else:
        with contextlib.suppress(OSError):
            os.write(each.socket.fileno(), b"\x17\x03\x03\x40\x00" + bytes(0x4000 - 1))
        time.sleep(0.0002)
print(len(crowd), flush=True)
for line in sys.stdin:
    size = int(line)
    payload = (bytes(range(251)) * (size // 251 + 1))[:size]
    for each in crowd:
        # A Remaining Length of three bytes.
        assert each.read(4)[0] == 0x30 and each.read(5) == text(b"all")
        assert each.read(size) == payload
    print("ok", flush=True)
