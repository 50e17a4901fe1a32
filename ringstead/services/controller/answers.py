"""What the cloud service answers, as the JSON of the control socket and of `--json`: names beside ids, and no secrets.

Tables for people are made from the same JSON, so a program sees whatever a person sees. `WRITERS` has the
requests whose JSON is released. Any other request needs no entry: its answer is sent as it is (`wire.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import asdict
from enum import Enum
from typing import Any, Final

from ringstead.processes.control import Answer
from scheduler.answers.hosts import Drain, Levelling, SwitchedHost, ZoneDetails
from scheduler.answers.images import ImageDetails, ImageWork
from scheduler.answers.networks import (
    FloatingIpDetails,
    NetworkDetails,
    NicWork,
    RouterDetails,
    RouterWork,
    SecurityGroupDetails,
)
from scheduler.answers.pools import PoolDetails, Reconciled
from scheduler.answers.projects import Statistics
from scheduler.answers.servers import ConsoleToken, GroupDetails, PlacementReport, ServerDetails, ServerWork
from scheduler.answers.storage import BackupWork, ScheduleDetails, VolumeDetails, VolumeWork
from scheduler.pools.safety.disks import DiskSafety, worst
from scheduler.records.compute.templates import data_images
from scheduler.records.mapping.json_fields import JsonFields
from scheduler.records.mapping.stamps import without_stamps
from scheduler.records.types import ImageRecord, SnapshotRecord, TaskRecord
from scheduler.requests import (
    backups,
    guests,
    hosts,
    images,
    networks,
    pools,
    projects,
    routers,
    security_groups,
    server_changes,
    server_imports,
    servers,
    storage,
    tasks,
    volumes,
)
from scheduler.requests.base import Request
from scheduler.tasks.holds import is_held
from scheduler.tasks.task_data.hosts import MovesProgress
from scheduler.tasks.task_names import stage_text, task_text, verb_of

Writer = Callable[[Any], Answer]
Writers = Mapping[type[Request[Any]], Writer]


def plain(record: Any) -> Answer:
    """Return a record's fields as JSON, with enums as their values and without its stamps."""
    values: Answer = asdict(record, dict_factory=without_stamps)
    values |= {key: dict(value) for key in values if isinstance(value := getattr(record, key), JsonFields)}
    return {key: value.value if isinstance(value, Enum) else value for key, value in values.items()}


def task(record: TaskRecord) -> Answer:
    """Return a task's JSON, without its lease and its private data."""
    return {
        "id": record.id,
        "kind": record.kind,
        "verb": verb_of(record),
        "action": task_text(record),
        "subject": record.subject,
        "subject_name": record.data.subject_name,
        "stage": record.stage,
        "stage_text": stage_text(record),
        "state": record.state.value,
        "held": is_held(record),
        "attempt": record.attempt,
        "round": record.round,
        "progress": round(record.progress, 3),
        "error": record.error,
        "notices": list(record.data.notices),
        "refusals": record.data.refusals,
        "created_s": record.created_s,
        "finished_s": record.finished_s,
    }


def awaited_task(record: TaskRecord) -> Answer:
    """Return a task's JSON, with the servers that it has moved or left stranded."""
    moves = MovesProgress.of(record.data)
    return {"task": {**task(record), "moved": moves.moved, "stranded": dict(moves.stranded)}}


# ------------------------------------------------------------------------------------------------------- servers, volumes


def _safety(disk: DiskSafety | None) -> Answer | None:
    """Return the JSON of a disk's safety. It avoids `asdict`, which is too slow for long lists."""
    if disk is None:
        return None
    copies = [{name: getattr(copy, name) for name in copy.__slots__} for copy in disk.copies]
    lost = [{"offset": each.offset, "length": each.length} for each in disk.lost]
    fields = {name: getattr(disk, name) for name in disk.__slots__}
    fields["fetch"] = disk.fetch and asdict(disk.fetch)
    return fields | {"state": disk.state.value, "encrypted": disk.encrypted.value, "copies": copies, "lost": lost}


def server(details: ServerDetails) -> Answer:
    """Return a server's JSON, with the names of its place, its volumes and its task. The order of keys is released."""
    answer = plain(details.record)
    del answer["member_index"]
    answer["asked_zone"] = details.record.zone
    answer["zone"] = details.zone
    answer["host"] = details.host
    answer["silence"] = details.silence
    if details.loss and not details.task:
        answer["state"] = "error"
        answer["fault"] = details.loss
    if details.failover:
        answer["failover"] = details.failover.text
    if details.not_restarted:
        answer["not_restarted"] = details.not_restarted
    if details.stall:
        answer["stall"] = {**asdict(details.stall), "label": details.stall.label}
    if details.recovery:
        answer["recovery"] = {**asdict(details.recovery), "text": details.recovery.text}
    if hardware := details.record.options.hardware.summary():
        answer["hardware"] = hardware
    if details.machine_type:
        answer["machine_type"] = details.machine_type
    if details.outdated_secure_boot:
        answer["outdated_secure_boot"] = True
    if details.plain_parts:
        answer["plain_parts"] = list(details.plain_parts)
    answer["pool"] = details.pool
    answer["image"] = details.image
    answer["group"] = details.group
    if details.status is not None:
        answer |= asdict(details.status)
        answer["addresses"] = details.status.addresses
    answer |= {
        "safety": _safety(worst(details.disk_safety)),
        "disk_safety": [_safety(disk) for disk in details.disk_safety],
        "load": details.load and plain(details.load),
        "hostname": details.hostname,
        "key_pairs": list(details.key_pairs),
        "volumes": [
            {"id": volume.id, "name": volume.name, "device": volume.device, "size_bytes": volume.size_bytes}
            for volume in details.volumes
        ],
        "task": None if details.task is None else task(details.task),
    }
    return answer


def shown_server(found: tuple[ServerDetails, tuple[SnapshotRecord, ...]]) -> Answer:
    details, snapshots = found
    return {"server": {**server(details), "snapshots": [plain(each) for each in snapshots]}}


def server_work(work: ServerWork) -> Answer:
    answer: Answer = {"server": server(work.server), "task": work.task_id}
    if work.deletes:
        name = work.server.record.name
        answer["deletes"] = f"server {name} is being deleted: VM {work.deletes} belongs to it and is deleted too"
    return answer


def console_token(local_url: str, public_url: str, made: ConsoleToken) -> Answer:
    """Return the JSON of a console token: the URLs with it, for browsers and for this machine, and its expiry."""
    query = f"?token={made.token}"
    return {"url": public_url + query, "local_url": local_url + query, "expires_s": made.expires_s}


def volume(details: VolumeDetails) -> Answer:
    return {
        **plain(details.record),
        "asked_zone": details.record.zone,
        "zone": details.zone,
        "pool": details.pool,
        "server": details.server,
        "safety": _safety(details.safety),
        **({"plain_parts": list(details.plain_parts)} if details.plain_parts else {}),
        "snapshots": [plain(snapshot) for snapshot in details.snapshots],
        "task": None if details.task is None else task(details.task),
    }


def volume_work(work: VolumeWork) -> Answer:
    answer: Answer = {"volume": volume(work.volume), "task": work.task_id}
    if work.deletes:
        name = work.volume.record.name
        answer["deletes"] = f"volume {name} is being deleted: disk {work.deletes} belongs to it and is deleted too"
    return answer


def group(details: GroupDetails) -> Answer:
    """Return a server group's JSON, with the name, state and place of each member."""
    keep = ("id", "name", "state", "host", "zone")
    members = [server(each) for each in details.servers]
    return {**plain(details.record), "servers": [{key: member[key] for key in keep} for member in members]}


def placement(report: PlacementReport) -> Answer:
    """Return the JSON of where a server would go, with the verdict on each host."""
    found = report.placement
    by_id = report.hosts
    return {
        "chosen": None if found is None else by_id[found.chosen.host_id].name,
        "chosen_id": None if found is None else found.chosen.host_id,
        "disks": [] if found is None else [{"id": disk.disk_id, "sr": disk.sr_id} for disk in found.chosen.disks],
        "alternates": [] if found is None else [by_id[each.host_id].name for each in found.alternates],
        "hosts": [
            {
                "host": by_id[verdict.host_id].name,
                "host_id": verdict.host_id,
                "zone": "r{}z{}".format(*by_id[verdict.host_id].zone),
                "verdict": verdict.kind,
                "reason": verdict.reason,
                "score": verdict.score,
                "weights": dict(verdict.weights),
            }
            for verdict in report.verdicts
        ],
    }


def image(record: ImageRecord) -> Answer:
    """Return an image's JSON. Of a template's description it has only the sizes of the further disks."""
    further = [each.disk_bytes for each in data_images(record)]
    return {**plain(record), "template": bool(record.template), "data_disk_bytes": further}


def shown_image(details: ImageDetails) -> Answer:
    return {
        "image": {**image(details.record), "cached_on": [{"pool": pool, "sr": sr} for pool, sr in details.cached_on]}
    }


def image_work(work: ImageWork) -> Answer:
    return {"image": image(work.image), "task": work.task_id}


# ---------------------------------------------------------------------------------------------------- pools, hosts, zones


def pool(details: PoolDetails) -> Answer:
    """Return a pool's JSON: no password, and of a certificate only how it is verified."""
    record = details.record
    seen = details.inventory
    if not details.connected:
        state = "not connected"
    elif details.problem:
        state = "down"
    else:
        state = "up"
    return {
        "id": record.id,
        "name": record.name,
        "url": record.url,
        "user": record.user,
        "verify": record.verify,
        "zone": details.zone,
        "zones": list(details.zones),
        "state": state,
        "problem": details.problem,
        "version": "" if seen is None else seen.version,
        "uuid": "" if seen is None else seen.pool,
        "hosts": 0 if seen is None else len(seen.hosts),
        "vms": 0 if seen is None else sum(1 for vm in seen.vms if not vm.snapshot_id),
        "templates": [] if seen is None else sorted(seen.templates),
        "networks": [] if seen is None else sorted({network.name for network in seen.networks}),
        "network_names": dict(record.networks),
    }


def switched_host(switched: SwitchedHost) -> Answer:
    return {"host": plain(switched.record), "warning": switched.warning}


def drain(work: Drain) -> Answer:
    return {"task": work.task_id, "hosts": list(work.hosts)}


def levelling(plan: Levelling) -> Answer:
    """Return the JSON of a rebalance: its moves by wave, and each host's claimed share before and after them."""
    moves = [
        {
            "server_id": move.server_id,
            "server": move.server,
            "from": move.source,
            "to": move.target,
            "copied_bytes": move.copied_bytes,
            "wave": move.wave,
        }
        for move in plan.moves
    ]
    return {"moves": moves, "before": dict(plan.before), "after": dict(plan.after), "task": plan.task_id}


def zone(details: ZoneDetails) -> Answer:
    """Return the JSON of what is in a zone, and what would be left without it."""
    return {
        "zone": details.zone,
        "hosts": [asdict(host) for host in details.hosts],
        "servers": [server(each) for each in details.servers],
        "volumes": [volume(each) for each in details.volumes],
        "groups": [asdict(each) for each in details.groups],
        "room": asdict(details.room),
        "ring_disks": details.ring_disks and asdict(details.ring_disks),
        "loss": details.loss and asdict(details.loss),
    }


def reconciled(found: Reconciled) -> Answer:
    """Return the JSON of the differences between records and pools, and of what is foreign in the pools."""
    rows = [
        {
            "kind": finding.difference.kind.value,
            "subject": finding.difference.subject,
            "pool": finding.pool,
            "text": finding.difference.text,
            "remedy": finding.difference.remedy.value,
            "mended": finding.repaired,
            "obstacle": finding.obstacle,
        }
        for finding in found.findings
    ]
    foreign = [asdict(each) for each in found.foreign]
    return {"differences": rows, "silent_pools": list(found.silent_pools), "foreign": foreign}


def statistics(found: Statistics) -> Answer:
    """Return the controller's figures for `ringstead status`."""
    return {
        **asdict(found.executor),
        "servers": found.servers,
        "pools": found.pools,
        "pools_down": found.pools_down,
        "open": found.open_tasks,
        "held": found.held_tasks,
        "pool_problems": dict(found.pool_problems),
        "mark_refusals": dict(found.mark_refusals),
        **({"suggests_ring": True} if found.suggests_ring else {}),
    }


# ----------------------------------------------------------------------------------------------------- networks, backups


def _flat(details: Any) -> Answer:
    """Return the fields of a record beside those of its details, in one object."""
    values = asdict(details, dict_factory=without_stamps)
    return plain(details.record) | {k: value for k, value in values.items() if k not in ("record", "task_id")}


def _network(details: NetworkDetails) -> Answer:
    return {**_flat(details), "kind": details.record.kind, "subnets": [_flat(each) for each in details.subnets]}


def _network_work(details: NetworkDetails) -> Answer:
    return {"network": _network(details), "task": details.task_id}


def _nic_work(nic: NicWork) -> Answer:
    return {"server": server(nic.server), "task": nic.task_id, "mac": nic.mac}


def _security_group(details: SecurityGroupDetails) -> Answer:
    return {**_flat(details), "rules": [_flat(each) for each in details.rules]}


def _router(details: RouterDetails) -> Answer:
    return {**_flat(details), "state": "pending" if details.problem else "active"}


def _router_work(work: RouterWork) -> Answer:
    return {"router": plain(work.record), "task": work.task_id}


def _floating(details: FloatingIpDetails) -> Answer:
    if not details.router:
        state = "detached"
    elif details.problem:
        state = "pending"
    else:
        state = "active"
    return {**_flat(details), "state": state}


def _backup_work(work: BackupWork) -> Answer:
    return {"backup": plain(work.backup), "task": work.task_id}


def _schedule(details: ScheduleDetails) -> Answer:
    return {**plain(details.record), "covers": list(details.covers), "next_s": details.next_s}


# -------------------------------------------------------------------------------------------------------------- by request


def _one(noun: str, write: Callable[[Any], object] = plain) -> Writer:
    """Return a writer that puts one resource's JSON under the key `noun`."""
    return lambda found: {noun: write(found)}


def _many(noun: str, write: Writer = plain) -> Writer:
    """Return a writer that puts the JSON of a list of resources under the key `noun`."""
    return lambda found: {noun: [write(each) for each in found]}


def _all(write: Writer, *requests: type[Request[Any]]) -> Writers:
    """Return the entries of `WRITERS` for several requests that share a writer."""
    return dict.fromkeys(requests, write)


WRITERS: Final[Writers] = {
    **_all(server_work, servers.CreateServer, servers.DeleteServer, servers.SwitchServer, servers.MigrateServer),
    **_all(server_work, servers.SnapshotServer, servers.DeleteServerSnapshot, servers.RevertServer),
    **_all(server_work, servers.AdoptServer, servers.AdoptVm, servers.DisownServer, server_imports.EndImport),
    **_all(server_work, server_changes.ResizeServer, server_changes.RenameServer, server_changes.RebuildServer),
    **_all(server_work, server_changes.RescueServer, server_changes.UnrescueServer, server_changes.EjectIso),
    **_all(server_work, server_changes.ChangeHardware, server_changes.ChangeCd),
    server_changes.UpdateSecureBoot: lambda added: {"added": list(added)},
    servers.ExplainPlacement: placement,
    servers.ListServers: _many("servers", server),
    servers.ShowServer: shown_server,
    servers.SetServer: _one("server", server),
    servers.FindConsole: _one("url", str),
    **_all(_one("group"), servers.CreateGroup, servers.DeleteGroup),
    servers.ListGroups: _many("groups", group),
    **_all(_one("keypair"), guests.CreateKeyPair, guests.ShowKeyPair, guests.DeleteKeyPair),
    guests.ListKeyPairs: _many("keypairs"),
    # Volumes, images and flavors.
    **_all(volume_work, volumes.CreateVolume, volumes.AdoptVolume, volumes.DeleteVolume, volumes.MoveVolume),
    **_all(volume_work, volumes.AttachVolume, volumes.DetachVolume, volumes.ExtendVolume),
    **_all(volume_work, volumes.SnapshotVolume, volumes.DeleteVolumeSnapshot),
    volumes.ListVolumes: _many("volumes", volume),
    volumes.ShowVolume: _one("volume", volume),
    **_all(_one("type"), storage.SetVolumeType, storage.DeleteVolumeType),
    storage.ListVolumeTypes: _many("types"),
    storage.ListStorage: _many("srs", lambda sr: {**plain(sr), "survives_host": sr.shared}),
    **_all(_one("image", image), images.RegisterImage, images.DeleteImage),
    images.ListImages: _many("images", image),
    images.ShowImage: shown_image,
    images.CaptureImage: image_work,
    **_all(_one("flavor"), images.CreateFlavor, images.DeleteFlavor),
    images.ListFlavors: _many("flavors"),
    # Backups.
    **_all(_backup_work, backups.CreateBackup, backups.VerifyBackup, backups.DeleteBackup),
    backups.ListBackups: _many("backups"),
    backups.ShowBackup: _one("backup"),
    **_all(_many("sources"), backups.ShowProtection, backups.ListBackupSources),
    backups.ScanBackups: lambda scan: {**_many("backups")(scan.found), "problems": list(scan.problems)},
    **_all(server_work, backups.RestoreNewServer, backups.RestoreIntoServer, servers.CloneServer),
    **_all(volume_work, backups.RestoreNewVolume, backups.RestoreIntoVolume),
    **_all(_one("schedule", _schedule), backups.CreateSchedule, backups.SetSchedule, backups.DeleteSchedule),
    backups.ListSchedules: _many("schedules", _schedule),
    # Networks.
    **_all(_network_work, networks.CreateNetwork, networks.ExtendNetwork, networks.DeleteNetwork),
    networks.ListNetworks: _many("networks", _network),
    networks.ShowNetwork: _one("network", _network),
    networks.CreateSubnet: _one("subnet", _flat),
    networks.ListSubnets: _many("subnets", _flat),
    networks.UpdateSubnet: _one("subnet"),
    networks.DeleteSubnet: _one("subnet"),
    **_all(_nic_work, networks.AddCard, networks.RemoveCard),
    **_all(_one("security_group"), security_groups.CreateSecurityGroup, security_groups.DeleteSecurityGroup),
    security_groups.ListSecurityGroups: _many("security_groups", _security_group),
    security_groups.ShowSecurityGroup: _one("security_group", _security_group),
    **_all(_one("rule", _flat), security_groups.AddRule, security_groups.RemoveRule),
    security_groups.ChangeServerGroups: _one("server", lambda found: {"id": found.id, "name": found.name}),
    **_all(_router_work, routers.CreateRouter, routers.DeleteRouter),
    **_all(_router_work, routers.AddRouterSubnet, routers.RemoveRouterSubnet),
    **_all(_router_work, routers.AddRouterPort, routers.RemoveRouterPort, routers.ChangeRoutes),
    routers.ListRouters: _many("routers", _router),
    routers.ShowRouter: _one("router", _router),
    **_all(_one("floating_ip"), routers.CreateFloatingIp, routers.DeleteFloatingIp),
    **_all(_one("floating_ip"), routers.AttachFloatingIp, routers.DetachFloatingIp, routers.UpdateFloatingIp),
    routers.ListFloatingIps: _many("floating_ips", _floating),
    # Pools, hosts and zones.
    **_all(_one("pool", pool), pools.AddPool, pools.SetPool, pools.RemovePool),
    pools.ListPools: _many("pools", pool),
    pools.Reconcile: reconciled,
    hosts.ListHosts: _many("hosts", asdict),
    **_all(switched_host, hosts.DisableHost, hosts.EnableHost),
    hosts.SetHost: _one("host"),
    **_all(drain, hosts.EvacuateHost, hosts.DrainZone, hosts.FenceHost),
    hosts.Rebalance: levelling,
    hosts.ListZones: _many("zones", asdict),
    hosts.ShowZone: zone,
    hosts.EnableZone: _one("hosts", list),
    # Projects and tasks.
    projects.ClearProject: lambda _: {},
    **_all(asdict, projects.ShowQuota, projects.SetQuota, projects.ShowNetworkQuota, projects.SetNetworkQuota),
    projects.ShowStatistics: statistics,
    projects.ShowUsage: lambda found: {"projects": found.claimed_totals(), "backups": dict(found.backup_gib_hours)},
    **_all(awaited_task, tasks.WaitForTask, tasks.RunTask, tasks.DropTask),
    tasks.ListTasks: _many("tasks", task),
}
