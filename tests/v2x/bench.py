"""A node's CPU time for the CAM of a `$near` vehicle, without and with warnings elsewhere."""

from pathlib import Path

from messages import Cam, Denm, road
from nodes import MeshTest, Node

ROUNDS, CAMS, WARNINGS = 7, 20_000, 2_000


class Bench(MeshTest):
    def micros(self, node, car):
        def used():
            tasks = Path(f"/proc/{self.site.servers[node.name].pid}/task")
            return sum(
                int(it.read_text().split()[0]) for it in tasks.glob("*/schedstat")
            )

        # In one write, so that system calls hide nothing.
        bodies = [b"\0\7v2x/cam\0" + Cam(road(it * 10)).uper() for it in range(100)]
        burst, before = b"".join(bytes([0x30, len(it)]) + it for it in bodies), used()
        with car.paho.socket().dup() as raw:
            raw.settimeout(30)
            raw.sendall(burst * (CAMS // 100))
        car.publish("done", b"")
        return (used() - before) / 1000 / CAMS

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
