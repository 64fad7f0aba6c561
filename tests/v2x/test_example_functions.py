"""The examples of node/functions/guest/c under `verge fn test`. v2xflexstack reads their DENMs."""

import json
import subprocess
from dataclasses import replace
from pathlib import Path

from harness import Site
from messages import DENM_CODER, ITS_EPOCH_MS, Cam, Denm, now_ms, road
from nodes import Client, Node

SOURCES = Path(__file__).resolve().parents[2] / "node/functions/guest/c"


class Example(Site):
    def setUp(self):
        super().setUp()
        module = self.module = self.dir / f"{self.NAME}.wasm"
        subprocess.run(["make", "--silent", "-C", SOURCES, f"OUT={self.dir}", module], check=True)
        self.car = Cam(road(0), speed=0)

    def at(self, seconds, **changes):
        """The car's CAM that long after its first."""
        return replace(self.car, time=self.car.time + seconds * 1000, **changes)

    def run_test(self, messages, *options, check=True):
        payloads = (f"--payload-hex={message.uper().hex()}" for message in messages)
        command = "verge", "fn", "test", self.module, "--topic", "etsi/cam/car", *options, *payloads
        lines = self.run_program(*command, check=check).stdout.splitlines()
        return [json.loads(line) for line in lines]

    def outputs(self, messages, *options):
        """The output of each call that has one, by the index of its message."""
        calls = self.run_test(messages, *options)
        self.assertEqual(len(calls), len(messages))
        self.assertLessEqual(max(len(call["outputs"]) for call in calls), 1)
        return {index: call["outputs"][0] for index, call in enumerate(calls) if call["outputs"]}


class StoppedVehicle(Example):
    NAME = "stopped_vehicle"

    def test_it_warns_once_after_70_seconds_and_cancels_when_the_vehicle_moves(self):
        began = now_ms()
        outputs = self.outputs([self.at(n, speed=0 if n < 80 else 0.1) for n in range(85)])
        self.assertEqual(list(outputs), [70, 80])
        warning, cancellation = map(self.denm, outputs.values())

        self.assertEqual(warning["situation"]["eventType"]["ccAndScc"], ("stationaryVehicle94", 0))
        first, last = warning["management"], cancellation["management"]
        self.assertEqual(first["actionId"]["originatingStationId"], self.car.station)
        self.assertEqual(first["awarenessDistance"], "lessThan500m")
        self.assertNotIn("termination", first)
        self.assertTrue(began <= first["detectionTime"] + ITS_EPOCH_MS <= now_ms())
        position = first["eventPosition"]
        self.assertEqual((position["latitude"] / 1e7, position["longitude"] / 1e7), road(0))

        self.assertEqual(last["termination"], "isCancellation")
        self.assertEqual(last["actionId"], first["actionId"])
        self.assertGreater(last["referenceTime"], first["referenceTime"])

    def test_repeated_and_reordered_cams_do_not_count(self):
        cams = [self.at(0), self.at(2), self.at(2), self.at(1, speed=9), self.at(4), self.at(5)]
        self.assertEqual(list(self.outputs(cams, "--config", "5")), [5])

    def test_a_vehicle_that_creeps_away_starts_a_new_stop(self):
        cams = [self.at(n, place=road(metres)) for n, metres in enumerate([0, 9, 11, 11, 11])]
        self.assertEqual(list(self.outputs(cams, "--config", "2")), [4])

    def test_an_unavailable_speed_is_no_stop(self):
        self.assertEqual(self.outputs([self.at(n, speed=None) for n in (0, 1)], "--config=1"), {})

    def test_pedestrians_and_roadside_units_are_no_vehicles(self):
        for station_type, warnings in [(1, 0), (15, 0), (8, 1)]:
            cams = [self.at(n, station_type=station_type) for n in (0, 1)]
            self.assertEqual(len(self.outputs(cams, "--config=1")), warnings)

    def test_security_no_other_client_or_namespace_moves_a_stopped_vehicle(self):
        node = Node(self, "node", ["--set", "settings.issuers=node"])
        node.wait_until_ready()
        options = "--on=+/cam/#", "--publish=+/denm/#", "--config=5", f"--admin={node.admin}"
        self.run_program("verge", "fn", "deploy", self.module, *options)
        car, other = Client(node, "car"), Client(node, "other")
        self.addCleanup(car.close)
        self.addCleanup(other.close)
        car.subscribe("+/denm/#")
        car.publish("a/cam/car", self.at(0).uper())
        car.publish("b/cam/car", self.at(1, speed=9).uper())
        other.publish("a/cam/other", self.at(2, speed=9).uper())
        car.publish("a/cam/car", self.at(5).uper())
        self.assertEqual(car.take(1)[0].topic, "a/denm/car")

    def test_security_one_sender_does_not_use_up_the_warnings_of_others(self):
        settings = "settings.issuers=node", "v2x.topics=+/denm/#", "warnings.per_principal_max=3"
        node = Node(self, "node", [f"--set={it}" for it in settings])
        node.wait_until_ready()
        options = "--on=+/cam/#", "--publish=+/denm/#", "--config=1", f"--admin={node.admin}"
        self.run_program("verge", "fn", "deploy", self.module, *options)
        flood, car = Client(node, "flood"), Client(node, "car")
        for client, stations in (flood, range(5)), (car, [9]):
            self.addCleanup(client.close)
            client.subscribe(f"a/denm/{client.name}")
            for station, second in ((it, n) for it in stations for n in (0, 1)):
                client.publish(f"a/cam/{client.name}", self.at(second, station=station).uper())
            client.take(min(3, len(stations)))
        self.assertEqual(len(node.warnings("a")), 4)

    def test_a_bad_config_fails_the_call(self):
        (call,) = self.run_test([self.car], "--config", "2m", check=False)
        self.assertTrue(call["error"])
        self.assertIn("the config must be a whole number of seconds", call["logs"])

    def denm(self, output):
        self.assertEqual((output["topic"], output["qos"]), ("etsi/denm/car", 1))
        uper = bytes.fromhex(output["payload_hex"])
        message = DENM_CODER.decode(uper)
        self.assertEqual(DENM_CODER.encode(message), uper)
        return message["denm"]


class ThinPositions(Example):
    NAME = "thin_positions"

    def test_it_forwards_a_cam_for_every_50_metres_of_each_vehicle(self):
        drive = [self.at(n, place=road(n * 20)) for n in range(7)]
        outputs = self.outputs([*drive, Cam(road(120)), Denm(road(900))])
        self.assertEqual(list(outputs), [0, 3, 6, 7])
        self.assertEqual(outputs[3]["topic"], "thinned/etsi/cam/car")
        self.assertEqual(outputs[3]["payload_hex"], drive[3].uper().hex())

    def test_it_writes_rows_to_the_sink_that_the_config_names(self):
        (output,) = self.outputs([self.car], "--config", "50 30 track", "--sink", "track").values()
        row = {"station_id": self.car.station, "time": self.car.time} | road(0)._asdict()
        self.assertEqual(output, {"type": "sink", "name": "track", "row": row})
