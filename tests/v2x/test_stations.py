"""Stations that sign: repetitions, replays, changes of certificate, and the trust list."""

import time
from dataclasses import replace
from itertools import permutations
from pathlib import Path

from messages import Cam, Denm, coordinates, road
from nodes import MeshTest, Node
from pki import CAM, DENM, IVIM, MAPEM, Holder, issues
from sites import ivim, mapem, spatem

NOT_AUTHORIZED, QUOTA_EXCEEDED, SPATEM = 0x87, 0x97, 137
USERS = "trailer", "other", "gateway", "negator", "first", "second", "third"
CONFIG = """
[signatures]
require = ["+/v2x/+/signed/#"]
roots = ["root.oer"]
authorities = ["authority.oer"]

[warnings]
gateway_roles = ["relays"]
per_principal_max = 20

[auth]
users_file = "users"
allow_anonymous = "always"

[authz]
acl_file = "acl.toml"
"""
ACL = """
[roles]
relays = ["gateway"]

[[rules]]
permission = "allow"
action = "all"
topic = "#"
"""


class Stations(MeshTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.root = Holder(**issues())
        cls.authority = Holder(cls.root, **issues())
        files = cls.site.dir
        (files / "root.oer").write_bytes(cls.root.encoded)
        (files / "authority.oer").write_bytes(cls.authority.encoded)
        (files / "acl.toml").write_text(ACL)
        for name in USERS:
            cls.site.run_program("verge", "passwd", "users", name, stdin="a-password\n")
        common = Path(__file__).with_name("node.toml").read_text()
        (files / "node.toml").write_text(common + CONFIG)
        at = ["--config", "node.toml", "--position"]
        cls.near = Node(cls.site, "near", [*at, str(road(0))])
        cls.far = Node(cls.site, "far", [*at, str(road(30_000))], cls.near)
        cls.next = Node(cls.site, "next", [*at, str(road(500))], cls.near)
        for node in cls.near, cls.far, cls.next:
            node.wait_until_ready()
        for node in cls.far, cls.next:
            cls.site.until("the link", lambda it=node: it.is_linked_to("near"))

    def setUp(self):
        super().setUp()
        self.denms = self.topic("denm")

    def topic(self, kind):
        return f"{self.prefix}/v2x/{kind}/signed"

    def connect(self, node, name="other", **options):
        return super().connect(node, name, password="a-password", **options)

    def station(self, **fields):
        applications = [{"psid": it} for it in (CAM, DENM, SPATEM, MAPEM, IVIM)]
        return Holder(self.authority, **{"appPermissions": applications} | fields)

    def arriving(self, node, kind, count=1):
        at = [("verge-position", str(road(0)))]
        car = self.connect(node, user_properties=at)
        car.subscribe(f"$near/100/{self.topic(kind)}")
        payloads = [it.payload for it in car.take(count)]
        car.close()
        return payloads

    def until_warnings(self, node, count):
        self.site.until(
            f"{count} warnings", lambda: len(node.warnings(self.prefix)) == count
        )

    def test_a_late_vehicle_gets_a_fresh_signature(self):
        sender, station = self.connect(self.near, "trailer"), self.station()
        for kind, message, application in [
            ("denm", Denm(road(0), time=Denm(road(0)).time + 9_000), DENM),
            ("mapem", mapem(1, road(0)), MAPEM),
        ]:
            signed = [
                station.sign(message, application, age_ms=it) for it in (4000, 100, 0)
            ]
            for payload in [*signed, signed[0]]:
                self.assertLess(sender.publish(self.topic(kind), payload), 0x80)
            self.assertEqual(self.arriving(self.near, kind), [signed[2]])
            self.site.until(
                "another node has the second, and is spared the third",
                lambda it=kind, all=signed: self.arriving(self.next, it) == [all[1]],
            )

    def test_security_a_replay_replaces_nothing(self):
        sender, station = self.connect(self.near, "trailer"), self.station()
        green = station.sign(spatem(1, phase="protected-Movement-Allowed"), SPATEM)
        old = station.sign(mapem(1, road(0)), MAPEM)
        time.sleep(0.01)
        new = station.sign(mapem(1, road(0), revision=2), MAPEM)
        red = station.sign(spatem(1), SPATEM)
        sender.publish(self.topic("mapem"), new, retain=True)
        sender.publish(self.topic("spatem"), red)
        replayer = self.connect(self.near)
        replayer.publish(self.topic("mapem"), old, retain=True)
        replayer.publish(self.topic("spatem"), green)
        self.assertEqual(self.arriving(self.near, "spatem"), [red])
        self.assertEqual(self.arriving(self.near, "mapem"), [new])
        replayer = self.connect(self.near)
        replayer.subscribe(self.topic("mapem"))
        self.assertEqual(replayer.take(1)[0].payload, new)

    def test_a_user_keeps_its_warning_through_many_certificates_and_at_another_node(
        self,
    ):
        sender, denm = self.connect(self.near, "trailer"), Denm(road(0))
        for _ in range(10):
            denm = denm.next()
            signed = self.station().sign(denm, DENM)
            self.assertLess(sender.publish(self.denms, signed), 0x80)
        end = self.station().sign(denm.next(termination="cancellation"), DENM)
        self.assertEqual(
            self.connect(self.near).publish(self.denms, end), NOT_AUTHORIZED
        )
        negation = self.station().sign(denm.next(termination="negation"), DENM)
        self.assertEqual(sender.publish(self.denms, negation), NOT_AUTHORIZED)
        self.connect(self.far, "trailer").publish(self.denms, end)
        self.until_warnings(self.near, 0)

    def test_security_neither_a_replay_nor_a_gateway_gives_a_right_to_end_it(self):
        station, denm = self.station(), Denm(road(0))
        end = self.station().sign(denm.next(termination="cancellation"), DENM)
        gateway = self.connect(self.near, "gateway")
        gateway.publish(self.denms, station.sign(denm, DENM, age_ms=5_000))
        self.assertEqual(gateway.publish(self.denms, end), NOT_AUTHORIZED)

        ended = self.near.metric('verge_v2x_warnings_total{result="cancelled"}')
        thief = self.connect(self.far)
        thief.publish(self.denms, station.sign(denm, DENM))
        thief.publish(self.denms, end)
        thief.publish(self.denms, self.station().sign(Denm(road(0)), DENM))
        self.until_warnings(self.near, 2)
        self.assertEqual(
            self.near.metric('verge_v2x_warnings_total{result="cancelled"}'), ended
        )

    def test_security_a_repetition_by_another_user_leaves_it_with_the_first(self):
        names = "first", "second", "third", "gateway"
        users = {it: self.connect(self.near, it) for it in names}
        for owner, other in permutations(names, 2):
            if owner == "gateway":
                continue
            station, denm = self.station(), Denm(road(0))
            users[owner].publish(self.denms, station.sign(denm, DENM, age_ms=5_000))
            for version in denm, denm.next():
                users[other].publish(self.denms, station.sign(version, DENM))
            end = denm.next().next(termination="cancellation")
            answers = [
                users[it].publish(self.denms, self.station().sign(end, DENM)) < 0x80
                for it in (other, owner)
            ]
            self.assertEqual(answers, [False, True], (owner, other))

    def test_security_a_station_that_goes_on_signing_undoes_its_relays_end(self):
        station, denm = self.station(), Denm(road(0))
        thief = self.connect(self.near, "first")
        thief.publish(self.denms, station.sign(denm, DENM, age_ms=2_000))
        end = denm.next(termination="cancellation")
        thief.publish(self.denms, self.station().sign(end, DENM, age_ms=1_000))
        gateway = self.connect(self.near, "gateway")
        gateway.publish(self.denms, station.sign(denm, DENM, age_ms=1_500))
        self.until_warnings(self.near, 0)
        gateway.publish(self.denms, again := station.sign(denm, DENM))
        self.assertEqual(self.arriving(self.next, "denm"), [again])
        end = self.station().sign(end.next(), DENM)
        self.assertEqual(thief.publish(self.denms, end), NOT_AUTHORIZED)

    def test_security_negations_under_many_certificates_share_a_quota(self):
        sender = self.connect(self.near, "negator")
        answers = [
            sender.publish(
                self.denms,
                self.station().sign(Denm(road(0), termination="negation"), DENM),
            )
            for _ in range(41)
        ]
        self.assertEqual([it == QUOTA_EXCEEDED for it in answers], [False] * 40 + [True])

    def test_security_namesakes_close_by_keep_to_their_own_warnings(self):
        own, station, squatter = Denm(road(0)), self.station(), self.station()
        sender, other = self.connect(self.near, "trailer"), self.connect(self.near)
        taken = replace(own, place=road(1_700), relevance=10_000)
        other.publish(self.denms, squatter.sign(taken, DENM))
        self.assertLess(sender.publish(self.denms, station.sign(own, DENM)), 0x80)
        self.until_warnings(self.next, 2)
        moved = station.sign(own.next(place=taken.place), DENM)
        self.assertEqual(sender.publish(self.denms, moved), NOT_AUTHORIZED)
        end = own.next(termination="cancellation", place=road(1_200))
        self.assertLess(sender.publish(self.denms, station.sign(end, DENM)), 0x80)
        self.until_warnings(self.next, 1)
        self.assertEqual(self.next.warnings(self.prefix)[0]["username"], "other")

    def test_security_an_action_id_that_is_taken_elsewhere_stays_usable(self):
        for sequence, squatted_at in enumerate([self.near, self.far]):
            own, station = Denm(road(0), sequence=sequence), self.station()
            taken = replace(own, place=road(30_000), time=own.time + 5_000)
            self.connect(squatted_at).publish(
                self.denms, self.station().sign(taken, DENM)
            )
            sender = self.connect(self.near, "trailer")
            signed = station.sign(own, DENM)
            self.assertLess(sender.publish(self.denms, signed), 0x80)
            self.assertEqual(self.arriving(self.next, "denm"), [signed])
            end = station.sign(own.next(termination="cancellation"), DENM)
            self.assertLess(sender.publish(self.denms, end), 0x80)
            self.until_warnings(self.next, 0)
            self.until_warnings(self.far, sequence + 1)

    def test_security_a_certificate_holds_for_its_region_and_its_provider(self):
        sender = self.connect(self.near)
        circle = {"center": coordinates(road(0)), "radius": 900}
        local = self.station(region=("circularRegion", circle))
        bits = b"\1" + (1 << 14 | 2).to_bytes(3) + b"\xff\xff"
        second = self.station(
            appPermissions=[{"psid": IVIM, "ssp": ("bitmapSsp", bits)}]
        )
        for kind, payload, is_valid in [
            ("denm", local.sign(Denm(road(5_000)), DENM, at=road(0)), True),
            ("denm", local.sign(Denm(road(0)), DENM, at=road(5_000)), False),
            ("cam", local.sign(Cam(road(5_000)), CAM, at=road(0)), False),
            ("ivim", second.sign(ivim(road(0), [9], provider=2), IVIM), True),
            ("ivim", second.sign(ivim(provider=1), IVIM), False),
        ]:
            self.assertEqual(sender.publish(self.topic(kind), payload) < 0x80, is_valid)

    def test_the_trust_list_reloads_and_its_expiry_is_an_alarm(self):
        self.assertIn(
            "signatures.roots 'root.oer' expires soon", self.far.call("/readyz")
        )
        sender, successor = self.connect(self.far), Holder(self.root, **issues())
        stations = self.station(), Holder(successor)

        def accepted():
            signed = [it.sign(Cam(road(0)), CAM) for it in stations]
            return [sender.publish(self.topic("cam"), it) < 0x80 for it in signed]

        self.assertEqual(accepted(), [True, False])
        for authority, wanted in (
            (successor, [False, True]),
            (self.authority, [True, False]),
        ):
            (self.site.dir / "authority.oer").write_bytes(authority.encoded)
            self.far.api("/api/v1/reload", {})
            self.assertEqual(accepted(), wanted)

    def test_a_station_stays_known_when_another_authority_loses_trust(self):
        other, station = Holder(self.root, **issues()), self.station()
        (self.site.dir / "other.oer").write_bytes(other.encoded)
        options = ["--config", "node.toml", "--set=signatures.authorities=authority.oer,other.oer"]
        node = Node(self.site, "alone", options)
        self.addCleanup(node.stop)
        node.wait_until_ready()
        sender = self.connect(node)
        self.assertLess(sender.publish(self.topic("cam"), station.sign(Cam(road(0)), CAM)), 0x80)
        (self.site.dir / "other.oer").write_bytes(Holder(self.root, **issues()).encoded)
        node.api("/api/v1/reload", {})
        by_digest = station.sign(Cam(road(0)), CAM, by_digest=True)
        self.assertLess(sender.publish(self.topic("cam"), by_digest), 0x80)

    def test_a_vehicle_whose_cams_are_refused_still_gets_its_warnings(self):
        warning = self.station().sign(Denm(road(0)), DENM)
        self.connect(self.near).publish(self.denms, warning)
        car = self.connect(self.near)
        car.subscribe(f"$near/0/{self.denms}")
        stale = self.station().sign(Cam(road(0)), CAM, age_ms=60_000)
        self.assertEqual(car.publish(self.topic("cam"), stale), NOT_AUTHORIZED)
        self.assertEqual([it.payload for it in car.take(1)], [warning])
