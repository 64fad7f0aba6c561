#!/usr/bin/env -S python3 -B
"""Starts every shipped set-up, and tries each of its ports and routes without credentials.

doors.toml lists what may be open. Each set-up has a network of its own, with only a loopback device,
so the shipped addresses stay as they are.

Usage: BIN_DIR=DIR tests/deploy/doors.py [Doors.TEST...]    (needs root, haproxy and helm)
"""

import http.client
import json
import os
import re
import shlex
import shutil
import socket
import ssl
import sys
import textwrap
import unittest
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import monitoring_harness
from monitoring_harness import DEADLINE_SECONDS, ROOT
from shipped import LISTED, Shipped, compose_members, program_of

ROUTES: list[str] = LISTED["routes"]
# The answers of a route that an address does not serve.
ABSENT = re.compile(r"no such path|serves only probes and metrics")
# How `verge pub` reports a server that refuses it.
REFUSED = re.compile(
    r"refused: (Not authorized|Bad User Name)|certificate ?required|sent no certificates",
    re.IGNORECASE,
)
TCP_LISTEN, UDP_UNCONNECTED, UNIX_LISTEN = "0A", "07", "00010000"


class Lists(unittest.TestCase):
    def test_every_configuration_file_is_listed(self) -> None:
        found = {
            str(path.relative_to(ROOT))
            for folder in ("deploy", "edge-configs")
            for path in (ROOT / folder).rglob("*")
            if path.suffix in (".toml", ".cfg", ".conf", ".yaml", ".yml")
        }
        self.assertEqual(found, {file for files in LISTED["files"].values() for file in files})
        for name in LISTED["files"].keys() - {"no_server"}:
            self.assertTrue(hasattr(Doors, f"test_{name}"), f"no test starts {name}")


class Doors(Shipped):
    def setUp(self) -> None:
        super().setUp()
        self.name = self.id().rpartition(".test_")[2]
        self.unread = set(LISTED["files"].get(self.name, []))

    def test_bare(self) -> None:
        self.run_ready("node", "verge", "run")
        document = monitoring_harness.http("http://127.0.0.1:18083/openapi.json")
        paths = json.loads(document)["paths"]
        described = {f"{method.upper()} {path}" for path in paths for method in paths[path]}
        self.assertEqual(described | routes_in_source(), set(ROUTES) - {"GET /files/{sha256}"})
        self.check()

    def test_init(self) -> None:
        self.call("verge", "init", "mesh")
        self.run_ready("first", "verge", "run", "--config=mesh/verge.toml")
        self.check()

    def test_init_with_vehicles(self) -> None:
        self.call("verge", "init", "mesh", "--units=1", "--vehicles")
        self.run_ready("first", "verge", "run", "--config=mesh/verge.toml")
        join = ("run", "--join=127.0.0.1:7883", "--join-token-file")
        apart = ("--listen=tls://0.0.0.0:8884", "--admin=127.0.0.1:18084", "--data-dir=unit")
        self.run_ready("unit", "verge", *join, "mesh/units.token", *apart)
        self.run_ready("cloud", "verge-cloud", *join, "mesh/cloud.token", "--admin=127.0.0.1:18085")
        self.check()

    def test_debian(self) -> None:
        self.write_secret("etc/verge/admin.secret")
        self.run_file("node", "deploy/config/verge.toml")
        self.make_credentials("cloud-1")
        (self.dir / "etc/verge-cloud").symlink_to(self.etc)
        self.run_file("cloud", "deploy/config/verge-cloud.toml")
        self.check()

    def test_compose(self) -> None:
        secrets = self.make_compose_secrets()
        for name in ("node", "cloud", "acl"):
            self.install(f"deploy/compose/config/{name}.toml", f"config/{name}.toml")
        services = self.read("deploy/compose.yaml")
        self.assertEqual(
            re.findall(r"- (.*:\d+:\d+)$", services, re.MULTILINE), LISTED["published"]
        )
        members = compose_members(services)
        self.assertEqual({name for name, _ in members}, LISTED["compose"].keys())
        for name, command in members:
            (self.etc / "secrets").unlink(missing_ok=True)
            (self.etc / "secrets").symlink_to(secrets / name)
            self.run_ready(name, program_of(name), *shlex.split(command), f"--data-dir={name}")
            self.check(name)

    def test_chart(self) -> None:
        self.check_chart()

    def test_chart_with_options(self) -> None:
        self.check_chart("-f", str(ROOT / "tests/deploy/helm_upgrade.yaml"))

    def test_haproxy(self) -> None:
        self.make_credentials("regional-1")
        self.install("edge-configs/production/acl.toml")
        self.run_file("node", "deploy/haproxy/verge.toml")
        front = self.dir / "etc/haproxy"
        shutil.copytree(self.etc, front)
        shutil.copy(front / "server.key", front / "server.pem.key")
        shutil.copy(front / "client-ca.pem", front / "node-ca.pem")
        config = self.read("deploy/haproxy/haproxy.cfg").replace("/run/haproxy", str(self.dir))
        config = re.sub(r"(?m)^ +(chroot|user|group|maxconn) .*\n", "", config)
        (front / "haproxy.cfg").write_text(config)
        self.start("haproxy", "haproxy", "-db", "-f", front / "haproxy.cfg")
        self.until(
            "it listens", lambda: len(self.sockets("haproxy")) >= len(LISTED["haproxy"]["haproxy"])
        )
        self.check()

    def test_production(self) -> None:
        self.check_production()

    def test_production_with_files(self) -> None:
        files = ("files.listen=0.0.0.0:8443", "files.tls=true")
        public = ("admin.public_listen=192.0.2.11:9090", "admin.public_tls=true")
        self.check_production(*(f"--set={setting}" for setting in files + public))

    def test_production_with_the_grants_of_its_readme(self) -> None:
        self.install("edge-configs/production/acl.toml")
        self.make_credentials("rsu-1")
        own = (
            *("--listen=tls://127.0.0.1:8884", "--admin=127.0.0.1:18084", "--data-dir=unit"),
            *("--set=mesh.cert=mesh-ca/out/rsu-1.pem", "--set=mesh.key=mesh-ca/out/rsu-1.key"),
        )
        self.make_credentials("regional-1")
        issuer = ("--node-id=regional-1", "--role=regional", "--set=mesh.advertise=192.0.2.1:7883")
        self.run_file(
            "issuer", "edge-configs/production/rsu.toml", *issuer, "--mesh-listen=192.0.2.1:7883"
        )
        commands = (
            self.read("edge-configs/production/README.md").split("```sh\n")[1].split("```")[0]
        )
        self.call("sh", "-ec", commands)
        self.run_file(
            "unit", "edge-configs/production/rsu.toml", *own, "--mesh-listen=192.0.2.11:7883"
        )

        def client(verb: str, name: str, port: int, topic: str, *more: str) -> str | None:
            pair = [self.dir / f"client-ca/out/{name}.{kind}" for kind in ("pem", "key")]
            cert, key = pair if pair[0].exists() else self.issue("client-ca", "client", name)
            login = (
                f"--url=tls://localhost:{port}",
                "--ca=client-ca/ca.pem",
                "--cert",
                cert,
                "--key",
                key,
            )
            done = self.call("verge", verb, *login, "-q", "1", "-t", topic, *more, check=False)
            return None if done.returncode else str(done.stdout)

        for publisher, subscriber, topic in (
            (("car-1", 8884), ("fleet-operator", 8883), "fleet/v2x/cam/car-1"),
            (("car-2", 8883), ("v2x-app", 8884), "fleet/v2x/cam/car-2"),
            (("v2x-app", 8884), ("car-2", 8883), "fleet/v2x/denm/works"),
            (("fleet-operator", 8883), ("car-1", 8884), "fleet/command/car-1"),
        ):
            receive = partial(
                client, "sub", *subscriber, topic, "-c", "-i", topic, "-C", "1", "-W", "1"
            )
            send = partial(client, "pub", *publisher, topic, "-m", "a")
            self.until(f"{topic} arrives", lambda: send() is not None and receive() == "a\n")  # noqa: B023
        self.assertIsNone(client("pub", "fleet-operator", 8884, "fleet/command/car-2", "-n"))

    def test_trial(self) -> None:
        for name in ("regional", "rsu", "cloud"):
            self.run_file(name, f"edge-configs/{name}.toml", f"--data-dir={name}")
        self.check()

    def test_its_client(self) -> None:
        self.install("edge-configs/its-client-acl.toml")
        self.run_file("node", "edge-configs/its-client.toml")
        self.check()

    def test_rules(self) -> None:
        for name in ("node", "cloud"):
            text = self.read(f"edge-configs/rules/{name}.toml")
            self.env |= dict.fromkeys(re.findall(r'secret_env = "(\w+)"', text), "unused")
        self.run_file("node", "edge-configs/rules/node.toml")
        mesh = ("--set=mesh.dev=true", "--mesh-listen=127.0.0.1:7885", "--admin=127.0.0.1:18085")
        self.run_file("cloud", "edge-configs/rules/cloud.toml", *mesh, "--data-dir=cloud")
        self.check()

    def check_production(self, *options: str) -> None:
        self.make_credentials("rsu-1")
        self.install("edge-configs/production/acl.toml")
        self.run_file("node", "edge-configs/production/rsu.toml", *options)
        self.check()

    def check_chart(self, *values: str) -> None:
        configs = self.render_chart(*values)
        self.unread.clear()
        for name, config in zip(("verge-0", "verge-cloud-0"), configs, strict=True):
            self.make_credentials(name)
            self.call("verge", "passwd", self.etc / "users.txt", "olga", stdin="password of olga\n")
            (self.etc / "verge.toml").write_text(config)
            own = (f"--config={self.etc}/verge.toml", f"--node-id={name}", f"--data-dir={name}")
            self.run_ready(
                name, program_of(name), "run", *own, "--set=mesh.advertise=192.0.2.1:7883"
            )
            self.check(name)

    def check(self, only: str | None = None) -> None:
        """Compares the doors of all processes, or of one, with the list. Then it ends them."""
        self.assertEqual(self.unread, set())
        listed = {only: LISTED[self.name][only]} if only else LISTED[self.name]
        self.assertEqual(self.servers.keys(), listed.keys())
        for name, doors in listed.items():
            with self.subTest(name):
                sockets = self.sockets(name)
                urls = {with_chosen_port(url, sockets): allowed for url, allowed in doors.items()}
                self.assertCountEqual(sockets, map(socket_of, urls))
                for url, allowed in urls.items():
                    expected = {door for it in allowed for door in LISTED["groups"].get(it, [it])}
                    self.assertEqual(self.open_doors(url, expected), expected, url)
        for name in listed:
            self.kill(name)

    def open_doors(self, url: str, expected: set[str]) -> set[str]:
        scheme, _, address = url.replace("0.0.0.0", "127.0.0.1").partition("://")
        match scheme:
            case "unix":
                return {"other accounts"} if (self.dir / address).stat().st_mode & 0o077 else set()
            case "http" | "https" if expected == {"every route"}:
                # None has to refuse, and some would end the node.
                return expected if open_routes(scheme, address, ["GET /api/v1/audit"]) else set()
            case "http" | "https":
                return open_routes(scheme, address, ROUTES)
            case "mesh":
                said = self.publish(f"quic://{address}")
                return set() if "doesn't support any known protocol" in said else {said}
            case "proxy":
                return self.open_to_proxies(address)
            case _:
                return set(self.open_to_clients(f"{scheme}://{address}"))

    def open_to_clients(self, url: str) -> Iterator[str]:
        for who, login in {"anonymous": (), "any name": ("-u", "fleet-operator")}.items():
            for topic in LISTED["topics"]:
                said = self.publish(url, *login, topic=topic)
                if not said:
                    yield from (f"{who} connects", f"{who} publishes")
                    break
                if "not accepted: Not authorized" not in said:
                    self.assertRegex(said, REFUSED, url)
                    break
                yield f"{who} connects"

    def open_to_proxies(self, address: str) -> set[str]:
        host, port = address.split(":")
        with socket.create_connection((host, int(port)), DEADLINE_SECONDS) as plain:
            try:
                plain.sendall(b"PROXY TCP4 192.0.2.99 192.0.2.10 1 2\r\n")
                with trusting().wrap_socket(plain, do_handshake_on_connect=False) as secure:
                    secure.do_handshake()
            except OSError:
                return set()
        return {"any proxy"}

    def publish(self, url: str, *login: str, topic: str = "a") -> str:
        """Returns the client's complaint, if it has one."""
        trust = () if url.startswith("tcp:") else ("--insecure",)
        message = ("-t", topic, "-q", "1", "-n")
        done = self.call("verge", "pub", "--url", url, *trust, *login, *message, check=False)
        return f"{done.returncode}: {done.stderr}" if done.returncode else ""

    def sockets(self, name: str) -> list[str]:
        """Where a process listens, as `tcp 0.0.0.0:8883`."""
        process = Path(f"/proc/{self.servers[name].pid}")
        own = {
            os.path.realpath(it).rpartition("socket:")[2].strip("[]") for it in process.glob("fd/*")
        }
        found = []
        for table in ("tcp", "tcp6", "udp", "udp6", "unix"):
            path = process / "net" / table
            for row in map(str.split, path.read_text().splitlines()[1:] if path.exists() else []):
                if table == "unix":
                    if row[6] in own and row[3] == UNIX_LISTEN:
                        # HAProxy renames its socket after binding it.
                        found.append("unix " + re.sub(r"\.\d+\.tmp$", "", Path(row[7]).name))
                elif row[9] in own and row[3] in (TCP_LISTEN, UDP_UNCONNECTED):
                    found.append(f"{table[:3]} {address_of(row[1])}")
        return found

    def read(self, shipped: str) -> str:
        self.unread.discard(shipped)
        return super().read(shipped)


def open_routes(scheme: str, address: str, routes: list[str]) -> set[str]:
    connection = (
        http.client.HTTPSConnection(address, timeout=DEADLINE_SECONDS, context=trusting())
        if scheme == "https"
        else http.client.HTTPConnection(address, timeout=DEADLINE_SECONDS)
    )
    found = set()
    with closing(connection):
        for route in routes:
            method, path = route.split()
            path = path.replace("{*path}", "main.js").replace("{sha256}", "0" * 64)
            try:
                connection.request(method, re.sub(r"\{\w+\}", "a", path))
                answer = connection.getresponse()
            except ssl.SSLError as error:
                if error.reason != "TLSV13_ALERT_CERTIFICATE_REQUIRED":
                    raise
                # The handshake comes before any route.
                break
            # The body of a success may never end.
            body = answer.read().decode() if answer.status >= 400 else ""
            if answer.status not in (401, 403) and not ABSENT.search(body):
                found.add(route)
                connection.close()
    return found


def routes_in_source() -> set[str]:
    """The routes that /openapi.json lacks: the dashboard's, the cloud tier's and those between nodes."""
    source = "".join(file.read_text() for file in (ROOT / "node").rglob("*.rs"))
    constants = dict(re.findall(r'const (\w+): &str = "(/.*)";', source))
    route = r'\.route\(\s*(?:"(/[^"]*)"|(?:\w+::)*([A-Z_]+)),\s*(?:\w+::)*(\w+)\('
    calls = re.findall(route, source)
    return {f"{method.upper()} {path or constants[name]}" for path, name, method in calls}


def with_chosen_port(url: str, sockets: list[str]) -> str:
    """Replaces the port 0 by the one that the kernel has chosen."""
    start, _, port = url.rpartition(":")
    chosen = [it.rpartition(":")[2] for it in sockets if it.startswith(f"{socket_of(start)}:")]
    return f"{start}:{chosen[0]}" if port == "0" and chosen else url


def socket_of(url: str) -> str:
    parts = urlsplit(url)
    kind = {"mesh": "udp", "quic": "udp", "unix": "unix"}.get(parts.scheme, "tcp")
    return f"{kind} {parts.netloc}"


def address_of(field: str) -> str:
    """Decodes an address of /proc/net, whose words are in the machine's byte order."""
    host, port = field.split(":")
    packed = b"".join(int(word, 16).to_bytes(4, sys.byteorder) for word in textwrap.wrap(host, 8))
    text = (
        socket.inet_ntoa(packed)
        if len(packed) == 4
        else f"[{socket.inet_ntop(socket.AF_INET6, packed)}]"
    )
    return f"{text}:{int(port, 16)}"


def trusting() -> ssl.SSLContext:
    """A stranger does not care who answers."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


if __name__ == "__main__":
    unittest.main(defaultTest="Lists" if os.environ.get("VERGE_TEST_UNPRIVILEGED") else None)
