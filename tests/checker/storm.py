"""One run: traffic, the schedule, calm, and the verdict."""

import asyncio
import json
import logging
from contextlib import suppress
from dataclasses import asdict
from itertools import islice
from pathlib import Path

from . import faults, oracles, schedule, survey
from .history import History
from .layout import Role
from .mesh import Mesh
from .operations import Operator
from .options import Options
from .oracles import Findings
from .waiting import Broken, attempts, until
from .workload import Workload

log = logging.getLogger(__name__)

# A slow machine may never finish a drain under traffic, so clients rest when a round takes longer.
ROUND_TRAFFIC_SECS = 60


class Storm:
    def __init__(self, options: Options, log_dir: Path, *, has_disks: bool) -> None:
        self.options, self.log_dir, self.has_disks = options, log_dir, has_disks
        self.history = History()
        self.mesh = Mesh(options)
        self.workload = Workload(self.mesh, self.history)

    async def run(self, data_dir: Path) -> Findings:
        findings: Findings = {}
        try:
            await self.mesh.open(data_dir=data_dir, log_dir=self.log_dir, has_disks=self.has_disks)
            async with asyncio.TaskGroup() as group:
                clients = group.create_task(self.workload.run())
                await self.workload.wait_for_routes()
                await self.rage()
                # A wiped disk takes subscriptions along, and the probe would wait for them.
                if not self.options.wipe:
                    await self.probe_subscriptions()
                findings = await self.settle()
                clients.cancel()
        except* Broken as errors:
            findings = {"run_broken": reasons(errors)}
            with suppress(OSError, Broken):
                await self.take_survey()
        finally:
            await self.mesh.close()
        if self.history.failed_steps:
            findings["step_failed"] = self.history.failed_steps
        return findings

    async def rage(self) -> None:
        self.workload.moving.set()
        # A mesh that acknowledges nothing would satisfy every oracle.
        await until("every kind of traffic has succeeded", self.history.has_everything)
        if self.options.wipe:
            await faults.wipe(self.mesh.with_role(Role.UNIT)[0], self.mesh, self.history)
        else:
            await self.follow_schedule()
        self.workload.moving.clear()
        log.info("all has healed")

    async def follow_schedule(self) -> None:
        operator = Operator(self.mesh, self.history)
        rounds = schedule.rounds(self.options.seed, self.mesh.places, self.options.fault_secs)
        for planned in islice(rounds, self.options.rounds):
            step = planned if self.has_disks else planned.without_power_failures()
            self.workload.moving.set()
            rest = asyncio.get_running_loop().call_later(ROUND_TRAFFIC_SECS, self.rest)
            async with asyncio.TaskGroup() as group:
                group.create_task(operator.perform(step.operation, self.mesh.nodes[step.place]))
                for fault in step.faults:
                    group.create_task(faults.inflict(fault, self.mesh, self.history))
            rest.cancel()

    def rest(self) -> None:
        log.info("the clients rest until the round ends")
        self.workload.moving.clear()

    async def probe_subscriptions(self) -> None:
        try:
            await self.workload.wait_for_routes()
            await self.workload.probe_ended_subscriptions()
        except* Broken as errors:
            self.history.failed_steps += reasons(errors)

    async def settle(self) -> Findings:
        """Waits until the oracles find nothing, or returns what they find at the deadline."""
        findings: Findings = {}
        async for _ in attempts(pause_secs=1):
            try:
                state = await self.take_survey()
            except OSError as error:
                findings["survey_failed"] = [str(error)]
                continue
            findings = oracles.judge(self.history, state)
            log.info("open: %s", {name: len(cases) for name, cases in findings.items()})
            # A loss that is expected is certain enough once nothing is under way.
            is_quiet = oracles.still_pending.__name__ not in findings
            if not findings or (self.options.wipe and is_quiet):
                break
        return findings

    async def take_survey(self) -> survey.Survey:
        state = await survey.take(self.mesh, self.workload)
        (self.log_dir / "survey.json").write_text(json.dumps(asdict(state), indent=1))
        return state


def reasons(error: BaseException) -> list[str]:
    if isinstance(error, BaseExceptionGroup):
        return [reason for inner in error.exceptions for reason in reasons(inner)]
    return [str(error)]
