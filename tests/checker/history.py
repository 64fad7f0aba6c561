"""What clients did and saw, and when links were broken. Times are `time.monotonic()`."""

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import NamedTuple

from .layout import Link, Place


class Stream(StrEnum):
    """A kind of traffic, and the first level of its topics."""

    # From vehicles to all offices, and to the cloud table.
    TELEMETRY = auto()
    # From offices to one vehicle.
    COMMAND = auto()
    # Retained, with one writer.
    STATE = auto()
    # Retained, with several writers, who also remove values.
    SIGN = auto()
    # Collected by the work queue of that name.
    WORK = auto()
    # Each vehicle subscribes to one zone after another.
    ZONE = auto()
    SHADOW = "$aws"

    @property
    def is_retained(self) -> bool:
        return self in (Stream.STATE, Stream.SIGN)


@dataclass
class Receipt:
    client: str
    place: Place
    # Session Present 0 made the client forget this QoS 2 packet identifier before its PUBREL.
    forgotten: bool = False


@dataclass
class Message:
    topic: str
    # Unique in a run, unless it is empty.
    payload: str
    qos: int
    # The clients that must get it, once it is acknowledged.
    recipients: list[str]
    # One entry for each PUBLISH packet.
    sent_at: list[Place] = field(default_factory=list)
    acknowledged: bool = False
    receipts: list[Receipt] = field(default_factory=list)

    @property
    def stream(self) -> Stream:
        return Stream(self.topic.partition("/")[0])

    def missed_by(self) -> list[str]:
        return sorted(set(self.recipients) - {it.client for it in self.receipts})

    def __str__(self) -> str:
        sent = ", ".join(it.name for it in self.sent_at)
        return f"{self.payload} on {self.topic} (QoS {self.qos}, sent at {sent})"


class NewSession(NamedTuple):
    """Session Present 0 for a client that had a session."""

    client: str
    place: Place
    time: float
    incomplete: bool


@dataclass
class Subscription:
    client: str
    filter: str
    since: float
    # An UNSUBACK has come.
    ended: bool = False


@dataclass
class Outage:
    links: list[Link]
    start: float
    end: float = math.inf


@dataclass
class History:
    # In the order of publication.
    messages: list[Message] = field(default_factory=list)
    by_payload: dict[str, Message] = field(default_factory=dict)
    # Deliveries that match no publication.
    strays: list[str] = field(default_factory=list)
    # By client and topic.
    last_payloads: dict[tuple[str, str], str] = field(default_factory=dict)
    # By thing, the fields whose updates were answered with `accepted`.
    shadow_fields: dict[str, set[str]] = field(default_factory=dict)
    subscriptions: list[Subscription] = field(default_factory=list)
    new_sessions: list[NewSession] = field(default_factory=list)
    outages: list[Outage] = field(default_factory=list)
    # What failed without keeping the run from going on.
    failed_steps: list[str] = field(default_factory=list)
    resumptions: int = 0

    def add(self, message: Message) -> None:
        self.messages.append(message)
        self.by_payload[message.payload] = message

    def receive(self, topic: str, payload: str, receipt: Receipt) -> None:
        self.last_payloads[receipt.client, topic] = payload
        message = self.by_payload.get(payload)
        if message and message.topic == topic:
            message.receipts.append(receipt)
        elif payload:
            self.strays.append(f"{receipt.client} got {payload} on {topic}")

    @contextmanager
    def outage(self, links: list[Link]) -> Iterator[None]:
        self.outages.append(outage := Outage(links, time.monotonic()))
        yield
        outage.end = time.monotonic()

    def of(self, *streams: Stream) -> list[Message]:
        return [it for it in self.messages if it.stream in streams]

    def has_everything(self) -> bool:
        """Whether every oracle has something to judge."""
        streams = {it.stream for it in self.messages if it.acknowledged}
        streams |= {Stream.ZONE for it in self.subscriptions if it.ended}
        return streams == set(Stream) and bool(self.shadow_fields) and self.resumptions > 0
