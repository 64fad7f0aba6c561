"""Somebody is told when a `$near` subscription cannot be served."""

from road import Car, Node, Road, road

V2X = "v2x.topics=road/v2x/#"
WARNINGS = "road/v2x/denm/#"


class PositionAlarms(Road):
    def test_near_for_warnings_that_are_not_read_raises_an_alarm(self):
        node = Node(self, "node", V2X)
        car = Car(self, node.port, tells={"verge-position": road(0)})
        for topic_filter in f"$near/0/{WARNINGS}", "$near/300/chat":
            car.subscribe(topic_filter)
        self.assertNotIn("$near", node.get("readyz"))
        car.subscribe("$near/0/fleet/v2x/denm/#")
        self.until("the alarm is raised", lambda: "outside v2x.topics" in node.get("readyz"))
        car.leave()
        self.until("it has ended", lambda: "$near" not in node.get("readyz"))

    def test_near_without_a_position_is_refused_or_raises_an_alarm(self):
        node = Node(self, "node")
        self.assertEqual(Car(self, node.port, "old", v3=True).subscribe(f"$near/0/{WARNINGS}"), 0x80)
        car = Car(self, node.port)
        self.assertEqual(car.subscribe(f"$near/0/{WARNINGS}"), 1)
        self.until("the alarm is raised", lambda: "1 $near subscribers have no position" in node.get("readyz"))
        self.assertIn("v2x.topics", self.run_program("verge", "ctl", "--admin", node.admin, "alarms", check=False).stdout)
        car.report(0)
        self.until("it has ended", lambda: "have no position" not in node.get("readyz"))
        self.assertIn("outside v2x.topics", node.get("readyz"))
