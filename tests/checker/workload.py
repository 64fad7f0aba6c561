"""Vehicles, offices and workers, and what they send."""

import asyncio
import itertools
import json
from collections.abc import Callable
from functools import partial
from random import Random

from .history import History, Message, Stream
from .mesh import Mesh
from .node import Node
from .roaming import Roamer
from .session import Session
from .waiting import until

VEHICLES = [f"car-{number}" for number in range(10)]
OFFICES = ["office-0", "office-1"]
WORKERS = ["worker-0", "worker-1"]

# Actions a second. No queue reaches its bound at these rates.
VEHICLE_RATE = 4
OFFICE_RATE = 12

# Only a topic's last value is judged, so writers go on to new retained topics all through a run.
MESSAGES_PER_RETAINED_TOPIC = 400
REMOVAL_SHARE = 0.2


class Workload:
    def __init__(self, mesh: Mesh, history: History) -> None:
        self.mesh, self.history = mesh, history
        self.moving = asyncio.Event()
        self.numbers = itertools.count()
        self.sessions = {
            name: Session(name, history, reuses_ids=number % 2 == 0)
            for number, name in enumerate(VEHICLES + OFFICES + WORKERS)
        }

    async def run(self) -> None:
        """Runs the clients until it is cancelled. They roam and send while `moving` is set."""
        await self.declare_queue()
        async with asyncio.TaskGroup() as group:
            for name, session in self.sessions.items():
                for topic_filter in *filters(name), self.new_zone(name):
                    session.subscribe(topic_filter)
                dice = Random(f"{self.mesh.options.seed} {name} roams")
                group.create_task(Roamer(session, self.mesh, dice, self.moving).run())
            for name in VEHICLES:
                group.create_task(self.repeat(self.act_as_vehicle, name, VEHICLE_RATE))
            for name in OFFICES:
                group.create_task(self.repeat(self.act_as_office, name, OFFICE_RATE))

    async def wait_for_routes(self) -> None:
        """Waits until each client hears each node on its latest subscription."""

        async def hears_all(session: Session) -> bool:
            if not session.connection:
                raise OSError("it is not connected")
            unheard = [it for it in self.mesh.brokers if it.id not in session.greetings]
            for node in unheard:
                greeting = {"topic": session.subscriptions[-1].filter, "payload": node.id, "qos": 0}
                await node.api("publish", "POST", greeting)
            return not unheard

        async with asyncio.TaskGroup() as group:
            for name, session in self.sessions.items():
                session.greetings.clear()
                what = f"{name} hears every node on its latest subscription"
                group.create_task(until(what, partial(hears_all, session)))

    async def probe_ended_subscriptions(self) -> None:
        for ended in (it for it in self.history.subscriptions if it.ended):
            session = self.sessions[ended.client]
            await until(f"{ended.client} can publish", session.has_room)
            session.publish(Message(ended.filter, self.new_payload(), 1, []))

    async def declare_queue(self) -> None:
        async def knows_queue(node: Node) -> bool:
            return bool(await node.items("queues"))

        # Every move of a worker costs an attempt, and no message shall become a dead letter.
        queue = {"name": Stream.WORK, "topic_filter": f"{Stream.WORK}/#", "attempts_max": 1000}
        issuer = self.mesh.brokers[0]

        async def declared() -> bool:
            return await knows_queue(issuer) or bool(await issuer.api("queues", "POST", queue))

        await until("the work queue is declared", declared)
        for node in self.mesh.brokers:
            await until(f"{node.id} knows the work queue", partial(knows_queue, node))

    async def repeat(self, act: Callable[[Session, Random], None], name: str, rate: int) -> None:
        dice = Random(f"{self.mesh.options.seed} {name} acts")
        while True:
            await asyncio.sleep(dice.expovariate(rate))
            await self.moving.wait()
            if self.sessions[name].has_room():
                act(self.sessions[name], dice)

    def act_as_vehicle(self, session: Session, dice: Random) -> None:
        name, payload, qos = session.client, self.new_payload(), dice.choice([1, 2])
        others = Stream.STATE, Stream.WORK, Stream.SHADOW, Stream.ZONE
        match stream := dice.choice([Stream.TELEMETRY] * 3 + list(others)):
            case Stream.TELEMETRY:
                session.publish(Message(f"{stream}/{name}", payload, qos, OFFICES))
            case Stream.STATE:
                # Order holds only within one QoS.
                topic = f"{stream}/{name}/{self.period()}/qos{qos}"
                session.publish(Message(topic, payload, qos, OFFICES))
            case Stream.WORK:
                session.publish(Message(f"{stream}/{name}", payload, qos, []))
            case Stream.SHADOW:
                # Each update has a field of its own, so that no later one hides its loss.
                update = json.dumps({"state": {"reported": {payload: 1}}})
                session.publish(Message(shadow_topic(name), update, 1, []))
            case Stream.ZONE:
                session.unsubscribe_last()
                session.subscribe(self.new_zone(name))

    def act_as_office(self, session: Session, dice: Random) -> None:
        payload, qos, vehicle = self.new_payload(), dice.choice([1, 2]), dice.choice(VEHICLES)
        match stream := dice.choice([Stream.COMMAND] * 9 + [Stream.SIGN]):
            case Stream.COMMAND:
                session.publish(Message(f"{stream}/{vehicle}", payload, qos, [vehicle]))
            case Stream.SIGN:
                value = "" if dice.random() < REMOVAL_SHARE else payload
                session.publish(Message(f"{stream}/{self.period()}", value, qos, VEHICLES))

    def new_payload(self) -> str:
        return f"m{next(self.numbers)}"

    def new_zone(self, client: str) -> str:
        return f"{Stream.ZONE}/{client}/{next(self.numbers)}"

    def period(self) -> int:
        return len(self.history.messages) // MESSAGES_PER_RETAINED_TOPIC


def filters(client: str) -> list[str]:
    """The subscriptions that last for the whole run."""
    if client in WORKERS:
        return [f"$queue/{Stream.WORK}"]
    if client in OFFICES:
        return [f"{Stream.TELEMETRY}/#", f"{Stream.STATE}/#"]
    return [f"{Stream.COMMAND}/{client}", f"{Stream.SIGN}/#", f"{shadow_topic(client)}/accepted"]


def shadow_topic(thing: str) -> str:
    return f"{Stream.SHADOW}/things/{thing}/shadow/update"
