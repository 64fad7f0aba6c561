"""The procedures of docs/operate/nodes.md and upgrade.md."""

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass
from signal import SIGTERM

from .history import History
from .layout import Role, links_around
from .mesh import Mesh
from .node import Json, Node
from .schedule import Operation
from .waiting import until

log = logging.getLogger(__name__)

# A fault can hide a node's last report, and then `forget-node` rightly refuses. Each of a round's
# faults can spoil one attempt.
DECOMMISSION_ATTEMPTS = 4


@dataclass
class Operator:
    mesh: Mesh
    history: History
    units_replaced: int = 0

    async def perform(self, operation: Operation, node: Node) -> None:
        # The round's faults begin in this time, some before the operation and some during it.
        await asyncio.sleep(self.mesh.options.fault_secs / 6)
        log.info("%s at %s is due", operation, node.id)
        match operation:
            case Operation.DRAIN:
                await self.drain_and_undo(node)
            case Operation.ROLLING_RESTART:
                for each in node, *(it for it in self.mesh.nodes.values() if it is not node):
                    await self.restart(each)
            case Operation.REPLACE_DISK:
                await self.replace(node, keeps_id=True)
            case Operation.REPLACE_UNIT:
                await self.replace(node, keeps_id=False)
        log.info("%s is done", operation)

    async def drain_and_undo(self, node: Node) -> None:
        """Does not take the node's turn, so that faults also strike a node that drains."""

        async def undone() -> bool:
            return not (await node.api("drain", "DELETE"))["draining"]

        await drain(node)
        await until(f"{node.id} takes clients again", undone)

    async def restart(self, node: Node) -> None:
        async with node.turn:
            with self.history.outage(links_around([node.place], self.mesh.places)):
                await node.stop(SIGTERM)
                await node.start()
        if node.place.role is not Role.CLOUD:
            await self.mesh.wait_until_in_step(node)

    async def replace(self, node: Node, *, keeps_id: bool) -> None:
        async with node.turn:
            await drain(node)
            with self.history.outage(links_around([node.place], self.mesh.places)):
                await node.stop(SIGTERM)
                if not keeps_id:
                    await self.decommission(node)
                    self.units_replaced += 1
                    node.id = f"{node.place.name}-{self.units_replaced}"
                    await self.mesh.grant(node)
                node.erase()
                await node.start()
        await self.mesh.wait_until_in_step(node)

    async def decommission(self, node: Node) -> None:
        """After a refusal, the node is started and drained again. `--force` fails the run."""
        regional = self.mesh.peers(node)[0]

        async def is_down() -> bool:
            state = (await regional.members()).get(node.id, {}).get("state")
            return state not in ("alive", "suspect")

        async def forget(*options: str) -> bool:
            await regional.run("ctl", "--admin", regional.admin, "forget-node", node.id, *options)
            return True

        for _ in range(DECOMMISSION_ATTEMPTS):
            await until(f"{regional.id} takes {node.id} for down", is_down)
            try:
                await forget()
                return
            except OSError as error:
                refusal = f"forget-node {node.id} failed after a drain: {error}"
                log.info(refusal)
            with suppress(OSError):
                log.debug("%s has the routes %s", regional.id, await regional.items("routes"))
            await node.start()
            await self.mesh.wait_until_in_step(node)
            await drain(node)
            await node.stop(SIGTERM)
        self.history.failed_steps.append(refusal)
        await until(f"{node.id} is decommissioned by force", lambda: forget("--force"))


async def drain(node: Node) -> None:
    """Returns when the node says that it is empty."""
    state: Json = {}

    async def is_empty() -> bool:
        state.update(await node.api("drain"))
        if not state["draining"]:
            await node.api("drain?stay=true", "POST")
        return bool(state["empty"])

    try:
        await until(f"{node.id} is empty", is_empty)
    finally:
        log.info("%s reports %s", node.id, state)
