"""Prints messages.jsonl as one JSON list, each message with its frame as `hex`.

The messages are the field values of other projects' tests and captures, which `source` and `licence` credit, with
invented identities. `body_layout` has the name and width of each field of a body, or COUNTxWIDTH for a list.
"""

import base64
import collections
import functools
import json
import operator
import re
from pathlib import Path

TOKEN = re.compile(r"(\([^)]*\)|\w+):(\d+)(?:x(\d+))?")


def leaves(name, value, into):
    """The values of each name, in the order of the message."""
    if isinstance(value, dict) and name != "Time":
        for key, inner in value.items():
            leaves(key, inner, into)
    elif isinstance(value, list):
        for inner in value:
            leaves(name, inner, into)
    else:
        into[name].append(value)
    return into


def field(name, value, width):
    if isinstance(value, int):
        return value.to_bytes(width, "big")
    if name == "Time":
        return bytes(value.values())
    if name.lower() == "data":
        return base64.b64decode(value)
    if name in ("time", "RValue", "SValue") or name.startswith("Fault"):
        return bytes.fromhex(value.rjust(2 * width, "0"))
    return value.encode("gbk").ljust(width, b"\0")


def body(fields, layout):
    values, tokens = leaves("", fields, collections.defaultdict(collections.deque)), TOKEN.findall(layout)
    encoded = b""
    for index, (name, first, second) in enumerate(tokens):
        count, width = (int(first), int(second)) if second else (1, int(first))
        following = tokens[index + 1 :]
        if name.startswith("(type"):
            encoded += bytes.fromhex(name[8:10])
        elif name.startswith("(item"):
            encoded += bytes.fromhex(name[8:10]) + bytes([int(following[0][1])])
        elif name == "(length)":
            end = next((at for at, token in enumerate(following) if token[0] == name), None)
            covered = following[:1] if width == 1 else following[:end]
            encoded += sum(int(token[1]) for token in covered).to_bytes(width, "big")
        else:
            name = "Data" if name == "CustomData" else name
            encoded += b"".join(field(name, values[name].popleft(), width) for _ in range(count))
    return encoded


def with_xor(content):
    return content + bytes([functools.reduce(operator.xor, content)])


def gbt32960(message):
    decoded = message["decoded"]
    data = body(decoded["Data"], message["body_layout"])
    head = bytes([decoded["Cmd"], 0xFE]) + decoded["Vin"].encode() + bytes([decoded["Encrypt"]])
    start = b"##" if message["edition"] == 2016 else b"$$"
    return start + with_xor(head + len(data).to_bytes(2, "big") + data)


def jt808(message):
    header = message["decoded"]["header"]
    data = body(message["decoded"]["body"], message["body_layout"])
    version = [header["proto_ver"]] if "proto_ver" in header else []
    fragment = [header[key] for key in ("frag_total", "frag_sn") if key in header]
    attributes = len(data) | bool(fragment) << 13 | bool(version or message.get("sets_version_bit")) << 14

    def words(*numbers):
        return b"".join(number.to_bytes(2, "big") for number in numbers)

    content = words(header["msg_id"], attributes) + bytes(version) + bytes.fromhex(header["phone"])
    content = with_xor(content + words(header["msg_sn"], *fragment) + data)
    return b"\x7e" + content.replace(b"\x7d", b"\x7d\x01").replace(b"\x7e", b"\x7d\x02") + b"\x7e"


def main():
    lines = Path(__file__).with_name("messages.jsonl").read_text(encoding="utf-8").splitlines()
    encoders = {"gbt32960": gbt32960, "jt808": jt808}
    messages = map(json.loads, lines)
    print(json.dumps([{**it, "hex": encoders[it["protocol"]](it).hex()} for it in messages]))


main()
