"""The nodes of a run, and the network between them."""

import asyncio
from pathlib import Path

from . import confinement
from .disk import Disk
from .history import Stream
from .layout import Place, Role, layout
from .network import HOST, Network
from .node import Json, Node
from .options import Options
from .waiting import until


class Mesh:
    def __init__(self, options: Options) -> None:
        self.options = options
        self.places = layout(options.regions)
        self.network = Network(self.places)
        self.nodes: dict[Place, Node] = {}

    async def open(self, *, data_dir: Path, log_dir: Path, has_disks: bool) -> None:
        (data_dir / "acl.toml").write_text(confinement.ACL)
        for place in self.places:
            await self.network.open(place)
            root = data_dir / place.name
            root.mkdir()
            program = "verge-cloud" if place.role is Role.CLOUD else "verge"
            self.nodes[place] = Node(
                id=place.name,
                place=place,
                ports=self.network.ports[place],
                program=self.options.bin_dir / program,
                arguments=self.arguments(place, data_dir),
                home=data_dir,
                root=root,
                log_file=log_dir / f"{place.name}.log",
                disk=Disk(root) if has_disks else None,
            )
        for node in self.nodes.values():
            await node.start()
        for node in self.brokers:
            await self.wait_until_in_step(node)
        if self.options.confined:
            for node in self.nodes.values():
                await self.grant(node)
            await confinement.enforce(self.brokers[0])

    async def grant(self, node: Node) -> None:
        if distance := self.options.confined:
            fields = confinement.grant_of(node.place, self.places.index(node.place), distance)
            await confinement.grant(self.brokers[0], node, fields)

    async def close(self) -> None:
        self.network.close()
        await asyncio.gather(*(node.close() for node in self.nodes.values()))

    @property
    def has_leaves(self) -> bool:
        return self.options.leaves or self.options.confined is not None

    @property
    def brokers(self) -> list[Node]:
        return self.with_role(Role.REGIONAL) + self.with_role(Role.UNIT)

    def with_role(self, role: Role) -> list[Node]:
        return [node for place, node in self.nodes.items() if place.role is role]

    def peers(self, node: Node) -> list[Node]:
        """The other brokers of its region, regional nodes first."""
        region = node.place.region
        return [it for it in self.brokers if it is not node and it.place.region == region]

    async def wait_until_in_step(self, node: Node) -> None:
        """Waits until the node lacks nothing, and a regional node shows it alive with no lag."""

        async def in_step() -> bool:
            if (readiness := (await node.request("/readyz")).strip()) != "ready":
                raise OSError(readiness)
            member = (await self.peers(node)[0].members()).get(node.id)
            return member is not None and is_in_step(member)

        await until(f"{node.id} is in step", in_step)

    def arguments(self, place: Place, data_dir: Path) -> list[str]:
        regionals = [it for it in self.places if it.role is Role.REGIONAL]
        settings = [
            "mesh.dev=true",
            "admin.trust_loopback=true",
            f"mesh.advertise={HOST}:{self.network.ports[place].relay}",
            f"node.role={place.role}",
            f"node.region={place.region}",
            f"settings.issuers={regionals[0].name}",
        ]
        if place.role is not Role.CLOUD:
            settings += ["node.shards=2", "things.enabled=true"]
            settings += [f"uplink.select={Stream.TELEMETRY}/#", *self.options.settings]
            if self.options.confined:
                settings += [f"authz.acl_file={data_dir / 'acl.toml'}", *confinement.SETTINGS]
            if self.options.strict:
                settings += ["session.copies=2", "session.copies_promise=strict"]
        seeds = [self.network.ports[it].relay for it in regionals if it != place]
        if self.has_leaves:
            settings = ["mesh.topology=leaves", "mesh.neighbours_max=0", *settings]
        else:
            settings = ["mesh.topology=full", *settings]
        return [f"--join={HOST}:{port}" for port in seeds] + [f"--set={it}" for it in settings]


def is_in_step(member: Json) -> bool:
    is_linked = member["state"] == "alive" and bool(member["linked"])
    return is_linked and not member["draining"] and not any(member["lag"].values())
