"""One of each kind of thing that a mesh stores, and the checks that it is still there."""

from actions import (
    NOT_AUTHORIZED,
    PASSWORD,
    add_file,
    add_user,
    ask,
    deny_publishing,
    downloaded_hash,
    executions,
    login,
    publish_some,
    shadow,
    take_all,
)
from messages import Denm, road
from mixed import regionals

ALICE = {"name": "alice", "password": PASSWORD, "persistent": True}
DENMS = "road/v2x/denm"
SHADOW = {"reported": {"heating": 18}}


class State:
    def __init__(self, test, side):
        """Stores everything through these two nodes."""
        self.test = test
        issuer, unit = side
        for name in "alice", "banned":
            add_user(issuer, name)
        issuer.ctl("ban", "username", "banned")
        deny_publishing(issuer, "locked")
        issuer.ctl("queues", "add", "work", "work/#")
        issuer.ctl("jobs", "add", "wipers", "--things", "van", "--document", "{}")
        self.file = add_file(issuer)
        test.assert_becomes(side, lambda it: len(it.items("files")), 1)

        test.assert_becomes(side, lambda it: shadow(it, "van"), 404)
        van = test.connect(unit, "van")
        ask(van, "shadow/update", state=SHADOW)
        ask(van, "jobs/start-next")

        for topic, payload in ("signs/kept", b"80"), ("signs/gone", b"60"), ("signs/gone", b""):
            van.publish(topic, payload, retain=True)
        self.warning, ended = Denm(road(0), validity=3600), Denm(road(0))
        for denm in self.warning, ended, ended.next(termination="cancellation"):
            van.publish(DENMS, denm.uper())

        test.subscriber(unit.north, "mail", van, **ALICE).close()
        self.mail, self.work = publish_some(van, "mail"), publish_some(van, "work/a")
        van.close()
        self.assert_is_at(test.nodes)

    def assert_is_at(self, nodes):
        """Checks what every node has, or can fetch."""
        becomes = self.test.assert_becomes
        # The other realm, because a clean start would end her session.
        becomes(nodes, lambda it: login(it.south, "alice"), "Success")
        becomes(nodes, lambda it: login(it.south, "banned"), "Banned")
        becomes(nodes, lambda it: shadow(it, "van"), (1, SHADOW))
        becomes(nodes, lambda it: executions(it, "wipers"), {"van": "IN_PROGRESS"})
        becomes(nodes, lambda it: downloaded_hash(it, self.file), self.file)
        becomes(regionals(nodes), lambda it: it.retained("signs/#"), ["signs/kept"])
        becomes(nodes, lambda it: len(it.warnings("road")), 1)
        for node in nodes:
            client = self.test.connect(node)
            self.test.assertEqual(client.publish("locked", b""), NOT_AUTHORIZED, node)
            client.subscribe("signs/#")
            client.subscribe(DENMS)
            take_all(client, [b"80", self.warning.uper()])
            client.close()

    def collect_at(self, node):
        """Takes the messages of the offline session and of the work queue."""
        alice, worker = self.test.connect(node.north, **ALICE), self.test.connect(node)
        self.test.assertTrue(alice.session_present)
        self.test.assertEqual([it.payload for it in alice.take(len(self.mail))], self.mail)
        take_all(alice, publish_some(worker, "mail", 1))
        worker.subscribe("$queue/work")
        take_all(worker, self.work)
