"""A parked vehicle lengthens its Keep Alive, or a back end does it for many."""

import json
import time
import urllib.error

from harness import free_port
from paho.mqtt.client import Client, MQTTv5, MQTTv311
from paho.mqtt.enums import CallbackAPIVersion
from road import Car, Node, Road

OWN, BULK = "$SETOPTS/mqtt/keepalive", "$SETOPTS/mqtt/keepalive-bulk"
ON = "session.keep_alive_set_max=1h"
NOT_AUTHORIZED, TOPIC_INVALID, PAYLOAD_INVALID = 0x87, 0x90, 0x99


def keep_alives(node):
    return {it["client"].split("/")[-1]: it["keep_alive_secs"] for it in node.api("clients")["items"]}


class KeepAlive(Road):
    def test_a_silent_client_stays_for_its_new_keep_alive_and_no_longer(self):
        node = Node(self, "node", ON)
        desk = Car(self, node.port, "desk")
        desk.subscribe("will")
        parked, got = {}, []
        for name, protocol in (("v3", MQTTv311), ("v5", MQTTv5)):
            # Without its loop, Paho sends no ping.
            parked[name] = client = Client(CallbackAPIVersion.VERSION2, name, protocol=protocol)
            client.will_set("will", name)
            client.on_message = lambda _client, _data, message: got.append(message.payload)
            client.connect("127.0.0.1", node.port, keepalive=2)
            client.subscribe("cmd")
            client.publish(OWN, "5")
        began = time.monotonic()
        time.sleep(4)
        desk.publish("cmd", "wake")
        self.until("both have the command", lambda: all(it.loop_read() == 0 for it in parked.values()) and len(got) == 2)
        self.until("both Wills have come", lambda: sorted(desk.texts()) == ["v3", "v5"])
        self.assertGreater(time.monotonic() - began, 7)

    def test_an_option_is_no_message_and_a_bad_one_changes_nothing(self):
        node, off = Node(self, "node", ON), Node(self, "off")
        car = Car(self, node.port, will=OWN)
        watcher = Car(self, node.port, "watcher")
        watcher.subscribe("$SETOPTS/#")
        watcher.subscribe("last")
        for topic, payload, code, seconds in (
            (OWN, "soon", PAYLOAD_INVALID, 60),
            ("$SETOPTS/mqtt/other", "1", TOPIC_INVALID, 60),
            (BULK, "[]", NOT_AUTHORIZED, 60),
            (f"$delayed/1/{OWN}", "1", NOT_AUTHORIZED, 60),
            (OWN, "0", 0, 3600),
            (OWN, "90\n", 0, 90),
            (OWN, "65535", 0, 3600),
        ):
            self.assertEqual((car.publish(topic, payload, retain=True), keep_alives(node)["car"]), (code, seconds))
        self.assertEqual(node.api("clients/car/keepalive", "PUT", {"interval": 120}), {"interval": 120})
        node.api("clients/car/kick", "POST")
        self.until("it is closed", lambda: car.closed)
        node.publish("last", "last")
        self.assertEqual(self.until("the last has come", watcher.texts), ["last"])
        self.assertEqual(node.api("retained")["total"], 0)

        self.assertEqual(Car(self, off.port).publish(OWN, "5"), 0x83)
        self.assertEqual(self.log("off").count("session.keep_alive_set_max"), 1)
        for at, status in ((off, 409), (node, 404)):
            with self.assertRaises(urllib.error.HTTPError) as refused:
                at.api("clients/car/keepalive", "PUT", {"interval": 120})
            self.assertEqual(refused.exception.code, status)
            refused.exception.close()

    def test_the_bulk_form_reaches_the_clients_of_its_mountpoint_at_any_node(self):
        mounted = free_port()
        config = f'listeners = ["tcp://127.0.0.1:{{port}}", {{ url = "tcp://127.0.0.1:{mounted}", mountpoint = "b/" }}]'
        common = (ON, "settings.issuers=hub", "auth.allow_anonymous=always", 'auth.chain=[{type="builtin"}]')
        hub = Node(self, "hub", *common, "node.role=regional")
        far = Node(self, "far", *common, "node.role=regional", "node.region=far", join=hub)
        own, idle = (Node(self, name, *common, "mesh.dials_only=true", join=hub) for name in ("own", "idle"))
        unit = Node(self, "unit", *common, "node.region=far", join=far, config=config)
        self.linked(hub, far, own, idle)
        self.linked(far, unit)
        hub.api("users", "POST", {"user_id": "desk", "password": "trial-password", "is_superuser": True})
        for node, name in ((hub, "a"), (own, "b"), (unit, "c"), (idle, "unnamed")):
            Car(self, node.port, name, v3=True)
        Car(self, mounted, "d")
        desk = Car(self, own.port, "desk", login=("desk", "trial-password"))

        names = ["a", "b", "c", "d", *(f"absent-{number}" for number in range(996))]
        entries = [{"clientid": name, "keepalive": 900} for name in names]
        sent = 'verge_mesh_backhaul_bytes_total{direction="received"}'
        before = idle.metric(sent)
        self.assertEqual(desk.publish(BULK, json.dumps(entries * 2)), PAYLOAD_INVALID)
        self.assertEqual(desk.publish(BULK, json.dumps(entries)), 0)
        self.until("the rest is counted", lambda: own.metric('verge_keep_alive_changes_total{result="skipped"}'))
        self.assertEqual(own.metric('verge_keep_alive_changes_total{result="skipped"}'), 997)
        everyone = keep_alives(hub) | keep_alives(own) | keep_alives(unit) | keep_alives(idle)
        self.assertEqual({name for name, seconds in everyone.items() if seconds == 900}, {"a", "b", "c"})
        self.assertLess(idle.metric(sent) - before, sum(map(len, names)))
