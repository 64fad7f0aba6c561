"""What a node that stops does to stock clients, to steered ones, and to `$local` subscriptions."""

import socket
import ssl
import sys
from pathlib import Path

from harness import DEADLINE_SECONDS, free_port, is_listening
from road import Car, Node, Road, road

STOCK = Path(__file__).parent / "stock"
STEERED = {"verge-steer": "1"}
USE_ANOTHER_SERVER, SHUTTING_DOWN = 0x9C, 0x8B


class Restart(Road):
    def pair(self, *settings, **config):
        own = Node(self, "own", f"node.position={road(0)}", *settings, **config)
        other = Node(self, "other", f"node.position={road(30)}", join=own)
        self.linked(own, other)
        return own, other

    def test_stock_clients_outlive_a_restart_in_a_mesh_and_alone(self):
        self.make_server_certificate()
        tls, ws, ca = free_port(), free_port(), "certs/ca.pem"
        config = f"""
            listeners = ["tcp://127.0.0.1:{{port}}", "tls://127.0.0.1:{tls}", "ws://127.0.0.1:{ws}/mqtt"]
            tls = {{ cert = "certs/localhost.pem", key = "certs/localhost.key" }}
        """
        # A drain that takes seconds meets the clients' first attempts to return.
        own, other = self.pair("handover.hold=2s", config=config)
        mosquitto = ("stdbuf", "-oL", "mosquitto_sub", "-h", "localhost", "-c", "-q", "1", "-t", "cmd", "-i")
        javascript = self.with_node_modules(STOCK / "subscriber.mjs")
        clients = {"hivemq": (*self.java(STOCK / "Subscriber.java"), own.port, "hivemq")}
        for level, version in (("4", "311"), ("5", "5")):
            clients |= {
                f"mosquitto{level}": (*mosquitto, f"m{level}", "-V", version, "-p", own.port),
                f"mosquitto-tls{level}": (*mosquitto, f"t{level}", "-V", version, "-p", tls, "--cafile", ca),
                f"paho{level}": (sys.executable, STOCK / "subscriber.py", tls, level, f"p{level}", ca),
                f"js-tls{level}": (*javascript, f"mqtts://localhost:{tls}", level, f"j{level}", ca),
                f"js-ws{level}": (*javascript, f"ws://127.0.0.1:{ws}/mqtt", level, f"w{level}", ca),
            }
        for name, command in clients.items():
            self.start(name, *map(str, command))
        self.until("all have subscribed", lambda: own.api("subscriptions")["total"] == len(clients))

        own.stop()
        other.publish("cmd", "in a mesh")
        own.start()
        for name in clients:
            self.printed(name, "in a mesh")

        other.stop()
        own.stop()
        own.start()
        own.publish("cmd", "alone")
        for name in clients:
            self.printed(name, "alone")

    def test_a_tls_handshake_that_meets_the_stop_ends_with_close_notify(self):
        self.make_server_certificate()
        config = """
            listeners = ["tls://127.0.0.1:{port}"]
            tls = { cert = "certs/localhost.pem", key = "certs/localhost.key" }
        """
        node = Node(self, "own", config=config)
        context = ssl.create_default_context(cafile=self.dir / "certs/ca.pem")
        with socket.create_connection(("127.0.0.1", node.port), DEADLINE_SECONDS) as tcp:
            self.servers["own"].terminate()
            self.until("it stops listening", lambda: not is_listening(node.port))
            with context.wrap_socket(tcp, server_hostname="localhost", suppress_ragged_eofs=False) as tls:
                tls.sendall(b"\x10\x0f\x00\x04MQTT\x04\x02\x00\x00\x00\x03car")
                self.assertEqual(tls.recv(1), b"")

    def test_only_a_steered_client_is_redirected_unless_the_key_says_all(self):
        own, other = self.pair()
        there = (USE_ANOTHER_SERVER, f"127.0.0.1:{other.port}")
        for key, told in (("auto", (None, None)), ("all", there)):
            cars = [
                Car(self, own.port, f"{name}-{keep}", keep=keep, tells=tells)
                for name, tells in (("steered", STEERED), ("stock", ()))
                for keep in (False, True)
            ]
            own.stop()
            self.until("all are closed", lambda cars=cars: all(car.closed for car in cars))
            self.assertEqual([car.closed for car in cars], [there, there, told, told], key)
            own.command.append("--set=shutdown.redirect=all")
            own.start()
            self.linked(own, other)

        other.stop()
        alone = Car(self, own.port)
        own.stop()
        self.assertEqual(self.until("it is closed", lambda: alone.closed), (SHUTTING_DOWN, None))

    def test_local_means_the_node_where_the_client_connects(self):
        own, other = self.pair()

        def visit(node):
            """What the application gets before a last message."""
            app = Car(self, node.port, "app", keep=True)
            if not app.is_resumed:
                app.subscribe("$local/count")
            node.publish("count", "last")
            self.until("the last has come", lambda: "last" in app.texts())
            app.leave()
            self.until("it has left", lambda: node.api("clients")["total"] == 0)
            return app.texts()[:-1]

        visit(own)
        own.stop()
        other.publish("count", "elsewhere")
        own.start()
        own.publish("count", "before it is back")
        self.assertEqual(visit(own), ["before it is back"])

        # A drain moves the session, which then waits for its client, also through a restart.
        self.linked(own, other)
        self.run_program("verge", "ctl", "--admin", own.admin, "drain", "--stay")
        other.publish("count", "elsewhere")
        other.stop()
        other.start()
        other.publish("count", "elsewhere")
        self.assertEqual(visit(other), [])
        other.stop()
        other.start()
        other.publish("count", "its node now")
        self.assertEqual(visit(other), ["its node now"])
