"""Drills on a spare host, and the replacement of a host that is destroyed."""

import json
from collections.abc import Sequence

from ...backups.machines import destroy
from ...common import expect, run
from ...common.hosts import Host, wait_for_members
from ..backups import Backup, Copy, check_equal, copies_on
from ..clients import Clients
from ..interruptions import RESTORES_DATA, Fault, interrupt
from ..model import Violation
from ..store import Replica, records_on, replicas_on
from ..workload import State, Workload
from ..world import PROJECTS, World
from .cluster_backups import current_copies, last_backup, run_backup, write_everywhere
from .registry import BACKUPS, Choices, only_if, operation

DRILL_RECORD = "drill"
NEW_HOST = -1


@operation(weight=1, group=BACKUPS)
def drill(world: World, choose: Choices) -> bool:
    only_if(world.healthy)
    run_drill(world, choose([None, None, *Fault]))
    return True


def run_drill(world: World, fault: Fault | None = None) -> None:
    """A drill has the backup's records. Its writes reach neither production nor the repository."""
    backup = last_backup(world)
    write_everywhere(world)
    repository = world.backups.modification_times()
    spare = world.new_host(_Spare)
    spare.up()
    clients = Clients(spare, world.log)
    args = ["backup", "restore", backup.id, "--drill", *world.backups.repository.flags]
    if fault and any(copy.records for copy in backup.copies.values()):
        interrupt(world, clients, args, host=spare, pattern=RESTORES_DATA, fault=fault)
        check_equal("jobs after the interruption", spare.listed("jobs", all="true"), [])
    clients.starling(*args)
    status = clients.query("backup", "status")
    check_equal("drill of", (status.get("drill"), status["restored_from"]["id"]), (True, backup.id))
    _check_drill_volumes(spare, backup)
    for workload in backup.workloads.values():
        for replica in _drill_replicas(world, spare, backup, workload):
            workload.check(replica)
            for number, volume in enumerate(workload.mounts):
                written = replica.write(volume.path, f"{DRILL_RECORD}.{number}")
                check_equal(f"{replica} wrote to {volume.path}", written, True)
            world.log(f"{replica} wrote in the drill")
    clients.refused("drill", "backup", "run")
    clients.refused("drill", "backup", "prune")
    clients.refused("original_running", "backup", "promote")
    check_equal("the repository after the drill", world.backups.modification_times(), repository)
    for host in world.cluster.hosts:
        leaked = [record for record in records_on(host) if record.startswith(DRILL_RECORD)]
        check_equal(f"the drill's records on {host.name}", leaked, [])
    records = records_on(spare)
    clients.starling("backup", "promote", "--force")
    check_equal("still a drill", spare.read("backups/status").get("drill", False), False)
    check_equal("records after the promotion", records_on(spare), records)
    spare.cli("down", "--stop-tasks")
    destroy(spare)


class _Spare(Host):
    """Has its own project directories. The other hosts share theirs with the clients."""

    def power_on(self) -> None:
        super().power_on()
        own = self.disk / PROJECTS
        self.path(own).mkdir(exist_ok=True)
        run(*self.prefix, "mount", "--bind", own, self.directory.parent / PROJECTS)


def _check_drill_volumes(spare: Host, backup: Backup) -> None:
    """One host holds one copy of each volume."""
    restored = {copy.name: copy for copy in copies_on([spare])}
    for name in {copy.name for copy in backup.copies.values() if copy.records}:
        found = restored[name].records if name in restored else None
        if found not in (saved := [copy.records for copy in backup.copies_of(name)]):
            raise Violation(f"the drill has {found} in {name}, and the backup has {saved}")


def _drill_replicas(world: World, spare: Host, backup: Backup, workload: Workload) -> list[Replica]:
    """Wait for the replicas, unless the workload's data needs several hosts."""
    own = [
        copy.name
        for copy in backup.copies.values()
        if any(record.startswith(f"{workload.name}.") for record in copy.records)
    ]

    def replicas() -> list[Replica]:
        return [each for each in replicas_on(spare) if each.instance == workload.instance]

    if workload.state is not State.RUNNING:
        check_equal(f"replicas of {workload.name} in the drill", replicas(), [])
    elif all(sum(not copy.per_node for copy in backup.copies_of(name)) == 1 for name in own):
        world.wait(f"{workload.name} in the drill", lambda: len(replicas()) == workload.replicas)
    return replicas()


@operation(weight=1, group=BACKUPS)
def replace_node(world: World, choose: Choices) -> bool:
    only_if(world.healthy)
    replace_host(
        world,
        choose(world.cluster.hosts),
        choose([None, None, None, *Fault]),
        runs_on_new=choose([True, False]),
        successor=choose([None, 0, 1, NEW_HOST, NEW_HOST]),
        backs_up_first=choose([False, False, True]),
    )
    return True


def replace_host(
    world: World,
    old: Host,
    fault: Fault | None = None,
    *,
    runs_on_new: bool = True,
    successor: int | None = NEW_HOST,
    backs_up_first: bool = False,
) -> None:
    """Each copy of the host rolls back to the last backup that has it, and no other one changes.

    `successor` is an index into the remaining hosts. Without it, the cluster chooses.
    With `backs_up_first`, the newest backup is a partial one without the host.
    """
    backup = last_backup(world)
    write_everywhere(world)
    copies = current_copies(world)
    lost = [copy for copy in copies if copy.host is old and copy.records]
    kept = [copy for copy in copies if copy.host is not old]
    files = {path: path.read_bytes() for path in world.projects.glob("*/*") if path.is_file()}
    world.log(f"{old.name} is destroyed, with {[copy.name for copy in lost]}")
    destroy(old)
    expected = {copy.id: copy.records for copy in kept if copy.records}
    for copy in lost:
        if source := world.backups.newest_with(copy):
            source.roll_back(copy, world.volumes)
            expected[copy.id] = source.copies[copy.id].records
        else:
            for volume in world.volumes:
                volume.give_up(copy.records)
    new = _join_successor(world, old)
    client = new if runs_on_new else world.cluster.first
    if backs_up_first and lost:
        run_backup(world, client, kept, "partial")
    args = ["node", "replace", "--if-backed-up", old.name]
    if successor is not None:
        target = world.cluster.hosts[successor]
        # A node holds one copy of a volume, so another replica's copy rules it out.
        taken = {copy.name for copy in kept if copy.host is target and not copy.per_node}
        if any(copy.name in taken for copy in copies if copy.host is old and not copy.per_node):
            world.clients[client].refused("no_node", *args, target.name)
            target = new
        args.append(target.name)
    _replace(world, world.clients[client], args, lost, fault)
    found = {copy.id: copy.records for copy in current_copies(world) if copy.id in expected}
    check_equal("records by copy after the replacement", found, expected)
    # The user checks the projects out again, and supplies only what no backup has.
    for path, content in files.items():
        path.write_bytes(content)
    _supply_the_rest(world, backup)
    world.recover()


def _join_successor(world: World, old: Host) -> Host:
    """Add an empty host, to which the users of the old one switch."""
    cluster, new = world.cluster, world.new_host(Host)
    cluster.hosts = [*cluster.powered, new]
    cluster.first, cluster.names = cluster.hosts[0], {host.name for host in cluster.hosts}
    world.log(f"{new.name} joins")
    token = cluster.first.cli("invite", "-q").stdout.strip()
    new.cli("join", token, "--name", new.name, "--mdns=false", *new.flags)
    world.require(lambda: wait_for_members(cluster.hosts))
    new.cli("backup", world.node_backup(new))
    del world.clients[old]
    world.clients[new] = Clients(new, world.log)
    for workload in world.workloads:
        if workload.clients.host is old:
            workload.clients = world.clients[new]

    def is_lost() -> bool:
        for host in cluster.hosts:
            expect(f"state on {host.name}", host.read(f"nodes/{old.name}")["state"], "dead")
        return True

    world.wait(f"{old.name} to be lost", is_lost)
    return new


def _replace(
    world: World, clients: Clients, args: Sequence[str], lost: Sequence[Copy], fault: Fault | None
) -> None:
    hosts = {host.name: host for host in world.cluster.hosts}
    report = json.loads(clients.starling(*args, "--dry-run", "--json"))
    sources = {data["name"]: data["backup"] and data["backup"]["id"] for data in report["data"]}
    world.log(f"{report['new']} takes over {sources} {report['notices']}")
    restores_records = False
    for copy in lost:
        backup = world.backups.newest_with(copy)
        planned = sources.get(copy.name, "not in the plan")
        check_equal(f"the backup of {copy.name}", planned, backup.id if backup else None)
        if backup and backup.copies[copy.id].records:
            restores_records = True
    if None in sources.values():
        clients.refused("no_backup", *args)
        args = [*args, "--yes"]
    if fault and restores_records:
        new = hosts[report["new"]]
        # The least used node may have changed since the plan.
        named = args if new.name in args else [*args, new.name]
        interrupt(world, clients, named, host=new, pattern=RESTORES_DATA, fault=fault)
    clients.starling(*args)
    world.synchronize()
    for host in hosts.values():
        for name in world.volumes_on(host, "missing"):
            check_equal(f"the backup of the missing {name}", sources.get(name), None)
            clients.starling("volume", "abandon", name, "--node", host.name)


def _supply_the_rest(world: World, backup: Backup) -> None:
    """Upload the images and files of the workloads that have changed since the backup."""
    for workload in world.available(State.RUNNING, State.STOPPED):
        workload.rollback_version = None
        saved = backup.workloads.get(workload)
        if not saved or (saved.instance, saved.version) != (workload.instance, workload.version):
            world.require(workload.upload_again)
