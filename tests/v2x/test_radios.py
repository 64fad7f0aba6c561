"""Radios at two units, which UDP sockets imitate, and tiles in topics."""

import json
import signal
import socket
import time
from pathlib import Path

import j2735
import mercantile
import pygeohash
from harness import DEADLINE_SECONDS, free_port
from messages import Cam, Denm, road
from nodes import MeshTest, Node
from sites import ivim, mapem

CONFIG = """
[authz]
acl_file = "acl.toml"
deny_action = "disconnect"

[session]
publish_rate_max = 200

[[topics]]
filter = "g/#"
tile = "geohash:2-9"

[[topics]]
filter = "q/#"
tile = "quadkey:2-"

[[radios]]
name = "mast"
listen = "127.0.0.1:{mast}"
from = ["127.0.0.1"]
skip_bytes = 4
topic = "road/v2x/${{type}}/${{station}}"

[[radios.send]]
filter = "$near/1000/g/#"
to = "127.0.0.1:{air}"
format = "ifm"
type = "TIM"
psid = "0x8003"
channel = 183
sign = true

[[radios.send]]
filter = "+/v2x/cam/#"
to = "127.0.0.1:{air}"
payload_bytes_max = 100

[[radios]]
name = "verifying"
listen = "127.0.0.1:{verifying}"
from = ["127.0.0.0/24"]
topic = "sure/v2x/${{type}}/${{geohash:7}}"
trust_warnings = true
rate_max = 20
"""
ACL = """
[[rules]]
permission = "deny"
action = "publish"
topic = "road/v2x/cam/13"

[[rules]]
permission = "allow"
action = "all"
topic = "#"
"""
BTP = bytes.fromhex("07d10000")


class Radios(MeshTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        (cls.site.dir / "acl.toml").write_text(ACL)
        cls.near = cls.unit("near", road(0))
        cls.far = cls.unit("far", road(30_000), cls.near)
        cls.wait_for_links([cls.near, cls.far])

    @classmethod
    def unit(cls, name, place, join=None):
        air = socket.socket(type=socket.SOCK_DGRAM)
        cls.addClassCleanup(air.close)
        air.bind(("127.0.0.1", 0))
        air.settimeout(DEADLINE_SECONDS)
        ports = {it: free_port(socket.SOCK_DGRAM) for it in ("mast", "verifying")}
        common = Path(__file__).with_name("node.toml").read_text()
        own = CONFIG.format(air=air.getsockname()[1], **ports)
        (cls.site.dir / f"{name}.toml").write_text(common + own)
        options = ["--config", f"{name}.toml", "--position", str(place)]
        node = Node(cls.site, name, options, join)
        node.air, node.radios = air, ports
        return node

    def hear(self, message, radio="mast", source="127.0.0.1"):
        with socket.socket(type=socket.SOCK_DGRAM) as udp:
            udp.bind((source, 0))
            datagram = BTP + message if radio == "mast" else message
            udp.sendto(datagram, ("127.0.0.1", self.near.radios[radio]))

    def count(self, way, result, radio="mast", node=None):
        series = f'verge_radio_{way}_total{{radio="{radio}",result="{result}"}}'
        return (node or self.near).metric(series)

    def listener(self, topic_filter, node=None, **options):
        return self.subscriber(
            node or self.near, topic_filter, self.connect(self.near), **options
        )

    def test_each_type_is_published_unchanged_under_its_name(self):
        cam, listener = Cam(road(0)), self.listener("road/v2x/#", self.far)
        messages = {
            f"cam/{cam.station}": cam.geonetworking(),
            "psm/77": j2735.psm(77, road(0), 4, 90),
            "mapem/0": j2735.map_data(1, road(20_000)) + b"trailer",
            "spatem/0": j2735.spat(1),
            "srm/0": j2735.frame(j2735.SRM, b"\0\x14"),
            "ssm/0": j2735.frame(j2735.SSM, b"\0"),
            "tim/0": j2735.frame(j2735.TIM, bytes(300)),
            "sdsm/0": b"\3\x80\4" + j2735.frame(j2735.SDSM, b"\0"),
        }
        for message in messages.values():
            self.hear(message)
        got = {it.topic: it.payload for it in listener.take(len(messages))}
        for name, message in messages.items():
            self.assertEqual(got.get(f"road/v2x/{name}"), message, name)

    def test_sae_messages_have_their_fields_and_a_map_is_kept(self):
        listener, place = self.listener("rows/fields"), road(300)
        for message, fields in [
            (
                j2735.psm(7, place, 4.5, 111.225, elevation=20),
                {"type": "psm", "station_type": 2, "speed": 4.5, "heading": 111.225},
            ),
            (j2735.psm(7, place, 1, 2), {"speed": 1, **place._asdict()}),
            (j2735.map_data(2, place), {"type": "mapem", **place._asdict()}),
            (j2735.frame(j2735.TIM, b"\0"), {"type": "tim"}),
        ]:
            listener.publish("decode/j2735", message)
            row = json.loads(listener.take(1)[0].payload)
            self.assertEqual({it: row[it] for it in fields}, fields)

        stored = [j2735.map_data(2, place), j2735.spat(2)]
        for message in stored:
            self.hear(message)
        self.site.until(
            "both are kept",
            lambda: (
                sum(
                    abs(it["lon"] - place.lon) < 1e-5
                    for it in self.near.api("/api/v1/sites")["items"]
                )
                == 2
            ),
        )
        walker = self.listener("$near/50/road/v2x/+/0")
        walker.publish("walk/v2x/psm", j2735.psm(8, place, 1, 0))
        self.assertEqual([it.payload for it in walker.take(2)], stored)

    def test_a_signal_stays_in_its_town_when_a_far_client_draws_another_towns_map(self):
        def vehicle(place):
            car = self.connect(self.near, user_properties=[("verge-position", str(place))])
            car.subscribe("$near/10/road/v2x/+/0")
            return car

        far_map, signal_state = j2735.map_data(40, road(30_000)), j2735.spat(40)
        self.connect(self.far).publish("road/v2x/mapem/0", far_map)
        self.assertEqual(vehicle(road(30_000)).take(1)[0].payload, far_map)
        here = vehicle(road(0))
        controller = self.connect(self.near, user_properties=[("verge-position", str(road(0)))])
        for send in self.hear, lambda it: controller.publish("road/v2x/spatem/0", it):
            here.take(0)
            send(signal_state)
            self.site.until("it arrives", lambda: signal_state in [it.payload for it in here.take(0)])

    def test_security_a_grants_area_confines_intersections_and_signs(self):
        options = ["--config=node.toml", "--set=settings.issuers=desk", "--set=fleet.grants=enforce"]
        (self.site.dir / "node.toml").write_text(Path(__file__).with_name("node.toml").read_text())
        desk = Node(self.site, "desk", [*options, "--role=regional"])
        self.addCleanup(desk.stop)
        desk.wait_until_ready()
        desk.ctl("grants", "set", "confined", "--area", f"{road(0)},3000")
        unit = Node(self.site, "confined", [*options, "--position", str(road(0))], desk)
        self.addCleanup(unit.stop)
        self.wait_for_links([desk, unit])
        client = self.connect(unit)
        for place, is_granted in (road(500), True), (road(30_000), False):
            for kind, payload in ("mapem", mapem(1, place)), ("ivim", ivim(place)):
                code = client.publish(f"own/v2x/{kind}/a", payload, retain=True)
                self.assertEqual(code != 0x87, is_granted, kind)
        self.assertEqual(len(unit.api("/api/v1/sites")["items"]), 2)

    def test_security_a_flood_leaves_other_publishers_their_share_of_the_air(self):
        flood, other = self.connect(self.near), self.connect(self.near)
        refused = self.count("sent", "over_rate")
        for _ in range(150):
            flood.publish("own/v2x/cam/a", b"flood", qos=0)
        flood.publish("own/v2x/cam/a", b"flood")
        for number in range(10):
            other.publish("own/v2x/cam/a", bytes([number]))
        heard = (it for it in iter(lambda: self.near.air.recv(2000), b"") if it != b"flood")
        self.assertEqual([next(heard) for _ in range(10)], [bytes([it]) for it in range(10)])
        self.assertGreater(self.count("sent", "over_rate"), refused)
        # The other unit has sent them too. Its rate is whole again for the next test.
        while self.far.air.recv(2000) != bytes([9]):
            pass
        time.sleep(0.5)

    def test_a_node_that_reads_no_v2x_among_others_has_an_alarm(self):
        node = Node(self.site, "blind", [], self.near)
        self.addCleanup(node.stop)
        self.site.until(
            "it has one",
            lambda: any(
                it["node_id"] == "blind" and "no v2x.topics" in it["message"]
                for it in self.near.api("/api/v1/alarms")["items"]
            ),
        )

    def test_security_what_is_dropped_is_counted_and_stops_nothing(self):
        cam, listener = Cam(road(0)).uper(), self.listener("road/v2x/cam/#")
        reasons = "other_sender", "too_large", "unknown_framing"
        before = [self.count("received", it) for it in reasons]
        self.hear(cam, source="127.0.0.2")
        self.hear(cam.ljust(4093, b"\0"))
        for unknown in b"", b"\0" + cam, j2735.spat(1)[:-1]:
            self.hear(unknown)
        self.hear(largest := cam.ljust(4092, b"\0"))
        self.assertEqual([it.payload for it in listener.take(1)], [largest])
        after = [self.count("received", it) for it in reasons]
        self.assertEqual([b - a for a, b in zip(before, after, strict=True)], [1, 1, 3])

        for _ in range(100):
            self.hear(j2735.frame(j2735.SRM, b"\0"), "verifying")
        self.site.until(
            "the rate holds", lambda: self.count("received", "over_rate", "verifying")
        )

    def test_security_only_a_trusted_radio_raises_an_unsigned_warning(self):
        listener, place = self.listener("+/v2x/denm/#"), road(700)
        self.hear(Denm(place).uper())
        listener.take(1)
        self.hear(Denm(place).uper(), "verifying")
        tile = "/".join(pygeohash.encode(*place, 7))
        self.assertEqual(listener.take(1)[0].topic, f"sure/v2x/denm/{tile}")
        self.assertEqual(self.near.warnings("road"), [])
        (warning,) = self.near.warnings("sure")
        self.assertEqual(warning["client_id"], "radio:verifying")
        self.near.ctl("warnings", "withdraw", warning["id"])

    def test_security_an_unsigned_site_never_replaces_that_of_a_client(self):
        centre, listener = self.connect(self.near), self.listener("road/v2x/+/#")
        place = road(-900)

        def hear(*messages):
            for message in messages:
                self.hear(message)
            listener.take(len(messages))

        def assert_stored(*payloads):
            at = [("verge-position", str(place))]
            car = self.connect(self.near, user_properties=at)
            car.subscribe("$near/50/road/v2x/+/#")
            self.assertEqual(tuple(it.payload for it in car.take(2)), payloads)

        sign, intersection = ivim(place, [9]), mapem(31, place)
        forged = ivim(place, [8], ahead_ms=30_000), mapem(31, place, revision=2)
        hear(*forged)
        assert_stored(*forged)
        hear(intersection)
        centre.publish("road/v2x/ivim/centre", sign)
        centre.publish("road/v2x/mapem/centre", intersection)
        listener.take(2)
        hear(*forged, ivim(ahead_ms=1_000))
        assert_stored(sign, intersection)

    def test_security_a_denied_datagram_and_the_rate_of_clients_stop_no_radio(self):
        listener, cam = self.listener("road/v2x/cam/#"), Cam(road(0)).uper()
        self.hear(Cam(road(0), station=13).uper())
        for _ in range(3):
            for _ in range(100):
                self.hear(cam)
            self.assertEqual({it.payload for it in listener.take(100)}, {cam})

    def test_an_immediate_forward_goes_to_the_radio_near_its_tile(self):
        centre, listener = self.connect(self.far), self.listener("road/v2x/cam/#")
        # A vehicle far away does not move the radio.
        self.hear(Cam(road(9_000)).uper())
        listener.take(1)
        for metres, payload in (9_000, b"far"), (500, b"\0\x1f\1\xab"):
            centre.publish(f"g/{'/'.join(pygeohash.encode(*road(metres), 8))}", payload)
        self.assertEqual(
            self.near.air.recv(2000).decode(),
            "Version=0.7\nType=TIM\nPSID=0x8003\nPriority=7\nTxMode=CONT\n"
            "TxChannel=183\nTxInterval=0\nDeliveryStart=\nDeliveryStop=\n"
            "Signature=True\nEncryption=False\nPayload=001F01AB\n",
        )

    def test_what_a_radio_heard_is_not_sent_again_and_nothing_late_or_large(self):
        listener = self.listener("road/v2x/cam/#", self.far)
        self.hear(Cam(road(0)).uper())
        listener.take(1)
        sender = self.connect(self.near)
        sender.publish("own/v2x/cam/a", bytes(101))
        sender.publish("own/v2x/cam/a", b"first")
        for node in self.near, self.far:
            self.assertEqual(node.air.recv(2000), b"first")

        far = self.site.servers["far"]
        far.send_signal(signal.SIGSTOP)
        self.addCleanup(far.send_signal, signal.SIGCONT)
        sender.publish("own/v2x/cam/a", b"late")
        time.sleep(1.5)
        far.send_signal(signal.SIGCONT)
        self.site.until(
            "it is late", lambda: self.count("sent", "too_old", node=self.far)
        )
        sender.publish("own/v2x/cam/a", b"second")
        self.assertEqual(self.far.air.recv(2000), b"second")
        self.assertEqual([self.near.air.recv(2000) for _ in "ab"], [b"late", b"second"])

    def test_a_tile_ranks_between_the_payload_and_the_connection(self):
        here = road(5_000)
        tile = mercantile.tile(here.lon, here.lat, 22)
        topic = f"q/{'/'.join(mercantile.quadkey(tile))}"
        sender = self.connect(
            self.near, user_properties=[("verge-position", str(road(0)))]
        )
        at_tile = self.subscriber(self.far, f"$geo/{here},10/q/#", sender)
        at_sender = self.subscriber(self.far, f"$geo/{road(0)},10/q/#", sender)
        sender.publish(topic, b"valid")
        sender.publish(f"{topic}/4", b"invalid")
        self.assert_gets(at_tile, [b"valid"], sender)
        self.assert_gets(at_sender, [b"invalid"], sender)

    def test_check_names_the_key_of_a_radio_that_cannot_work(self):
        radio = "[[radios]]\nname = 'a'\n"
        send = radio + "[[radios.send]]\nto = '127.0.0.1:9'\n"
        ifm = send + "filter = 'a'\nformat = 'ifm'\ntype = 'TIM'\nchannel = '1'\n"
        for text, said in [
            (radio + "listen = '127.0.0.1:9'\ntopic = 'a'", "radios[0].from"),
            (radio + "topic = 'a/${kind}'", "radios[0].topic"),
            (send + "filter = '$near/5/a'", "needs node.position"),
            (ifm + 'psid = "1\\nSignature=False"', "radios[0].send[0].psid"),
            ("[[topics]]\nfilter = '#'\ntile = 'geohash:0-3'", "topics[0].tile"),
        ]:
            (self.site.dir / "bad.toml").write_text(text)
            done = self.site.run_program("verge", "check", "bad.toml", check=False)
            self.assertIn(said, done.stderr)
