"""A node's CPU time for a CAM: of a `$near` vehicle among warnings elsewhere, and from a radio."""

import socket
import time
from pathlib import Path

from harness import free_port
from messages import Cam, Denm, road
from nodes import MeshTest, Node

ROUNDS, CAMS, WARNINGS, RATE = 7, 20_000, 2_000, 5_000


class Bench(MeshTest):
    def used(self, node):
        tasks = Path(f"/proc/{self.site.servers[node.name].pid}/task")
        return sum(int(it.read_text().split()[0]) for it in tasks.glob("*/schedstat"))

    def micros(self, node, car):
        # In one write, so that system calls hide nothing.
        bodies = [b"\0\7v2x/cam\0" + Cam(road(it * 10)).uper() for it in range(100)]
        burst, before = (
            b"".join(bytes([0x30, len(it)]) + it for it in bodies),
            self.used(node),
        )
        with car.paho.socket().dup() as raw:
            raw.settimeout(30)
            raw.sendall(burst * (CAMS // 100))
        car.publish("done", b"")
        return (self.used(node) - before) / 1000 / CAMS

    def test_a_cam_among_warnings(self):
        pairs = []
        for count in 0, WARNINGS:
            node = Node(self.site, f"with-{count}", ["--set", "v2x.topics=v2x/#"])
            node.wait_until_ready()
            car = self.connect(node)
            car.subscribe("$near/0/v2x/denm")
            for number in range(count):
                car.publish(
                    "v2x/denm", Denm(road((2000 + 25 * number) * (-1) ** number)).uper()
                )
            self.assertEqual(node.metric("verge_v2x_stored"), count)
            pairs.append((node, car))
        rounds = [[self.micros(*pair) for pair in pairs] for _ in range(ROUNDS)]
        none, many = map(min, zip(*rounds, strict=True))
        print(
            f"\n{none:.1f} us, and {many:.1f} us with {WARNINGS} warnings: {many / none:.2f} times"
        )

    def test_a_datagram_against_a_publish(self):
        port = free_port(socket.SOCK_DGRAM)
        radio = f"name='a', listen='127.0.0.1:{port}', from=['127.0.0.1']"
        radio += ", topic='v2x/${type}', rate_max=10000"
        options = ["--set", "v2x.topics=v2x/#", "--set", f"radios=[{{{radio}}}]"]
        node = Node(self.site, "radio", options)
        node.wait_until_ready()
        cam, car = Cam(road(0)).uper(), self.connect(node)
        body = b"\0\7v2x/cam\0" + cam
        reader = socket.create_connection(("127.0.0.1", node.port))
        self.addCleanup(reader.close)
        reader.sendall(b"\x10\x0c\0\4MQTT\4\2\0\0\0\0" + b"\x82\x0a\0\1\0\5v2x/#\0")
        self.site.until(
            "it has subscribed", lambda: len(reader.recv(9, socket.MSG_PEEK)) == 9
        )
        reader.recv(9)

        def micros(send):
            """Each message has a system call of its own, as from a radio."""
            before, start, size = self.used(node), time.monotonic(), 0
            for number in range(RATE):
                while time.monotonic() < start + number / RATE:
                    pass
                send()
            while size < RATE * (len(body) + 1):
                size += len(reader.recv(1 << 20))
            return (self.used(node) - before) / 1000 / RATE

        reader.settimeout(10)
        with (
            car.paho.socket().dup() as tcp,
            socket.socket(type=socket.SOCK_DGRAM) as udp,
        ):
            ways = (
                lambda: tcp.send(bytes([0x30, len(body)]) + body),
                lambda: udp.sendto(cam, ("127.0.0.1", port)),
            )
            rounds = [[micros(it) for it in ways] for _ in range(ROUNDS)]
        publish, datagram = map(min, zip(*rounds, strict=True))
        print(
            f"\n{RATE} a second without loss: PUBLISH {publish:.1f} us, "
            f"datagram {datagram:.1f} us: {datagram / publish:.2f} times"
        )
