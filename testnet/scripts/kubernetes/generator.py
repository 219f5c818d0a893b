"""Generates the requests of the differential test.

Names, keys and values come from small sets, so that managers often write the same field.
"""

import base64
import copy
import json
from dataclasses import dataclass
from random import Random
from typing import Any, Literal, TypeVar

from ..frameworks.wire import Json

T = TypeVar("T")
NAMESPACE = "differential"
RBAC = "rbac.authorization.k8s.io/v1"
KINDS = {
    "Namespace": ("v1", "namespaces"),
    "StorageClass": ("storage.k8s.io/v1", "storageclasses"),
    "ServiceAccount": ("v1", "serviceaccounts"),
    "ClusterRole": (RBAC, "clusterroles"),
    "ClusterRoleBinding": (RBAC, "clusterrolebindings"),
    "Role": (RBAC, "roles"),
    "RoleBinding": (RBAC, "rolebindings"),
    "ConfigMap": ("v1", "configmaps"),
    "Secret": ("v1", "secrets"),
    "PersistentVolumeClaim": ("v1", "persistentvolumeclaims"),
    "Service": ("v1", "services"),
    "Ingress": ("networking.k8s.io/v1", "ingresses"),
    "NetworkPolicy": ("networking.k8s.io/v1", "networkpolicies"),
    "PodDisruptionBudget": ("policy/v1", "poddisruptionbudgets"),
    "StatefulSet": ("apps/v1", "statefulsets"),
    "Pod": ("v1", "pods"),
    "Deployment": ("apps/v1", "deployments"),
    "DaemonSet": ("apps/v1", "daemonsets"),
    "Job": ("batch/v1", "jobs"),
    "CronJob": ("batch/v1", "cronjobs"),
}
CLUSTER_SCOPED = {"Namespace", "StorageClass", "ClusterRole", "ClusterRoleBinding"}
SCALABLE = {"Deployment", "StatefulSet"}
MANAGERS = ["kubectl", "helm", "operator"]
LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
CONTENT_TYPES = {
    "apply": "application/apply-patch+yaml",
    "json": "application/json-patch+json",
    "merge": "application/merge-patch+json",
    "scale": "application/merge-patch+json",
    "strategic": "application/strategic-merge-patch+json",
}
MERGE_KEYS = {"containers": "name", "env": "name", "ports": "port"}
# For each field, a value that validation refuses.
INVALID: Json = {
    "accessModes": ["Sometimes"],
    "annotations": {"a/b/c": ""},
    "cidr": "10.0.0.0/40",
    "containerPort": 70000,
    "data": {"a/b": ""},
    "image": "",
    "labels": {"a": "not valid"},
    "matchLabels": {"-": "a"},
    "minAvailable": "half",
    "mountPath": "",
    "pathType": "Regex",
    "periodSeconds": -1,
    "port": 70000,
    "provisioner": "",
    "replicas": -1,
    "restartPolicy": "Sometimes",
    "schedule": "often",
    "verbs": [],
}
# For each field, a value that cannot be decoded.
MALFORMED: Json = {"labels": {"a": 1}, "cpu": "much", "replicas": "2", "ports": {}, "rules": 1}


@dataclass(frozen=True)
class Step:
    kind: str
    verb: str
    method: str
    path: str
    body: Any
    # If set, the body is a merge patch to the object as it is, or as it was before its last change.
    base: Literal["current", "stale"] | None = None


def name_of(kind: str) -> str:
    return f"{NAMESPACE}-{kind.lower()}"


def collection(kind: str) -> str:
    version, plural = KINDS[kind]
    scope = "" if kind in CLUSTER_SCOPED else f"/namespaces/{NAMESPACE}"
    return f"/{'api' if version == 'v1' else 'apis'}/{version}{scope}/{plural}"


def path_of(kind: str) -> str:
    return f"{collection(kind)}/{name_of(kind)}"


def places(value: Any, pointer: str = "") -> list[tuple[str, Any, Any]]:
    """The JSON pointer, parent and key of everything in a value."""
    keys = range(len(value)) if isinstance(value, list) else value
    found = []
    for key in keys if isinstance(value, dict | list) else ():
        inner = f"{pointer}/{str(key).replace('/', '~1')}"
        found += [(inner, value, key), *places(value[key], inner)]
    return found


class Manifests:
    def __init__(self, seed: int) -> None:
        self.random = Random(seed)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def pick(self, *choices: Any) -> Any:
        return self.random.choice(choices)

    def several(self, *choices: T) -> list[T]:
        return self.random.sample(choices, self.random.randint(1, len(choices)))

    def some(self, **fields: object) -> Json:
        return {name: value for name, value in fields.items() if self.chance(0.5)}

    def rarely(self, **fields: object) -> Json:
        return fields if self.chance(0.1) else {}

    def pairs(self) -> Json:
        return {key: self.pick("1", "2", "") for key in self.several("a", "b", "c")}

    def encoded(self, prefix: str = "") -> Json:
        pairs = self.pairs().items()
        return {prefix + key: base64.b64encode(text.encode()).decode() for key, text in pairs}

    def header(self, kind: str) -> Json:
        metadata = {"name": name_of(kind)} | self.some(
            labels=self.pairs(), annotations=self.pairs()
        )
        return {"apiVersion": KINDS[kind][0], "kind": kind, "metadata": metadata}

    def container(self, name: str) -> Json:
        variables = [
            {"name": key, "value": self.pick("1", "2")} for key in self.several("A", "B", "C", "D")
        ]
        own_name = {"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}
        requests = {"cpu": self.pick("100m", 0.25, "0.5"), "memory": self.pick("0.125Gi", "64e6")}
        port = 80 if name == "main" else 81
        return {"name": name, "image": self.pick("busybox:1", "busybox:2")} | self.some(
            args=self.several("x", "y"),
            env=variables + self.pick([], [own_name]),
            ports=[{"containerPort": port} | self.some(name=name, protocol="TCP")],
            resources=self.some(requests=requests, limits={"cpu": self.pick(1, "2000m")}),
            readinessProbe={"httpGet": {"port": port}} | self.some(periodSeconds=5),
            volumeMounts=[{"name": "files", "mountPath": at} for at in self.several("/a", "/b")],
        )

    def template(self, kind: str, **fields: object) -> Json:
        names = self.pick(["main"], ["main"], ["main", "side"], ["side", "main"])
        source = self.rarely(configMap={"name": "absent", "optional": True}) or {"emptyDir": {}}
        spec = {
            "containers": [self.container(name) for name in names],
            "volumes": [{"name": "files"} | source],
            **self.some(nodeSelector={self.pick("a", "b"): "1"}, serviceAccountName="default"),
            **self.some(terminationGracePeriodSeconds=self.pick(0, 5)),
        }
        return {"metadata": {"labels": {"app": name_of(kind)}}, "spec": spec | fields}

    def workload(self, kind: str) -> Json:
        if kind in ("Pod", "Job"):
            # Kubernetes allows some changes to these specs and Starling none. Both refuse this one.
            template = Manifests(1).template(kind, restartPolicy="Never")
            template["spec"] |= self.rarely(restartPolicy="OnFailure")
            return dict(template["spec"]) if kind == "Pod" else {"template": template}
        if kind == "CronJob":
            return {
                "schedule": self.pick("0 3 29 2 *", "0 4 29 2 *"),
                "jobTemplate": {"spec": {"template": self.template(kind, restartPolicy="Never")}},
            } | self.some(suspend=self.chance(0.5), concurrencyPolicy="Forbid")
        template = self.template(kind)
        labels = template["metadata"]["labels"] | self.rarely(tier="1")
        template["metadata"] = {"labels": dict(labels)} | self.some(annotations=self.pairs())
        spec: Json = {"selector": {"matchLabels": labels}, "template": template}
        if kind in SCALABLE:
            spec |= self.some(replicas=self.pick(0, 1, 2))
        if kind == "Deployment":
            rolling = {"rollingUpdate": {"maxSurge": self.pick(1, "50%")}}
            spec |= self.some(strategy=self.pick({}, rolling, rolling, {"type": "Recreate"}))
        if kind == "StatefulSet":
            # In Kubernetes, another spelling of this size gives the templates a new manager.
            size = {"resources": {"requests": {"storage": "1Gi"}}}
            own = self.spec("PersistentVolumeClaim") | size
            claim = {"metadata": {"name": "data"}, "spec": own}
            spec |= {"serviceName": "db", "volumeClaimTemplates": [claim]}
        return spec

    def spec(self, kind: str) -> Json:
        selector = {"matchLabels": self.pairs()}
        match kind:
            case "PersistentVolumeClaim":
                # Kubernetes resizes only bound claims, so both sizes are the same.
                resources = {"requests": {"storage": self.pick("1Gi", "1024Mi")}}
                usual = {"accessModes": ["ReadWriteOnce"], "resources": resources}
                return usual | self.rarely(accessModes=["ReadWriteMany"])
            case "Service":
                ports = [
                    {"name": f"p{port}", "port": port}
                    | self.some(targetPort=self.pick(8080, "main"), protocol="TCP")
                    for port in self.several(80, 81, 82)
                ]
                exposure = self.some(type=self.pick("ClusterIP", "NodePort"))
                return {"selector": self.pairs(), "ports": ports} | exposure
            case "Ingress":
                backend = {"service": {"name": "web", "port": {"number": self.pick(80, 81)}}}
                paths = [
                    {"path": path, "pathType": "Prefix", "backend": backend}
                    for path in self.several("/", "/a")
                ]
                return {
                    "rules": [{"host": self.pick("a.test", "b.test"), "http": {"paths": paths}}]
                }
            case "NetworkPolicy":
                peer = self.pick({"namespaceSelector": {}}, {"ipBlock": {"cidr": "192.0.2.0/24"}})
                return {"podSelector": self.pick({}, selector)} | self.some(
                    ingress=[{"from": [peer]}], egress=[self.some(ports=[{"port": 53}])]
                )
            case "PodDisruptionBudget":
                limit = self.rarely(maxUnavailable=1) or {"minAvailable": self.pick(0, 1, "50%")}
                return {"selector": selector} | limit
        return self.workload(kind)

    def content(self, kind: str) -> Json:
        match kind:
            case "Namespace":
                return {}
            case "StorageClass":
                optional = self.some(allowVolumeExpansion=self.chance(0.5))
                return {"provisioner": "a.test/disk"} | optional | self.rarely(provisioner="other")
            case "ServiceAccount":
                return self.some(
                    automountServiceAccountToken=self.chance(0.5),
                    imagePullSecrets=[{"name": name} for name in self.several("a", "b")],
                )
            case "Role" | "ClusterRole":
                rule = {"apiGroups": [""], "resources": self.several("pods", "services")}
                return {"rules": [rule | {"verbs": self.several("get", "list")}]}
            case "RoleBinding" | "ClusterRoleBinding":
                role = {"kind": "ClusterRole", "name": name_of("ClusterRole")}
                account = {"kind": "ServiceAccount", "name": "a", "namespace": NAMESPACE}
                subjects = self.several(account, {"kind": "User", "name": "b"})
                return {"roleRef": role | self.rarely(name="other")} | self.some(subjects=subjects)
            case "ConfigMap":
                values = self.some(data=self.pairs(), binaryData=self.encoded("binary."))
                return values | self.rarely(immutable=self.chance(0.5))
            case "Secret":
                values = self.some(data=self.encoded(), stringData=self.pairs())
                return values | self.rarely(immutable=self.chance(0.5)) | self.rarely(type="a/b")
        return {"spec": self.spec(kind)}


class Steps(Manifests):
    def damage(self, body: Json, values: Json) -> None:
        if found := [(parent, key) for _, parent, key in places(body) if key in values]:
            parent, key = self.random.choice(found)
            parent[key] = copy.deepcopy(values[key])

    def add_deletions(self, body: Json) -> None:
        for _, parent, key in places(body):
            if key in ("a", "b", "annotations", "replicas", "strategy") and self.chance(0.3):
                parent[key] = None

    def add_directives(self, body: Json) -> None:
        for _, parent, name in places(body):
            value, key = parent[name], MERGE_KEYS.get(name)
            if name in ("data", "nodeSelector") and self.chance(0.3):
                value["$patch"] = self.pick("replace", "delete")
            elif name == "strategy" and value:
                value["$retainKeys"] = list(value)
            elif key and key in value[0] and self.chance(0.6):
                if self.chance(0.2):
                    value.append({"$patch": "replace"})
                    continue
                order = [{key: item[key]} for item in value]
                if len(value) > 1 and self.chance(0.5):
                    value[-1] = order.pop() | {"$patch": "delete"}
                if self.chance(0.6):
                    parent[f"$setElementOrder/{name}"] = order

    def operation(self, manifest: Json) -> Json:
        fields = {"labels", "a", "b", "args", "env", "replicas", "verbs", "subjects", "targetPort"}
        # One server may have annotations where the other has none.
        found = [
            (pointer, parent[key])
            for pointer, parent, key in places(manifest)
            if key in fields and "annotations" not in pointer
        ]
        pointer, value = self.pick(("/metadata/labels", self.pairs()), *found)
        verb = self.pick("add", "add", "add", "replace", "remove", "test")
        return {"op": verb, "path": pointer, "value": value}

    def step(self, kind: str, live: Json | None) -> Step:
        weights = {"create": 1 if live else 30, "apply": 12 if live else 30, "delete": 2, "edit": 3}
        weights |= {"json": 3, "merge": 3, "strategic": 6, "scale": 4 * (kind in SCALABLE)}
        # Kubernetes wants a Job's generated selector and a budget's version back. Its PUT also
        # creates Services and RBAC objects.
        weights["replace"] = 2 * bool(live and kind not in ("Job", "PodDisruptionBudget"))
        weights["edit"] *= bool(live)
        [verb] = self.random.choices(list(weights), list(weights.values()))
        body, path = self.header(kind), path_of(kind)
        is_fixed = live and kind in ("Pod", "Job") and verb not in ("apply", "replace")
        if verb in ("create", "replace") or (self.chance(0.8) and not is_fixed):
            body |= self.content(kind)
        if self.chance(0.1):
            self.damage(body, INVALID)
        query = f"?fieldManager={self.pick(*MANAGERS)}" + "&dryRun=All" * self.chance(0.1)
        match verb:
            case "create" | "replace":
                if self.chance(0.1):
                    self.damage(body, MALFORMED)
                elif self.chance(0.1):
                    body["metadata"]["unknown"] = 1
                    query += f"&fieldValidation={self.pick('Strict', 'Warn', 'Ignore')}"
                elif self.chance(0.3):
                    body["metadata"]["annotations"] = {LAST_APPLIED: json.dumps(body)}
                if verb == "create":
                    return Step(kind, verb, "POST", collection(kind) + query, body)
                return Step(kind, verb, "PUT", path + query, body)
            case "edit":
                base = self.pick("current", "current", "stale")
                return Step(kind, verb, "PUT", path + query, body, base)
            case "delete":
                options = {"propagationPolicy": "Background"} | self.rarely(dryRun=["All"])
                options |= self.rarely(preconditions={"uid": "other"})
                return Step(kind, verb, "DELETE", path, options)
            case "json":
                operations = [self.operation(body) for _ in range(self.pick(1, 1, 2))]
                return Step(kind, verb, "PATCH", path + query, operations)
            case "scale":
                path, body = f"{path}/scale", {"spec": {"replicas": self.pick(-1, 0, 1, 2, 3)}}
            case "apply":
                query += "&force=true" * self.chance(0.4)
            case _:
                self.add_deletions(body)
                if verb == "strategic" and kind != "NetworkPolicy":
                    self.add_directives(body)
        return Step(kind, verb, "PATCH", path + query, body)
