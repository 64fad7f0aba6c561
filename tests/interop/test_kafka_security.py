"""The Kafka sink and source with SASL, TLS and ACLs, against three Apache Kafka brokers."""

import base64
import itertools
import json
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as kafka
from harness import DEADLINE_SECONDS, Site
from kafka_cluster import ACCOUNTS, BROKERS, PASSWORD, Cluster

WRONG_PASSWORD = "wrong-Kx3 horse=,staple"

NODE = """
[[rules]]
id = "numbers"
sql = 'SELECT payload.n AS n, payload.target AS target FROM "car/state"'
actions = [{ type = "sink", name = "NAME" }]
"""

# The most detailed log, which must still not show a password.
LOG = "[log]\nlevel = 'trace'\n"


class KafkaSecurity(Site):
    numbers = itertools.count()

    @classmethod
    def setUpClass(cls):
        directory = cls.enterClassContext(tempfile.TemporaryDirectory(prefix="verge-kafka-"))
        cls.cluster = Cluster(directory)
        cls.addClassCleanup(cls.cluster.close)
        cls.cluster.start()

    def setUp(self):
        super().setUp()
        # The tests share the cluster, so each has its own topics, group and transactional id.
        number = next(self.numbers)
        self.sink_name, self.topic = f"out{number}", f"rows{number}"
        self.source_name, self.commands = f"in{number}", f"commands{number}"
        self.progress = f"verge_progress_{self.sink_name}"
        self.start_node(NODE.replace("NAME", self.sink_name))
        # The rows that must reach `self.topic`, and the commands that must reach the subscriber.
        self.rows, self.sent_commands = [], []
        self.permissions = []
        # What `verge-cloud check` and the API said.
        self.said = []

    def allow(self, *permissions):
        self.permissions += permissions
        self.cluster.set_permissions(self.permissions)

    def prepare_sink(self, create_progress=True):
        """Creates the topics, grants just what docs/develop/sinks.md lists, and publishes rows."""
        self.cluster.create_topic(self.topic)
        if create_progress:
            self.cluster.create_topic(self.progress, config={"cleanup.policy": "compact"})
        self.allow(
            ("WRITE", "TOPIC", self.topic),
            ("READ", "TOPIC", self.progress),
            ("WRITE", "TOPIC", self.progress),
            ("READ", "GROUP", "verge_progress"),
            ("WRITE", "TRANSACTIONAL_ID", f"verge-{self.sink_name}"),
        )
        self.publish_rows()

    def prepare_source(self):
        """Creates the topic, grants what any consumer needs, subscribes, and sends a command."""
        self.cluster.create_topic(self.commands)
        self.allow(("READ", "TOPIC", self.commands), ("READ", "GROUP", f"verge-{self.source_name}"))
        subscribe = ("verge", "sub", "--url", self.mqtt_url, "-i", "car-7", "-c", "-q", "1")
        self.run_program(*subscribe, "-t", "cmd/car-7", "-W", "1", check=False)
        self.start("subscriber", *subscribe, "-t", "cmd/car-7")
        self.producer = kafka.Producer({**self.cluster.client, "enable.idempotence": True})
        self.addCleanup(delattr, self, "producer")
        self.send_command()
        self.assertEqual(self.producer.flush(DEADLINE_SECONDS), 0)

    def publish_rows(self, count=50):
        rows = [{"n": len(self.rows) + n, "target": self.topic} for n in range(count)]
        self.publish("car", "car/state", rows)
        self.rows += rows

    def send_command(self):
        command = f"return to depot {len(self.sent_commands)}"
        self.producer.produce(self.commands, command, "car-7")
        self.sent_commands.append(command)

    def client(self, mechanism="PLAIN", password=PASSWORD, ca_file=None, listener="secure"):
        """The keys that sinks and sources share. Without a mechanism, the default applies."""
        secret = self.dir / "password"
        secret.touch(0o600)
        secret.write_text(password + "\n")
        options = f"options = {{ 'sasl.mechanism' = '{mechanism}' }}\n" if mechanism else ""
        return (
            f"brokers = {self.cluster.addresses(listener)}\n"
            f"username = '{ACCOUNTS[mechanism or 'SCRAM-SHA-512']}'\nsecret_file = 'password'\n"
            f"ca_file = '{ca_file or self.cluster.ca_file}'\n{options}"
        )

    def sink(self, topic=None, **client):
        return (
            f"[[sinks]]\nname = '{self.sink_name}'\ntype = 'kafka'\n"
            f"topic = '{topic or self.topic}'\ntimeout = '10s'\n"
        ) + self.client(**client)

    def source(self, **client):
        return (
            f"[[bridges]]\nname = 'mesh'\nurl = '{self.mqtt_url}'\ntopic = 'cmd/${{key}}'\n"
            f"[[sources]]\nname = '{self.source_name}'\ntopics = ['{self.commands}']\n"
            "bridge = 'mesh'\n"
        ) + self.client(**client)

    def start_cloud(self, config):
        super().start_cloud(LOG + config)

    def check(self, config):
        """The exit status and the output of `verge-cloud check`."""
        (self.dir / "check.toml").write_text(LOG + config)
        command = ("verge-cloud", "check", "--config", "check.toml", "--set", "mesh.dev=true")
        done = self.run_program(*command, "--mesh-listen", self.mesh, check=False)
        self.said.append(done.stdout + done.stderr)
        return done.returncode, self.said[-1]

    def last_error(self):
        self.said.append(self.get("/api/v1/sinks"))
        (sink,) = json.loads(self.said[-1])["items"]
        return sink.get("error")

    def dead_letters(self):
        self.said.append(self.get("/api/v1/dead-letters"))
        return json.loads(self.said[-1])["items"]

    def committed_rows(self):
        return [json.loads(value) for value in self.cluster.committed_values(self.topic)]

    def received_commands(self):
        return (self.dir / "subscriber.log").read_text().splitlines()

    def source_offset(self):
        return self.cluster.committed_offset(f"verge-{self.source_name}", self.commands)

    def wait_for_rows(self):
        last = self.rows[-1]
        self.until(f"{last} is committed", lambda: last in self.committed_rows())

    def wait_for_commands(self):
        last = self.sent_commands[-1]
        self.until(f"'{last}' is published", lambda: last in self.received_commands())

    def wait_for_source_offset(self):
        count = len(self.sent_commands)
        self.until("the offset is committed", lambda: self.source_offset() == count)

    def assert_rows_arrive_once(self):
        self.wait_for_rows()
        # Rows keep their order, so any repetition of earlier rows precedes this one.
        self.publish_rows(1)
        self.wait_for_rows()
        self.assertEqual(self.committed_rows(), self.rows)

    def assert_no_password_shows(self):
        self.said += [self.get(path) for path in ("/api/v1/sinks", "/readyz", "/metrics")]
        self.assertEqual(self.stop("cloud"), 0, self.logs(20))
        everything = "\n".join([self.logs(), *self.said])
        for account, password in itertools.product(ACCOUNTS.values(), (PASSWORD, WRONG_PASSWORD)):
            token = base64.b64encode(f"\0{account}\0{password}".encode()).decode()
            for form in password.split()[0], token:
                self.assertFalse([line for line in everything.splitlines() if form in line])

    def assert_delivers(self, mechanism):
        config = self.sink(mechanism=mechanism)
        status, output = self.check(config)
        self.assertEqual(status, 0, output)
        self.start_cloud(config)
        self.assert_rows_arrive_once()
        count = len(self.rows)
        self.until("rows are counted", lambda: self.metric("verge_sink_rows_total") >= count)
        self.assert_no_password_shows()

    def assert_refused(self, cause, **client):
        self.prepare_sink()
        config = self.sink(**client)
        status, output = self.check(config)
        self.assertEqual(status, 1, output)
        self.start_cloud(config)
        error = self.until("the sink fails", self.last_error)
        self.assertEqual(self.cluster.end_offsets(self.topic), [0])
        self.assert_no_password_shows()
        for place, text in ("verge-cloud check", output), ("/api/v1/sinks", error):
            with self.subTest(f"{place} names the cause"):
                self.assertRegex(text, cause)

    def assert_forbidden_row_is_a_dead_letter(self, *operations):
        """One row names an existing topic on which the account has only these operations."""
        forbidden = f"forbidden-{self.topic}"
        self.cluster.create_topic(forbidden)
        self.permissions += [(operation, "TOPIC", forbidden) for operation in operations]
        # All rows wait at the node, so the sink gets them together.
        self.prepare_sink()
        row = {"n": -1, "target": forbidden}
        self.publish("car", "car/state", [row])
        self.publish_rows()
        self.start_cloud(self.sink(topic="${target}", mechanism=None))
        self.until("the row is a dead letter", self.dead_letters)
        self.assert_rows_arrive_once()
        letters = self.dead_letters()
        self.assertEqual([letter["row"] for letter in letters], [row])
        self.assertRegex(letters[0]["reason"], "(?i)authoriz")
        self.assertEqual(self.cluster.end_offsets(forbidden), [0])
        self.assert_no_password_shows()

    def test_sink_delivers_with_plain(self):
        self.prepare_sink()
        self.assert_delivers("PLAIN")

    def test_sink_delivers_with_scram_by_default(self):
        self.prepare_sink()
        self.assert_delivers(None)

    def test_sink_creates_its_progress_topic_if_it_may(self):
        self.prepare_sink(create_progress=False)
        self.allow(("CREATE", "TOPIC", self.progress))
        self.assert_delivers(None)

    def test_wrong_password_is_named_and_rows_wait(self):
        self.assert_refused("(?i)authentication", password=WRONG_PASSWORD)
        self.assert_delivers("PLAIN")

    def test_wrong_scram_password_is_named(self):
        self.assert_refused("(?i)authentication", password=WRONG_PASSWORD, mechanism=None)

    def test_wrong_ca_is_named(self):
        self.run_program("verge", "pki", "init", "--ca", "other-ca")
        self.assert_refused("(?i)certificate", ca_file="other-ca/ca.pem")

    def test_certificate_of_another_host_is_named(self):
        self.assert_refused("(?i)certificate", listener="misnamed")

    def test_row_for_a_topic_without_an_acl_is_a_dead_letter(self):
        self.assert_forbidden_row_is_a_dead_letter()

    def test_row_for_a_topic_with_only_describe_is_a_dead_letter(self):
        self.assert_forbidden_row_is_a_dead_letter("DESCRIBE")

    def test_source_publishes(self):
        self.prepare_source()
        status, output = self.check(self.source())
        self.assertEqual(status, 0, output)
        self.start_cloud(self.source())
        self.wait_for_commands()
        self.wait_for_source_offset()
        self.assertEqual(self.received_commands(), self.sent_commands)
        self.assert_no_password_shows()

    def test_source_logs_a_wrong_password(self):
        self.prepare_source()
        self.start_cloud(self.source(password=WRONG_PASSWORD))
        log = self.dir / "cloud.log"
        self.until("the log names the cause", lambda: "Authentication failed" in log.read_text())
        self.assertEqual(self.received_commands(), [])
        self.assertEqual(self.source_offset(), kafka.OFFSET_INVALID)
        self.assert_no_password_shows()

    def test_sink_and_source_work_while_a_broker_is_killed(self):
        self.addCleanup(self.cluster.start_stopped_brokers)
        self.prepare_sink()
        self.prepare_source()
        self.start_cloud(self.sink(mechanism=None) + self.source(mechanism=None))
        done = threading.Event()

        def send():
            while not done.wait(0.2):
                self.publish_rows(5)
                self.send_command()

        def wait_for_new_traffic():
            # The second round of `send` from now begins after this call.
            count = len(self.sent_commands) + 2
            self.until("more is sent", lambda: len(self.sent_commands) >= count or sender.done())
            self.wait_for_rows()
            self.wait_for_commands()

        sender = self.enterContext(ThreadPoolExecutor()).submit(send)
        self.addCleanup(done.set)
        # Each in turn, so that every leader and coordinator is lost at least once.
        for broker in BROKERS:
            wait_for_new_traffic()
            self.cluster.kill(broker)
            wait_for_new_traffic()
            self.cluster.start_stopped_brokers()
        done.set()
        sender.result()

        self.assert_rows_arrive_once()
        self.wait_for_commands()
        self.wait_for_source_offset()
        # A source may repeat commands.
        self.assertEqual(list(dict.fromkeys(self.received_commands())), self.sent_commands)
        self.assertEqual(self.dead_letters(), [])
        self.assert_no_password_shows()
