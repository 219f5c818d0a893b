"""Generate the table of Kubernetes types that Starling's API uses, `machinery/schema.txt`.

Run `python3 -m scripts.kubernetes.schema` as root in `testnet`. Field numbers, pointers and
`omitempty` come from Go's reflection data in the kube-apiserver binary, because OpenAPI lacks
them. List and map types come from the server's OpenAPI v3 documents.
"""

import re
import struct
from collections.abc import Iterator
from pathlib import Path

from ..common import Failure, run, scratch_dir
from ..common.namespaces import private_namespaces
from ..frameworks.wire import Json
from .apiserver import Client, kube_apiserver
from .install import VERSION, install_control_plane

TABLE = Path(__file__).parents[3] / "node/api/src/frameworks/kubernetes/machinery/schema.txt"
HEADER = f"""\
# The API types of Kubernetes {VERSION}, by the Kubernetes Authors (Apache License 2.0).
# Generated from kube-apiserver by testnet/scripts/kubernetes/schema.py. Do not edit.
#
# A field has a protobuf number, a JSON name, a type (*pointer, []list or {{}}map) and options:
#   keep       its zero value is written (no omitempty)
#   inline     in JSON, its fields belong to the parent
#   merge=KEY  a strategic merge patch merges the list by this key, or by value if there is none
#   replace    a strategic merge patch replaces it as a whole
#   keys=A,B   server-side apply merges the list by these keys, or by value if there are none
#   default=X  its value as a key, if it is not set
#   atomic     server-side apply replaces it as a whole
"""
ROOTS = {
    "api/apps": "DaemonSet Deployment StatefulSet",
    "api/authorization": "SelfSubjectAccessReview SelfSubjectRulesReview",
    "api/autoscaling": "Scale",
    "api/batch": "CronJob Job",
    "api/core": "ConfigMap Namespace Node PersistentVolume PersistentVolumeClaim Pod Secret "
    "Service ServiceAccount",
    "api/networking": "Ingress IngressClass NetworkPolicy",
    "api/policy": "Eviction PodDisruptionBudget",
    "api/rbac": "ClusterRole ClusterRoleBinding Role RoleBinding",
    "api/storage": "StorageClass",
    "apimachinery/pkg/apis/meta": "DeleteOptions",
}
# These structs have their own JSON encoding.
OPAQUE = {"FieldsV1", "IntOrString", "Quantity", "Time"}
# Values of Go's reflect.Kind.
SCALARS = {1: "bool", 5: "int32", 6: "int64", 24: "string"}
BYTE, MAP, POINTER, SLICE, STRUCT = 8, 21, 22, 23, 25
# Offsets in Go's internal/abi types on a 64-bit machine.
KIND, NAME, ELEMENT, MAP_VALUE, FIELDS, PACKAGE = 23, 40, 48, 56, 56, 80
FIELD_BYTES = 24


class GoTypes:
    """The types of a position-independent Go binary. A type is an offset in their section."""

    def __init__(self, binary: Path) -> None:
        sections = run("readelf", "--sections", "--wide", binary).stdout
        found = re.findall(r"\.data\.rel\.ro +PROGBITS +(\w+) (\w+) (\w+)", sections)[0]
        self.base, start, size = (int(number, 16) for number in found)
        self.data = binary.read_bytes()[start : start + size]

    def integer(self, at: int, size: int = 4) -> int:
        return int.from_bytes(self.data[at : at + size], "little")

    def follow(self, at: int) -> int:
        return self.integer(at, 8) - self.base

    def texts(self, at: int) -> Iterator[str]:
        """A name, and then its tag."""
        at += 1
        while True:
            length, at = self.data[at], at + 1
            if length >= 128:
                length, at = length - 128 + 128 * self.data[at], at + 1
            yield self.data[at : at + length].decode()
            at += length

    def kind(self, at: int) -> int:
        return self.data[at + KIND] & 31

    def name(self, at: int) -> str:
        return next(self.texts(self.integer(at + NAME))).split(".")[-1]

    def package(self, at: int) -> str:
        return next(self.texts(self.integer(at + PACKAGE)))

    def find(self, package: str, name: str) -> int:
        text = f"*v1.{name}".encode()
        for string in re.finditer(re.escape(bytes([len(text)]) + text), self.data):
            for use in re.finditer(re.escape(struct.pack("<I", string.start() - 1)), self.data):
                at = use.start() - NAME
                if at % 8 == 0 and self.kind(at) == STRUCT and self.package(at) == package:
                    return at
        raise Failure(f"no type {package}.{name}; check the offsets against this version of Go")

    def fields(self, at: int) -> Iterator[tuple[str, dict[str, str], int]]:
        for index in range(self.integer(at + FIELDS + 8)):
            field = self.follow(at + FIELDS) + index * FIELD_BYTES
            texts = self.texts(self.follow(field))
            name, tags = next(texts), dict(re.findall(r'(\w+):"(.*?)"', next(texts)))
            yield name, tags, self.follow(field + 8)


class Table:
    def __init__(self, types: GoTypes, schemas: Json) -> None:
        self.types, self.schemas = types, schemas
        self.seen: dict[str, int] = {}
        self.messages: dict[str, str] = {}

    def add(self, at: int) -> str:
        """Add a type and those that it contains. Return its spelling."""
        kind, element = self.types.kind(at), self.types.follow(at + ELEMENT)
        if kind == POINTER:
            return "*" + self.add(element)
        if kind == SLICE:
            return "bytes" if self.types.kind(element) == BYTE else "[]" + self.add(element)
        if kind == MAP:
            return "{}" + self.add(self.types.follow(at + MAP_VALUE))
        if kind != STRUCT:
            return SCALARS[kind]
        name = self.types.name(at)
        if self.seen.setdefault(name, at) != at:
            raise Failure(f"two types are named {name}; qualify the names in the table")
        if name not in OPAQUE and name not in self.messages:
            self.messages[name] = "".join(f"{line}\n" for line in self.lines(name, at))
        return name

    def lines(self, name: str, at: int) -> Iterator[str]:
        package = self.types.package(at).replace("k8s.io", "io.k8s").replace("/", ".")
        schema = self.schemas.get(f"{package}.{name}", {})
        yield f"{name} atomic" if schema.get("x-kubernetes-map-type") == "atomic" else name
        for go_name, tags, field_type in self.types.fields(at):
            json_name, *flags = tags["json"].split(",")
            # Starling derives status. Only a StatefulSet's claim templates store one.
            is_root = name in " ".join(ROOTS.values()).split()
            if json_name == "status" and is_root and name != "PersistentVolumeClaim":
                continue
            # Protobuf has the kind in its envelope, and not as a field.
            number = "0" if go_name == "TypeMeta" else tags["protobuf"].split(",")[1]
            words = [number, json_name or go_name, self.add(field_type)]
            if not json_name:
                words.append("inline")
            elif "omitempty" not in flags:
                words.append("keep")
            words += options(tags, schema.get("properties", {}).get(json_name, {}))
            yield " " + " ".join(words)


def options(tags: dict[str, str], schema: Json) -> Iterator[str]:
    is_merged = "merge" in tags.get("patchStrategy", "")
    key = tags.get("patchMergeKey", "")
    if is_merged:
        yield f"merge={key}"
    if tags.get("patchStrategy") == "replace":
        yield "replace"
    if schema.get("x-kubernetes-list-type", "map" if is_merged else "atomic") != "atomic":
        yield "keys=" + ",".join(schema.get("x-kubernetes-list-map-keys", [key]))
    if schema.get("default") == "TCP":
        yield "default=TCP"
    if schema.get("x-kubernetes-map-type") == "atomic":
        yield "atomic"


def generate(client: Client, binary: Path) -> str:
    schemas: Json = {}
    for path in client.send("GET", "/openapi/v3").body["paths"]:
        if path.endswith("/v1"):
            schemas |= client.send("GET", f"/openapi/v3/{path}").body["components"]["schemas"]
    table = Table(GoTypes(binary), schemas)
    for package, names in ROOTS.items():
        for name in names.split():
            table.add(table.types.find(f"k8s.io/{package}/v1", name))
    return HEADER + "".join(text for _, text in sorted(table.messages.items()))


def main() -> None:
    etcd, apiserver, *_ = install_control_plane()
    with (
        private_namespaces(),
        scratch_dir() as scratch,
        kube_apiserver(etcd, apiserver, scratch) as client,
    ):
        TABLE.write_text(generate(client, apiserver))


if __name__ == "__main__":
    main()
