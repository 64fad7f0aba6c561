"""Takes a session from node to node, over connections that end as they do on a road."""

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum, auto
from random import Random

from harness import DEADLINE_SECONDS

from . import packets
from .mesh import Mesh
from .network import HOST
from .node import Node
from .packets import Packet, Type
from .session import Connection, Session

log = logging.getLogger(__name__)

STAY_SECS_MEAN = 4
CONNACK_WAITS_SECS = 1, 3, 8
OFFLINE_SECS = 0.01, 0.1, 0.1, 0.5, 2
# How long a connection works in one direction only, and how long an abandoned one stays open.
FADING_SECS = 0.5
ABANDONED_SECS = 10


class Ending(StrEnum):
    DISCONNECT = auto()
    CLOSE = auto()
    ABANDON = auto()
    # The node no longer hears the client.
    MUTE = auto()
    # The client no longer hears the node.
    DEAF = auto()


@dataclass
class Roamer:
    session: Session
    mesh: Mesh
    dice: Random
    # While this is clear, the client stays where it is served.
    moving: asyncio.Event
    # How the present connection is ending.
    ending: Ending | None = None

    async def run(self) -> None:
        while True:
            node = self.dice.choice(self.mesh.brokers)
            if node.process:
                try:
                    await self.visit(node)
                except (OSError, EOFError) as error:
                    log.debug("%s gives up %s: %r", self.session.client, node.id, error)
            await asyncio.sleep(self.dice.choice(OFFLINE_SECS))

    async def visit(self, node: Node) -> None:
        reader, writer = await asyncio.open_connection(HOST, node.ports.mqtt)
        client, self.ending = self.session.client, None

        def send(packet: Packet) -> None:
            is_lost = self.ending is Ending.MUTE or writer.is_closing()
            log.debug("%s > %s %s%s", client, node.id, packet, " (lost)" if is_lost else "")
            if not is_lost:
                writer.write(packet.encode())

        try:
            send(packets.connect(client, self.session.token))
            wait_secs = self.dice.choice(CONNACK_WAITS_SECS)
            async with asyncio.timeout(wait_secs if self.moving.is_set() else DEADLINE_SECONDS):
                connack = packets.decode_connack(await packets.read(reader))
            log.debug("%s < %s %s", client, node.id, connack)
            if connack.code == 0:
                self.session.handle_connack(connack, Connection(node.place, send))
                await self.stay(node, reader)
                if self.ending is Ending.DISCONNECT:
                    send(Packet(Type.DISCONNECT))
        finally:
            self.session.connection = None
            open_secs = ABANDONED_SECS if self.ending in (Ending.ABANDON, Ending.MUTE) else 0
            asyncio.get_running_loop().call_later(open_secs, writer.close)

    async def stay(self, node: Node, reader: asyncio.StreamReader) -> None:
        """Returns when either side ends the connection."""
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(self.listen(node, reader)), group.create_task(self.leave())]
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()
        log.debug("%s leaves %s: %s", self.session.client, node.id, self.ending or "closed")

    async def listen(self, node: Node, reader: asyncio.StreamReader) -> None:
        with suppress(OSError, EOFError):
            while True:
                packet = await packets.read(reader)
                if self.ending is not Ending.DEAF:
                    log.debug("%s < %s %s", self.session.client, node.id, packet)
                    self.session.handle_packet(packet)

    async def leave(self) -> None:
        await asyncio.sleep(self.dice.expovariate(1 / STAY_SECS_MEAN))
        await self.moving.wait()
        self.ending = self.dice.choice(list(Ending))
        if self.ending in (Ending.MUTE, Ending.DEAF):
            await asyncio.sleep(FADING_SECS)
