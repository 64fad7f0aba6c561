"""A subscription with `$every/` whose session visits a node of the previous release."""

from mixed import FromNew, beside_098d7d9


class Thinning(FromNew):
    @beside_098d7d9
    def test_the_previous_release_sends_everything_and_hands_the_period_back(self):
        car = self.connect(self.here.unit, "car", persistent=True)
        self.assertEqual(car.subscribe("$every/3600000/traffic/control/speed"), 0)
        for node, expected in (self.there.unit, [b"1", b"2"]), (self.here.regional, [b"1"]):
            car.close()
            self.wait_for_mesh()
            car, sender = self.connect(node, "car", persistent=True), self.connect(node)
            car.sync(sender)
            for payload in b"1", b"2":
                sender.publish("traffic/control/speed", payload)
            self.assert_gets(car, expected, sender)
