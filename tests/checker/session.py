"""A client's side of a persistent session, without I/O. It writes the history."""

import itertools
import json
import time
from collections.abc import Callable
from dataclasses import dataclass

from . import packets
from .history import History, Message, NewSession, Receipt, Stream, Subscription
from .layout import Place
from .packets import Ack, Connack, Packet, Publish, Type
from .waiting import Broken

# Below a node's Receive Maximum.
INFLIGHT_MAX = 16
PACKET_IDS = range(1, 65_536)


@dataclass
class Request:
    packet: Packet
    subject: Message | Subscription


@dataclass
class Connection:
    place: Place
    send: Callable[[Packet], None]


class Session:
    def __init__(self, client: str, history: History, *, reuses_ids: bool) -> None:
        self.client, self.history = client, history
        # Some libraries take the lowest free packet identifier, and others count up.
        self.packet_ids = PACKET_IDS if reuses_ids else itertools.cycle(PACKET_IDS)
        self.connection: Connection | None = None
        self.has_begun = False
        self.token = ""
        self.subscriptions: list[Subscription] = []
        self.inflight: dict[int, Request] = {}
        self.unreleased: dict[int, Receipt] = {}
        # The payloads that came at QoS 0.
        self.greetings: set[str] = set()

    def has_room(self) -> bool:
        return self.connection is not None and len(self.inflight) < INFLIGHT_MAX

    def publish(self, message: Message) -> None:
        self.history.add(message)
        packet_id = self.free_packet_id()
        fields = Publish(message.topic, message.qos, packet_id, message.payload)
        self.request(packet_id, packets.publish(fields, retain=message.stream.is_retained), message)

    def subscribe(self, topic_filter: str) -> None:
        subscription = Subscription(self.client, topic_filter, time.monotonic())
        self.subscriptions.append(subscription)
        self.history.subscriptions.append(subscription)
        if self.has_begun:
            self.request_subscription(subscription)

    def unsubscribe_last(self) -> None:
        packet_id, subscription = self.free_packet_id(), self.subscriptions.pop()
        self.request(packet_id, packets.unsubscribe(packet_id, subscription.filter), subscription)

    def handle_connack(self, connack: Connack, connection: Connection) -> None:
        self.connection, self.token = connection, connack.token or self.token
        if self.has_begun and connack.session_present:
            self.history.resumptions += 1
            for request in self.inflight.values():
                self.transmit(request)
            return
        if self.has_begun:
            self.history.new_sessions.append(
                NewSession(self.client, connection.place, time.monotonic(), connack.incomplete)
            )
        # [MQTT-3.2.2-5] The client discards its state.
        for receipt in self.unreleased.values():
            receipt.forgotten = True
        self.has_begun, self.inflight, self.unreleased = True, {}, {}
        for subscription in self.subscriptions:
            self.request_subscription(subscription)

    def handle_packet(self, packet: Packet) -> None:
        assert self.connection
        if packet.type is Type.PUBLISH:
            self.handle_publish(packets.decode_publish(packet), self.connection)
        elif packet.type is Type.PUBREL:
            packet_id = packets.decode_ack(packet).packet_id
            self.unreleased.pop(packet_id, None)
            self.connection.send(packets.ack(Type.PUBCOMP, packet_id))
        elif packet.type is not Type.DISCONNECT:
            self.handle_ack(packet.type, packets.decode_ack(packet))

    def handle_publish(self, publish: Publish, connection: Connection) -> None:
        receipt = Receipt(self.client, connection.place)
        if publish.qos == 0:
            self.greetings.add(publish.payload)
        elif publish.qos == 1:
            self.record(publish, receipt)
            connection.send(packets.ack(Type.PUBACK, publish.packet_id))
        else:
            if publish.packet_id not in self.unreleased:
                self.unreleased[publish.packet_id] = receipt
                self.record(publish, receipt)
            connection.send(packets.ack(Type.PUBREC, publish.packet_id))

    def record(self, publish: Publish, receipt: Receipt) -> None:
        if publish.topic.startswith(Stream.SHADOW):
            accepted = json.loads(publish.payload)["state"]["reported"]
            self.history.shadow_fields.setdefault(self.client, set()).update(accepted)
        else:
            self.history.receive(publish.topic, publish.payload, receipt)

    def handle_ack(self, kind: Type, ack: Ack) -> None:
        if ack.packet_id not in self.inflight:
            raise Broken(f"{self.client} got a {kind.name} for the unused id {ack.packet_id}")
        subject = self.inflight.pop(ack.packet_id).subject
        if isinstance(subject, Subscription):
            if not ack.is_success:
                raise Broken(f"{self.client} got a {kind.name} that refuses {subject.filter}")
            subject.ended |= kind is Type.UNSUBACK
        elif ack.is_success:
            subject.acknowledged = True
            if kind is Type.PUBREC:
                self.request(ack.packet_id, packets.ack(Type.PUBREL, ack.packet_id), subject)

    def request_subscription(self, subscription: Subscription) -> None:
        packet_id = self.free_packet_id()
        self.request(packet_id, packets.subscribe(packet_id, subscription.filter), subscription)

    def request(self, packet_id: int, packet: Packet, subject: Message | Subscription) -> None:
        self.inflight[packet_id] = Request(packet, subject)
        self.transmit(self.inflight[packet_id])

    def transmit(self, request: Request) -> None:
        assert self.connection
        self.connection.send(request.packet)
        if isinstance(request.subject, Message) and request.packet.type is Type.PUBLISH:
            request.subject.sent_at.append(self.connection.place)
            request.packet = request.packet._replace(flags=request.packet.flags | packets.DUP)

    def free_packet_id(self) -> int:
        return next(it for it in self.packet_ids if it not in self.inflight)
