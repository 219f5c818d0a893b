"""Encodes protobuf fields, and ACCEPT calls that launch commands."""

import json
import struct
from typing import Any

from ..wire import Json

# The field numbers of Mesos's v1 API, by the name of the field that holds the message.
NUMBERS = {
    "call": {"framework_id": 1, "type": 2, "accept": 4},
    "accept": {"offer_ids": 1, "operations": 2},
    "operations": {"type": 1, "launch": 2},
    "launch": {"task_infos": 1},
    "task_infos": {"name": 1, "task_id": 2, "agent_id": 3, "resources": 4, "command": 7},
    "resources": {"name": 1, "type": 2, "scalar": 3},
    "command": {"uris": 1, "value": 3},
}
WRAPPER = {"value": 1}
TYPES = {"ACCEPT": 3, "LAUNCH": 1, "SCALAR": 0}


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def field(number: int, content: int | bytes) -> bytes:
    if isinstance(content, int):
        return varint(number << 3) + varint(content)
    return varint(number << 3 | 2) + varint(len(content)) + content


def encode_call(call: Json, encoding: str) -> bytes:
    """`encoding` is the subtype of the Content-Type."""
    return json.dumps(call).encode() if encoding == "json" else _message("call", call)


def _message(name: str, message: Json) -> bytes:
    numbers = NUMBERS.get(name, WRAPPER)
    return b"".join(_field(key, numbers[key], content) for key, content in message.items())


def _field(name: str, number: int, content: Any) -> bytes:
    match content:
        case list():
            return b"".join(_field(name, number, item) for item in content)
        case dict():
            return field(number, _message(name, content))
        case str():
            return field(number, TYPES[content] if name == "type" else content.encode())
        case _:
            return varint(number << 3 | 1) + struct.pack("<d", content)
