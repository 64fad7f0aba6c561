"""A vehicle gets the warnings around it at any node."""

import signal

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

    def test_a_regional_node_knows_the_far_clients_of_a_leaf_from_its_start(self):
        hub = Node(self, "hub", "node.role=regional")
        own = Node(self, "own", f"node.position={road(0)}", "mesh.dials_only=true", join=hub)
        self.linked(hub, own)
        car, far = Car(self, own.port, keep=True, tells={"verge-position": road(9)}), {"verge-position": road(9)}
        car.subscribe("$near/300/tim")
        sender = Car(self, hub.port, "sender", tells=far)
        self.until("it is served", lambda: sender.publish("tim", "before") is not None and car.got)
        self.servers["own"].send_signal(signal.SIGSTOP)
        self.addCleanup(self.servers["own"].send_signal, signal.SIGCONT)
        hub.stop()
        hub.start()
        Car(self, hub.port, "sender", tells=far).publish("tim", "meanwhile")
        self.servers["own"].send_signal(signal.SIGCONT)
        self.until("it has the message", lambda: own.publish("wake", "") or "meanwhile" in car.texts())

    def test_a_circle_gets_each_retained_message_that_it_reaches_once(self):
        node = Node(self, "node")
        for km in (0, 1, 2, 50):
            Car(self, node.port, "centre", tells={"verge-position": road(km)}).publish(f"tim/{km}", "x", retain=True)
        car = Car(self, node.port)
        car.subscribe("$near/300/tim/#")
        for km in (0, 0.1, 0.9, 1, 1.1, 2):
            car.report(km)
        self.until("it has the last", lambda: "tim/2" in car.topics())
        self.assertEqual(car.topics(), ["tim/0", "tim/1", "tim/2"])
