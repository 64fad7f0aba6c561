"""What docs/develop/v2x.md promises, on a mesh along one road.

west    east                far              regional
0 m     1,500 m             20 km            40 km        and a unit without a position
"""

import base64
import json
import signal
import socket
import urllib.error
from dataclasses import replace
from pathlib import Path

from harness import free_port
from messages import (
    BREAKDOWN,
    PASSENGER_CAR,
    STATIONARY_VEHICLE,
    Cam,
    Denm,
    now_ms,
    road,
)
from nodes import MeshTest, Node
from paho.mqtt.client import MQTTv311

CONFIG = Path(__file__).with_name("node.toml")
MEC_030 = "/vis/v2/provide_v2x_msg_distribution_server_info"
NOT_AUTHORIZED, FILTER_INVALID, USE_ANOTHER_SERVER = 0x87, 0x8F, 0x9C


class Mesh(MeshTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        at = ["--config", CONFIG, "--position"]
        cls.regional = Node(cls.site, "regional", [*at, str(road(40_000)), "--role", "regional"])
        cls.west = Node(cls.site, "west", [*at, str(road(0))], cls.regional)
        cls.east = Node(cls.site, "east", [*at, str(road(1500))], cls.regional)
        cls.far = Node(cls.site, "far", [*at, str(road(20_000))], cls.regional)
        cls.unplaced = Node(cls.site, "unplaced", ["--config", CONFIG], cls.regional)
        cls.nodes = [cls.regional, cls.west, cls.east, cls.far, cls.unplaced]
        cls.wait_for_links(cls.nodes)

    def setUp(self):
        super().setUp()
        self.cams, self.denms = f"{self.prefix}/v2x/cam", f"{self.prefix}/v2x/denm"
        self.sender = self.connect(self.west)

    # Decoding

    def test_rules_read_a_cam_in_every_form(self):
        cam = Cam(road(120), speed=13.89, heading=271.5)
        expected = {"lat": cam.place.lat, "lon": cam.place.lon, "speed": 13.89, "heading": 271.5}
        for form in cam.forms():
            with self.subTest(form):
                # A CAM's time is ambiguous after 32 s.
                cam = replace(cam, time=now_ms())
                self.assert_fields(cam.forms()[form], self.head("cam", cam) | expected)

    def test_rules_read_a_denm_in_every_form(self):
        denm = Denm(road(-300), relevance=200, validity=120)
        common = {
            "lat": denm.place.lat,
            "lon": denm.place.lon,
            "validity": 120,
            "originating_station_id": denm.origin,
            "sequence_number": denm.sequence,
            "detection_time": denm.detected,
        }
        cause = {"cause": STATIONARY_VEHICLE, "sub_cause": BREAKDOWN}
        versions = [
            (denm, cause | {"relevance_distance": 200}),
            (denm.next(relevance=50_000), cause | {"relevance_distance": 50_000}),
            (denm.next(relevance=None, termination="negation"), {"termination": "negation"}),
        ]
        for version, own in versions:
            for form, payload in version.forms().items():
                with self.subTest(form, own=own):
                    self.assert_fields(payload, self.head("denm", version) | common | own)

    def test_unavailable_fields_are_undefined(self):
        for form in Cam(None).forms():
            with self.subTest(form):
                cam = Cam(None)
                self.assert_fields(cam.forms()[form], self.head("cam", cam))

    def test_etsi_decode_gives_the_whole_message(self):
        cam = Cam(road(0), speed=10)
        for payload in cam.uper(), cam.geonetworking():
            parameters = self.row("whole", payload)["cam"]["camParameters"]
            motion = parameters["highFrequencyContainer"]["basicVehicleContainerHighFrequency"]
            self.assertEqual((motion["speed"]["speedValue"], motion["vehicleWidth"]), (1000, 18))
        self.assertEqual(self.row("whole", cam.json_2()), json.loads(cam.json_2())["message"])

    def test_undecodable_bytes_are_counted_and_delivered(self):
        payloads = [b"\xff" * 50, b"", b'{"type": "cam"}', Denm(road(0)).uper()[:20]]
        series = [
            'verge_v2x_messages_total{result="undecodable"}',
            'verge_rule_results_total{rule="fields",result="failed"}',
            'verge_rule_results_total{rule="whole",result="failed"}',
        ]
        before = [self.west.metric(name) for name in series]
        listener = self.subscriber(self.far, "decode/v2x/#", self.sender)
        for payload in payloads:
            self.sender.publish("decode/v2x/denm", payload)
        self.assert_gets(listener, payloads, self.sender)
        for name, count in zip(series, before, strict=True):
            self.assert_reaches(self.west, name, count + len(payloads))

    def test_other_topics_stay_opaque(self):
        topic, denm = f"{self.prefix}/other", Denm(road(0))
        listener = self.subscriber(self.far, topic, self.sender)
        payloads = [denm.uper(), Cam(road(0)).uper()]
        for payload in payloads:
            self.sender.publish(topic, payload)
        self.assert_gets(listener, payloads, self.sender)
        self.assertEqual(self.stored(self.west), [])
        self.assertIsNone(self.west.position_of(self.sender))

    def test_user_properties_make_no_warning_of_another_message(self):
        topic = f"{self.prefix}/other"
        listener = self.subscriber(self.far, topic, self.sender)
        area = [("verge-position", str(road(0))), ("verge-relevance", "5")]
        self.sender.publish(topic, b"for all", UserProperty=area)
        self.assert_gets(listener, [b"for all"], self.sender)

    def test_a_truncated_frame_leaves_no_panic_in_the_log(self):
        radiotap_of_72_bytes = bytes([0, 0, 72, 0, 2, 0, 0, 0])
        listener = self.subscriber(self.west, self.cams, self.sender)
        self.sender.publish(self.cams, radiotap_of_72_bytes)
        self.assert_gets(listener, [radiotap_of_72_bytes], self.sender)
        self.assertEqual([it for it in self.site.logs().splitlines() if "panicked" in it], [])

    # Who gets a warning

    def test_a_denm_reaches_the_nodes_of_its_area(self):
        listeners = {node: self.subscriber(node, self.denms, self.sender) for node in self.nodes}
        always = [self.west, self.regional, self.unplaced]
        cases = [
            (Denm(road(0)), [self.east]),
            (Denm(road(-900)), [self.east]),
            (Denm(road(-1100)), []),
            (Denm(road(-1400), relevance=None), [self.east]),
            (Denm(road(-1600), relevance=None), []),
            (Denm(road(19_000)), [self.far]),
            (Denm(road(10_000), relevance=10_000), [self.east, self.far]),
        ]
        for denm, _ in cases:
            self.warn(denm)
        for node, listener in listeners.items():
            due = [denm for denm, nodes in cases if node in always + nodes]
            self.assert_gets(listener, [denm.uper() for denm in due], self.sender)
            self.assertCountEqual(self.stored(node), map(self.key, due), node.name)

    def test_a_denm_carries_its_area_and_is_not_retained_under_its_topic(self):
        denm, listener = Denm(road(700), 200), self.subscriber(self.east, self.denms, self.sender)
        forged = [("verge-position", "1,1"), ("verge-relevance", "9"), ("own", "kept")]
        self.sender.publish(self.denms, denm.uper(), retain=True, UserProperty=forged)
        (message,) = self.assert_gets(listener, [denm.uper()], self.sender)
        self.assertEqual(len(message.properties.UserProperty), 3)
        properties = dict(message.properties.UserProperty)
        self.assertEqual((properties["verge-relevance"], properties["own"]), ("200", "kept"))
        for text, degrees in zip(properties["verge-position"].split(","), denm.place, strict=True):
            self.assertAlmostEqual(float(text), degrees, places=5)
        self.assertEqual(self.west.retained(self.denms), [])

    def test_a_geo_subscriber_gets_a_denm_if_its_circle_touches_the_area(self):
        def circle(node, centre):
            return self.subscriber(node, f"$geo/{road(centre)},100/{self.denms}", self.sender)

        denm = Denm(road(1000), relevance=500)
        nodes = self.west, self.east, self.far
        touching = [circle(node, 1550) for node in nodes]
        apart = [circle(node, 1650) for node in nodes]
        self.warn(denm)
        for client in touching:
            self.assert_gets(client, [denm.uper()], self.sender)
        for client in apart:
            self.assert_gets(client, [], self.sender)
        self.assert_gets(circle(self.east, 450), [denm.uper()], self.sender)
        self.assert_gets(circle(self.east, 350), [], self.sender)

    def test_a_denm_from_the_http_api_is_a_warning_too(self):
        denm = Denm(road(0))
        payload = base64.b64encode(denm.uper()).decode()
        message = {"topic": self.denms, "payload": payload, "payload_encoding": "base64", "qos": 1}
        self.regional.api("/api/v1/publish", message)
        self.site.until("the warning is stored", lambda: self.stored(self.east))
        self.assert_in_force(self.east, [denm])

    # A warning's life

    def test_a_late_subscriber_gets_every_warning_in_force(self):
        first = Denm(road(0))
        denms = [first, replace(first, sequence=8), Denm(road(50))]
        replayed = 'verge_v2x_warnings_total{result="replayed"}'
        before = self.east.metric(replayed)
        self.warn(*denms)
        for message in self.assert_in_force(self.east, denms):
            self.assertEqual((message.topic, message.retain), (self.denms, True))
        self.assert_reaches(self.east, replayed, before + len(denms))
        self.assert_in_force(self.far, [])

        client = self.connect(self.east)
        client.subscribe(self.denms, retainHandling=2)
        client.subscribe(f"$share/group/{self.denms}")
        client.subscribe(self.cams)
        self.assert_gets(client, [], self.sender)

    def test_a_session_that_resumes_in_the_area_gets_the_warning(self):
        denm, car = (
            Denm(road(0)),
            self.subscriber(self.far, self.denms, self.sender, persistent=True),
        )
        self.warn(denm)
        self.assert_gets(car, [], self.sender)
        car.close()
        self.assert_in_force(self.east, [denm])
        car = self.connect(self.east, car.name, persistent=True)
        self.assertTrue(car.session_present)
        self.assertEqual({message.payload for message in car.take(1)}, {denm.uper()})

    def test_a_restarted_node_has_old_and_missed_warnings(self):
        old, withdrawn, missed = Denm(road(0)), Denm(road(0)), Denm(road(0))
        self.warn(old, withdrawn)
        self.assert_in_force(self.east, [old, withdrawn])
        self.east.stop()
        try:
            self.warn(withdrawn.next(termination="cancellation"), missed)
        finally:
            self.east.start()
            self.wait_for_links(self.nodes)
        self.assert_in_force(self.east, [old, missed])

    def test_an_update_replaces_a_warning_and_an_older_repetition_does_not(self):
        first = Denm(road(0))
        update = first.next(relevance=1000)
        listener = self.subscriber(self.east, self.denms, self.sender)
        self.warn(first, update)
        self.assert_gets(listener, [first.uper(), update.uper()], self.sender)
        repeater = self.connect(self.east)
        for stale in first, replace(update, validity=800):
            repeater.publish(self.denms, stale.uper())
        self.sender.sync(repeater)
        for node in self.west, self.east:
            self.assert_in_force(node, [update])

    def test_versions_that_pass_a_slow_regional_node_come_once(self):
        first = Denm(road(0))
        second = first.next(relevance=1000)
        versions = first, second, second.next(validity=700)
        listener = self.subscriber(self.east, self.denms, self.sender)
        self.site.until("the neighbours are linked", lambda: self.west.is_linked_to("east"))
        regional = self.site.servers["regional"]
        regional.send_signal(signal.SIGSTOP)
        try:
            self.warn(*versions)
            payloads = [message.payload for message in listener.take(len(versions))]
        finally:
            regional.send_signal(signal.SIGCONT)
        self.assertEqual(payloads, [denm.uper() for denm in versions])
        self.assert_gets(listener, [], self.sender)

    def test_an_update_and_a_cancellation_reach_the_earlier_area(self):
        first, second = Denm(road(1500)), Denm(road(1500))
        plain = self.subscriber(self.east, self.denms, self.sender)
        circle = self.subscriber(self.east, f"$geo/{road(1500)},10/{self.denms}", self.sender)
        moved = first.next(place=road(20_000))
        cancellation = second.next(place=road(20_000), termination="cancellation")
        versions = first, second, moved, cancellation
        self.warn(*versions)
        for client in plain, circle:
            self.assert_gets(client, [denm.uper() for denm in versions], self.sender)
        self.assert_in_force(self.far, [moved])
        late = self.subscriber(self.east, f"$geo/{road(1500)},10/{self.denms}", self.sender)
        self.assert_gets(late, [], self.sender)

    def test_a_cancellation_removes_a_warning_for_good(self):
        kept, cancelled, negated = Denm(road(0)), Denm(road(0)), Denm(road(0))
        self.warn(kept, cancelled, negated)
        listener = self.subscriber(self.east, self.denms, self.sender)
        self.assertEqual(len(listener.take(3)), 3)
        series = 'verge_v2x_warnings_total{result="cancelled"}'
        before = self.west.metric(series)
        ends = [cancelled.next(termination="cancellation"), negated.next(termination="negation")]
        self.warn(*ends)
        self.assert_gets(listener, [denm.uper() for denm in ends], self.sender)
        self.assert_reaches(self.west, series, before + len(ends))

        repeater = self.connect(self.east)
        repeater.publish(self.denms, cancelled.uper())
        self.sender.sync(repeater)
        self.warn(negated)
        for node in self.west, self.east, self.regional:
            self.assert_in_force(node, [kept])

    def test_a_repetition_from_outside_the_area_does_not_undo_a_cancellation(self):
        denm, repeater = Denm(road(0)), self.connect(self.far)
        self.warn(denm, denm.next(termination="cancellation"))
        self.assert_in_force(self.east, [])
        repeater.publish(self.denms, denm.uper())
        self.connect(self.east).sync(repeater)
        self.assert_in_force(self.east, [])

    def test_clients_can_neither_read_nor_write_stored_warnings(self):
        denm = Denm(road(0))
        self.warn(denm)
        self.assertEqual(self.sender.subscribe("$warnings/#"), NOT_AUTHORIZED)
        self.assertEqual(self.sender.publish(self.key(denm), b"", retain=True), NOT_AUTHORIZED)
        self.assert_in_force(self.west, [denm])

    def test_a_warning_ends_with_its_validity(self):
        lasting = Denm(road(0))
        over = Denm(road(0), validity=60, detected=now_ms() - 61_000)
        ending = Denm(road(0), validity=60, detected=now_ms() - 59_000)
        from_the_future = Denm(road(0), validity=1, detected=now_ms() + 3_600_000)
        listener = self.subscriber(self.east, self.denms, self.sender)
        self.warn(lasting, over)
        self.assert_gets(listener, [lasting.uper(), over.uper()], self.sender)
        self.assertEqual(self.stored(self.east), [self.key(lasting)])
        self.warn(ending, from_the_future)
        # Message expiry is rounded up to whole seconds.
        end = now_ms() + 2000
        self.site.until("the short warnings are over", lambda: now_ms() > end)
        for node in self.west, self.east:
            self.assert_in_force(node, [lasting])

    # Positions

    def test_near_follows_a_vehicle_of_mqtt_3_by_its_cams(self):
        car = self.subscriber(
            self.east, f"$near/200/{self.cams}/other", self.sender, version=MQTTv311
        )
        others = {metres: Cam(road(metres)).uper() for metres in (750, 850, 1150, 1250, 1600)}
        for metres, near in (None, []), (1000, [850, 1150]), (1420, [1250, 1600]):
            if metres:
                self.drive(car, metres)
            for payload in others.values():
                self.sender.publish(f"{self.cams}/other", payload)
            self.assert_gets(car, [others[at] for at in near], self.sender)

    def test_a_vehicle_gets_a_warning_when_it_enters_the_area(self):
        ahead, later = Denm(road(1000), relevance=200), Denm(road(1100), relevance=200)
        car = self.subscriber(self.east, f"$near/0/{self.denms}", self.sender, version=MQTTv311)
        self.drive(car, 700)
        self.warn(ahead)
        self.assert_gets(car, [], self.sender)
        for metres, due in (780, []), (820, [ahead.uper()]), (950, []):
            self.drive(car, metres)
            self.assert_gets(car, due, self.sender)
        self.warn(later)
        self.assert_gets(car, [later.uper()], self.sender)

    def test_near_refuses_bad_filters(self):
        for prefix in "$near/-1", "$near/1.5", "$near/20040001", "$near", "$share/g/$near/5":
            self.assertEqual(self.sender.subscribe(f"{prefix}/a"), FILTER_INVALID, prefix)
        self.assertEqual(self.sender.subscribe("$near/20040000/a"), 1)

    def test_the_api_shows_the_position_of_the_last_cam(self):
        car = self.connect(self.east, version=MQTTv311)
        self.assertIsNone(self.east.position_of(car))
        for metres in 1400, 1450:
            self.drive(car, metres)
            self.assertEqual(self.east.position_of(car), road(metres))
        for payload in Cam(None).uper(), Denm(road(0)).uper():
            car.publish(self.cams, payload)
            self.assertEqual(self.east.position_of(car), road(1450))

    def test_cams_steer_a_vehicle_to_the_nearest_node(self):
        car = self.connect(self.west, persistent=True, user_properties=[("verge-steer", "1")])

        def is_sent_away():
            car.paho.publish(self.cams, Cam(road(1400)).uper())
            return "DISCONNECT" in car.answers

        self.site.until("the vehicle is sent away", is_sent_away)
        code, properties = car.answer("DISCONNECT")
        self.assertEqual(code.value, USE_ANOTHER_SERVER)
        self.assertIn(f"127.0.0.1:{self.east.port}", properties.ServerReference)

    def test_mec_030_names_the_nearest_nodes(self):
        def request(protocol, scheme, location):
            wanted = {"infoProtocol": {"msgProtocol": [protocol], "protImplementation": scheme}}
            return {"v2xMsgDistributionServer": [wanted], "locationInfo": [location]}

        here = {"geoArea": {"latitude": road(1400).lat, "longitude": road(1400).lon}}
        servers = self.regional.api(MEC_030, request(2, "tcp", here))["v2xMsgDistributionServer"]
        nearest = self.east, self.west, self.far
        self.assertEqual(
            [server["infoConnection"] for server in servers],
            [{"ipAddress": "127.0.0.1", "port_number": node.port} for node in nearest],
        )
        amqp = 4
        for body, status in [
            (request(2, "tcp", {}), 400),
            (request(2, "quic", here), 404),
            (request(amqp, "tcp", here), 404),
        ]:
            with self.assertRaises(urllib.error.HTTPError) as refusal:
                self.regional.api(MEC_030, body)
            with refusal.exception as answer:
                self.assertEqual(answer.code, status, body)

    def test_the_cloud_table_has_position_speed_and_heading(self):
        self.site.start(
            "cloud",
            *("verge-cloud", "run", "--data-dir", "cloud", "--lake", "lake"),
            *("--admin", f"127.0.0.1:{free_port()}", "--join", self.regional.mesh),
            *("--mesh-listen", f"127.0.0.1:{free_port(socket.SOCK_DGRAM)}"),
            *("--set", "mesh.dev=true", "--set", "lake.commit_interval=50ms"),
        )
        cam = Cam(road(40), speed=12.5, heading=90.5)
        cases = [(payload, [*cam.place, 12.5, 90.5]) for payload in cam.forms().values()]
        cases += [
            (Denm(road(80)).uper(), [*road(80), None, None]),
            (Cam(None).uper(), [None] * 4),
            (b"\xff" * 50, [None] * 4),
        ]
        for payload, _ in cases:
            self.sender.publish("lake/cam", payload)
        columns = "lat", "lon", "speed", "heading"
        sql = f"SELECT {', '.join(columns)} FROM messages ORDER BY seq"

        def all_rows():
            query = "verge-cloud", "query", sql, "--lake", "lake", "--format", "json"
            rows = json.loads(self.site.run_program(*query, check=False).stdout or "[]")
            return len(rows) == len(cases) and rows

        rows = self.site.until("all rows are committed", all_rows)
        found = [[row.get(column) for column in columns] for row in rows]
        self.assertEqual(found, [values for _, values in cases])

    # Helpers

    def warn(self, *denms):
        for denm in denms:
            self.sender.publish(self.denms, denm.uper())

    def drive(self, car, metres):
        car.publish(f"{self.cams}/{car.name}", Cam(road(metres)).uper())

    def key(self, denm):
        return f"$warnings/{self.prefix}/v2x/{denm.origin}/{denm.sequence}"

    def stored(self, node):
        return node.retained(f"$warnings/{self.prefix}/#")

    def assert_in_force(self, node, denms):
        """A client that subscribes after all of the sender's messages gets exactly these."""
        client = self.connect(node)
        client.sync(self.sender)
        client.subscribe(self.denms)
        messages = self.assert_gets(client, [denm.uper() for denm in denms], self.sender)
        client.close()
        return messages

    def assert_reaches(self, node, series, count):
        self.site.until(f"{series} is {count}", lambda: node.metric(series) >= count)
        self.assertEqual(node.metric(series), count, series)

    def head(self, kind, message):
        common = {"type": kind, "station_id": message.station, "station_type": PASSENGER_CAR}
        return common | {"time": message.time}

    def row(self, rule, payload):
        client = self.connect(self.west)
        client.subscribe(f"rows/{rule}")
        client.publish("decode/one", payload)
        client.sync(client)
        messages = client.take(0)
        client.close()
        self.assertEqual(len(messages), 1, self.west.api(f"/api/v1/rules/{rule}"))
        return json.loads(messages[0].payload)

    def assert_fields(self, payload, expected):
        self.assertEqual(self.row("fields", payload), expected)
