"""Retained messages, Wills and principals between nodes of two releases."""

import socket

from actions import PASSWORD, add_user, login, publish_some
from mixed import FromNew, FromOld, regionals


class Clients:
    def test_retained_messages_are_stored_replaced_and_removed(self):
        sender, other = self.connect(self.here.unit), self.connect(self.there.unit)
        for topic in "signs/replaced", "signs/removed":
            other.publish(topic, b"earlier", retain=True)
        self.assert_becomes(regionals(self.nodes), lambda it: len(it.retained("signs/#")), 2)
        properties = {"ContentType": "text/plain", "UserProperty": [("lane", "2")]}
        sender.publish("signs/replaced", b"later", retain=True, **properties)
        sender.publish("signs/removed", b"", retain=True)
        self.assert_becomes(regionals(self.nodes), lambda it: it.retained("signs/#"), ["signs/replaced"])
        for node in self.nodes:
            (message,) = self.assert_gets(self.subscriber(node, "signs/#", sender), [b"later"], sender)
            self.assertEqual((message.payload, message.retain), (b"later", True))
            self.assertEqual({it: getattr(message.properties, it) for it in properties}, properties)

    def test_a_will_comes_for_a_lost_client_or_node_and_not_for_a_move(self):
        sender = self.connect(self.here.unit)
        watcher = self.subscriber(self.there.unit, "wills", sender)
        moved, lost, _ = (
            self.connect(self.here.unit, name, persistent=True, will=("wills", name))
            for name in ("moved", "lost", "stranded")
        )
        self.wait_for_mesh()
        self.assertTrue(self.connect(self.there.unit, "moved", persistent=True).session_present)
        moved.answer("DISCONNECT")
        lost.paho.socket().shutdown(socket.SHUT_RDWR)
        self.assert_gets(watcher, [b"lost"], sender)
        self.wait_for_mesh()
        # Only the other release is left to publish the last Will.
        for node in self.here:
            node.kill()
        self.assert_gets(watcher, [b"stranded"], self.connect(self.there.regional))

    def test_a_session_follows_its_principal_and_no_namesake_of_another_realm(self):
        add_user(self.here.regional, "alice")
        self.assert_becomes(regionals(self.nodes), lambda it: len(it.items("users")), 1)
        sender = self.connect(self.there.regional)
        options = {"name": "alice", "password": PASSWORD, "persistent": True}
        self.subscriber(self.here.unit.north, "mail", sender, **options).close()
        payloads = publish_some(sender, "mail")
        namesake = self.connect(self.there.unit.south, **options)
        alice = self.connect(self.there.unit.north, **options)
        self.assertEqual((alice.session_present, namesake.session_present), (True, False))
        self.assert_gets(alice, payloads, sender)
        self.assert_gets(namesake, [], sender)
        listed = self.here.regional.items("clients?username=alice&scope=mesh")
        self.assertCountEqual([it["realm"] for it in listed], ["north", "south"])

        self.here.regional.ctl("ban", "principal", "north:alice")
        alice.answer("DISCONNECT")
        self.assertEqual(login(self.there.unit.north, "alice"), "Banned")
        self.assertEqual(login(self.there.unit.south, "alice"), "Success")


class ClientsFromOld(Clients, FromOld):
    pass


class ClientsFromNew(Clients, FromNew):
    pass
