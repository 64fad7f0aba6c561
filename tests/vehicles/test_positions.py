"""A vehicle gets the warnings around it at any node, or somebody is told why not."""

from road import Car, Node, Road, cam, road

V2X = "v2x.topics=road/v2x/#"
WARNINGS = "road/v2x/denm/#"


class Positions(Road):
    def far_from_its_unit(self, topology):
        common = (V2X, f"mesh.topology={topology}")
        hub = Node(self, "hub", *common, "node.role=regional")
        own, there, idle = (
            Node(self, name, *common, f"node.position={road(km)}", "mesh.dials_only=true", join=hub)
            for name, km in (("own", 0), ("there", 20), ("idle", 1))
        )
        self.linked(hub, own, there, idle)
        there.warn("road/v2x/denm/stored", 20)
        hub.warn("road/v2x/denm/circle", 40)
        hub.warn("road/v2x/denm/wide", -8)
        hub.warn("road/v2x/denm/nowhere", 90)
        self.until("the hub has all", lambda: hub.metric("verge_v2x_stored") >= 4)

        near, plain, circle, wide = (Car(self, own.port, name, v3=True) for name in ("near", "plain", "circle", "wide"))
        near.subscribe(f"$near/0/{WARNINGS}")
        near.subscribe("$near/300/road/v2x/cam/other")
        plain.subscribe(WARNINGS)
        near.publish("road/v2x/cam/near", cam(20))
        for car in (near, plain):
            self.until("it has the stored warning", lambda car=car: "road/v2x/denm/stored" in car.topics())

        other = Car(self, there.port, "other")
        there.warn("road/v2x/denm/new", 20)
        self.until("it has the new warning", lambda: "road/v2x/denm/new" in near.topics())
        self.until(
            "it has a CAM", lambda: other.publish("road/v2x/cam/other", cam(20.1)) or "road/v2x/cam/other" in near.topics()
        )

        circle.subscribe(f"$geo/{road(40)},100/{WARNINGS}")
        wide.subscribe(f"$near/9000/{WARNINGS}")
        wide.publish("road/v2x/cam/wide", cam(0))
        self.until("both have theirs", lambda: circle.got and wide.got)
        self.assertEqual({*circle.topics()}, {"road/v2x/denm/circle"})
        self.assertEqual({*wide.topics()}, {"road/v2x/denm/wide"})
        self.assertNotIn("road/v2x/denm/nowhere", plain.topics())
        self.assertEqual(idle.metric("verge_v2x_stored"), 0)

    def test_a_leaf_serves_clients_beyond_its_range(self):
        self.far_from_its_unit("leaves")

    def test_a_unit_of_a_full_mesh_does_too(self):
        self.far_from_its_unit("full")

    def test_near_without_a_position_is_refused_or_raises_an_alarm(self):
        node = Node(self, "node")
        self.assertEqual(Car(self, node.port, "old", v3=True).subscribe(f"$near/0/{WARNINGS}"), 0x80)
        car = Car(self, node.port)
        self.assertEqual(car.subscribe(f"$near/0/{WARNINGS}"), 1)
        self.until("the alarm is raised", lambda: "1 $near subscribers have no position" in node.get("readyz"))
        self.assertIn("v2x.topics", self.run_program("verge", "ctl", "--admin", node.admin, "alarms", check=False).stdout)
        car.report(0)
        self.until("it has ended", lambda: "$near" not in node.get("readyz"))
