"""Three Apache Kafka brokers on loopback, with SASL, TLS and ACLs."""

import os
import shutil
import subprocess
import time
from pathlib import Path

import confluent_kafka as kafka
from confluent_kafka import admin
from harness import DEADLINE_SECONDS, free_port, is_listening

BROKERS = (0, 1, 2)
CLUSTER_ID = "q1Sh-9_ISia_zwGINzRvyQ"
JAVA_OPTIONS = ("-Xmx400m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")

# Each account exists for one mechanism, so a login shows which mechanism the client used.
ACCOUNTS = {"PLAIN": "fleet-plain", "SCRAM-SHA-512": "fleet-scram"}
PASSWORD = "right-Zq7 horse=,staple"

# The SASL_SSL listeners, and the host name in the certificate of each.
CERTIFIED_HOSTS = {"secure": "127.0.0.1", "misnamed": "broker.invalid"}
# The brokers and the tests' own clients use `internal`, as the super user ANONYMOUS.
LISTENERS = ("internal", "controller", *CERTIFIED_HOSTS)

SETTINGS = """
process.roles=broker,controller
controller.listener.names=CONTROLLER
inter.broker.listener.name=INTERNAL
listener.security.protocol.map=\
INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_SSL,MISNAMED:SASL_SSL
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
default.replication.factor=3
min.insync.replicas=2
offsets.topic.num.partitions=1
transaction.state.log.num.partitions=1
group.initial.rebalance.delay.ms=0
auto.create.topics.enable=false
auto.leader.rebalance.enable=false
broker.session.timeout.ms=6000
broker.heartbeat.interval.ms=1000
log.cleaner.dedupe.buffer.size=4194304
"""

SASL_SSL_SETTINGS = """
listener.name.{listener}.ssl.keystore.type=PEM
listener.name.{listener}.ssl.keystore.location={listener}.pem
listener.name.{listener}.plain.sasl.jaas.config=\
org.apache.kafka.common.security.plain.PlainLoginModule required user_{account}="{password}";
listener.name.{listener}.scram-sha-512.sasl.jaas.config=\
org.apache.kafka.common.security.scram.ScramLoginModule required;
"""


def results(futures):
    """Waits for the answers to a request of the admin client."""
    return [future.result(DEADLINE_SECONDS) for future in futures.values()]


class Cluster:
    """Each broker is a controller too. Call `close` even if `start` fails."""

    def __init__(self, directory):
        self.dir = Path(directory)
        self.ca_file = self.dir / "ca/ca.pem"
        jars, java = Path(os.environ["BUILD_DIR"], "kafka"), shutil.which("java")
        assert java, "Apache Kafka needs java on PATH"
        assert any(jars.glob("kafka_*.jar")), f"no Apache Kafka in {jars}: run `make test-deps`"
        self.java = (java, *JAVA_OPTIONS, "-cp", f"{jars}/*")
        ports = set()
        while len(ports) < len(LISTENERS) * len(BROKERS):
            ports.add(free_port())
        self.ports = {listener: [ports.pop() for _ in BROKERS] for listener in LISTENERS}
        self.client = {"bootstrap.servers": ",".join(self.addresses("internal")), "log_level": 2}
        self.running = {}
        self.admin = None

    def addresses(self, listener):
        return [f"127.0.0.1:{port}" for port in self.ports[listener]]

    def start(self):
        self.issue_certificates()
        for broker in BROKERS:
            config = self.dir / f"{broker}.properties"
            config.write_text(self.settings(broker))
            tool = (*self.java, "kafka.tools.StorageTool")
            self.run(*tool, "format", "-t", CLUSTER_ID, "-c", config)
        self.start_stopped_brokers()
        scram = admin.ScramCredentialInfo(admin.ScramMechanism.SCRAM_SHA_512, 4096)
        name = ACCOUNTS["SCRAM-SHA-512"]
        account = admin.UserScramCredentialUpsertion(name, scram, PASSWORD.encode())
        results(self.admin.alter_user_scram_credentials([account]))

    def close(self):
        self.admin = None
        for broker in list(self.running):
            self.kill(broker)

    def run(self, *command):
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            cwd=self.dir,
            env={},
            timeout=DEADLINE_SECONDS,
            check=False,
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"

    def issue_certificates(self):
        pki = (Path(os.environ["BIN_DIR"], "verge"), "pki")
        self.run(*pki, "init", "--ca", "ca")
        for listener, host in CERTIFIED_HOSTS.items():
            self.run(*pki, "issue", "server", host, "--ca", "ca", "--out", "certs")
            parts = [(self.dir / f"certs/{host}.{kind}").read_text() for kind in ("key", "pem")]
            (self.dir / f"{listener}.pem").write_text("".join(parts))

    def settings(self, broker):
        voters = (f"{voter}@{self.addresses('controller')[voter]}" for voter in BROKERS)
        listeners = (f"{name.upper()}://{self.addresses(name)[broker]}" for name in LISTENERS)
        secured = (
            SASL_SSL_SETTINGS.format(listener=name, account=ACCOUNTS["PLAIN"], password=PASSWORD)
            for name in CERTIFIED_HOSTS
        )
        return (
            f"node.id={broker}\nlog.dirs=data-{broker}\nlisteners={','.join(listeners)}\n"
            f"controller.quorum.voters={','.join(voters)}\n{SETTINGS}{''.join(secured)}"
        )

    def start_stopped_brokers(self):
        """Returns once all replicas are in sync."""
        for broker in set(BROKERS) - set(self.running):
            with (self.dir / f"{broker}.log").open("a") as log:
                self.running[broker] = subprocess.Popen(
                    (*self.java, "kafka.Kafka", f"{broker}.properties"),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    cwd=self.dir,
                    env={},
                )
        for ports in self.ports.values():
            self.until("the brokers listen", lambda ports=ports: all(map(is_listening, ports)))
        self.admin = admin.AdminClient(self.client)
        self.until("all replicas are in sync", self.is_in_sync)

    def kill(self, broker):
        process = self.running.pop(broker)
        process.kill()
        process.wait()

    def is_in_sync(self):
        metadata = self.admin.list_topics(timeout=DEADLINE_SECONDS)
        return len(metadata.brokers) == len(BROKERS) and all(
            len(partition.isrs) == len(partition.replicas)
            for topic in metadata.topics.values()
            for partition in topic.partitions.values()
        )

    def until(self, what, probe):
        """Returns the first true result of `probe`, and retries it after an error from Kafka."""
        deadline, last_error = time.monotonic() + DEADLINE_SECONDS, None
        while time.monotonic() < deadline:
            for broker, process in self.running.items():
                log = self.dir / f"{broker}.log"
                assert process.poll() is None, f"broker {broker} ended\n{log.read_text()}"
            try:
                if result := probe():
                    return result
            except kafka.KafkaException as error:
                last_error = error
            time.sleep(0.2)
        raise AssertionError(f"timed out until {what}") from last_error

    def create_topic(self, name, partitions=1, config=None):
        """Broker N leads partition N. Returns once the leaders serve the topic."""
        replicas = [[*BROKERS[first:], *BROKERS[:first]] for first in range(partitions)]
        topic = admin.NewTopic(name, partitions, replica_assignment=replicas, config=config or {})
        results(self.admin.create_topics([topic]))
        self.end_offsets(name, partitions)

    def set_permissions(self, permissions):
        """Replaces all ACLs. Both accounts get each (operation, resource type, resource name)."""
        everything = admin.AclBindingFilter("ANY", None, "ANY", None, None, "ANY", "ANY")
        results(self.admin.delete_acls([everything]))
        bindings = [
            admin.AclBinding(kind, name, "LITERAL", f"User:{account}", "*", operation, "ALLOW")
            for operation, kind, name in permissions
            for account in ACCOUNTS.values()
        ]
        results(self.admin.create_acls(bindings))
        # Brokers apply metadata in order, so one that serves a later topic has the ACLs.
        self.create_topic(f"barrier-{time.monotonic_ns()}", len(BROKERS))

    def end_offsets(self, topic, partitions=1):
        """They count the records of open and aborted transactions too."""
        latest = admin.OffsetSpec.latest()
        ends = {kafka.TopicPartition(topic, index): latest for index in range(partitions)}

        def ask():
            # A new client each time: one that asked too early remembers that the topic is missing.
            client = admin.AdminClient(self.client)
            return [end.offset for end in results(client.list_offsets(ends, request_timeout=10))]

        return self.until(f"{topic} has leaders", ask)

    def committed_offset(self, group, topic):
        """The group's offset in the first partition, or OFFSET_INVALID."""
        wanted = [kafka.ConsumerGroupTopicPartitions(group, [kafka.TopicPartition(topic, 0)])]
        (answer,) = self.until(
            f"{group} has a coordinator",
            lambda: results(self.admin.list_consumer_group_offsets(wanted)),
        )
        return answer.topic_partitions[0].offset

    def committed_values(self, topic):
        """The values in the first partition, up to its present end or first open transaction."""
        # A consumer may never see the end of a partition that keeps growing.
        (end,) = self.end_offsets(topic)
        settings = {"isolation.level": "read_committed", "enable.partition.eof": True}
        group = {"group.id": "test", "enable.auto.commit": False}
        consumer = kafka.Consumer({**self.client, **settings, **group})
        try:
            consumer.assign([kafka.TopicPartition(topic, 0, kafka.OFFSET_BEGINNING)])
            values = []
            while (record := consumer.poll(DEADLINE_SECONDS)) is not None:
                if error := record.error():
                    assert error.code() == kafka.KafkaError._PARTITION_EOF, error
                    return values
                if record.offset() >= end:
                    return values
                values.append(record.value())
            raise AssertionError(f"timed out reading {topic}")
        finally:
            consumer.close()
