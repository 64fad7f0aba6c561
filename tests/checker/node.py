"""One process of the mesh, its data and its admin API."""

import asyncio
import http.client
import itertools
import json
import logging
import shutil
import signal
import subprocess
import urllib.request
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from harness import DEADLINE_SECONDS, HTTP

from .disk import Disk
from .layout import Place, Role
from .network import HOST, Ports
from .waiting import Broken, until

log = logging.getLogger(__name__)

Json = dict[str, Any]

# A request that times out is made again.
REQUEST_SECS = 10
PAGE_ITEMS = 1000


@dataclass
class Node:
    id: str
    place: Place
    ports: Ports
    program: Path
    arguments: list[str]
    # Shared by all nodes, which keep the CA of `mesh.dev` there.
    home: Path
    root: Path
    log_file: Path
    disk: Disk | None
    process: subprocess.Popen[bytes] | None = None
    should_run: bool = False
    # Held by the one fault or operation that may stop and start the process.
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def start(self) -> None:
        log.info("%s starts", self.id)
        self.spawn()
        self.should_run = True
        await until(f"{self.id} is ready", self.is_ready)

    def spawn(self) -> None:
        command = [
            *(str(self.program), "run", "--node-id", self.id, "--data-dir", "data"),
            *("--admin", self.admin, "--mesh-listen", f"{HOST}:{self.ports.mesh}"),
            *self.arguments,
        ]
        if self.place.role is Role.CLOUD:
            command += ["--lake", "lake"]
        else:
            command += ["--listen", f"tcp://{HOST}:{self.ports.mqtt}"]
        with self.log_file.open("ab") as output:
            self.process = subprocess.Popen(
                command, stdout=output, stderr=output, cwd=self.root, env=self.env
            )

    async def stop(self, how: signal.Signals) -> None:
        self.send_signal(how)
        process, self.should_run = self.process, False
        assert process
        await until(f"{self.id} ends", lambda: process.poll() is not None)
        self.process = None
        if how is signal.SIGTERM and process.returncode:
            raise Broken(f"{self.id} exited with {process.returncode} after SIGTERM")

    def send_signal(self, which: signal.Signals) -> None:
        log.info("%s gets %s", self.id, which.name)
        self.check_process()
        assert self.process
        self.process.send_signal(which)

    def erase(self) -> None:
        log.info("%s gets an empty disk", self.id)
        shutil.rmtree(self.root / "data")

    async def close(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
        if self.disk:
            await self.disk.unmount()

    @property
    def admin(self) -> str:
        return f"{HOST}:{self.ports.admin}"

    @property
    def env(self) -> dict[str, str]:
        """Inherits nothing, so that no setting or proxy reaches the program."""
        return {"HOME": str(self.home)}

    def check_process(self) -> None:
        if self.should_run and self.process and self.process.poll() is not None:
            raise Broken(f"{self.id} ended by itself, with status {self.process.returncode}")

    async def is_ready(self) -> bool:
        return bool(await self.request("/readyz"))

    async def members(self) -> dict[str, Json]:
        return {it["node_id"]: it for it in await self.items("members")}

    async def items(self, path: str) -> list[Json]:
        found: list[Json] = []
        for page in itertools.count(1):
            found += (await self.api(f"{path}?limit={PAGE_ITEMS}&page={page}"))["items"]
            if len(found) < page * PAGE_ITEMS:
                break
        return found

    async def api(self, path: str, method: str = "GET", body: Json | None = None) -> Json:
        return dict(json.loads(await self.request(f"/api/v1/{path}", method, body)))

    async def request(self, path: str, method: str = "GET", body: Json | None = None) -> str:
        """Raises `OSError` unless the node answers with success."""
        self.check_process()
        if not self.process:
            raise OSError(f"{self.id} is down")
        data = json.dumps(body).encode() if body else None
        url, headers = f"http://{self.admin}{path}", {"Content-Type": "application/json"}
        request = urllib.request.Request(url, data, headers, method=method)
        return await asyncio.to_thread(fetch, request)

    async def run(self, *words: str) -> str:
        """The output of another command of the node's program. Raises `OSError` if it fails."""
        done = await asyncio.to_thread(
            subprocess.run,
            [str(self.program), *words],
            capture_output=True,
            text=True,
            env=self.env,
            timeout=DEADLINE_SECONDS,
        )
        if done.returncode:
            raise OSError(done.stderr.strip())
        return str(done.stdout)


def fetch(request: urllib.request.Request) -> str:
    try:
        with HTTP.open(request, timeout=REQUEST_SECS) as answer:
            return str(answer.read().decode())
    except http.client.HTTPException as error:
        raise OSError(f"incomplete answer from {request.full_url}") from error
