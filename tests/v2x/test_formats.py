"""Every type, version and framing, from independent encoders through `verge rules test`."""

import itertools
import json
import random
from pathlib import Path

import asn1tools
import generated
from harness import Site
from messages import ITS_EPOCH_MS, Cam, Denm, coordinates, now_ms, road
from pycrate_asn1dir.ITS_IEEE1609_2 import Ieee1609Dot2

DEFINITIONS = Path(__file__).with_name("cores.asn").read_text()
CORES = asn1tools.compile_string(DEFINITIONS, "uper")
# As asn1c reads the definition of a CPM's container list.
ASN1C = asn1tools.compile_string(DEFINITIONS.replace("1..8, ...", "1..8"), "uper")
HERE = road(0)


def zeros(bits):
    return bytes(-(-bits // 8)), bits


def signed(data):
    """IEEE 1609.2 with a signature of zeros."""
    content = {
        "hashId": "sha256",
        "tbsData": {
            "payload": {
                "data": {"protocolVersion": 3, "content": ("unsecuredData", data)}
            },
            "headerInfo": {"psid": 36, "generationTime": 1},
        },
        "signer": ("digest", bytes(8)),
        "signature": (
            "ecdsaNistP256Signature",
            {"rSig": ("x-only", bytes(32)), "sSig": bytes(32)},
        ),
    }
    return b"\x03\x81" + Ieee1609Dot2.SignedData.to_coer(content)


class Formats(Site):
    def attempt(self, payload, function="v2x", check=True):
        data = payload if isinstance(payload, bytes) else json.dumps(payload).encode()
        sql = f"SELECT {function}(hexstr2bin(payload)) AS m FROM 't'"
        context = json.dumps({"topic": "t", "payload": data.hex()})
        return self.run_program(
            "verge", "rules", "test", "--sql", sql, "--context", context, check=check
        )

    def read(self, payload, function="v2x"):
        return json.loads(self.attempt(payload, function).stdout)[0]["m"]

    def has(self, payload, **expected):
        fields = self.read(payload)
        self.assertEqual({key: fields.get(key) for key in expected}, expected)

    def refuses(self, payload, cause):
        self.assertIn(cause, self.attempt(payload, check=False).stderr)

    def test_every_number_of_a_random_message_is_read(self):
        cases = [
            (kind, version, seed)
            for kind in generated.IDS
            for version in (1, 2)
            for seed in range(20)
        ]
        for kind, version, seed in cases:
            with self.subTest(kind=kind, version=version, seed=seed):
                value, uper = generated.message(kind, version, random.Random(seed))
                self.assertEqual(
                    generated.numbers(self.read(uper, "etsi_decode")),
                    generated.numbers(value),
                )

    def test_a_denm_of_release_1_has_its_cause(self):
        for seed in range(24):
            value, uper = generated.message(
                "denm", 1 + seed % 2, random.Random(seed), (".alacarte",)
            )
            event = value["denm"].get("situation", {}).get("eventType", {})
            management = value["denm"]["management"]
            self.has(
                uper,
                cause=event.get("causeCode") or None,
                sub_cause=event.get("subCauseCode") or None,
                lat=management["eventPosition"]["latitude"] / 1e7,
                termination=management.get("termination", "")[2:].lower() or None,
            )

    def test_an_unknown_version_is_refused(self):
        for kind in generated.IDS:
            self.refuses(generated.message(kind, 3, random.Random(1))[1], "version 3")
        self.refuses(Cam(HERE).json("3.0.0", {}), "version 3")

    def test_both_standards_of_the_cpm(self):
        position = coordinates(HERE) | {"confidenceAndAltitude": zeros(60)}
        parameters = {
            "management": {"stationType": 15, "position": position},
            "numberOfObjects": 0,
        }
        management = {"referenceTime": 5, "position": position}
        bodies = {
            1: {"generationDeltaTime": 0, "parameters": parameters},
            2: {
                "payload": {
                    "management": management,
                    "containers": [{"id": 2, "data": bytes(1)}],
                }
            },
        }
        for version, body in bodies.items():
            uper = CORES.encode(
                f"Cpm{version}",
                body | {"header": {"version": version, "id": 14, "station": 9}},
            )
            self.has(uper, type="cpm", station_id=9, **HERE._asdict())

    def test_the_containers_of_a_cpm_with_and_without_the_extension_bit(self):
        position = coordinates(HERE) | {"confidenceAndAltitude": zeros(60)}
        header = {"version": 2, "id": 14, "station": 9}
        for coder, ids in itertools.product([CORES, ASN1C], [[1], [2, 5], [1, 3, 5]]):
            payload = {
                "management": {"referenceTime": 5, "position": position},
                "containers": [{"id": it, "data": bytes(3)} for it in ids],
            }
            uper = coder.encode("Cpm2", {"header": header, "payload": payload})
            found = self.read(uper, "etsi_decode")["payload"]["cpmContainers"]
            self.assertEqual([it["containerId"] for it in found], ids)

    def test_an_unknown_extension_is_skipped(self):
        position = coordinates(HERE) | {"confidenceAndAltitude": zeros(60)}
        management = {"flagsToTimes": zeros(137), "position": position}
        denm = {
            "management": management | {"stationType": 15, "later": 1},
            "situation": {"flagsAndQuality": zeros(7), "cause": 3, "sub": 4},
        }
        header = {"version": 2, "id": 1, "station": 9}
        uper = CORES.encode("LaterDenm", {"header": header, "denm": denm})
        self.has(uper, cause=3, sub_cause=4)

    def test_the_core_of_a_bsm(self):
        time = now_ms()
        core = coordinates(HERE) | {
            "count": 1,
            "id": 4_000_000_000,
            "millisecond": time % 60_000,
        }
        core |= {"elevationToTransmission": zeros(51), "angleToSize": zeros(93)}
        for speed, heading, motion in [
            (625, 7_210, (12.5, 90.125)),
            (8_191, 28_800, (None, None)),
        ]:
            bsm = CORES.encode("Bsm", core | {"speed": speed, "heading": heading})
            frame = CORES.encode("Frame", {"id": 20, "value": bsm})
            self.has(
                frame, type="bsm", station_id=4_000_000_000, time=time, **HERE._asdict()
            )
            self.has(signed(frame), speed=motion[0], heading=motion[1])
            self.refuses(frame[:-1], "coreData")

    def test_every_framing_gives_the_same_fields(self):
        cam = Cam(HERE, speed=10)
        packet, ether_type = cam.geonetworking(), b"\x89\x47"
        snap = b"\xaa\xaa\x03" + bytes(3) + ether_type
        frames = {
            "Ethernet": b"\xff" * 6 + bytes(6) + ether_type + packet,
            "an address like a CAM's header, and a VLAN": b"\x02" * 12
            + b"\x81\0\0\x05"
            + ether_type
            + packet,
            "802.11": b"\x08" + bytes(23) + snap + packet,
            "802.11 with QoS, without LLC": b"\x88" + bytes(25) + ether_type + packet,
            "Radiotap and a checksum": b"\0\0\x08"
            + bytes(5)
            + b"\x88"
            + bytes(25)
            + snap
            + packet
            + bytes(4),
            "secured GeoNetworking": b"\x12" + packet[1:4] + signed(packet[4:]),
            "1609.2": signed(packet[4:]),
            "1609.2 around the message": signed(cam.uper()),
        }
        for name, frame in frames.items():
            with self.subTest(name):
                self.assertEqual(self.read(frame), self.read(cam.uper()))

    def test_its_clients_times_with_and_without_leap_seconds(self):
        sent = now_ms()
        for early, read in [(0, 0), (5_000, 0), (9_000, 9_000)]:
            denm = json.loads(
                Denm(HERE, detected=sent - early - 7, time=sent - early).json_2()
            )
            self.has(
                denm | {"timestamp": sent},
                time=sent - read,
                detection_time=sent - read - 7,
            )

    def test_the_json_of_vanetza_nap(self):
        # These imitate the messages of its examples.
        place, time = {"latitude": HERE.lat, "longitude": HERE.lon}, now_ms()
        motion = {"speed": {"speedValue": 8.7}, "heading": {"headingValue": 3601.0}}
        parameters = {
            "basicContainer": {"stationType": 5, "referencePosition": place},
            "highFrequencyContainer": {"basicVehicleContainerHighFrequency": motion},
        }
        out = {
            "fields": {
                "header": {"protocolVersion": 2, "stationId": 7},
                "cam": {"camParameters": parameters},
            }
        }
        flat = place | {
            "stationID": 7,
            "stationType": 5,
            "semiMajorConf": 4095,
            "speed": 8.7,
            "heading": 3601,
        }
        for cam in out, flat:
            self.has(
                cam,
                type="cam",
                station_id=7,
                station_type=5,
                speed=8.7,
                heading=None,
                lat=HERE.lat,
            )
        self.refuses(flat | coordinates(HERE), "degrees")
        for suffix, stated, event in [
            ("ID", time / 1e3, {"causeCode": 14, "subCauseCode": 2}),
            ("Id", (time - ITS_EPOCH_MS) / 1e3, {"ccAndScc": {"wrongWayDriving14": 2}}),
        ]:
            management = {
                "detectionTime": stated,
                "referenceTime": stated,
                "eventPosition": place,
            }
            management[f"action{suffix}"] = {
                f"originatingStation{suffix}": 9,
                "sequenceNumber": 0,
            }
            denm = {"management": management, "situation": {"eventType": event}}
            self.has(
                denm,
                cause=14,
                sub_cause=2,
                time=time,
                originating_station_id=9,
                validity=600,
            )
