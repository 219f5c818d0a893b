"""No server runs here, so no share can be mounted, whether or not the kernel supports it."""

import json
from dataclasses import replace

import pytest

from ..access.front_ends import Caller
from ..access.lab import TWO_HOSTS, Lab, expect_error, expect_success
from ..cluster import start_cluster
from ..common import wait_until
from ..common.hosts import GATEWAY
from ..conftest import CLUSTER
from ..kubernetes.kubectl import HOSTNAME, IMAGE, eventually
from .share import PASSWORD, Share, claim_pod, nfs_pod, persistent_volume, share_claim

EXPORT = "/exported"
NFS = Share("nfs", f":{EXPORT}", f"addr={GATEWAY},soft")
SMB = Share("cifs", f"//{GATEWAY}{EXPORT}", f"username=user,password={PASSWORD}")
POD_SOURCE = {"server": GATEWAY, "path": EXPORT}
SCRIPT = "echo started; touch /data/stray-$STARLING_JOB"

BAD_SHARES = {
    "no-device": replace(NFS, device=""),
    "no-type": replace(NFS, type=""),
    "no-server": replace(NFS, o="soft"),
    "unknown-type": replace(NFS, type="nsf"),
    "smb-without-server": replace(SMB, device="exported"),
}
BAD_SOURCES = {
    "no-server": {"path": EXPORT},
    "no-path": {"server": GATEWAY},
    "relative-path": POD_SOURCE | {"path": "exported"},
    "options-in-server": POD_SOURCE | {"server": f"{GATEWAY},soft"},
}


@pytest.fixture(scope="module")
def shared_lab(starling):
    with start_cluster(starling, TWO_HOSTS) as cluster:
        yield Lab(cluster)


@pytest.fixture
def lab(request, shared_lab):
    """The cluster is not reset, so each test uses its own names."""
    request.node.stash[CLUSTER] = shared_lab.cluster
    return shared_lab


def compose(lab, project, share, *args, check=True, **fields):
    text = share.compose_file(project, SCRIPT, **fields)
    directory = lab.cluster.write(project, {"compose.yaml": text})
    return lab.first.cli("compose", "-f", directory / "compose.yaml", *args, check=check)


def job_ids(lab):
    return {job["id"] for job in lab.first.items("jobs", "-a")}


def expect_waiting(lab, job):
    def printed(*args):
        return lab.first.cli(*args, job, check=False).stdout

    def causes():
        """A task that may not run again stays `starting`, and only its node reports the cause."""
        warnings = [warning for node in lab.nodes for warning in node.read("status")["warnings"]]
        return printed("why") + "".join(warning for warning in warnings if job in warning)

    wait_until("a cause that names the share", lambda: EXPORT in causes())
    assert not lab.first.running_on(job)
    assert "started" not in printed("logs")
    assert not any(node.find(f"stray-{job}") for node in lab.nodes)
    [listed] = [item for item in lab.first.items("jobs", "-a") if item["name"] == job]
    assert listed["state"] != "failed"
    logs = "".join(node.log_tail(1000) for node in lab.nodes)
    assert PASSWORD not in causes() + printed("ps", "-a", "--json") + logs


@pytest.mark.parametrize(
    ("kind", "restart"), [("nfs", "always"), ("nfs4", "always"), ("cifs", "always"), ("nfs", "no")]
)
def test_compose_service_waits(lab, kind, restart):
    share = SMB if kind == "cifs" else replace(NFS, type=kind)
    project, before = f"{kind}-{restart}", job_ids(lab)
    compose(lab, project, share, "up", "-d", restart=restart)
    expect_waiting(lab, f"{project}-main")
    compose(lab, project, share, "down", "-v")
    assert job_ids(lab) <= before


def test_job_gets_no_local_volume_in_place_of_a_docker_share(lab):
    docker = lab.cluster.docker()
    docker.cli("volume", "create", *NFS.create_flags(), "named")
    assert docker.inspect("volume", "named")["Options"] == NFS.options
    flags = ["-d", "-v", "named:/data"]
    assert lab.cli("run", *flags, IMAGE, "sh", "-c", SCRIPT, check=False).returncode
    assert "named" not in lab.cluster.volumes()


def test_container_with_mount_options_waits(lab):
    docker = lab.cluster.docker()
    docker.cli("create", "--name=inline", NFS.mount_flag(), IMAGE, "sh", "-c", SCRIPT)
    with docker.session("start", "inline"):
        expect_waiting(lab, "inline")
        assert not docker.inspect("container", "inline")["State"]["Running"]
        docker.cli("rm", "-fv", "inline")


def test_pod_stays_pending(lab):
    kubectl, before = lab.cluster.kubectl(), job_ids(lab)
    kubectl.apply(nfs_pod("pending", SCRIPT, POD_SOURCE))
    [job] = [job for job in lab.first.items("jobs", "-a") if job["id"] not in before]
    expect_waiting(lab, job["name"])
    assert kubectl.get("pod", "pending")["status"]["phase"] == "Pending"
    kubectl("delete", "pod", "pending")


def expect_binding(lab, volume, phase, claim):
    def binding():
        found = replace(lab.cluster.kubectl(), namespace="").read("persistentvolumes", f"/{volume}")
        return found["status"]["phase"], found["spec"].get("claimRef", {}).get("name")

    eventually(f"the phase and the claim of {volume}", binding, (phase, claim))


def claim_phase(kubectl, name):
    return kubectl.read("persistentvolumeclaims", f"/{name}")["status"]["phase"]


def test_pods_of_a_deployer_use_the_share_of_their_claim(lab):
    deployer = lab.kubectl(lab.token, "default")
    nodes = {f"on-{node.name}": {HOSTNAME: node.name} for node in lab.nodes}
    pods = [claim_pod(name, SCRIPT, "media", nodeSelector=node) for name, node in nodes.items()]
    deployer.apply(share_claim("media", volumeName="nas"), *pods)
    assert claim_phase(deployer, "media") == "Pending"
    lab.cluster.kubectl().apply(persistent_volume("nas", POD_SOURCE, mountOptions=["soft"]))
    expect_binding(lab, "nas", "Bound", "media")
    for name in nodes:
        expect_waiting(lab, name)
    assert "media" not in lab.cluster.volumes()

    deployer("delete", "pvc/media", "--wait=false")
    assert "deletionTimestamp" in deployer.get("pvc/media")["metadata"]
    expect_binding(lab, "nas", "Bound", "media")
    deployer("delete", "pods", *nodes)
    expect_binding(lab, "nas", "Released", "media")


def test_released_volume_is_kept_for_its_claim(lab):
    admin, deployer = lab.cluster.kubectl(), lab.kubectl(lab.token, "default")
    owner, stranger = (share_claim(name, volumeName="kept") for name in ("owner", "stranger"))
    admin.apply(persistent_volume("kept", POD_SOURCE), owner)
    deployer("delete", "pvc/owner")
    deployer.apply(stranger)
    elsewhere = replace(deployer, namespace="elsewhere")
    elsewhere.apply(owner)
    expect_binding(lab, "kept", "Released", "owner")
    assert claim_phase(deployer, "stranger") == claim_phase(elsewhere, "owner") == "Pending"
    elsewhere("delete", "pvc/owner")

    deployer.apply(owner)
    expect_binding(lab, "kept", "Bound", "owner")
    deployer("delete", "pvc/owner")
    admin.patch("pv/kept", {"spec": {"claimRef": None}})
    expect_binding(lab, "kept", "Bound", "stranger")


@pytest.mark.breadth
def test_claim_binds_only_a_matching_volume(lab):
    admin, deployer = lab.cluster.kubectl(), lab.kubectl(lab.token, "default")

    def volume(name, tier="gold", **spec):
        metadata = {"name": name, "labels": {"tier": tier}}
        spec = {"storageClassName": "nfs", **spec}
        return persistent_volume(name, POD_SOURCE, **spec) | {"metadata": metadata}

    admin.apply(
        volume("class", storageClassName="other"),
        volume("label", tier="silver"),
        volume("mode", accessModes=["ReadOnlyMany"]),
        volume("size", capacity={"storage": "1G"}),
        volume("taken", claimRef={"namespace": "default", "name": "named"}),
    )
    selector = {"matchLabels": {"tier": "gold"}}
    deployer.apply(share_claim("gold", storageClassName="nfs", selector=selector))
    assert claim_phase(deployer, "gold") == "Pending"
    admin.apply(volume("wanted"))
    expect_binding(lab, "wanted", "Bound", "gold")
    assert deployer.get("pvc/gold")["spec"]["volumeName"] == "wanted"

    deployer.apply(*(share_claim(name, storageClassName="nfs") for name in ("named", "any")))
    expect_binding(lab, "taken", "Bound", "named")
    expect_binding(lab, "label", "Bound", "any")
    expect_binding(lab, "size", "Available", None)


@pytest.mark.breadth
def test_bad_persistent_volumes_are_refused(lab):
    volumes = [persistent_volume(name, source) for name, source in BAD_SOURCES.items()]
    volumes.append(persistent_volume("host", None, hostPath={"path": str(lab.host_directory)}))
    for volume in volumes:
        assert (
            lab.cluster.kubectl().status("POST", "/api/v1/persistentvolumes", volume)["code"] == 422
        )


@pytest.mark.parametrize("name", BAD_SHARES)
def test_bad_options_are_refused(lab, name):
    share, docker = BAD_SHARES[name], lab.cluster.docker()
    jobs, volumes = job_ids(lab), lab.cluster.volumes().keys()
    body = json.dumps({"Name": name, "DriverOpts": share.options})
    assert docker.request("POST", "/volumes/create", body)[0] == 400
    assert docker.exit_code("create", share.mount_flag(), IMAGE, "true")
    assert compose(lab, name, share, "up", "-d", check=False).returncode
    assert job_ids(lab) <= jobs
    assert lab.cluster.volumes().keys() <= volumes


@pytest.mark.parametrize("name", BAD_SOURCES)
def test_bad_pod_volume_is_refused(lab, name):
    pod = nfs_pod(name, SCRIPT, BAD_SOURCES[name])
    status = lab.cluster.kubectl().status("POST", "/api/v1/namespaces/default/pods", pod)
    assert status["code"] == 422


def test_restricted_namespace_refuses_shares(lab):
    lab.cli("namespace", "set", "team", "--restricted", "--require-memory-limit=false")
    deployer, admin = Caller(lab, "team"), Caller(lab, "team", "admin")
    expect_success("a local volume", deployer.docker("volume", "create", "local"))
    expect_success("a container", deployer.docker("create", "-v", "local:/data", IMAGE, "true"))
    for share in (NFS, SMB):
        reply = deployer.api("POST /v1/apply", {"file": share.compose_file("denied", SCRIPT)})
        expect_error("a Compose file", reply, 403, "forbidden")
        assert deployer.docker("volume", "create", *share.create_flags(), "denied").status == 403
        assert deployer.docker("create", share.mount_flag(), IMAGE, "true").status == 403
    pod = nfs_pod("guarded", SCRIPT, POD_SOURCE)
    assert deployer.create(pod).status == 403
    expect_success("an admin's pod", admin.create(pod))
