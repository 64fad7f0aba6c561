"""Runs deploy/haproxy with real HAProxy and two nodes. Only addresses, paths and accounts change."""

import json
import shutil
import socket
import ssl
import unittest

from monitoring_harness import DEADLINE_SECONDS, ROOT, Site, free_port, http, replaced

SHIPPED = ROOT / "deploy/haproxy"
# The files' 192.0.2.N becomes 127.0.2.N.
PROXY = "127.0.2.10"
CLIENT = "127.0.3.17"
NODES = ("regional-1", "regional-2")
# MQTT 3.1.1, with the ClientId "car" and a session that is kept.
CONNECT = b"\x10\x0f\x00\x04MQTT\x04\x00\x00\x00\x00\x03car"
NEW_SESSION, SESSION_PRESENT = b"\x20\x02\x00\x00", b"\x20\x02\x01\x00"


class Haproxy(Site):
    def setUp(self):
        super().setUp()
        self.front, self.back, self.health = free_port(), free_port(), free_port()
        self.mesh = free_port(socket.SOCK_DGRAM)
        self.admin = {node: free_port() for node in NODES}
        self.own_port = {node: free_port() for node in NODES}
        self.secret = self.write_secret("deploy.secret")
        self.car = self.issue("clients", "client", "car-17")
        self.stolen = self.issue("clients", "client", "car-18")
        self.call("verge", "pki", "revoke", self.stolen[0], "--ca", "clients")
        for node in NODES:
            self.start_node(node)
        for node in NODES:
            self.until(f"{node} is linked", lambda node=node: self.is_linked(node))
        self.start_haproxy()

    def start_node(self, node):
        etc = self.dir / node
        etc.mkdir()
        server = self.issue("nodes", "server", f"{node}.example.com")
        mesh = self.issue("mesh", "node", node)
        for name, source in {
            "server.pem": server[0],
            "server.key": server[1],
            "mesh.pem": mesh[0],
            "mesh.key": mesh[1],
            "mesh-ca.pem": self.dir / "mesh/ca.pem",
            "mesh-crl.pem": self.dir / "mesh/crl.pem",
            "deploy.secret": self.dir / "deploy.secret",
            "acl.toml": ROOT / "edge-configs/production/acl.toml",
        }.items():
            shutil.copy(source, etc / name)
        host = f"127.0.2.{node[-1]}"
        changes = {
            'id = "regional-1"': f'id = "{node}"',
            "192.0.2.1:8884": f"{host}:{self.back}",
            "192.0.2.1:9090": f"{host}:{self.health}",
            'listen = "192.0.2.1:': f'listen = "{host}:',
            ":8901": f":{self.own_port[node]}",
            ":7883": f":{self.mesh}",
            ":18083": f":{self.admin[node]}",
            "192.0.2.": "127.0.2.",
            "/etc/verge": etc,
            "/var/lib/verge": etc / "data",
        }
        (etc / "verge.toml").write_text(replaced((SHIPPED / "verge.toml").read_text(), changes))
        # The machine's disk may be nearly full.
        self.start(
            node, "verge", "run", "--config", etc / "verge.toml", "--set=storage.reserve_bytes=0"
        )

    def start_haproxy(self):
        cert, key = self.issue("front", "server", "broker.example.com")
        (self.dir / "server.pem").write_text(cert.read_text() + key.read_text())
        changes = {
            "    chroot /var/lib/haproxy\n    user haproxy\n    group haproxy\n": "",
            "maxconn 50000": "maxconn 100",
            "/run/haproxy": self.dir,
            "/etc/haproxy/server.pem": "server.pem",
            "/etc/haproxy/client-": "clients/",
            "/etc/haproxy/node-": "nodes/",
            ":8883": f":{self.front}",
            ":8901": f":{self.own_port[NODES[0]]}",
            ":8902": f":{self.own_port[NODES[1]]}",
            ":8884": f":{self.back}",
            "port 9090": f"port {self.health}",
            "192.0.2.": "127.0.2.",
        }
        config = replaced((SHIPPED / "haproxy.cfg").read_text(), changes)
        (self.dir / "haproxy.cfg").write_text(config)
        self.assertNotIn("WARNING", self.call("haproxy", "-c", "-f", "haproxy.cfg").stderr)
        self.start("haproxy", "haproxy", "-db", "-f", "haproxy.cfg")
        for node in NODES:
            self.until(
                f"{node} is checked", lambda node=node: self.health_of(node) == ("UP", "L7OK")
            )

    def items(self, node, path):
        url = f"http://127.0.0.1:{self.admin[node]}/api/v1/{path}"
        return json.loads(http(url, headers={"Authorization": f"Bearer {self.secret}"}))["items"]

    def is_linked(self, node):
        return any(member["linked"] for member in self.items(node, "members"))

    def health_of(self, node):
        """HAProxy's state of a server, and the result of its last check."""
        with socket.socket(socket.AF_UNIX) as admin:
            admin.connect(str(self.dir / "admin.sock"))
            admin.sendall(b"show stat\n")
            with admin.makefile() as answer:
                head, *rows = (line.split(",") for line in answer.read().splitlines())
        row = next(dict(zip(head, row)) for row in rows if row[:2] == ["nodes", node])
        return row["status"], row["check_status"]

    def connect(self, certificate, port=None):
        """Connects through HAProxy from the address CLIENT. Returns the socket and the CONNACK."""
        context = ssl.create_default_context(cafile=self.dir / "front/ca.pem")
        if certificate:
            context.load_cert_chain(*certificate)
        plain = socket.create_connection((PROXY, port or self.front), DEADLINE_SECONDS, (CLIENT, 0))
        client = self.enterContext(context.wrap_socket(plain, server_hostname="broker.example.com"))
        client.sendall(CONNECT)
        return client, client.recv(4)

    def test_a_client_keeps_its_address_name_and_session(self):
        client, connack = self.connect(self.car)
        self.assertEqual(connack, NEW_SESSION)
        [(first, seen)] = [(node, it) for node in NODES for it in self.items(node, "clients")]
        self.assertEqual(seen["peer"], f"{CLIENT}:{client.getsockname()[1]}")
        self.assertEqual(seen["client"], "car-17/car")

        # HAProxy refuses a client without a certificate, and a revoked one.
        for certificate in (None, self.stolen):
            with self.assertRaises((ssl.SSLError, ConnectionError)):
                self.connect(certificate)

        # The node accepts a PROXY header from HAProxy's address only.
        address = (f"127.0.2.{first[-1]}", self.back)
        context = ssl.create_default_context(cafile=self.dir / "nodes/ca.pem")

        def handshake_from(source):
            with socket.create_connection(address, DEADLINE_SECONDS, (source, 0)) as direct:
                direct.sendall(f"PROXY TCP4 {CLIENT} {PROXY} 1 2\r\n".encode())
                with context.wrap_socket(direct, server_hostname=f"{first}.example.com") as secure:
                    # Without this, a connection that is already reset raises nothing.
                    secure.do_handshake()

        handshake_from(PROXY)
        with self.assertRaises(OSError):
            handshake_from(CLIENT)

        # A node that stops fails its check, and the client finds its session at the other.
        node = self.servers.pop(first)
        self.addCleanup(node.kill)
        node.terminate()
        self.assertEqual(node.wait(DEADLINE_SECONDS), 0)
        self.until(f"{first} is down", lambda: self.health_of(first)[0] == "DOWN")
        self.assertEqual(self.connect(self.car)[1], SESSION_PRESENT)

    def test_each_node_has_a_port_of_its_own(self):
        for node in NODES:
            self.connect(self.car, self.own_port[node])
            self.assertEqual([it["client"] for it in self.items(node, "clients")], ["car-17/car"])


if __name__ == "__main__":
    unittest.main()
