"""The part of MQTT 5.0 that the clients speak.

A library would hide what the checker must control: packet identifiers, what is sent again, and
acknowledgements that get lost.
"""

import asyncio
from enum import IntEnum
from io import BytesIO
from typing import NamedTuple

KEEP_ALIVE_SECS = 600
SESSION_EXPIRY_SECS = 86_400
SESSION_EXPIRY_INTERVAL = b"\x11"
USER_PROPERTY = b"\x26"
NO_PROPERTIES = b"\0"
DUP = 0b1000
FIRST_ERROR_CODE = 0x80


class Type(IntEnum):
    CONNECT = 1
    CONNACK = 2
    PUBLISH = 3
    PUBACK = 4
    PUBREC = 5
    PUBREL = 6
    PUBCOMP = 7
    SUBSCRIBE = 8
    SUBACK = 9
    UNSUBSCRIBE = 10
    UNSUBACK = 11
    PINGREQ = 12
    PINGRESP = 13
    DISCONNECT = 14


class Packet(NamedTuple):
    type: Type
    flags: int = 0
    body: bytes = b""

    def encode(self) -> bytes:
        return bytes([self.type << 4 | self.flags]) + with_length(self.body)

    def __str__(self) -> str:
        return f"{self.type.name} {self.flags:04b} {self.body[:120]!r}"


class Connack(NamedTuple):
    session_present: bool
    code: int
    token: str
    incomplete: bool


class Publish(NamedTuple):
    topic: str
    qos: int
    packet_id: int
    payload: str


class Ack(NamedTuple):
    packet_id: int
    is_success: bool


def connect(client: str, token: str) -> Packet:
    """With Clean Start 0."""
    properties = SESSION_EXPIRY_INTERVAL + SESSION_EXPIRY_SECS.to_bytes(4)
    if token:
        properties += USER_PROPERTY + string("verge-token") + string(token)
    header = string("MQTT") + bytes([5, 0]) + KEEP_ALIVE_SECS.to_bytes(2)
    return Packet(Type.CONNECT, 0, header + with_length(properties) + string(client))


def publish(it: Publish, *, retain: bool) -> Packet:
    body = string(it.topic) + it.packet_id.to_bytes(2) + NO_PROPERTIES + it.payload.encode()
    return Packet(Type.PUBLISH, it.qos << 1 | retain, body)


def subscribe(packet_id: int, topic_filter: str, qos: int = 2) -> Packet:
    body = packet_id.to_bytes(2) + NO_PROPERTIES + string(topic_filter) + bytes([qos])
    return Packet(Type.SUBSCRIBE, 0b10, body)


def unsubscribe(packet_id: int, topic_filter: str) -> Packet:
    body = packet_id.to_bytes(2) + NO_PROPERTIES + string(topic_filter)
    return Packet(Type.UNSUBSCRIBE, 0b10, body)


def ack(kind: Type, packet_id: int) -> Packet:
    return Packet(kind, 0b10 if kind is Type.PUBREL else 0, packet_id.to_bytes(2))


async def read(reader: asyncio.StreamReader) -> Packet:
    header = await reader.readexactly(2)
    while header[-1] & 0x80:
        header += await reader.readexactly(1)
    body = await reader.readexactly(decode_length(BytesIO(header[1:])))
    return Packet(Type(header[0] >> 4), header[0] & 0xF, body)


def decode_connack(packet: Packet) -> Connack:
    def user_property(name: str) -> str:
        return decode_string(BytesIO(packet.body.partition(USER_PROPERTY + string(name))[2]))

    incomplete = user_property("verge-handover") == "incomplete"
    return Connack(bool(packet.body[0]), packet.body[1], user_property("verge-token"), incomplete)


def decode_publish(packet: Packet) -> Publish:
    body, qos = BytesIO(packet.body), packet.flags >> 1 & 0b11
    topic = decode_string(body)
    packet_id = int.from_bytes(body.read(2)) if qos else 0
    body.read(decode_length(body))
    return Publish(topic, qos, packet_id, body.read().decode())


def decode_ack(packet: Packet) -> Ack:
    code = packet.body[-1:] if packet.type in (Type.SUBACK, Type.UNSUBACK) else packet.body[2:3]
    return Ack(int.from_bytes(packet.body[:2]), int.from_bytes(code) < FIRST_ERROR_CODE)


def string(text: str) -> bytes:
    return len(text.encode()).to_bytes(2) + text.encode()


def decode_string(source: BytesIO) -> str:
    return source.read(int.from_bytes(source.read(2))).decode()


def with_length(body: bytes) -> bytes:
    length, prefix = len(body), b""
    while length >= 0x80:
        prefix += bytes([length & 0x7F | 0x80])
        length >>= 7
    return prefix + bytes([length]) + body


def decode_length(source: BytesIO) -> int:
    (byte,) = source.read(1)
    return byte & 0x7F | (decode_length(source) << 7 if byte & 0x80 else 0)
