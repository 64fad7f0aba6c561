#!/usr/bin/env python3
"""The crates keep their layers, their features and one version. Compiles nothing."""

import graphlib
import json
import re
import subprocess
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DEMO = ["-p=verge", "-p=verge-cloud", "-p=verge-shared-features", "--no-default-features", "--features=delta,etsi"]
OPTIONAL = {"apache-avro", "ecdsa", "jaq-core", "jsonschema", "ldap3", "mongodb", "mysql_async", "rdkafka", "redis", "tokio-postgres"}


def cargo(*arguments):
    return subprocess.check_output(["cargo", *arguments, "--locked"], cwd=ROOT, text=True)


def tree(*selection):
    """The feature lists of each crate that a selection compiles. One that macros use can have two."""
    crates = {}
    for line in filter(None, cargo("tree", "--prefix=none", "--format={p}|{f}|", *selection).splitlines()):
        package, features, _ = line.split("|")
        crates.setdefault(tuple(package.split()[:2]), set()).add(features)
    return crates


def names(*selection):
    return {name for name, *_ in tree("--edges=normal", *selection)}


PACKAGES = {it["name"]: it for it in json.loads(cargo("metadata", "--no-deps", "--format-version=1"))["packages"]}
# From the top layer down.
LAYERS = re.findall(r"^\| `[\w/-]+` \| `(verge[\w-]*)` \|", (ROOT / "ARCHITECTURE.md").read_text(), re.MULTILINE)


class Crates(unittest.TestCase):
    def test_dependencies_point_down_the_table_of_the_architecture(self):
        self.assertCountEqual(LAYERS, PACKAGES)
        for place, name in enumerate(LAYERS):
            used = {it["name"] for it in PACKAGES[name]["dependencies"]}
            self.assertEqual(used & set(LAYERS[:place]), set(), name)

    def test_cores_have_no_runtime_or_disk(self):
        cores = [f"-p={name}" for name in LAYERS[LAYERS.index("verge-broker-core") :]]
        self.assertEqual(names(*cores) & {"tokio", "quinn", "rocksdb"}, set())

    def test_an_edit_in_the_broker_does_not_rebuild_the_cloud_tier(self):
        used = {name for name, _ in tree("-p=verge-cloud", "-p=verge-lake", "-p=verge-sinks", "-p=verge-tools")}
        self.assertEqual(used & {"verge-broker-core", "verge-queues", "verge-functions"}, set())

    def test_the_modules_of_the_node_form_no_cycle(self):
        graph = graphlib.TopologicalSorter()
        for file in (ROOT / "node/src").rglob("*.rs"):
            module = file.relative_to(ROOT / "node/src").parts[0].removesuffix(".rs")
            paths = re.findall(r"\bcrate::(\w+|\{[^}]*)", re.sub("//.*", "", file.read_text()))
            graph.add(module, *set(re.findall(r"\w+", " ".join(paths))) - {module})
        self.assertIn("shard", list(graph.static_order()))

    def test_small_builds_omit_optional_libraries(self):
        self.assertLessEqual(OPTIONAL, names("--workspace"))
        self.assertEqual(names(*DEMO) & OPTIONAL, set())
        self.assertEqual(names("-p=verge", "--no-default-features") & {*OPTIONAL, "datafusion", "rasn"}, set())

    def test_make_test_reuses_the_dependencies_of_make_run(self):
        everything = tree("--workspace")
        for crate, features in tree("--edges=no-dev", *DEMO).items():
            if crate[0] not in PACKAGES:
                self.assertIn(max(features, key=len), everything[crate], f"add {crate} to deploy/shared-features")

    def test_every_feature_is_a_default_and_known_to_version(self):
        for name, file in {"verge": "node/src/cli/mod.rs", "verge-cloud": "node/cloud/src/cli.rs"}.items():
            features = PACKAGES[name]["features"]
            self.assertCountEqual([*features["default"], "default"], features)
            listed = re.findall(r'\("([\w-]+)", cfg!\(feature = "\1"\)\)', (ROOT / file).read_text())
            self.assertCountEqual(listed, features["default"])

    def test_image_chart_and_compose_file_have_the_version(self):
        version = PACKAGES["verge"]["version"]
        self.assertIn(f'appVersion: "{version}"', (ROOT / "deploy/helm/verge/Chart.yaml").read_text())
        self.assertIn(f"localhost/verge:{version}}}", (ROOT / "deploy/compose.yaml").read_text())
        commands = subprocess.check_output(["make", "--dry-run", "image"], cwd=ROOT, text=True)
        self.assertIn(f"-t localhost/verge:{version} ", commands)


if __name__ == "__main__":
    unittest.main()
