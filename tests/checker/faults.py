"""Makes faults happen. Those of links overlap freely; a process suffers one at a time."""

import asyncio
import logging
from contextlib import AsyncExitStack
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM

from .history import History, Stream
from .layout import links_around
from .mesh import Mesh
from .network import impaired
from .node import Node
from .schedule import Fault, FaultKind
from .waiting import until

log = logging.getLogger(__name__)

# More than could still be on their way to a client when the node is killed.
WIPED_MESSAGES_MIN = 10


async def inflict(fault: Fault, mesh: Mesh, history: History) -> None:
    """Returns when the fault has healed."""
    await asyncio.sleep(fault.delay_secs)
    log.info("%s is due", fault)
    links = links_around(fault.places, mesh.places)
    if fault.kind is FaultKind.ONE_WAY:
        links = [it for it in links if (it.source in fault.places) == fault.outgoing]
    if fault.kind is FaultKind.SLOW:
        with impaired(links, mesh.network.slow):
            await asyncio.sleep(fault.length_secs)
    elif fault.kind in (FaultKind.ISOLATE, FaultKind.SPLIT, FaultKind.ONE_WAY):
        with history.outage(links), impaired(links, mesh.network.cut):
            await asyncio.sleep(fault.length_secs)
    else:
        await strike_together(fault, mesh, history)
    log.info("%s has healed", fault)


async def strike_together(fault: Fault, mesh: Mesh, history: History) -> None:
    async with AsyncExitStack() as stack:
        # The places are sorted, so two faults cannot wait for each other.
        for place in fault.places:
            await stack.enter_async_context(mesh.nodes[place].turn)
        async with asyncio.TaskGroup() as strikes:
            for place in fault.places:
                stack.enter_context(history.outage(links_around([place], mesh.places)))
                strikes.create_task(strike(fault, mesh.nodes[place]))


async def strike(fault: Fault, node: Node) -> None:
    if fault.kind is FaultKind.PAUSE:
        node.send_signal(SIGSTOP)
        await asyncio.sleep(fault.length_secs)
        node.send_signal(SIGCONT)
        return
    await node.stop(SIGTERM if fault.kind is FaultKind.SIGTERM else SIGKILL)
    if fault.kind in (FaultKind.POWER, FaultKind.BLACKOUT):
        assert node.disk
        node.disk.lose_power()
        await node.disk.unmount()
        node.disk.mount()
    await asyncio.sleep(fault.length_secs)
    await node.start()


async def wipe(node: Node, mesh: Mesh, history: History) -> None:
    """Erases a disk that has the only copy of acknowledged messages, which no mesh survives."""
    earlier = len(history.of(Stream.TELEMETRY))

    def has_only_copies() -> bool:
        recent = history.of(Stream.TELEMETRY)[earlier:]
        accepted = [it for it in recent if it.acknowledged and it.sent_at == [node.place]]
        return sum(bool(it.missed_by()) for it in accepted) >= WIPED_MESSAGES_MIN

    links = links_around([node.place], mesh.places)
    with history.outage(links), impaired(links, mesh.network.cut):
        log.info("%s is isolated", node.id)
        await until(f"{node.id} has messages to lose", has_only_copies)
        await node.stop(SIGKILL)
        node.erase()
        await node.start()
