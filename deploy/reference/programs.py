"""Runs the built programs on loopback, and collects what they say about themselves."""

import os
import re
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from string import Template

TIMEOUT_SECS = 60

# (module (memory (export "memory") 1) (func (export "verge_call") (result i32) i32.const 0))
EMPTY_FUNCTION = (
    b"\0asm\1\0\0\0\1\5\1\x60\0\1\x7f\3\2\1\0\5\3\1\0\1"
    b"\7\x17\2\6memory\2\0\x0averge_call\0\0\x0a\6\1\4\0\x41\0\x0b"
)

# One metric of each group that appears only some time after its cause.
LATE_AT_NODE = (
    "verge_files_responses_total",
    "verge_function_results_total",
    "verge_link_lane_queued_bytes",
    "verge_mesh_clock_offset_seconds",
    "verge_mesh_copies_whole",
    'verge_mesh_route_lag_operations{peer="unit"',
    "verge_things_job_stopped",
    "verge_things_requests_total",
    "verge_work_queue_bytes",
)
LATE_AFTER_PUBLISH = ("verge_custody_messages", "verge_realm_sessions")
LATE_AT_CLOUD = ("lake_small_files", "uplink_lag_rows", "verge_cloud_lease_held")


@dataclass(frozen=True)
class Answers:
    openapi: str
    node_metrics: str
    cloud_metrics: str


class Programs:
    """The programs of `bin_dir`, with `home` as their home and working directory."""

    def __init__(self, bin_dir: Path, home: Path, cleanup: ExitStack) -> None:
        self.bin_dir = bin_dir
        self.home = home
        self.cleanup = cleanup
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        self.env = {key: value for key, value in os.environ.items() if not key.startswith("VERGE")}
        self.env |= {"HOME": str(home), "NO_COLOR": "1", "NO_PROXY": "*", "no_proxy": "*"}

    def arguments(self, command: str) -> list[str]:
        program, *rest = command.split()
        return [str(self.bin_dir / program), *rest]

    def run(self, command: str) -> str:
        return subprocess.check_output(
            self.arguments(command), cwd=self.home, env=self.env, text=True, timeout=TIMEOUT_SECS
        )

    def start(self, name: str, command: str) -> dict[str, str]:
        """Starts a server, and returns the addresses of its `ready` line by name or scheme."""
        log = self.home / f"{name}.log"
        with log.open("w") as out:
            server = subprocess.Popen(
                self.arguments(command), cwd=self.home, env=self.env, stdout=out, stderr=out
            )
        self.servers[name] = server
        self.cleanup.callback(server.wait)
        self.cleanup.callback(server.kill)

        def read_log() -> str:
            if server.poll() is not None:
                raise SystemExit(f"{command} has exited:\n{log.read_text()}")
            return log.read_text()

        ready = r"ready .*\n"
        line = re.findall(f"(?m)^{ready}", wait_for_lines(read_log, (ready,)))[0]
        return dict(re.findall(r"(\w+)(?:=|://)(127\.0\.0\.1:\d+)", line))

    def ask_a_mesh(self) -> Answers:
        """Starts two nodes and the cloud tier, and uses each feature that has metrics."""
        silent = self.cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))
        for name in ("node.toml", "cloud.toml"):
            template = Template(Path(__file__).with_name(name).read_text())
            config = template.substitute(silent=f"127.0.0.1:{silent.getsockname()[1]}")
            (self.home / name).write_text(config)
        (self.home / "any.json").write_text("{}")
        (self.home / "empty.wasm").write_bytes(EMPTY_FUNCTION)

        node = self.start("regional", "verge run --config node.toml")
        self.env["VERGE_ADMIN"] = node["admin"]
        publish = f"verge pub --url tcp://{node['tcp']} -q 1 -t topic -m payload"
        self.run(f"{publish} -i persistent -c")
        self.run("verge fn deploy empty.wasm --on called")
        self.run("verge ctl queues add queue queued")
        self.run("verge ctl jobs add job --things thing --document {}")
        self.run('verge ctl shadows update thing --desired {"on":true}')
        get(node["http"], f"/files/{'0' * 64}")

        join = f"--join {node['mesh']}"
        cloud = self.start("cloud", f"verge-cloud run --config cloud.toml {join}")
        self.start("unit", f"verge run --config node.toml {join} --node-id unit --data-dir unit")
        linked = wait_for_lines(lambda: get(node["admin"], "/metrics"), LATE_AT_NODE)

        # A retained message for an absent node stays in custody.
        self.servers["unit"].kill()
        self.run(f"{publish} -r")
        return Answers(
            get(node["admin"], "/openapi.json"),
            linked + wait_for_lines(lambda: get(node["admin"], "/metrics"), LATE_AFTER_PUBLISH),
            wait_for_lines(lambda: get(cloud["admin"], "/metrics"), LATE_AT_CLOUD),
        )


def get(address: str, path: str) -> str:
    with closing(HTTPConnection(address, timeout=TIMEOUT_SECS)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


def wait_for_lines(read: Callable[[], str], patterns: tuple[str, ...]) -> str:
    """Reads until each pattern matches the start of a line."""
    deadline = time.monotonic() + TIMEOUT_SECS
    while True:
        text = read()
        missing = [pattern for pattern in patterns if not re.search(f"(?m)^{pattern}", text)]
        if not missing:
            return text
        if time.monotonic() > deadline:
            raise SystemExit(f"no line with {', '.join(missing)} after {TIMEOUT_SECS} s")
        time.sleep(0.05)
