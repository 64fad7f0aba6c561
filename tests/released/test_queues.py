"""Work queues whose publishers, messages and workers are at nodes of two releases."""

from actions import publish_some
from mixed import FromNew, FromOld


class Queues:
    def setUp(self):
        super().setUp()
        self.here.regional.ctl("queues", "add", "work", "work/#", "--attempts-max", "1")
        self.assert_shows(waiting=0)

    def test_workers_at_both_releases_share_the_messages(self):
        workers = [self.worker(side.unit) for side in (self.here, self.there)]
        self.assert_shows(workers=2)
        sent = [it for node in self.nodes for it in publish_some(self.connect(node), "work/a")]
        self.assert_shows(waiting=0, inflight=0, delivered=len(sent))
        self.assertCountEqual([it.payload for worker in workers for it in worker.take(1)], sent)

    def test_a_backlog_moves_to_the_other_release_and_is_leased_back(self):
        self.here.regional.stop()
        sent = publish_some(self.connect(self.here.unit), "work/a")
        waiting = 'verge_work_queue_waiting_messages{queue="work"}'
        self.assert_becomes([self.there.regional], lambda it: it.metric(waiting), len(sent))
        worker = self.worker(self.here.unit)
        self.assert_shows(waiting=0, inflight=0, delivered=len(sent))
        self.assertCountEqual([it.payload for it in worker.take(0)], sent)

    def test_a_failure_at_the_other_release_makes_a_dead_letter_that_it_can_replay(self):
        failing = self.worker(self.there.unit)
        failing.paho.manual_ack_set(True)
        self.connect(self.here.regional).publish("work/a", b"hard")
        failing.take(1)
        failing.close()
        self.assert_shows(dead_letters=1)
        (letter,) = self.there.regional.items("dead-letters/queues/work")
        self.assertEqual((letter["payload"], letter["attempts"]), ("hard", 1))
        self.there.regional.ctl("queues", "replay", "work", "--all")
        self.assertEqual([it.payload for it in self.worker(self.there.unit).take(1)], [b"hard"])
        self.assert_shows(waiting=0, inflight=0, dead_letters=0)

    def worker(self, node):
        client = self.connect(node)
        self.assertEqual(client.subscribe("$queue/work"), 1)
        return client

    def assert_shows(self, **counts):
        def shown(node):
            queue = node.api("/api/v1/queues/work")
            return {key: queue[key] for key in counts}

        self.assert_becomes(self.running(), shown, counts)


class QueuesFromOld(Queues, FromOld):
    pass


class QueuesFromNew(Queues, FromNew):
    pass
