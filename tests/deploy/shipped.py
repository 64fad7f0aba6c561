"""What doors.py and power.py share: the shipped files, with the test's paths and credentials."""

import os
import re
import shutil
import textwrap
import tomllib
from pathlib import Path

from monitoring_harness import ROOT, Site

LISTED = tomllib.loads(Path(__file__).with_name("doors.toml").read_text())
CHART = ROOT / "deploy/helm/verge"
# The names that the set-ups dial. No other resolves.
HOSTS = """\
127.0.0.1 localhost dispatch.example.com mqtt.example.com
192.0.2.1 regional-1 verge-0 verge-mesh.verge.svc.cluster.local
192.0.2.2 verge-1
192.0.2.11 rsu-1
192.0.2.12 rsu-2
192.0.2.21 cloud-1 verge-cloud-0
"""


class Shipped(Site):
    """A test in a network of its own, with only a loopback device."""

    def setUp(self) -> None:
        super().setUp()
        self.etc = self.dir / "etc/verge"
        self.etc.mkdir(parents=True)
        # The machine's disk may be nearly full.
        self.env["VERGE__STORAGE__RESERVE_BYTES"] = "0"
        self.isolate()

    def isolate(self) -> None:
        os.unshare(os.CLONE_NEWNET | os.CLONE_NEWNS)
        self.call("mount", "--make-rprivate", "/")
        self.call("ip", "link", "set", "lo", "up")
        self.call("ip", "address", "add", "192.0.2.1/24", "dev", "lo")
        for name, text in {"hosts": HOSTS, "nsswitch.conf": "hosts: files\n"}.items():
            (self.dir / name).write_text(text)
            self.call("mount", "--bind", self.dir / name, f"/etc/{name}")
            self.addCleanup(self.call, "umount", f"/etc/{name}")

    def make_credentials(self, node: str) -> None:
        """Writes the files that edge-configs/production/README.md lists."""
        for name, ca, what in (
            ("mesh", "mesh", ("node", node)),
            ("server", "client", ("server", f"{node}.example.com", "localhost")),
            ("admin", "mesh", ("server", f"admin.{node}.example.com", "127.0.0.1")),
        ):
            for file in self.issue(f"{ca}-ca", *what):
                shutil.copy(file, self.etc / f"{name}{file.suffix}")
            for kind in ("ca", "crl"):
                shutil.copy(self.dir / f"{ca}-ca/{kind}.pem", self.etc / f"{ca}-{kind}.pem")
        for name in ("admin", "deploy", "monitoring"):
            self.write_secret(f"etc/verge/{name}.secret")

    def relocated(self, text: str) -> str:
        return re.sub(r"/(etc|var/lib)/(verge|haproxy)", lambda path: f"{self.dir}{path[0]}", text)

    def read(self, shipped: str) -> str:
        return self.relocated((ROOT / shipped).read_text())

    def install(self, shipped: str, name: str = "") -> Path:
        path = self.etc / (name or Path(shipped).name)
        path.parent.mkdir(exist_ok=True)
        path.write_text(self.read(shipped))
        return path

    def run_file(self, name: str, shipped: str, *options: str) -> None:
        self.run_ready(name, program_of(name), "run", f"--config={self.install(shipped)}", *options)

    def run_ready(self, name: str, *command: str) -> None:
        self.start(name, *command)
        self.until_ready(name)

    def until_ready(self, name: str) -> None:
        self.until(f"{name} is ready", lambda: re.search(r"(?m)^ready", self.log(name)))

    def make_compose_secrets(self) -> Path:
        copy: Path = self.dir / "compose"
        shutil.copytree(ROOT / "deploy/compose", copy, ignore=shutil.ignore_patterns("secrets*"))
        self.call(copy / "setup.sh")
        return copy / "secrets"

    def render_chart(self, *values: str) -> list[str]:
        """Installs the chart's permissions, and returns the files of a node and of the cloud tier."""
        if not shutil.which("helm") and not os.environ.get("CI"):
            self.skipTest("helm is missing: install it or micromamba, and run make test-deps")
        options = ("--namespace=verge", "--set=image.repository=verge", *values)
        objects = self.call("helm", "template", "verge", CHART, *options).stdout
        (self.etc / "acl.txt").write_text(blocks("acl", objects)[0])
        for mounted, made in LISTED["mounts"].items():
            objects = objects.replace(f'"/etc/verge/{mounted}"', f'"/etc/verge/{made}"')
        return blocks("verge.toml", self.relocated(objects))


def compose_members(services: str) -> list[tuple[str, str]]:
    """The name and the command of each member in compose.yaml."""
    return re.findall(r"(?ms)^  ([\w-]+):\n(?:(?!^  \S).)*?\s(run --config .*?)\n    \w", services)


def blocks(key: str, objects: str) -> list[str]:
    """The files of this name in the chart's ConfigMaps."""
    found = re.findall(rf"(?m)^  {re.escape(key)}: \|\n((?:    .*\n)+)", objects)
    return [textwrap.dedent(block) for block in found]


def program_of(name: str) -> str:
    return "verge-cloud" if "cloud" in name else "verge"
