"""A mesh in which each node runs the released program (old) or the present one (new)."""

import itertools
import os
import random
import re
import socket
import time
import urllib.error
from pathlib import Path
from string import Template
from types import SimpleNamespace
from typing import NamedTuple

from harness import DEADLINE_SECONDS, HTTP, Site
from messages import road
from nodes import MeshTest, Node

OLD, NEW = "old", "new"
PROGRAMS = {OLD: Path(os.environ["RELEASED_DIR"]), NEW: Path(os.environ["BIN_DIR"])}
CONFIG = Template(Path(__file__).with_name("node.toml").read_text())

# Below the ports of outgoing connections, so that none is taken while its node is down, and below
# those of tests/processes.
PORTS = iter(random.sample(range(10_000, 12_000), 2000))

# A node can often do without a frame that it cannot decode, so that no client notices.
BAD_LOG_LINE = re.compile(r"frame.* (skipped|not understood|refused)|panicked")


def lasting_port():
    for port in PORTS:
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
    raise AssertionError("no port is free")


def lasting_address():
    return f"127.0.0.1:{lasting_port()}"


class Member(Node):
    """A node that starts with the program of its `release`."""

    def __init__(self, site, name, release, role, metres, seeds):
        self.site, self.name, self.release, self.role = site, name, release, role
        self.admin, self.mesh, self.files = (lasting_address() for _ in range(3))
        self.port = lasting_port()
        # The listeners of two realms, which a `Client` takes in place of a node.
        self.north, self.south = (SimpleNamespace(port=lasting_port()) for _ in range(2))
        self.config = site.dir / f"{name}.toml"
        self.config.write_text(
            CONFIG.safe_substitute(
                NAME=name,
                ROLE=role,
                ADMIN=self.admin,
                MESH=self.mesh,
                FILES=self.files,
                PORT=self.port,
                NORTH=self.north.port,
                SOUTH=self.south.port,
            )
        )
        self.options = ["--config", self.config, "--position", str(road(metres))]
        self.options += [word for seed in seeds for word in ("--join", seed.mesh)]
        self.starts = 0
        self.start()

    def __repr__(self):
        return f"{self.name} ({self.release})"

    def start(self):
        is_released = PROGRAMS[self.release] == Path(os.environ["RELEASED_DIR"])
        upgrade_step = [] if is_released else ["--set", "admin.trust_loopback=true"]
        self.site.start(self.name, PROGRAMS[self.release] / "verge", "run", *self.options, *upgrade_step)
        self.starts += 1

    def verge(self, *words, stdin=""):
        return self.site.run_program(PROGRAMS[self.release] / "verge", *words, stdin=stdin).stdout

    def ctl(self, *words, stdin=""):
        return self.verge("ctl", "--admin", self.admin, *words, stdin=stdin).strip()

    def items(self, path):
        return self.api(f"/api/v1/{path}")["items"]

    def download(self, sha256):
        with HTTP.open(f"http://{self.files}/files/{sha256}", timeout=DEADLINE_SECONDS) as answer:
            return answer.read()

    def peers_in_step(self):
        """The names of the peers that are alive, have both links and no lag."""
        topology = self.api("/api/v1/status").get("topology") or {}
        # A leaf is sent no routes.
        in_step = (0, None) if topology.get("name") == "leaves" else (0,)
        return {
            it["node_id"]
            for it in self.items("members")
            if not it["is_self"]
            and it["state"] == "alive"
            and not it.get("draining")
            and len(it["links"]) == 2
            and it["lag"]["route_operations"] in in_step
            and it["lag"]["registry_entries"] == 0
        }


def regionals(nodes):
    """Those that list everything. A unit lists only the users and retained messages that it has fetched."""
    return [node for node in nodes if node.role == "regional"]


class Side(NamedTuple):
    """Two nodes of one release."""

    regional: Member
    unit: Member


class MixedTest(MeshTest):
    """Each test starts nodes of its own."""

    maxDiff = None

    @classmethod
    def setUpClass(cls):
        """Shares no site."""

    def setUp(self):
        super().setUp()
        self.site, self.nodes = Site(), []
        self.site.setUp()
        self.addCleanup(self.end_site)

    def tearDown(self):
        self.assertEqual(list(filter(BAD_LOG_LINE.search, self.site.logs().splitlines())), [])
        for node in self.running():
            self.assertEqual(node.metric("verge_mesh_bad_frames_total"), 0, node)

    def end_site(self):
        # SIGTERM would make each node drain.
        for server in self.site.servers.values():
            server.kill()
        self.site.doCleanups()

    def start_side(self, release, metres=0):
        number = len(self.nodes) // 2 + 1
        for name, role in (f"regional-{number}", "regional"), (f"unit-{number}", "rsu"):
            self.nodes.append(Member(self.site, name, release, role, metres, self.nodes))
            self.nodes[-1].wait_until_ready()
        self.wait_for_mesh()
        return Side(*self.nodes[-2:])

    def running(self):
        return [node for node in self.nodes if node.name in self.site.servers]

    def wait_for_mesh(self):
        for node in self.running():
            node.wait_until_ready()
        for node, peer in itertools.permutations(self.running(), 2):
            self.site.until(
                f"{peer} is in step with {node}",
                lambda node=node, peer=peer: peer.name in node.peers_in_step(),
            )

    def assert_becomes(self, nodes, probe, expected):
        """Waits until `probe(node)` gives that at each node. An HTTP error gives its status."""
        for node in nodes:
            deadline = time.monotonic() + DEADLINE_SECONDS
            while True:
                try:
                    found = probe(node)
                except urllib.error.HTTPError as error:
                    with error:
                        found = error.code
                if found == expected:
                    break
                if time.monotonic() > deadline:
                    self.fail(f"{node} has {found!r}, not {expected!r}\n{self.site.logs(20)}")
                time.sleep(0.1)


class FromOld(MixedTest):
    """What a test does `here`, at old nodes, must hold `there`, at new ones."""

    releases = OLD, NEW
    metres_apart = 0

    def setUp(self):
        super().setUp()
        self.here = self.start_side(self.releases[0])
        self.there = self.start_side(self.releases[1], self.metres_apart)


class FromNew(FromOld):
    releases = NEW, OLD
