"""Settings of an issuer of one release take effect at nodes of the other."""

import json

from actions import NOT_AUTHORIZED, add_user, deny_publishing, login
from mixed import FromNew, FromOld


class Settings:
    def test_users_bans_and_permissions_hold_until_the_other_issuer_removes_them(self):
        def assert_login(reason):
            self.assert_becomes(self.nodes, lambda it: login(it.north, "alice"), reason)

        add_user(self.here.regional, "alice")
        assert_login("Success")
        self.here.regional.ctl("ban", "username", "alice")
        assert_login("Banned")
        self.there.regional.ctl("unban", "username", "alice")
        assert_login("Success")
        self.there.regional.ctl("users", "delete", "alice")
        assert_login("Bad user name or password")

        clients = {node: self.connect(node) for node in self.nodes}
        deny_publishing(self.here.regional, "locked")
        self.assert_becomes(clients, lambda it: clients[it].publish("locked", b""), NOT_AUTHORIZED)
        self.there.regional.ctl("acl", "delete", "all")
        self.assert_becomes(clients, lambda it: clients[it].publish("locked", b"") < 0x80, True)

    def test_a_rule_runs_and_a_revision_of_the_configuration_applies(self):
        sql = 'SELECT payload.n * 2 AS n FROM "single"'
        action = json.dumps({"type": "republish", "topic": "double", "payload": "${n}", "qos": 1})
        self.here.regional.ctl("rules", "set", "double", "--sql", sql, "--action", action)
        self.assert_becomes(self.there, lambda it: it.api("/api/v1/rules/double")["sql"], sql)
        for node in self.there:
            sender = self.connect(node)
            reader = self.subscriber(self.here.unit, "double", sender)
            sender.publish("single", '{"n": 21}')
            self.assert_gets(reader, [b"42"], sender)

        clients = {node: self.connect(node) for node in self.there}
        self.here.regional.ctl("config", "set", "authz.no_match=deny")
        self.assert_becomes(clients, lambda it: clients[it].publish("any", b""), NOT_AUTHORIZED)


class SettingsFromOld(Settings, FromOld):
    pass


class SettingsFromNew(Settings, FromNew):
    pass
