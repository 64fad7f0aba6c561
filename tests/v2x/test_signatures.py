"""Signatures, at a roadside unit and at another 30 km away."""

import base64
import json
from dataclasses import replace
from pathlib import Path

from messages import Cam, Denm, coordinates, road
from nodes import MeshTest, Node
from pki import CAM, CURVES, DENM, HOUR_MS, IVIM, MAPEM, Holder, issues
from sites import ivim, mapem, spatem

NOT_AUTHORIZED = 0x87
ACL = """
[roles]
police = ["patrol"]

[[rules]]
permission = "allow"
action = "all"
topic = "#"
"""
CONFIG = """
[signatures]
verify = ["+/v2x/#"]
require = ["+/v2x/+/signed"]
roots = ["root.oer"]
authorities = ["NistP256", "NistP384", "BrainpoolP256r1", "BrainpoolP384r1", "narrow", "old"]
cache_max = 4

[warnings]
roles = ["police"]

[auth]
users_file = "users"
allow_anonymous = "always"

[authz]
acl_file = "acl.toml"

[[rules]]
id = "verdicts"
sql = 'SELECT signature FROM "+/v2x/+/judged"'
actions = [{ type = "republish", topic = "verdicts", payload = "${signature}", qos = 1 }]

[[rules]]
id = "copy"
sql = '''SELECT replace(topic, 'copied', 'signed') AS copy, payload FROM "+/v2x/+/copied"'''
actions = [{ type = "republish", topic = "${copy}", payload = "${payload}", qos = 1 }]
"""


class Signatures(MeshTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        root = Holder(None, "BrainpoolP384r1", **issues())
        cls.issuers = {curve: Holder(root, curve, **issues()) for curve in CURVES}
        no_roles = "bitmapSspRange", {"sspValue": b"\1\0\0", "sspBitmask": b"\xff" * 3}
        cls.issuers["narrow"] = Holder(
            root, **issues({"psid": CAM, "sspRange": no_roles})
        )
        cls.issuers["old"] = Holder(root, age_ms=3 * HOUR_MS, **issues())
        forms = (
            bytes,
            base64.encodebytes,
            lambda it: f"{it.hex(' ')}\r\n".encode("utf-16"),
        )
        for place, (name, holder) in enumerate(
            {"root.oer": root, **cls.issuers}.items()
        ):
            (cls.site.dir / name).write_bytes(forms[place % 3](holder.encoded))
        (cls.site.dir / "acl.toml").write_text(ACL)
        cls.site.run_program("verge", "passwd", "users", "patrol", stdin="a-password\n")
        (cls.site.dir / "node.toml").write_text(
            Path(__file__).with_name("node.toml").read_text() + CONFIG
        )
        at = ["--config", "node.toml", "--position"]
        cls.near = Node(cls.site, "near", [*at, str(road(0))])
        cls.far = Node(cls.site, "far", [*at, str(road(30_000))], cls.near)
        cls.wait_for_links([cls.near, cls.far], anonymous=True)

    def connect(self, node, name=None, **options):
        login = {"password": "a-password"} if name == "patrol" else {"anonymous": True}
        return super().connect(node, name, **login, **options)

    def setUp(self):
        super().setUp()
        self.sender, self.denms = self.connect(self.near), f"{self.prefix}/v2x/denm"
        self.sender.subscribe("verdicts")
        self.cam, self.denm = Cam(road(0)), Denm(road(0))

    def station(self, issuer="NistP256", *more, **fields):
        return Holder(self.issuers[issuer], *more, **fields)

    def judge(self, payload):
        self.sender.publish(f"{self.prefix}/v2x/cam/judged", payload)
        return json.loads(self.sender.take(1)[0].payload)

    def test_every_curve_is_valid_by_certificate_and_then_by_digest(self):
        others = reversed(CURVES)
        stations = [self.station(*pair) for pair in zip(CURVES, others, strict=True)]
        for station in [*stations, self.station().uncompressed()]:
            valid = {"verdict": "valid", "signer": station.id.hex()}
            verdicts = [
                self.judge(station.sign(self.cam, CAM, it))
                for it in (True, False, True)
            ]
            self.assertEqual(verdicts, [{"verdict": "unknown_signer"}, valid, valid])
        self.assertEqual(
            self.judge(stations[0].sign(self.cam, CAM, True)),
            {"verdict": "unknown_signer"},
        )

    def test_security_each_fault_has_its_verdict_and_is_refused_where_required(self):
        def limited(issuer, application, bits):
            return self.station(
                issuer,
                appPermissions=[{"psid": application, "ssp": ("bitmapSsp", bits)}],
            )

        station, cam, denm = self.station(), self.cam, self.denm
        forged = self.station(age_ms=3 * HOUR_MS)
        forged.certificate["toBeSigned"]["validityPeriod"]["duration"] = "hours", 9
        local = self.station(
            region=("circularRegion", {"center": coordinates(road(0)), "radius": 900})
        )
        moved = Cam(road(9), station=cam.station).uper()
        # A DENM far away that also reads as the headers before a permitted one.
        outer = bytearray(Denm(road(50_000)).uper().ljust(58, b"\0"))
        outer[12:23] = bytes.fromhex("8947110000002050000001")
        cases = [
            ("not_permitted", lambda: local.sign(bytes(outer) + denm.uper(), DENM)),
            ("valid", lambda: station.sign(denm, DENM, age_ms=60_000)),
            ("valid", lambda: station.sign(cam, CAM)[4:]),
            ("valid", lambda: local.sign(cam, CAM)),
            ("valid", lambda: limited("narrow", CAM, b"\1\0\0").sign(cam, CAM)),
            (
                "valid",
                lambda: limited("NistP256", DENM, b"\1\0\0\x20").sign(denm, DENM),
            ),
            ("unsigned", cam.geonetworking),
            ("unsigned", cam.json_2),
            ("malformed", lambda: station.sign(cam, CAM)[:-1]),
            (
                "bad_signature",
                lambda: station.sign(cam, CAM).replace(cam.uper(), moved),
            ),
            ("untrusted", lambda: Holder(Holder(**issues())).sign(cam, CAM)),
            ("untrusted", lambda: Holder(station).sign(cam, CAM)),
            ("untrusted", lambda: Holder().sign(cam, CAM)),
            ("untrusted", lambda: forged.sign(cam, CAM)),
            ("expired", lambda: self.station(age_ms=3 * HOUR_MS).sign(cam, CAM)),
            ("expired", lambda: self.station(age_ms=-HOUR_MS).sign(cam, CAM)),
            ("expired", lambda: self.station("old").sign(cam, CAM)),
            ("not_permitted", lambda: station.sign(denm, CAM)),
            ("not_permitted", lambda: local.sign(Cam(road(1000)), CAM)),
            ("not_permitted", lambda: self.station("narrow").sign(denm, DENM)),
            ("not_permitted", lambda: limited("narrow", CAM, b"\1\2\0").sign(cam, CAM)),
            (
                "not_permitted",
                lambda: limited("NistP256", DENM, b"\1\xff\xff\xdf").sign(denm, DENM),
            ),
            (
                "not_permitted",
                lambda: limited("NistP256", DENM, b"\1\xff").sign(denm, DENM),
            ),
            ("stale", lambda: station.sign(cam, CAM, age_ms=60_000)),
            ("stale", lambda: station.sign(denm, DENM, age_ms=-60_000)),
            ("stale", lambda: station.sign(denm, DENM, age_ms=700_000)),
        ]
        topic, accepted = f"{self.prefix}/v2x/cam/signed", []
        listener = self.subscriber(self.near, topic, self.sender)
        for place, (verdict, make) in enumerate(cases):
            with self.subTest(place):
                self.assertEqual(self.judge(payload := make())["verdict"], verdict)
                self.assertEqual(
                    self.sender.publish(topic, payload),
                    0 if verdict == "valid" else NOT_AUTHORIZED,
                )
                self.sender.publish(f"{self.prefix}/v2x/cam/copied", payload)
                accepted += [payload, payload] if verdict == "valid" else []
        self.assertEqual(
            self.sender.publish(f"$delayed/1/{topic}", cam.uper()), NOT_AUTHORIZED
        )
        self.assert_gets(listener, accepted, self.sender)

    def test_a_burst_keeps_its_order_among_unverified_messages(self):
        listener, payload = (
            self.subscriber(self.near, f"{self.prefix}/#", self.sender),
            self.station().sign(self.cam, CAM),
        )
        topics = [
            f"{self.prefix}/{('v2x/cam', 'other')[it % 2]}/{it}" for it in range(200)
        ]
        for topic in topics:
            self.sender.paho.publish(topic, payload, 1)
        self.assertEqual([it.topic for it in listener.take(len(topics))], topics)

    def test_security_only_its_signer_or_a_role_changes_a_signed_warning(self):
        owner, stranger, remote = self.station(), self.station(), self.connect(self.far)
        car = self.subscriber(self.near, self.denms, remote)
        update = self.denm.next(relevance=200)
        end = update.next(termination="negation")
        own = [owner.sign(it, DENM) for it in (self.denm, update)]
        self.assertEqual([self.sender.publish(self.denms, it) for it in own], [0, 0])
        for forged in (
            end.uper(),
            stranger.sign(end, DENM),
            stranger.sign(end.next(termination=None), DENM),
        ):
            self.assertEqual(self.sender.publish(self.denms, forged), NOT_AUTHORIZED)
            remote.publish(self.denms, forged)
        self.assert_gets(car, own, remote)
        (listed,) = self.near.warnings(self.prefix)
        self.assertEqual((listed["signer"], listed["radius_m"]), (owner.id.hex(), 200))

        patrol = self.connect(self.far, "patrol")
        patrol.publish(self.denms, end.uper())
        self.assert_gets(car, [end.uper()], patrol)
        self.assertEqual(self.near.warnings(self.prefix), [])

    def test_the_operator_withdraws_a_warning_that_needed_a_signature(self):
        topic, owner = f"{self.denms}/signed", self.station()
        self.sender.publish(topic, owner.sign(self.denm, DENM))
        car = self.subscriber(self.near, topic, self.sender)
        self.near.ctl("warnings", "withdraw", self.near.warnings(self.prefix)[0]["id"])
        negation = replace(self.denm, termination="negation")
        self.assertEqual(car.take(2)[1].payload, negation.geonetworking())
        self.assertEqual(
            self.sender.publish(topic, owner.sign(self.denm.next(), DENM)),
            NOT_AUTHORIZED,
        )

    def test_check_names_a_certificate_without_its_root(self):
        (self.site.dir / "bad.toml").write_text(
            "[signatures]\nverify = ['#']\nroots = ['old']\nauthorities = ['narrow']\n"
        )
        said = self.site.run_program("verge", "check", "bad.toml", check=False).stderr
        self.assertIn('signatures.authorities = "narrow": its issuer', said)

    def test_security_no_forged_end_reaches_a_vehicle_at_a_node_without_its_warning(
        self,
    ):
        car = self.subscriber(
            self.near, f"{self.denms}/#", self.sender, persistent=True
        )
        self.sender.publish(self.denms, signed := self.station().sign(self.denm, DENM))
        end = self.denm.next(termination="negation").uper()
        long = f"{self.denms}/{'x' * 1024}"
        self.assertEqual(self.sender.publish(long, end), NOT_AUTHORIZED)
        self.assertEqual(self.sender.publish(long, Denm(road(0)).uper()), 0x90)
        self.assert_gets(car, [signed], self.sender)
        car.close()
        car, forger = (
            self.connect(self.far, car.name, persistent=True),
            self.connect(self.far),
        )
        forger.publish(self.denms, end)
        car.sync(forger)
        self.assertNotIn(end, [it.payload for it in car.take(0)])

    def test_security_an_unsigned_end_does_not_come_under_a_required_topic(self):
        topic, over = f"{self.denms}/signed", replace(self.denm, validity=1)
        car = self.subscriber(self.near, topic, self.sender)
        self.sender.publish(topic, signed := self.station().sign(over, DENM))
        self.sender.publish(self.denms, over.next(termination="negation").uper())
        self.assert_gets(car, [signed], self.sender)

    def test_security_a_signed_road_sign_is_ended_by_signers_only(self):
        topic = f"{self.prefix}/v2x/ivim"
        self.sender.publish(topic, self.station().sign(ivim(road(0), [9]), IVIM))
        self.assertEqual(
            self.sender.publish(topic, ivim(), retain=True), NOT_AUTHORIZED
        )
        self.assertEqual(self.near.retained(topic), [])
        self.assertEqual(
            self.sender.publish(topic, self.station().sign(ivim(), IVIM)), 0x10
        )

    def test_security_a_forgery_with_the_same_time_is_dropped_and_a_repetition_is_not(
        self,
    ):
        owner, remote = self.station(), self.connect(self.far)
        car = self.subscriber(self.near, self.denms, remote)
        self.sender.publish(self.denms, signed := owner.sign(self.denm, DENM))
        for _ in range(2):
            remote.publish(self.denms, replace(self.denm, validity=9000).uper())
        self.assert_gets(car, [signed], remote)
        for _ in range(2):
            remote.publish(self.denms, again := owner.sign(self.denm, DENM))
            self.assert_gets(car, [again], remote)

    def test_a_withdrawal_passes_a_rule_and_holds_against_a_gateway_with_a_role(self):
        topic, owner = f"{self.denms}/copied", self.station()
        gateway = self.connect(self.near, "patrol")
        gateway.publish(topic, owner.sign(self.denm, DENM))
        car = self.subscriber(self.near, f"{self.denms}/signed", gateway)
        self.near.ctl("warnings", "withdraw", self.near.warnings(self.prefix)[0]["id"])
        self.assertEqual(
            gateway.publish(topic, owner.sign(self.denm.next(), DENM)), NOT_AUTHORIZED
        )
        car.take(2)
        self.near.ctl("warnings", "raise", topic, f"--position={road(0)}", "--cause=9")
        self.site.until(
            "the copy arrives",
            lambda: any(it.payload.startswith(b"{") for it in car.take(0)),
        )

    def test_security_an_unsigned_map_elsewhere_does_not_take_the_signals(self):
        owner, root = self.station(), f"{self.prefix}/v2x"
        self.sender.publish(f"{root}/mapem", owner.sign(mapem(5, road(900)), MAPEM))
        self.sender.publish(f"{root}/mapem", mapem(5, road(90_000)))
        car = self.subscriber(self.near, f"$near/50/{root}/spatem", self.sender)
        car.publish(f"{root}/cam", Cam(road(900)).uper())
        self.sender.publish(f"{root}/spatem", spatem(5))
        self.assert_gets(car, [spatem(5)], self.sender)
