"""UDP relays on loopback, which delay or drop what nodes send to each other."""

import asyncio
import random
import socket
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from .layout import Link, Place

HOST = "127.0.0.1"
DELAY_SECS = 0.005
# The round trip then exceeds `handover.lookup`.
SLOW_DELAY_SECS = 0.3

# Below the ports of outgoing connections, so that none is taken while its node is down, and below
# those of tests/released and tests/processes.
PORTS = range(7_000, 10_000)


class Ports(NamedTuple):
    mqtt: int
    admin: int
    mesh: int
    # What the node advertises in place of `mesh`.
    relay: int


class Network:
    def __init__(self, places: list[Place]) -> None:
        free = filter(is_free, random.sample(PORTS, len(PORTS)))
        self.ports = {it: Ports(*(next(free) for _ in Ports._fields)) for it in places}
        self.senders = {ports.mesh: place for place, ports in self.ports.items()}
        self.relays: dict[Place, asyncio.DatagramTransport] = {}
        # How many faults affect each link.
        self.cut: Counter[Link] = Counter()
        self.slow: Counter[Link] = Counter()

    async def open(self, place: Place) -> None:
        self.relays[place], _ = await asyncio.get_running_loop().create_datagram_endpoint(
            lambda: Relay(place, self), (HOST, self.ports[place].relay)
        )

    def close(self) -> None:
        while self.relays:
            self.relays.popitem()[1].close()

    def carry(self, datagram: bytes, link: Link) -> None:
        if not self.cut[link]:
            delay_secs = SLOW_DELAY_SECS if self.slow[link] else DELAY_SECS
            asyncio.get_running_loop().call_later(delay_secs, self.deliver, datagram, link)

    def deliver(self, datagram: bytes, link: Link) -> None:
        # It leaves from the sender's relay, so that the answer is relayed too.
        if relay := self.relays.get(link.source):
            relay.sendto(datagram, (HOST, self.ports[link.target].mesh))


class Relay(asyncio.DatagramProtocol):
    def __init__(self, place: Place, network: Network) -> None:
        self.place, self.network = place, network

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        if source := self.network.senders.get(addr[1]):
            self.network.carry(data, Link(source, self.place))


@contextmanager
def impaired(links: list[Link], faults: Counter[Link]) -> Iterator[None]:
    faults.update(links)
    try:
        yield
    finally:
        faults.subtract(links)


def is_free(port: int) -> bool:
    with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        try:
            tcp.bind((HOST, port))
            udp.bind((HOST, port))
        except OSError:
            return False
    return True
