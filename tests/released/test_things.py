"""Shadows and jobs between nodes of two releases."""

import json

from actions import ask, executions, shadow
from mixed import FromNew, FromOld


class Things:
    def test_a_shadow_follows_its_vehicle_and_a_delta_reaches_it(self):
        self.assert_becomes(self.nodes, lambda it: shadow(it, "car"), 404)
        car, reported = self.connect(self.here.unit, "car"), {"heating": 18, "doors": [1, 2]}
        ask(car, "shadow/update", state={"reported": reported})
        car.close()
        self.assert_becomes(self.there, lambda it: shadow(it, "car"), (1, {"reported": reported}))

        deltas, backend = "$aws/things/car/shadow/update/delta", self.connect(self.here.regional)
        car = self.subscriber(self.there.unit, deltas, backend, name="car")
        self.here.regional.ctl("shadows", "update", "car", "--desired", '{"heating": 21}')
        self.assertEqual(json.loads(car.take(1)[0].payload)["state"], {"heating": 21})
        self.assert_becomes(self.nodes, lambda it: shadow(it, "car")[0], 2)

        # The unit is left with a replica of the other release.
        self.there.regional.stop()
        car = self.connect(self.there.unit, "car")
        ask(car, "shadow/update", state={"reported": {"heating": 21, "doors": None}}, version=2)
        state = {"desired": {"heating": 21}, "reported": {"heating": 21}}
        self.assert_becomes(self.here, lambda it: shadow(it, "car"), (3, state))
        ask(car, "shadow/delete")
        self.assert_becomes(self.here, lambda it: shadow(it, "car"), 404)

    def test_a_job_begins_at_one_release_and_ends_at_the_other(self):
        self.assert_becomes(self.nodes, lambda it: shadow(it, "car"), 404)
        car = self.connect(self.there.unit, "car")
        self.here.regional.ctl("jobs", "add", "wipers", "--things", "car", "--document", '{"n": 1}')
        self.assert_status("QUEUED")
        started = ask(car, "jobs/start-next", statusDetails={"step": "2"})["execution"]
        self.assertEqual(started["jobDocument"], {"n": 1})
        car.close()
        self.assert_status("IN_PROGRESS")
        car = self.connect(self.here.unit, "car")
        self.assertEqual(ask(car, "jobs/wipers/get")["execution"], started)
        ask(car, "jobs/wipers/update", status="SUCCEEDED")
        self.assert_status("SUCCEEDED")

    def assert_status(self, status):
        self.assert_becomes(self.nodes, lambda it: executions(it, "wipers"), {"car": status})


class ThingsFromOld(Things, FromOld):
    pass


class ThingsFromNew(Things, FromNew):
    pass
