"""The Kafka sink and source with SASL and TLS, against imitations: kafka_front.py and noida-db."""

import base64
import json

import confluent_kafka as kafka
import confluent_kafka.admin
import noida_db
from harness import DEADLINE_SECONDS, Site, free_port, is_listening
from kafka_front import END_TXN, OFFSET_COMMIT, PRODUCE, Front

USERNAME = "fleet"
PASSWORD = "right-Zq7 horse=,staple"
WRONG_PASSWORD = "wrong-Kx3 horse=,staple"
ROWS = [{"n": n} for n in range(50)]

NODE = """
[[rules]]
id = "numbers"
sql = 'SELECT payload.n AS n FROM "car/state"'
actions = [{ type = "sink", name = "kafka" }]
"""

# The most detailed log, which must still not show a password.
LOG = "[log]\nlevel = 'trace'\n"


class KafkaSecurity(Site):
    def setUp(self):
        super().setUp()
        for ca in "ca", "other-ca":
            self.run_program("verge", "pki", "init", "--ca", ca)
        self.start_broker()
        self.front = self.start_front("127.0.0.1")
        self.start_node(NODE)
        self.publish("car", "car/state", ROWS)
        # What `verge-cloud check` and the API said.
        self.said = []

    def start_broker(self):
        port = self.broker_port = free_port()
        self.start(
            "noida-db",
            *(f"{noida_db.__path__[0]}/noida-db", "start", "--host", "127.0.0.1"),
            *("--data-dir", "kafka", "--only", "kafka", "--kafka-port", str(port)),
        )
        self.until("noida-db listens", lambda: is_listening(port))
        self.direct = {"bootstrap.servers": f"127.0.0.1:{port}", "log_level": 3}
        admin = kafka.admin.AdminClient(self.direct)
        admin.create_topics([kafka.admin.NewTopic("t", 1, 1)])["t"].result(DEADLINE_SECONDS)

    def start_front(self, name):
        """A front whose certificate is for that name."""
        self.run_program("verge", "pki", "issue", "server", name, "--ca", "ca", "--out", "certs")
        cert, key = (self.dir / f"certs/{name}.{kind}" for kind in ("pem", "key"))
        return self.enterContext(Front(self.broker_port, cert, key, (USERNAME, PASSWORD)))

    def client(self, mechanism="PLAIN", password=PASSWORD, ca="ca"):
        """The keys that sinks and sources share. Without a mechanism, the default applies."""
        secret = self.dir / "password"
        secret.touch(0o600)
        secret.write_text(password + "\n")
        options = f"options = {{ 'sasl.mechanism' = '{mechanism}' }}\n" if mechanism else ""
        return (
            f"brokers = ['127.0.0.1:{self.front.port}']\nusername = '{USERNAME}'\n"
            f"secret_file = 'password'\nca_file = '{ca}/ca.pem'\n{options}"
        )

    def sink(self, **client):
        head = "[[sinks]]\nname = 'kafka'\ntype = 'kafka'\ntopic = 't'\ntimeout = '6s'\n"
        return LOG + head + self.client(**client)

    def source(self, **client):
        return (
            f"{LOG}[[bridges]]\nname = 'mesh'\nurl = '{self.mqtt_url}'\ntopic = 'cmd/${{key}}'\n"
            f"[[sources]]\nname = 'commands'\ntopics = ['t']\nbridge = 'mesh'\n"
        ) + self.client(**client)

    def check(self, config):
        """The exit status and the output of `verge-cloud check`."""
        (self.dir / "check.toml").write_text(config)
        command = ("verge-cloud", "check", "--config", "check.toml", "--set", "mesh.dev=true")
        done = self.run_program(*command, "--mesh-listen", self.mesh, check=False)
        self.said.append(done.stdout + done.stderr)
        return done.returncode, self.said[-1]

    def last_error(self):
        self.said.append(self.get("/api/v1/sinks"))
        (sink,) = json.loads(self.said[-1])["items"]
        return sink.get("error")

    def committed_rows(self):
        settings = {"isolation.level": "read_committed", "enable.partition.eof": True}
        consumer = kafka.Consumer({**self.direct, **settings, "group.id": "test"})
        consumer.assign([kafka.TopicPartition("t", 0, kafka.OFFSET_BEGINNING)])
        rows = []
        while not (record := consumer.poll(DEADLINE_SECONDS)).error():
            rows.append(json.loads(record.value()))
        consumer.close()
        return rows

    def assert_no_password_shows(self):
        self.said += [self.get(path) for path in ("/api/v1/sinks", "/readyz", "/metrics")]
        self.assertEqual(self.stop("cloud"), 0, self.logs(20))
        everything = "\n".join([self.logs(), *self.said])
        for password in PASSWORD, WRONG_PASSWORD:
            token = base64.b64encode(f"\0{USERNAME}\0{password}".encode()).decode()
            for form in password.split()[0], token:
                self.assertFalse([line for line in everything.splitlines() if form in line])

    def assert_delivers(self, mechanism):
        config = self.sink(mechanism=mechanism)
        status, output = self.check(config)
        self.assertEqual(status, 0, output)
        self.start_cloud(config)
        self.until("rows are written", lambda: self.metric("verge_sink_rows_total") >= len(ROWS))
        self.assertEqual(self.committed_rows(), ROWS)
        used = mechanism or "SCRAM-SHA-512"
        self.assertLessEqual({(used, PRODUCE), (used, END_TXN)}, self.front.passed)
        self.assert_no_password_shows()

    def assert_refused(self, cause, **client):
        config = self.sink(**client)
        status, output = self.check(config)
        self.assertEqual(status, 1, output)
        self.start_cloud(config)
        error = self.until("the sink fails", self.last_error)
        self.assertEqual(self.front.passed, set())
        self.assertEqual(self.committed_rows(), [])
        self.assert_no_password_shows()
        for place, text in ("verge-cloud check", output), ("/api/v1/sinks", error):
            with self.subTest(f"{place} names the cause"):
                self.assertRegex(text, cause)

    def test_sink_delivers_with_plain(self):
        self.assert_delivers("PLAIN")

    def test_sink_delivers_with_scram_by_default(self):
        self.assert_delivers(None)

    def test_wrong_password_is_named_and_rows_wait(self):
        self.assert_refused("(?i)authentication", password=WRONG_PASSWORD)
        self.assert_delivers("PLAIN")

    def test_wrong_ca_is_named(self):
        self.assert_refused("(?i)certificate", ca="other-ca")

    def test_certificate_of_another_host_is_named(self):
        self.front = self.start_front("broker.invalid")
        self.assert_refused("(?i)certificate")

    def test_source_publishes(self):
        subscribe = ("verge", "sub", "--url", self.mqtt_url, "-i", "car-7", "-c", "-q", "1")
        self.run_program(*subscribe, "-t", "cmd/car-7", "-W", "1", check=False)
        producer = kafka.Producer(self.direct)
        producer.produce("t", "return to depot", "car-7")
        self.assertEqual(producer.flush(DEADLINE_SECONDS), 0)
        self.start_cloud(self.source())
        received = self.run_program(*subscribe, "-t", "cmd/car-7", "-C", "1")
        self.assertEqual(received.stdout, "return to depot\n")
        self.until("the offset is committed", lambda: ("PLAIN", OFFSET_COMMIT) in self.front.passed)
        self.assert_no_password_shows()

    def test_source_logs_a_wrong_password(self):
        self.start_cloud(self.source(password=WRONG_PASSWORD))
        log = self.dir / "cloud.log"
        self.until("the log names the cause", lambda: "Authentication failed" in log.read_text())
        self.assertEqual(self.front.passed, set())
        self.assert_no_password_shows()
