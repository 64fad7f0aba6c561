"""V2X warnings between nodes of two releases. test_joining.py has their repair."""

from actions import take_all
from messages import Cam, Denm, road
from mixed import FromNew, FromOld

DENMS = "road/v2x/denm"


class Warnings:
    # Neither unit stores the warnings at the other.
    metres_apart = 20_000

    def test_a_warning_is_raised_and_updated_at_one_release_and_ended_at_the_other(self):
        sender, denm = self.connect(self.here.unit), Denm(road(self.metres_apart))
        listeners = [self.subscriber(node, DENMS, sender) for node in self.there]
        update = denm.next(relevance=200)
        for version in denm, update:
            sender.publish(DENMS, version.uper())
            for listener in listeners:
                self.assert_gets(listener, [version.uper()], sender)
        for node in self.there:
            (stored,) = self.subscriber(node, DENMS, sender).take(1)
            self.assertEqual(stored.payload, update.uper())
            self.assertIn(("verge-relevance", "200"), stored.properties.UserProperty)
        self.assert_becomes(self.nodes, lambda it: len(it.warnings("road")), 1)
        self.connect(self.there.unit).publish(DENMS, update.next(termination="negation").uper())
        self.assert_becomes(self.nodes, lambda it: it.warnings("road"), [])

    def test_a_session_that_has_moved_gets_the_ends_of_only_the_warnings_that_it_was_sent(self):
        sender, near, aside = self.connect(self.here.unit), Denm(road(0)), Denm(road(1500))
        car = self.subscriber(self.here.unit, f"$near/0/{DENMS}", sender, persistent=True)
        car.publish("road/v2x/cam", Cam(road(0)).uper())
        for denm in aside, near:
            sender.publish(DENMS, denm.uper())
        self.assert_gets(car, [near.uper()], sender)
        car.close()
        car = self.connect(self.there.unit, car.name, persistent=True)
        car.publish("road/v2x/cam", Cam(road(self.metres_apart)).uper())
        car.sync(sender)
        car.take(0)
        ends = [denm.next(termination="cancellation").uper() for denm in (aside, near)]
        for end in ends:
            sender.publish(DENMS, end)
        car.sync(sender)
        take_all(car, ends[1:])


class WarningsFromOld(Warnings, FromOld):
    pass


class WarningsFromNew(Warnings, FromNew):
    pass
