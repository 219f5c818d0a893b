"""JSON bodies of a listener's largest size, in shapes that are expensive to parse."""

import json
from collections.abc import Callable
from dataclasses import dataclass

SMALL_OBJECT = '{"":0}'
# The object, 8 more for being one, and its member.
SMALL_OBJECT_VALUES = 10
# Room for the bytes and the values around the payload.
MARGIN = 200


@dataclass(frozen=True)
class Limits:
    size: int
    values: int


def long_string(limits: Limits) -> str:
    return json.dumps("x" * (limits.size - MARGIN))


def far_over_the_value_limit(limits: Limits) -> str:
    return ",".join([SMALL_OBJECT] * ((limits.size - MARGIN) // (len(SMALL_OBJECT) + 1)))


def just_under_the_value_limit(limits: Limits) -> str:
    """A string fills the bytes that the objects leave."""
    objects = f"{SMALL_OBJECT}," * ((limits.values - MARGIN) // SMALL_OBJECT_VALUES)
    return objects + json.dumps("x" * (limits.size - MARGIN - len(objects)))


# Each returns the items of an array.
SHAPES: dict[str, Callable[[Limits], str]] = {
    "string": long_string,
    "over": far_over_the_value_limit,
    "under": just_under_the_value_limit,
}

# The start of a file, a part that repeats, and its end.
FILES = {
    "toml": ("[jobs.a]\ncommand = [", "{a=0},", "]\n"),
    "json": ('{"id": "a", "args": [', '{"":0},', "0]}"),
    "yaml-flow": ("name: a\nservices:\n  a:\n    command: [", "{a: 0},", "0]\n"),
    "yaml-block": ("apiVersion: v1\nkind: List\nitems:\n", "- a: 0\n", ""),
}


def wide_file(syntax: str, size: int) -> bytes:
    """Return a request of /v1/apply in which one string holds many values."""
    start, part, end = FILES[syntax]
    count = (size - MARGIN) // len(json.dumps(part)[1:-1])
    return json.dumps({"file": start + part * count + end}).encode()


def chunked(body: bytes, chunk_bytes: int = 65536) -> bytes:
    chunks = [body[start : start + chunk_bytes] for start in range(0, len(body), chunk_bytes)]
    return b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in [*chunks, b""])


def _compose(base: str, service: str, count: int) -> dict[str, str]:
    services = "".join(f"  s{number}: {service}\n" for number in range(count))
    return {"file": f"name: a\nservices:\n  base: &base {{image: a, {base}}}\n{services}"}


def _pod() -> dict[str, str]:
    env = [{"name": "A", "value": "x" * 200_000}]
    spec = {"containers": [{"name": "a", "image": "a", "env": env, "args": ["$(A)"] * 20_000}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec}
    return {"file": json.dumps(pod)}


# Requests of /v1/diff that are within the limits, and would expand to hundreds of MiB.
EXPANDING: dict[str, object] = {
    "words": _compose(f"command: {'a ' * 100_000}", "*base", 70),
    "extends": _compose(f"hostname: {'a' * 500_000}", "{extends: base}", 999),
    "compose-ports": _compose("ports: ['1-1000']", "*base", 999),
    "passed-variables": {
        **_compose("environment: [A]", "*base", 999),
        "variables": {"A": "x" * 1_000_000},
    },
    "ports": {"jobs": {"a": {"image": "a", "publish": ["1-65535"] * 2000}}},
    "variables": _pod(),
}
