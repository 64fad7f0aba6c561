"""Old and new nodes send to an old cloud tier, and then to a new one on the same lake."""

import json

from actions import PASSWORD, add_user, publish_some
from mixed import NEW, OLD, PROGRAMS, FromOld, lasting_address, regionals


class Uplink(FromOld):
    def test_each_message_is_in_the_table_once_through_an_upgrade_of_the_cloud_tier(self):
        add_user(self.here.regional, "alice")
        self.assert_becomes(regionals(self.nodes), lambda it: len(it.items("users")), 1)
        options = [
            *("--node-id", "cloud", "--data-dir", "cloud", "--lake", "lake"),
            *("--admin", lasting_address(), "--mesh-listen", lasting_address()),
            *("--join", self.here.regional.mesh, "--set", "mesh.dev=true"),
            *("--set", "settings.issuers=regional-1,regional-2"),
            *("--set", "lake.commit_interval=200ms"),
        ]
        expected = []
        for release in OLD, NEW:
            program = PROGRAMS[release] / "verge-cloud"
            self.site.start("cloud", program, "run", *options)
            for node in self.nodes:
                client = self.connect(node.north, "alice", password=PASSWORD)
                for payload in publish_some(client, topic := f"lake/{release}"):
                    expected.append((node.name, "north", "alice", topic, payload.decode()))
                client.close()
            self.assert_becomes(self.nodes, lambda it: it.metric("verge_uplink_rows"), 0)
            self.assert_becomes([program], self.rows, sorted(expected))
            self.assertEqual(self.site.stop("cloud"), 0)

    def rows(self, program):
        sql = "SELECT origin, realm, username, topic, CAST(payload AS VARCHAR) FROM messages"
        done = self.site.run_program(program, "query", sql, "--lake", "lake", "--format", "json")
        return sorted(tuple(row.values()) for row in json.loads(done.stdout))
