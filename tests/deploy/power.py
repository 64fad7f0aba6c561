#!/usr/bin/env -S python3 -B
"""Runs each shipped set-up as a small mesh, and cuts the power of one member after another.

A node accepts messages just before its turn, when the cloud tier and the subscriber's node are
down, so its disk has the only copy. Afterwards the subscriber and the lake must get them all.

Usage: BIN_DIR=DIR tests/deploy/power.py [Power.TEST...]    (needs root, loop devices and helm)
"""

import asyncio
import json
import os
import re
import shlex
import shutil
import socket
import sys
import tomllib
import unittest
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from monitoring_harness import ROOT, replaced
from shipped import Shipped, compose_members, program_of

sys.path += [str(ROOT / "tests"), str(ROOT / "tests/interop")]

from checker.disk import Disk

MESSAGES_PER_NODE = 200
# The sets whose nodes have different files. In the others, all nodes share one.
SETS = (
    ("edge-configs/rsu.toml", "edge-configs/regional.toml"),
    ("edge-configs/production/rsu.toml", "deploy/haproxy/verge.toml"),
)
# In TOML or YAML, a key that lowers the durability level, or deletes by a count or a time.
DELETING = re.compile(
    r"""(?mx) ^[^\#\n]*? \b (
        promise | messages_max | (backlog_)?bytes_max | age_max | (queue_)?policy
        | expiry | expiry_max | v3_expiry | forget_after | retention
    ) "? \ * [=:] (?! \ * "? (synced | never | \$\{) ) .*"""
)


class Files(unittest.TestCase):
    def test_no_file_lowers_durability_or_sets_a_bound_that_deletes(self) -> None:
        folders = "edge-configs", "deploy/config", "deploy/compose", "deploy/haproxy", "deploy/helm"
        found = [
            f"{path.relative_to(ROOT)}: {line[0]}"
            for folder in folders
            for path in (ROOT / folder).rglob("*")
            if path.suffix in (".toml", ".tpl") or path.name == "values.yaml"
            for line in DELETING.finditer(path.read_text())
        ]
        self.assertEqual(found, [])

    def test_the_nodes_of_a_set_select_and_treat_the_same_topics(self) -> None:
        for files in SETS:
            unit, regional = (tomllib.loads((ROOT / file).read_text()) for file in files)
            for section in ("uplink", "topics", "v2x", "session"):
                with self.subTest(files=files, section=section):
                    self.assertEqual(unit.get(section), regional.get(section))


@dataclass(frozen=True)
class Member:
    disk: Disk
    command: tuple[str, ...]


class Power(Shipped):
    """Each test adds the subscriber's node first. Clients are options of `verge pub` and `sub`."""

    def setUp(self) -> None:
        super().setUp()
        self.members: dict[str, Member] = {}

    def test_trial(self) -> None:
        self.add("regional-1", self.read("edge-configs/regional.toml"))
        self.add("rsu-1", self.read("edge-configs/rsu.toml"))
        self.add("cloud-1", self.read("edge-configs/cloud.toml"))
        self.check(
            subscriber="--url tcp://127.0.0.1:1885 -t fleet/v2x/cam/#",
            publishers={
                "regional-1": "--url tcp://127.0.0.1:1885 -t fleet/v2x/cam/car-1",
                "rsu-1": "--url tcp://127.0.0.1:1883 -t fleet/v2x/cam/car-2",
            },
        )

    def test_its_client(self) -> None:
        self.install("edge-configs/its-client-acl.toml")
        config, select = (
            self.read("edge-configs/its-client.toml"),
            "--set=uplink.select=+/inQueue/#",
        )
        second = config.replace(":1883", ":1884").replace(":18083", ":18084")
        self.add("rsu-1", config, select)
        self.add("rsu-2", second, select, "--mesh-listen=127.0.0.1:7884")
        self.add("cloud-1", self.read("edge-configs/cloud.toml"))
        self.check(
            subscriber="--url tcp://127.0.0.1:1883 -u office -t default/outQueue/#",
            publishers={
                "rsu-1": "--url tcp://127.0.0.1:1883 -u car-1 -t default/inQueue/v2x/cam/car-1",
                "rsu-2": "--url tcp://127.0.0.1:1884 -u car-2 -t default/inQueue/v2x/cam/car-2",
            },
        )

    def test_rules(self) -> None:
        node, cloud = (self.read(f"edge-configs/rules/{it}.toml") for it in ("node", "cloud"))
        # With the row for a publisher's DISCONNECT, its messages survive at any durability level.
        node = replaced(node, {', "$events/client_disconnected"': ""})
        self.env |= dict.fromkeys(re.findall(r'secret_env = "(\w+)"', node + cloud), "unused")
        mesh = ("--set=mesh.dev=true", "--join=127.0.0.1:7883", "--set=uplink.select=car/#")
        for name, config, last in (("rsu-1", node, 3), ("rsu-2", node, 4), ("cloud-1", cloud, 5)):
            own = [f"--mesh-listen=127.0.0.1:788{last}", f"--admin=127.0.0.1:1808{last}"]
            own += [f"--listen=tcp://127.0.0.1:188{last}"] if config is node else []
            self.add(name, config, *mesh, *own)
        self.check(
            subscriber="--url tcp://127.0.0.1:1883 -t alerts/#",
            publishers={
                "rsu-1": "--url tcp://127.0.0.1:1883 -t car/1/state",
                "rsu-2": "--url tcp://127.0.0.1:1884 -t car/2/state",
            },
        )

    def test_production(self) -> None:
        self.install("edge-configs/production/acl.toml")
        config, select = (
            self.read("edge-configs/production/rsu.toml"),
            "--set=uplink.select=fleet/#",
        )
        self.make_credentials("regional-1")
        self.add("regional-1", config, select, "--role=regional", advertise("regional-1"))
        readme = self.read("edge-configs/production/README.md")
        self.call("sh", "-ec", readme.split("```sh\n")[1].split("```")[0])
        self.make_credentials("rsu-1")
        self.add("rsu-1", config, select, "--admin=127.0.0.1:18084")
        self.make_credentials("cloud-1")
        cloud = self.read("deploy/config/verge-cloud.toml").replace("etc/verge-cloud", "etc/verge")
        mesh = ("--mesh-listen=cloud-1:7883", "--join=regional-1:7883", "--set=node.region=munich")
        grants = ("--set=fleet.grants=enforce", "--set=settings.issuers=regional-1,regional-2")
        self.add("cloud-1", cloud, *mesh, *grants)
        for name in ("fleet-operator", "car-1", "car-2"):
            self.issue("client-ca", "client", name)
        login = partial(certified, "client-ca/out")
        self.check(
            subscriber=f"{login('fleet-operator', 'regional-1')} -t fleet/v2x/cam/#",
            publishers={
                "regional-1": f"{login('car-1', 'regional-1')} -t fleet/v2x/cam/car-1",
                "rsu-1": f"{login('car-2', 'rsu-1')} -t fleet/v2x/cam/car-2",
            },
        )

    def test_compose(self) -> None:
        secrets, services = self.make_compose_secrets(), self.read("deploy/compose.yaml")
        self.install("deploy/compose/config/acl.toml", "config/acl.toml")
        self.env["VERGE_ADMIN_CA"] = str(secrets / "regional-1/mesh-ca.pem")
        self.env["VERGE_API_KEY_FILE"] = str(secrets / "regional-1/admin.secret")
        for name, command in compose_members(services):
            shutil.copytree(secrets / name, self.etc / "secrets", dirs_exist_ok=True)
            _, _, file, *options = shlex.split(command)
            self.add(name, self.read(f"deploy/compose/config/{Path(file).name}"), *options)
            if name == "regional-1":
                self.call("sh", "-ec", services.split("- |\n")[1].split("depends_on")[0])
        self.issue("compose/secrets/client-ca", "client", "car-3")
        shutil.copytree(secrets / "client-ca/out", secrets / "clients", dirs_exist_ok=True)
        login = partial(certified, "compose/secrets/clients")
        self.check(
            subscriber=f"{login('fleet-operator', 'regional-1')} -t fleet/v2x/cam/#",
            publishers={
                node: f"{login(car, node)} -t fleet/v2x/cam/{car}"
                for node, car in (("regional-1", "car-1"), ("rsu-1", "car-2"), ("rsu-2", "car-3"))
            },
        )

    def test_chart(self) -> None:
        node, cloud = self.render_chart("--set=node.config.uplink.select={clients/#}")
        for name, config, port in (
            ("verge-0", node, 18083),
            ("verge-1", node, 18084),
            ("verge-cloud-0", cloud, 18085),
        ):
            self.make_credentials(name)
            self.add(name, config, f"--admin=127.0.0.1:{port}", advertise(name))
            if name == "verge-0":
                ctl = ("verge", "ctl", "--api-key-file=verge-0/etc/admin.secret")
                self.call(*ctl, "grants", "set", "verge-cloud-0", "--role=cloud")
                self.call(*ctl, "confinement", "set", "--mode=enforce")
                self.call(*ctl, "users", "set", "alice", stdin="password of alice\n")
        login = "--insecure -u alice -P 'password of alice' -t clients/alice/state"
        self.check(
            subscriber=f"--url tls://verge-0:8883 {login}",
            publishers={it: f"--url tls://{it}:8883 {login}" for it in ("verge-0", "verge-1")},
        )

    def add(self, name: str, config: str, *options: str) -> None:
        """Starts a member with its own disk and address, and a copy of what /etc/verge has now."""
        home = self.dir / name
        shutil.copytree(self.etc, home / "etc")
        config = config.replace(str(self.etc), str(home / "etc"))
        (home / "verge.toml").write_text(config.replace("0.0.0.0", socket.gethostbyname(name)))
        try:
            disk = Disk(home / "disk")
        except OSError as error:
            print(f"SKIPPED: power failures need a loop device ({error})")
            self.skipTest("no loop device")
        self.addCleanup(lambda: asyncio.run(disk.unmount()))
        own = [f"--config={home}/verge.toml", f"--data-dir={disk.root}/data"]
        own += [] if "--node-id" in options else [f"--node-id={name}"]
        own += [f"--lake={disk.root}/lake"] if "cloud" in name else []
        self.members[name] = Member(disk, (program_of(name), "run", *own, *options))
        self.run_ready(name, *self.members[name].command)

    def check(self, subscriber: str, publishers: dict[str, str]) -> None:
        """Each message is a speed of its own, which the lake and the shipped rules read."""
        (cloud,) = self.members.keys() - publishers.keys()
        subscribe = ("verge", "sub", "-q1", "-c", "-i", "office", *shlex.split(subscriber))
        in_lake = partial(self.rows, cloud)

        self.start("subscriber", *subscribe)
        for speed, (node, client) in enumerate(publishers.items(), 100):
            self.until(f"{node} reaches the subscriber", partial(self.reaches, client, speed))
        self.kill("subscriber")
        self.wait_for("the lake", in_lake, range(100, 100 + len(publishers)))

        self.cut_power(cloud)
        acknowledged: list[int] = []
        for number, (node, client) in enumerate(publishers.items(), 1):
            speeds = range(1000 * number, 1000 * number + MESSAGES_PER_NODE)
            self.publish(client, speeds, check=True)
            self.cut_power(node)
            acknowledged += speeds

        for name, member in self.members.items():
            (self.dir / f"{name}.log").rename(self.dir / f"{name}-before.log")
            self.start(name, *member.command)
        for name in self.members:
            self.until_ready(name)
        self.start("subscriber", *subscribe)
        self.wait_for("the subscriber", self.received, acknowledged)
        self.wait_for("the lake", in_lake, acknowledged)

    def cut_power(self, name: str) -> None:
        disk = self.members[name].disk
        self.kill(name)
        disk.lose_power()
        asyncio.run(disk.unmount())
        disk.mount()

    def reaches(self, client: str, speed: int) -> bool:
        if speed not in self.received():
            self.publish(client, [speed], check=False)
        return speed in self.received()

    def publish(self, client: str, speeds: Iterable[int], *, check: bool) -> None:
        """`verge pub` succeeds only if every message is acknowledged."""
        lines = "".join(json.dumps({"speed": speed}) + "\n" for speed in speeds)
        self.call("verge", "pub", "-q1", "-l", *shlex.split(client), stdin=lines, check=check)

    def wait_for(self, who: str, found: Callable[[], set[int]], speeds: Iterable[int]) -> None:
        def faults() -> list[str]:
            lost = sorted(set(speeds) - found())
            return [f"{who} lacks {len(lost)}, from {lost[0]} to {lost[-1]}"] if lost else []

        self.until_empty(f"{who} has every message", faults)

    def received(self) -> set[int]:
        return speeds_in(self.log("subscriber"))

    def rows(self, cloud: str) -> set[int]:
        lake = f"--lake={self.members[cloud].disk.root}/lake"
        query = ("query", "SELECT speed FROM messages", "--format=json", lake)
        return speeds_in(self.call("verge-cloud", *query, check=False).stdout)


def speeds_in(text: str) -> set[int]:
    return {int(it) for it in re.findall(r'"speed": ?(\d+)[.,}]', text)}


def advertise(name: str) -> str:
    return f"--set=mesh.advertise={name}:7883"


def certified(folder: str, client: str, node: str) -> str:
    files = f"--cert {folder}/{client}.pem --key {folder}/{client}.key"
    return f"--url tls://{node}:8883 --insecure {files}"


if __name__ == "__main__":
    unittest.main(defaultTest="Files" if os.environ.get("VERGE_TEST_UNPRIVILEGED") else None)
