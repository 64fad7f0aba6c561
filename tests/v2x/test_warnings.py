"""Warnings and sites at roadside units at 0, 1.5 and 20 km, without a regional node."""

from dataclasses import replace
from pathlib import Path

from messages import DENM_CODER, Cam, Denm, road
from nodes import MeshTest, Node
from sites import ivim, mapem, spatem

AT = ["--config", Path(__file__).with_name("node.toml"), "--position"]
NOT_AUTHORIZED, QUOTA_EXCEEDED = 0x87, 0x97


def hears(client, *payloads):
    """Waits for these payloads, among any others."""
    missing = set(payloads)
    while missing:
        missing -= {it.payload for it in client.take(1)}


class Warnings(MeshTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.east = Node(cls.site, "east", [*AT, str(road(1500))])
        cls.west = Node(cls.site, "west", [*AT, str(road(0))], cls.east)
        cls.far = Node(cls.site, "far", [*AT, str(road(20_000))], cls.east)
        cls.wait_for_links([cls.west, cls.east, cls.far])

    def setUp(self):
        super().setUp()
        self.denms, self.sender = f"{self.prefix}/v2x/denm/a", self.connect(self.west)

    def send(self, *payloads, kind="denm", **options):
        return [
            self.sender.publish(f"{self.prefix}/v2x/{kind}/a", it, **options)
            for it in payloads
        ]

    def vehicle(self, node, metres, radius=0, **options):
        car = self.subscriber(
            node, f"$near/{radius}/{self.prefix}/v2x/+/a", self.sender, **options
        )
        self.drive(car, metres)
        return car

    def drive(self, car, metres):
        car.publish(f"{self.prefix}/v2x/cam", Cam(road(metres)).uper())

    def gets(self, car, *payloads):
        return self.assert_gets(car, payloads, self.sender)

    def test_the_area_includes_the_event_zone(self):
        roadworks = Denm(road(0), 500, zone=(900,) * 21).uper()
        self.send(roadworks)
        self.gets(self.vehicle(self.far, 19_300), roadworks)
        self.gets(self.vehicle(self.far, 19_500))

    def test_an_end_follows_a_vehicle_out_of_the_area_and_through_a_handover(self):
        denms = [Denm(road(0)) for _ in range(3)]
        ends = [it.next(termination="cancellation").uper() for it in denms]
        car, other = (
            self.vehicle(self.west, 0, persistent=True),
            self.vehicle(self.far, 20_000),
        )
        self.send(*map(Denm.uper, denms))
        self.gets(car, *map(Denm.uper, denms))
        self.drive(car, 1000)
        self.send(ends[0])
        self.gets(car, ends[0])
        car.close()
        self.send(ends[1])
        car = self.connect(self.far, car.name, persistent=True)
        self.drive(car, 20_000)
        self.send(ends[2])
        hears(car, *ends[1:])
        self.gets(other)

    def test_a_shorter_validity_follows_a_vehicle_to_a_distant_node(self):
        denm, car = Denm(road(0)), self.vehicle(self.west, 0, persistent=True)
        self.send(denm.uper())
        self.gets(car, denm.uper())
        car.close()
        car = self.connect(self.far, car.name, persistent=True)
        self.drive(car, 20_000)
        shorter = denm.next(validity=120).uper()
        self.send(shorter)
        hears(car, shorter)

    def test_a_group_gets_the_end_again_after_a_late_repetition(self):
        denm = Denm(road(0))
        end = denm.next(termination="cancellation").uper()
        self.send(denm.uper(), end)
        worker = self.subscriber(self.east, f"$share/g/{self.denms}", self.sender)
        self.send(denm.uper())
        self.assertEqual(self.gets(worker, denm.uper(), end)[1].payload, end)

    def test_a_late_repetition_reaches_no_vehicle_and_others_before_the_end(self):
        denm = Denm(road(1500))
        end = denm.next(termination="cancellation").uper()
        self.send(denm.uper(), end)
        self.connect(self.east).sync(self.sender)
        car, office = (
            self.vehicle(self.east, 1500),
            self.subscriber(self.east, self.denms, self.sender),
        )
        self.send(denm.uper())
        self.assertEqual(self.gets(office, denm.uper(), end)[1].payload, end)
        self.gets(car)

    def test_a_new_node_gets_the_warnings_of_a_node_that_is_down(self):
        kept, ended = Denm(road(0)), Denm(road(0))
        self.send(kept.uper(), ended.uper(), ended.next(termination="negation").uper())
        self.connect(self.east).sync(self.sender)
        self.west.stop()
        try:
            new = Node(self.site, "new", [*AT, str(road(100))], self.east)
            new.wait_until_ready()
            listed = self.site.until(
                "it is repaired", lambda: new.warnings(self.prefix)
            )
            self.assertEqual([it["station_id"] for it in listed], [kept.origin])
        finally:
            self.west.start()
            self.wait_for_links([self.west, self.east, self.far])

    def test_a_vehicle_gets_all_that_a_principal_may_raise(self):
        node = Node(
            self.site,
            "alone",
            [*AT, str(road(0)), "--set", "warnings.per_principal_max=1200"],
        )
        node.wait_until_ready()
        self.sender, denms = (
            self.connect(node),
            [Denm(road(0)).json_2() for _ in range(1201)],
        )
        self.assertEqual(self.send(*denms).index(QUOTA_EXCEEDED), 1200)
        self.connect(node).publish(self.denms, denms[-1])
        self.gets(self.vehicle(node, 0), *denms)
        node.stop()

    def test_security_a_cam_topic_neither_raises_nor_ends_a_warning(self):
        denm = Denm(road(0))
        self.send(denm.uper())
        self.send(
            denm.next(termination="negation").uper(),
            Denm(road(0)).uper(),
            kind="cam/car/denm",
        )
        self.assertEqual(
            [it["station_id"] for it in self.west.warnings(self.prefix)], [denm.origin]
        )

    def test_an_operator_raises_and_lists_a_warning_that_no_vehicle_ends(self):
        car = self.vehicle(self.west, 0)
        options = (
            "--position",
            str(road(0)),
            "--cause",
            "3",
            "--radius",
            "150",
            "--format",
            "uper",
        )
        raised = self.east.ctl(
            "warnings", "raise", self.denms, *options, "--validity", "2h"
        )
        denm = DENM_CODER.decode(car.take(1)[0].payload)["denm"]
        self.assertEqual(denm["situation"]["eventType"]["ccAndScc"], ("roadworks3", 0))
        self.assertEqual(
            (denm["management"]["validityDuration"], raised["radius_m"]), (7200, 200)
        )
        self.assertIn(raised, self.far.ctl("warnings", "--mesh")["items"])
        end = Denm(
            road(0),
            termination="negation",
            origin=raised["station_id"],
            sequence=raised["sequence_number"],
        )
        self.assertEqual(
            self.send(replace(end, time=end.time + 10_000).uper()), [NOT_AUTHORIZED]
        )

    def test_a_withdrawal_is_a_negation_in_the_form_of_its_warning(self):
        car = self.vehicle(self.west, 0)
        for form in Denm(road(0)).forms():
            denm = Denm(road(0))
            self.send(denm.forms()[form])
            (listed,) = self.site.until(
                "it is listed", lambda: self.east.warnings(self.prefix)
            )
            self.east.ctl("warnings", "withdraw", listed["id"])
            negation = replace(denm, termination="negation").forms()[form]
            self.assertIn(
                b'"termination":1' if "json" in form else negation,
                car.take(2)[1].payload,
            )
            self.assertEqual(self.send(denm.next().uper()), [NOT_AUTHORIZED])

    def test_a_vehicle_gets_the_map_and_the_signals_of_the_intersection_ahead(self):
        car, lanes = (
            self.vehicle(self.east, 500, radius=300),
            mapem(1, road(1000), revision=2),
        )
        self.send(mapem(1, road(1000)), lanes, mapem(2, road(3000)), kind="mapem")
        self.send(spatem(1), spatem(2), kind="spatem")
        self.gets(car)
        self.drive(car, 800)
        self.assertEqual(self.gets(car, lanes, spatem(1))[0].payload, lanes)
        self.send(spatem(1, phase="dark"), spatem(2, phase="dark"), kind="spatem")
        self.gets(car, spatem(1, phase="dark"))

    def test_a_retained_map_comes_on_approach_until_it_is_removed(self):
        self.send(lanes := mapem(1, road(1000)), kind="mapem", retain=True)
        car = self.vehicle(self.east, 900, radius=300)
        self.gets(car, lanes)
        car.subscribe(f"$near/300/{self.prefix}/v2x/+/a")
        self.gets(car, lanes)
        self.send(b"", kind="mapem", retain=True)
        self.gets(self.vehicle(self.east, 900, radius=300))

    def test_a_road_sign_holds_along_its_zone_until_it_is_cancelled(self):
        self.send(sign := ivim(road(0), [900, 900], ahead_ms=3_600_000), kind="ivim")
        car = self.vehicle(self.east, 1700)
        self.gets(car, sign)
        self.send(end := ivim(), kind="ivim")
        self.gets(car, end)
        self.gets(self.vehicle(self.east, 1700))

    def test_a_late_retained_repetition_does_not_bring_back_a_road_sign(self):
        sign = ivim(road(0), [9], ahead_ms=3_000)
        self.send(sign, ivim(ahead_ms=3_000), sign, kind="ivim", retain=True)
        car = self.vehicle(self.west, 0)
        car.subscribe(f"$near/300/{self.prefix}/v2x/+/a")
        self.gets(car)

    def test_an_intersection_that_moves_replaces_its_map_and_keeps_its_signals(self):
        # The places are on both sides of the border of a cell.
        old, new = (road(0)._replace(lat=it) for it in (48.127, 48.129))
        self.send(mapem(1, old), moved := mapem(1, new, revision=2), kind="mapem")
        car = self.vehicle(self.west, 0, 90_000)
        self.send(spatem(1), kind="spatem")
        self.gets(car, moved, spatem(1))

    def test_a_retained_sign_holds_in_its_zone_until_a_far_end_without_a_stamp(self):
        self.send(sign := ivim(road(0), [900, 900]), kind="ivim", retain=True)
        car = self.vehicle(self.east, 1700)
        self.gets(car, sign)
        car.subscribe(f"$near/0/{self.prefix}/v2x/+/a")
        self.gets(car, sign)
        end = ivim(stamped=False)
        self.connect(self.far).publish(f"{self.prefix}/v2x/ivim/a", end)
        self.gets(car, end)

    def test_signals_without_a_map_stay_in_their_town_and_beside_others(self):
        here = [spatem(1, 2), spatem(1)]
        for signals, metres in [(here, 0), ([spatem(1, phase="dark")], 50_000)]:
            self.send(
                *signals,
                kind="spatem",
                UserProperty=[("verge-position", str(road(metres)))],
            )
        self.gets(self.vehicle(self.west, 0, 50), *here)

    def test_signals_reach_each_of_their_own_intersections(self):
        maps = (
            mapem(1, road(0)),
            mapem(2, road(20_000)),
            mapem(1, road(20_000), station=2),
        )
        self.send(*maps, kind="mapem")
        here, there = self.vehicle(self.west, 0, 50), self.vehicle(self.far, 20_000, 50)
        self.send(spatem(1), spatem(1, station=2), spatem(1, 2), kind="spatem")
        self.gets(here, maps[0], spatem(1), spatem(1, 2))
        self.gets(there, *maps[1:], spatem(1, station=2), spatem(1, 2))


class DroppedEnds(MeshTest):
    def test_an_end_that_a_queue_has_dropped_comes_when_the_session_resumes(self):
        node = Node(
            self.site,
            "small",
            ["--set=v2x.topics=+/v2x/#", "--set=queue.messages_max=4"],
        )
        node.wait_until_ready()
        for repetitions, options in [(4, {}), (0, {"MessageExpiryInterval": 0})]:
            topic, denm = f"r{repetitions}/v2x/denm", Denm(road(0))
            sender, car = self.connect(node), self.connect(node, persistent=True)
            car.subscribe(topic)
            sender.publish(topic, denm.uper())
            car.take(1)
            car.subscribe("after-its-puback")
            car.close()
            for _ in range(repetitions):
                sender.publish(topic, denm.uper())
            end = denm.next(termination="cancellation").uper()
            sender.publish(topic, end, **options)
            car = self.connect(node, car.name, persistent=True)
            self.assertEqual(car.take(repetitions + 1)[-1].payload, end)

    def test_a_connected_client_gets_a_dropped_end_when_it_has_room(self):
        options = [
            "v2x.topics=+/v2x/#",
            "queue.messages_max=4",
            "session.inflight_max=1",
        ]
        node = Node(self.site, "slow", [f"--set={it}" for it in options])
        node.wait_until_ready()
        sender, car = self.connect(node), self.connect(node, persistent=True)
        car.subscribe("r/#")
        denm = Denm(road(0))
        end = denm.next(termination="cancellation").uper()
        with car.changed:  # Stops its network thread.
            sender.publish("r/v2x/denm", denm.uper())
            for _ in range(8):
                sender.publish("r/other", b"")
            sender.publish("r/v2x/denm", end)
        hears(car, end)

    def test_ends_reach_a_vehicle_that_has_left_their_area_and_lost_its_node(self):
        hub = Node(self.site, "hub", [*AT, str(road(20_000)), "--role=regional"])
        unit = Node(self.site, "unit", [*AT, str(road(0))], hub)
        self.wait_for_links([hub, unit])
        sender, topic = self.connect(hub), "r/v2x/denm/a"
        cars = [
            self.subscriber(unit, f"$near/0/{topic}", sender, persistent=True)
            for _ in range(2)
        ]
        denms = [Denm(road(0)) for _ in range(3)]
        ends = [it.next(termination="cancellation").uper() for it in denms]
        for denm in denms:
            sender.publish(topic, denm.uper())
        for car in cars:
            car.publish("r/v2x/cam", Cam(road(0)).uper())
            hears(car, *map(Denm.uper, denms))
        unit.kill()
        sender.publish(topic, ends[0])
        for car, node, count in [(cars[0], hub, 2), (cars[1], unit, 3)]:
            if node is unit:
                unit.start()
                self.wait_for_links([hub, unit])
            resumed = self.connect(node, car.name, persistent=True)
            self.assertTrue(resumed.session_present)
            resumed.publish("r/v2x/cam", Cam(road(20_000)).uper())
            sender.publish(topic, ends[count - 1])
            hears(resumed, *ends[:count])
