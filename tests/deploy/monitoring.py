"""Runs deploy/monitoring with real Prometheus against two nodes and the cloud tier."""

import json
import re
import shutil
import socket
import threading
import time
import tomllib
import unittest
import urllib.error
import urllib.parse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from monitoring_harness import DEADLINE_SECONDS, ROOT, Site, free_port, http, replaced

SHIPPED = ROOT / "deploy/monitoring"
UNIT_TESTS = ROOT / "tests/deploy/monitoring_alerts.yml"
NODES = ("regional-1", "rsu-1")
MEMBERS = (*NODES, "cloud-1")
# What Grafana substitutes while "All" is selected.
VARIABLES = {"$job": "verge.*", "$node": ".*", "$cloud": ".*", "$__rate_interval": "5m"}
# The descriptor of `message M {}`.
DESCRIPTOR = b"\x0a\x0e\x0a\x07m.proto\x22\x03\x0a\x01M"

MEMBER = """
[node]
id = "{name}"
role = "{role}"
data_dir = "{name}"
[mesh]
listen = "127.0.0.1:{mesh}"
join = ["127.0.0.1:{seed}"]
cert = "mesh/out/{name}.pem"
key = "mesh/out/{name}.key"
ca = "mesh/ca.pem"
[settings]
issuers = ["regional-1"]
[storage]
reserve_bytes = "1MiB"
[admin]
listen = "127.0.0.1:{admin}"
cert = "admin/out/localhost.pem"
key = "admin/out/localhost.key"
peers = ["regional-1"]
api_keys = [{{ name = "monitoring", role = "viewer", secret_file = "monitoring.secret" }}]
"""
# Some metrics exist only with their feature, so every feature that an alert watches is on.
NODE = """
[[listeners]]
url = "tcp://127.0.0.1:{mqtt}"
[[listeners]]
url = "tcp://127.0.0.1:{small}"
connections_max = 1
[session]
copies = 2
[uplink]
select = ["car/#"]
[[auth.chain]]
type = "builtin"
[[authz.sources]]
type = "http"
url = "{backend}/authz"
timeout = "60s"
[[rules]]
id = "speeds"
sql = 'SELECT clientid, payload.speed AS speed FROM "car/#"'
actions = [{{ type = "sink", name = "speeds" }}, {{ type = "webhook", name = "dispatch" }}]
[[webhooks]]
name = "dispatch"
url = "{backend}/webhook"
timeout = "60s"
[[schemas]]
name = "m"
descriptor_file = "m.desc"
[[validations]]
name = "typed"
filter = "typed/#"
schema = "m"
message_type = "M"
"""
CLOUD = """
[lake]
dir = "lake"
commit_interval = "200ms"
upkeep_interval = "500ms"
[[sinks]]
name = "speeds"
type = "influxdb"
url = "{backend}/write?db=fleet"
table = "speeds"
[[sources]]
name = "commands"
brokers = ["127.0.0.1:{kafka}"]
topics = ["commands"]
bridge = "mesh"
[[bridges]]
name = "mesh"
url = "tcp://127.0.0.1:{mqtt}"
"""
ONE_MESSAGE = ("-C", "1", "-W", DEADLINE_SECONDS // 2)


class Backend(BaseHTTPRequestHandler):
    """Accepts everything, as the authorisation source, the webhook and the sink's server."""

    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(204)
        self.end_headers()

    do_GET = do_POST

    def log_message(self, *_):
        pass


def alert_names():
    return set(re.findall(r"- alert: (\w+)", (SHIPPED / "alerts.yml").read_text()))


def selectors(query):
    """The series selectors of a PromQL expression, each with its label matchers."""
    # Without label lists, ranges, texts and keywords, every name that is not called is a metric.
    query = re.sub(r"\b(by|without|on) ?\([^)]*\)|\[[^]]*\]|\boffset \w+", "", query)
    query = re.sub(r', "[^"]*"', "", query)
    query = re.sub(r"\b(and|or|unless)\b", "+", query)
    return set(re.findall(r"\b[a-zA-Z_]\w*\b(?! *\()(?:\{[^}]*\})?", query))


def board_queries():
    """The queries of the panels and of the variables, with the variables substituted."""
    board = json.loads((SHIPPED / "grafana.json").read_text())
    panels = [it for panel in board["panels"] for it in [panel, *panel.get("panels", [])]]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    for variable in board["templating"]["list"]:
        if variable["type"] == "query":
            series, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
            queries.append(f"count by ({label}) ({series})")
    return [re.sub(r"\$\w+", lambda name: VARIABLES[name[0]], query) for query in queries]


class Files(Site):
    def test_promtool_accepts_the_rules_and_their_tests(self):
        self.call("promtool", "check", "rules", "--lint-fatal", SHIPPED / "alerts.yml")
        self.call("promtool", "check", "config", SHIPPED / "prometheus-kubernetes.yml")
        self.call("promtool", "check", "config", "--syntax-only", SHIPPED / "prometheus.yml")
        self.call("promtool", "test", "rules", UNIT_TESTS)

    def test_the_production_example_fits_the_scrapes_and_the_service(self):
        text = (ROOT / "edge-configs/production/rsu.toml").read_text()
        unit = tomllib.loads(text)
        scrapes = (SHIPPED / "prometheus.yml").read_text()
        issuer, port = re.search(r"url: https://([\w-]+)[\w.]*:(\d+)", scrapes).groups()
        self.assertIn(issuer, unit["settings"]["issuers"])
        self.assertIn(issuer, unit["admin"]["peers"])
        self.assertEqual(unit["admin"]["listen"], f"127.0.0.1:{port}")
        self.assertNotIn(unit["node"]["id"], scrapes)
        service = (ROOT / "deploy/systemd/verge.service").read_text()
        self.assertIn(re.search(r"--config (\S+)", service)[1], text)

    def test_every_alert_has_a_unit_test_and_an_action(self):
        tested = re.findall(r'alertname="(\w+)"', UNIT_TESTS.read_text())
        self.assertEqual(set(tested), alert_names())
        manual = (ROOT / "docs/operate/monitoring.md").read_text()
        self.assertEqual(
            set(re.findall(r"^\| `(Verge\w+)` \|", manual, re.MULTILINE)), alert_names()
        )


class Mesh(Site):
    def setUp(self):
        super().setUp()
        self.admin = {name: free_port() for name in MEMBERS}
        self.mqtt = {name: free_port() for name in NODES}
        self.small = {name: free_port() for name in NODES}
        self.prometheus = f"127.0.0.1:{free_port()}"
        self.secret = self.write_secret("monitoring.secret")
        self.issue("admin", "server", "localhost", "127.0.0.1")
        self.start_mesh()
        self.start_prometheus()

    def start_mesh(self):
        server = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Backend))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        backend = f"http://127.0.0.1:{server.server_port}"
        # The Kafka source only has to exist: its broker never answers.
        kafka = self.enterContext(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        (self.dir / "m.desc").write_bytes(DESCRIPTOR)
        mesh = {name: free_port(socket.SOCK_DGRAM) for name in MEMBERS}
        for name in MEMBERS:
            self.issue("mesh", "node", name)
            role = name.removesuffix("-1")
            config = MEMBER.format(
                name=name,
                role=role,
                mesh=mesh[name],
                seed=mesh["regional-1"],
                admin=self.admin[name],
            )
            if name in NODES:
                config += NODE.format(mqtt=self.mqtt[name], small=self.small[name], backend=backend)
            else:
                config += CLOUD.format(mqtt=self.mqtt["regional-1"], kafka=kafka, backend=backend)
            (self.dir / f"{name}.toml").write_text(config)
            self.start(
                name, "verge" if name in NODES else "verge-cloud", "run", "--config", f"{name}.toml"
            )

    def start_prometheus(self):
        # rsu-1 is found and scraped through regional-1.
        changes = {
            "regional-1.example.com:18083": f"127.0.0.1:{self.admin['regional-1']}",
            "          - regional-2.example.com:18083\n": "",
            "cloud-1.example.com:18085": f"127.0.0.1:{self.admin['cloud-1']}",
        }
        config = replaced((SHIPPED / "prometheus.yml").read_text(), {**changes, ": 15s": ": 2s"})
        (self.dir / "prometheus.yml").write_text(config)
        shutil.copy(SHIPPED / "alerts.yml", self.dir)
        shutil.copy(self.dir / "admin/ca.pem", self.dir / "admin-ca.pem")
        self.call("promtool", "check", "config", "prometheus.yml")
        self.start(
            "prometheus",
            *("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"),
            f"--web.listen-address={self.prometheus}",
        )

    def api(self, path, **parameters):
        try:
            answer = http(
                f"http://{self.prometheus}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
            )
        except urllib.error.HTTPError as error:
            if error.code != 503:
                self.fail(f"{parameters}: {error.read().decode()}")
            raise
        return json.loads(answer)["data"]

    def has_data(self, query):
        return any(
            sample["value"][1] != "NaN" for sample in self.api("query", query=query)["result"]
        )

    def until_data(self, *queries):
        self.until_empty(
            "queries have data", lambda: [it for it in queries if not self.has_data(it)]
        )

    def alerts(self):
        return [rule for group in self.api("rules")["groups"] for rule in group["rules"]]

    def client(self, command, node, *arguments):
        url = f"tcp://127.0.0.1:{self.mqtt[node]}"
        return self.call("verge", command, "--url", url, "-q", "1", *arguments)

    def publish(self):
        self.client("pub", "regional-1", "-i", "car-2", "-t", "car/2", "-m", '{"speed": 14}')

    def check_metrics(self, name):
        url = f"https://127.0.0.1:{self.admin[name]}/metrics"
        text = http(
            url, headers={"Authorization": f"Bearer {self.secret}"}, ca=self.dir / "admin/ca.pem"
        )
        done = self.call("promtool", "check", "metrics", stdin=text, check=False)
        findings = (done.stdout + done.stderr).splitlines()
        with self.subTest(f"promtool check metrics: {name}"):
            self.assertEqual(findings, [])

    def test_the_board_and_the_alerts_fit_the_metrics(self):
        # Rates need a sample from before the traffic.
        self.until_data("sum(up) == 3", "sum(verge_mesh_member_up) == 4")
        self.until_data(
            'verge_mesh_member_up{job="verge-units", instance="rsu-1", peer="regional-1"}',
            "count(verge_storage_free_bytes <= verge_storage_size_bytes) == 3",
        )
        self.client("sub", "regional-1", "-i", "car-1", "-c", "-t", "car/#", "-W", "1")
        self.publish()
        self.client("sub", "rsu-1", "-i", "car-1", "-c", "-t", "car/#", *ONE_MESSAGE)
        self.until_data("verge_sink_rows_total > 0", "lake_rows_total > 0", *board_queries())
        for name in MEMBERS:
            self.check_metrics(name)

        alerts = {rule["name"]: rule["query"] for rule in self.alerts()}
        self.assertEqual(set(alerts), alert_names())
        # A busy machine can delay a handover, and the Kafka source has no broker.
        excused = {"VergeHandoverUnreachable", "VergeOrderGivenUp", "VergeSourceFailing"}
        # The machine's disk may be nearly full.
        excused.add("VergeDiskFilling")
        self.until_empty(
            "a healthy mesh raises no alert",
            lambda: [name for name in alerts.keys() - excused if self.has_data(alerts[name])],
        )

        # Two faults, which also make the series appear that a healthy node lacks.
        for _ in range(2):
            address = ("127.0.0.1", self.small["regional-1"])
            self.enterContext(socket.create_connection(address, DEADLINE_SECONDS))
        self.kill("rsu-1")
        self.publish()
        queries = [*alerts.values(), *board_queries()]
        series = {selector for query in queries for selector in selectors(query)}
        since = time.time() - 3600
        self.until_empty(
            "every selector matches a series",
            lambda: [
                it for it in series if not self.api("series", **{"match[]": it, "start": since})
            ],
        )
        self.until_data(
            'ALERTS{alertname="VergeDown"}', 'ALERTS{alertname="VergeMemberDown", peer="rsu-1"}'
        )
        self.check_metrics("regional-1")
        self.until_empty(
            "every rule is evaluated",
            lambda: [
                f"{it['name']}: {it.get('lastError')}"
                for it in self.alerts()
                if it["health"] != "ok"
            ],
        )


if __name__ == "__main__":
    unittest.main()
