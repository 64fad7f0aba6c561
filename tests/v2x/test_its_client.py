"""edge-configs/its-client.toml, with clients that use the topics and options of its-client."""

import math
from pathlib import Path

from messages import Cam, Denm, road
from nodes import MeshTest, Node

CONFIGS = Path(__file__).resolve().parents[2] / "edge-configs"
NOT_AUTHORIZED = 0x87
# As on the shipped listener, whose port the test replaces.
TRUSTING = "trust_username=true"
TRACEPARENT = ("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")


def tile(place, depth):
    """The quadkey, with one digit to a topic level."""
    x = (place.lon + 180) / 360
    y = (1 - math.asinh(math.tan(math.radians(place.lat))) / math.pi) / 2
    bits = ((int(x * 2**level) % 2, int(y * 2**level) % 2) for level in range(1, depth + 1))
    return "/".join(str(east + 2 * south) for east, south in bits)


class ItsClient(MeshTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        shipped = ["--config", CONFIGS / "its-client.toml"]
        shipped += ["--set", f"authz.acl_file={CONFIGS / 'its-client-acl.toml'}"]
        cls.west = Node(cls.site, "west", [*shipped, "--position", str(road(0))], None, TRUSTING)
        cls.east = Node(cls.site, "east", [*shipped, "--position", str(road(1500))], cls.west, TRUSTING)
        cls.wait_for_links([cls.west, cls.east])

    def topic(self, queue, kind, sender, place):
        return f"{self.prefix}/{queue}/v2x/{kind}/{sender.name}/{tile(place, 22)}"

    def listener(self, node, kind, place, publisher):
        client = self.connect(node)
        topic_filter = f"{self.prefix}/outQueue/v2x/{kind}/+/{tile(place, 15)}/#"
        self.assertEqual(client.subscribe(topic_filter, 2, retainAsPublished=True), 2)
        client.sync(publisher)
        return client

    def test_a_cam_crosses_the_mesh_unchanged_and_places_its_sender(self):
        car, cam = self.connect(self.west), Cam(road(700), 13.5, 90)
        listeners = [self.listener(node, "cam", cam.place, car) for node in (self.west, self.east)]
        properties = [TRACEPARENT, ("fleet", "7")]
        for qos, payload in enumerate([cam.json_1(), cam.uper(), cam.json_2()]):
            topic = self.topic("inQueue", "cam", car, cam.place)
            car.publish(topic, payload, qos, UserProperty=properties, MessageExpiryInterval=600)
            for listener in listeners:
                (message,) = self.assert_gets(listener, [payload], car)
                self.assertEqual(message.topic, self.topic("outQueue", "cam", car, cam.place))
                self.assertEqual(message.qos, qos)
                self.assertCountEqual(message.properties.UserProperty, properties)
                self.assertLessEqual(message.properties.MessageExpiryInterval, 600)
        self.assertEqual(self.west.position_of(car), cam.place)

    def test_a_denm_waits_on_the_out_queue_until_it_is_cancelled(self):
        car, denm = self.connect(self.west), Denm(road(700), relevance=None)
        topic, payload = self.topic("inQueue", "denm", car, denm.place), denm.json_1()
        early = self.listener(self.east, "denm", denm.place, car)
        car.publish(topic, payload, 0, UserProperty=[TRACEPARENT])
        self.assert_gets(early, [payload], car)

        late = self.listener(self.east, "denm", denm.place, car)
        (message,) = self.assert_gets(late, [payload], car)
        self.assertEqual(message.topic, self.topic("outQueue", "denm", car, denm.place))
        self.assertIn(TRACEPARENT, message.properties.UserProperty)
        self.assertTrue(message.retain)

        cancellation = denm.next(termination="cancellation").json_1()
        car.publish(topic, cancellation, 0)
        self.assert_gets(late, [cancellation], car)
        self.assert_gets(self.listener(self.east, "denm", denm.place, car), [], car)

    def test_no_client_ends_the_stored_warning_of_another(self):
        car, other, denm = self.connect(self.west), self.connect(self.west), Denm(road(700))
        early, payload = self.listener(self.west, "denm", denm.place, car), denm.json_1()
        car.publish(self.topic("inQueue", "denm", car, denm.place), payload)
        self.assert_gets(early, [payload], car)

        forged = denm.next(termination="cancellation").json_1()
        other.publish(self.topic("inQueue", "denm", other, denm.place), forged)
        # It is still delivered, under the name of its publisher.
        (message,) = self.assert_gets(early, [forged], other)
        self.assertEqual(message.topic, self.topic("outQueue", "denm", other, denm.place))
        self.assert_gets(self.listener(self.west, "denm", denm.place, car), [payload], car)

    def test_a_client_writes_only_its_own_in_queue_and_reads_only_the_out_queue(self):
        car, other, denm = self.connect(self.west), self.connect(self.west), Denm(road(0))
        self.assertEqual(other.subscribe(f"$geo/{denm.place},10/{self.prefix}/outQueue/#"), 1)
        self.assertEqual(car.subscribe(f"$near/0/{self.prefix}/outQueue/#"), 1)
        for queue, sender in ("outQueue", car), ("inQueue", other):
            topic = self.topic(queue, "denm", sender, denm.place)
            self.assertEqual(car.publish(topic, denm.json_1()), NOT_AUTHORIZED, topic)
        for topic_filter in "+/inQueue/#", "$near/100/+/inQueue/#", "$warnings/#", "#":
            self.assertEqual(car.subscribe(topic_filter), NOT_AUTHORIZED, topic_filter)
        self.assert_gets(other, [], car)
