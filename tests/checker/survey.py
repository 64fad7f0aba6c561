"""What nodes, clients and the cloud table hold after the faults."""

import asyncio
import json
import urllib.error
from collections import Counter
from dataclasses import dataclass
from http import HTTPStatus
from typing import NamedTuple

from .layout import Role
from .mesh import Mesh
from .node import Node
from .workload import VEHICLES, Workload


class HeldSession(NamedTuple):
    client: str
    state: str


@dataclass
class NodeState:
    # Payloads by topic.
    retained: dict[str, str]
    # Reported fields by thing. Empty at a unit, which has only a cache.
    shadows: dict[str, list[str]]
    sessions: list[HeldSession]
    balance: int
    imbalance: str | None
    # How much waits, by kind.
    pending: dict[str, int]
    is_leaf: bool = False


@dataclass
class ClientState:
    place: str | None
    unanswered: list[str]


@dataclass
class Survey:
    # By the name of the place.
    nodes: dict[str, NodeState]
    clients: dict[str, ClientState]
    # How often the cloud table has each payload.
    rows: dict[str, int]


async def take(mesh: Mesh, workload: Workload) -> Survey:
    """Raises `OSError` if a node does not answer."""
    clients = {
        name: ClientState(
            session.connection.place.name if session.connection else None,
            [str(it.packet) for it in session.inflight.values()],
        )
        for name, session in workload.sessions.items()
    }
    nodes = {node.place.name: await node_state(node, mesh) for node in mesh.brokers}
    return Survey(nodes, clients, await rows(*mesh.with_role(Role.CLOUD)))


async def node_state(node: Node, mesh: Mesh) -> NodeState:
    ledger, drain = await asyncio.gather(node.api("ledger"), node.api("drain"))
    custody = {part: count for part, count in drain["held"]["parts"].items() if part != "sessions"}
    things = VEHICLES if node.place.role is Role.REGIONAL else []
    return NodeState(
        retained={it["topic"]: it["payload"] for it in await node.items("retained")},
        shadows={thing: await reported_fields(thing, node) for thing in things},
        sessions=[HeldSession(it["client"], it["state"]) for it in await node.items("sessions")],
        balance=ledger["balance"],
        imbalance=ledger["imbalance"],
        pending={"deliveries": ledger["held"], **custody},
        is_leaf=mesh.has_leaves and node.place.role is Role.UNIT,
    )


async def reported_fields(thing: str, node: Node) -> list[str]:
    try:
        document = json.loads(await node.request(f"/things/{thing}/shadow"))
    except urllib.error.HTTPError as error:
        if error.code == HTTPStatus.NOT_FOUND:
            return []
        raise
    return list(document["state"].get("reported", {}))


async def rows(cloud: Node) -> dict[str, int]:
    cloud.check_process()
    sql = "SELECT CAST(payload AS VARCHAR) AS text FROM messages"
    found = await cloud.run("query", sql, "--lake", str(cloud.root / "lake"), "--format", "json")
    return dict(Counter(row["text"] for row in json.loads(found)))
