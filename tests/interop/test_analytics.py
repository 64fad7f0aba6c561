"""Sail in cluster mode and DuckDB read a live table, with the code of docs/develop/analytics.md."""

import contextlib
import json
import re
import shlex
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import duckdb
import duckdb_extension_delta
from harness import DEADLINE_SECONDS, Site, free_port, is_listening
from pyspark.sql import SparkSession

MANUAL = Path(__file__).resolve().parents[2] / "docs/develop/analytics.md"
MANUAL_PORT = "50051"

CARS = 5
MESSAGES_PER_BATCH = 20

# Frequent commits and upkeep, so that queries meet both.
LAKE = "[lake]\ncommit_interval = '50ms'\nupkeep_interval = '500ms'\n"

# So many different versions each engine must read while messages arrive.
LIVE_VERSIONS = 3


def block(language, containing):
    """The manual's only code block in that language with that text."""
    blocks = re.findall(
        rf"^```{language}\n(.*?)^```$", MANUAL.read_text(), re.DOTALL | re.MULTILINE
    )
    (found,) = (text for text in blocks if containing in text)
    return found


def message(number):
    """The publisher and the payload of a message. Speeds are quarters, so their sums are exact."""
    car = f"car-{number // MESSAGES_PER_BATCH % CARS}"
    return car, {"speed": number % 157 / 4, "battery": {"percent": number % 101}}


def summary(messages):
    """What the manual's queries must answer for these messages."""
    by_car = {}
    for car, payload in messages:
        by_car.setdefault(car, []).append(payload)
    return [
        (
            car,
            len(payloads),
            sum(payload["speed"] for payload in payloads),
            sum(payload["battery"]["percent"] for payload in payloads) / len(payloads),
        )
        for car, payloads in sorted(by_car.items())
    ]


class Analytics(Site):
    def setUp(self):
        super().setUp()
        self.enterContext(contextlib.chdir(self.dir))
        self.published = 0
        self.start_node("[uplink]\nselect = ['v2x/#']\n")
        self.start_cloud(LAKE)
        self.start_sail()
        self.open_duckdb()

    def start_sail(self):
        self.sail_port = str(free_port())
        command = block("sh", "sail spark server").replace(MANUAL_PORT, self.sail_port)
        self.start("sail", "env", *shlex.split(command))
        self.until("Sail listens", lambda: is_listening(int(self.sail_port)))
        self.spark = SparkSession.builder.remote(f"sc://127.0.0.1:{self.sail_port}").getOrCreate()
        self.addCleanup(self.spark.stop)

    def open_duckdb(self):
        """Installs the extension from its package, so that DuckDB downloads nothing."""
        config = {"autoinstall_known_extensions": False, "extension_directory": "extensions"}
        connection = self.enterContext(duckdb.connect(config=config))
        (extension,) = Path(duckdb_extension_delta.__file__).parent.rglob("*.duckdb_extension")
        connection.install_extension(str(extension))
        duckdb.set_default_connection(connection)

    def publish_batch(self):
        numbers = range(self.published, self.published + MESSAGES_PER_BATCH)
        car, _ = message(numbers.start)
        self.publish(car, f"v2x/{car}", [message(number)[1] for number in numbers])
        self.published = numbers.stop

    def publish_until(self, stopped):
        while not stopped.wait(0.05):
            self.publish_batch()

    def answer(self, engine):
        """Runs the manual's example for `duckdb` or `pyspark`."""
        names = {}
        exec(block("python", engine).replace(MANUAL_PORT, self.sail_port), names)  # noqa: S102
        return [tuple(row) for row in names["rows"]]

    def own_query(self, sql):
        done = self.run_program("verge-cloud", "query", sql, "--lake", "lake", "--format", "json")
        return [tuple(row.values()) for row in json.loads(done.stdout)]

    def assert_all_engines_read_everything(self):
        self.until("all is committed", lambda: self.metric("lake_rows_total") == self.published)
        expected = summary(map(message, range(self.published)))
        self.assertEqual(self.answer("duckdb"), expected)
        self.assertEqual(self.answer("pyspark"), expected)
        own = self.own_query(
            r"""SELECT client_id, count(*) AS messages, sum(speed) AS speed,
                       avg(CAST(regexp_match(json, '"percent": (\d+)')[1] AS INT)) AS battery
                FROM messages GROUP BY client_id ORDER BY client_id"""
        )
        self.assertEqual(own, expected)

    def assert_engines_read_whole_versions(self):
        """One node commits in order, so each version holds the first so many messages."""
        sizes = {"duckdb": set(), "pyspark": set()}
        deadline = time.monotonic() + 2 * DEADLINE_SECONDS
        while (
            min(map(len, sizes.values())) < LIVE_VERSIONS
            or not self.metric("lake_compactions_total")
            or not any(self.dir.glob("lake/messages/_delta_log/*.checkpoint.parquet"))
        ):
            self.assertLess(time.monotonic(), deadline, f"{sizes}\n{self.logs(20)}")
            for engine, seen in sizes.items():
                committed = self.metric("lake_rows_total")
                answer = self.answer(engine)
                size = sum(count for _, count, _, _ in answer)
                self.assertGreaterEqual(size, committed, f"{engine} read an old version")
                self.assertEqual(answer, summary(map(message, range(size))), engine)
                seen.add(size)
            time.sleep(0.5)
        print("\nversions read live:", {engine: len(seen) for engine, seen in sizes.items()})

    def assert_engines_agree_on_columns(self):
        """Compares each row, with the types that the manual's queries do not read."""
        sql = """SELECT seq, origin, log_id, topic, qos, json, CAST(day AS STRING) AS day,
                        {} AS millis, {} AS payload FROM {} ORDER BY seq"""
        millis = "CAST(published_at AS BIGINT) / 1000"
        own = self.own_query(sql.format(millis, "upper(encode(payload, 'hex'))", "messages"))
        duck = sql.format("epoch_ms(published_at)", "hex(payload)", "delta_scan('lake/messages')")
        sail = sql.format("unix_millis(published_at)", "hex(payload)", "messages")
        self.assertEqual(len(own), self.published)
        for rows in duckdb.sql(duck).fetchall(), self.spark.sql(sail).collect():
            for row, expected in zip(rows, own, strict=True):
                self.assertEqual(tuple(row), expected)

    def assert_workers_ran_the_query(self):
        """The job of the manual's query has a shuffle, and all its stages ran on workers."""
        self.answer("pyspark")
        ((job,),) = self.spark.sql(
            "SELECT int(max(job_id)) FROM system.execution.jobs WHERE status = 'SUCCEEDED'"
        ).collect()
        stages = self.spark.sql(
            f"SELECT placement, distribution FROM system.execution.stages WHERE job_id = {job}"
        ).collect()
        self.assertEqual({stage.placement for stage in stages}, {"Worker"})
        self.assertTrue(any(stage.distribution.startswith("Hash") for stage in stages), stages)
        ((tasks,),) = self.spark.sql(f"{block('sql', 'tasks')} AND job_id = {job}").collect()
        self.assertGreaterEqual(tasks, len(stages))
        ((workers,),) = self.spark.sql(
            "SELECT count(DISTINCT port) FROM system.cluster.workers WHERE status = 'RUNNING'"
        ).collect()
        self.assertGreater(workers, 1)
        print(f"Sail's query: {tasks} tasks in {len(stages)} stages on workers, {workers} running")

    def test_sail_and_duckdb_read_the_live_table(self):
        for _ in range(2 * CARS):
            self.publish_batch()
        self.assert_all_engines_read_everything()

        # A view keeps its version, as the manual warns.
        before = self.published
        self.publish_batch()
        self.until("all is committed", lambda: self.metric("lake_rows_total") == self.published)
        self.assertEqual(self.spark.table("messages").count(), before)
        self.assert_all_engines_read_everything()

        stopped = Event()
        with ThreadPoolExecutor() as pool:
            publisher = pool.submit(self.publish_until, stopped)
            try:
                self.assert_engines_read_whole_versions()
            finally:
                stopped.set()
                publisher.result()
        self.assert_all_engines_read_everything()

        # Without the start of the log, an engine must understand the checkpoint.
        (self.dir / "cloud.toml").write_text(LAKE + "vacuum_after = '2s'\nlog_retention = '2s'\n")
        self.servers["cloud"].send_signal(signal.SIGHUP)
        first_commit = self.dir / f"lake/messages/_delta_log/{0:020}.json"
        self.until("the log is trimmed", lambda: not first_commit.exists())
        self.until("files are vacuumed", lambda: self.metric("lake_files_vacuumed_total"))
        # Restore the grace periods, so that a slow query keeps its files.
        (self.dir / "cloud.toml").write_text(LAKE)
        self.servers["cloud"].send_signal(signal.SIGHUP)
        self.publish_batch()
        self.assert_all_engines_read_everything()
        self.assert_engines_agree_on_columns()
        self.assert_workers_ran_the_query()
        print(f"{self.published} messages in {self.metric('lake_commits_total'):.0f} commits")
