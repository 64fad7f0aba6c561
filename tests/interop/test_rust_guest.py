"""The example of node/functions/guest/rust, built from source, at a real node."""

import json
import os
import subprocess
from pathlib import Path

from harness import DEADLINE_SECONDS, Site

MESSAGES = 25
NODE = "[settings]\nissuers = ['rsu-1']\n"


class RustGuest(Site):
    @classmethod
    def setUpClass(cls):
        build_dir = os.environ["BUILD_DIR"]
        subprocess.run([Path(__file__).with_name("build-guests.sh"), build_dir], check=True)
        cls.module = f"{build_dir}/guests/count_messages.wasm"

    def test_it_counts_messages_and_publishes_on_a_timer(self):
        self.start_node(NODE)
        self.deploy("--every", "100ms", "--publish", "counts/+")
        self.counts("-W", "1")
        self.publish("car", "car/state", range(MESSAGES))

        counts = []

        def all_are_counted():
            for line in self.counts("-W", "1"):
                topic, count = line.split()
                self.assertEqual(topic, "counts/rsu-1")
                counts.append(int(count))
            return sum(counts) >= MESSAGES

        self.until("all messages are counted", all_are_counted)
        self.assertEqual(sum(counts), MESSAGES)
        self.assertEqual(self.status()["failed"], 0)

    def test_an_error_is_logged_and_undoes_the_call(self):
        self.start_node(NODE)
        self.deploy("--every", "100ms", "--publish", "elsewhere")
        self.counts("-W", "1")
        self.publish("car", "car/state", [0])
        self.until("a call fails", lambda: self.status()["failed"])
        self.assertIn("not allowed by --publish or --sink", self.fn("logs", "count_messages"))

        self.deploy("--every", "100ms", "--publish", "counts/+")
        self.assertEqual(self.counts("-C", "1", "-W", str(DEADLINE_SECONDS)), ["counts/rsu-1 1"])

    def deploy(self, *options):
        self.fn("deploy", self.module, "--on", "car/#", *options)
        self.until("the function is in force", lambda: self.status()["state"] != "waiting")

    def fn(self, *arguments):
        return self.run_program("verge", "fn", *arguments, "--admin", self.node_admin).stdout

    def status(self):
        (item,) = json.loads(self.fn("list", "--json"))["items"]
        return item

    def counts(self, *options):
        """What a persistent subscriber has received since its last connection."""
        subscriber = "verge", "sub", "--url", self.mqtt_url, "-i", "reader", "-c", "-q", "1", "-v"
        return self.run_program(*subscriber, "-t", "counts/#", *options).stdout.splitlines()
