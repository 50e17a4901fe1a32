"""What the cloud service answers, as the JSON of the control socket and of `--json`: names beside ids, and no secrets.

Tables for people are made from the same JSON, so a program sees whatever a person sees.
"""

from __future__ import annotations

from dataclasses import asdict
from enum import Enum
from typing import Any

from ringstead.processes.control import Answer
from scheduler.lifecycle.holds import is_held
from scheduler.lifecycle.machine import MACHINES, REFUSALS
from scheduler.records.templates import data_images
from scheduler.records.types import ImageRecord, SnapshotRecord, TaskRecord
from scheduler.service.hosts import Drain, Levelling, SwitchedHost, ZoneDetails
from scheduler.service.images import ImageDetails, ImageWork
from scheduler.service.pools import PoolDetails, Reconciled
from scheduler.service.quotas import Statistics
from scheduler.service.server_details import ServerDetails
from scheduler.service.servers import GroupDetails, PlacementReport, ServerWork
from scheduler.service.volumes import VolumeDetails, VolumeWork


def plain(record: Any) -> Answer:
    """A record's fields, enums as their words."""
    values: Answer = asdict(record)
    return {key: value.value if isinstance(value, Enum) else value for key, value in values.items()}


def task(record: TaskRecord) -> Answer:
    """A task, without its lease and what it keeps in mind."""
    return {
        "id": record.id,
        "kind": record.kind,
        "verb": MACHINES[record.kind].verb,
        "subject": record.subject,
        "stage": record.stage,
        "state": record.state.value,
        "held": is_held(record),
        "attempt": record.attempt,
        "round": record.round,
        "progress": round(record.progress, 3),
        "error": record.error,
        "notices": list(record.data.get("notices", ())),
        "refusals": int(record.data.get(REFUSALS, 0)),
        "created_s": record.created_s,
        "finished_s": record.finished_s,
    }


def awaited_task(record: TaskRecord) -> Answer:
    """A task, with what has come of emptying or levelling hosts."""
    stranded = record.data.get("stranded") or {}
    return {"task": {**task(record), "moved": record.data.get("moved", 0), "stranded": stranded}}


# ------------------------------------------------------------------------------------------------------- servers, volumes


def server(details: ServerDetails) -> Answer:
    """A server with the names of where it is, its volumes, and the work on it."""
    fields = plain(details.record)
    del fields["member_index"]
    return {
        **fields,
        "asked_zone": details.record.zone,
        "zone": details.zone,
        "host": details.host,
        "silence": details.silence,
        "pool": details.pool,
        "image": details.image,
        "group": details.group,
        **({} if details.status is None else {**asdict(details.status), "addresses": details.status.addresses}),
        "hostname": details.hostname,
        "key_pairs": list(details.key_pairs),
        "volumes": [
            {"id": volume.id, "name": volume.name, "device": volume.device, "size_bytes": volume.size_bytes}
            for volume in details.volumes
        ],
        "task": None if details.task is None else task(details.task),
    }


def shown_server(found: tuple[ServerDetails, tuple[SnapshotRecord, ...]]) -> Answer:
    """A server with its snapshots."""
    details, snapshots = found
    return {"server": {**server(details), "snapshots": [plain(each) for each in snapshots]}}


def server_work(work: ServerWork) -> Answer:
    """A server, and the task that works on it."""
    answer: Answer = {"server": server(work.server), "task": work.task_id}
    if work.deletes:
        name = work.server.record.name
        answer["deletes"] = f"server {name} is being deleted: VM {work.deletes} is it, and the deletion goes on with it"
    return answer


def volume(details: VolumeDetails) -> Answer:
    """A volume with the names of where it is and what has it."""
    return {
        **plain(details.record),
        "asked_zone": details.record.zone,
        "zone": details.zone,
        "pool": details.pool,
        "server": details.server,
        "snapshots": [plain(snapshot) for snapshot in details.snapshots],
        "task": None if details.task is None else task(details.task),
    }


def volume_work(work: VolumeWork) -> Answer:
    """A volume, and the task that works on it."""
    answer: Answer = {"volume": volume(work.volume), "task": work.task_id}
    if work.deletes:
        name = work.volume.record.name
        answer["deletes"] = (
            f"volume {name} is being deleted: disk {work.deletes} is it, and the deletion goes on with it"
        )
    return answer


def group(details: GroupDetails) -> Answer:
    """A server group with its members."""
    keep = ("id", "name", "state", "host", "zone")
    members = [server(each) for each in details.servers]
    return {**plain(details.record), "servers": [{key: member[key] for key in keep} for member in members]}


def placement(report: PlacementReport) -> Answer:
    """Where a server would go, and why not elsewhere."""
    found, hosts = report.placement, report.hosts
    return {
        "chosen": None if found is None else hosts[found.chosen.host_id].name,
        "chosen_id": None if found is None else found.chosen.host_id,
        "disks": [] if found is None else [{"id": disk.disk_id, "sr": disk.sr_id} for disk in found.chosen.disks],
        "alternates": [] if found is None else [hosts[each.host_id].name for each in found.alternates],
        "hosts": [
            {
                "host": hosts[verdict.host_id].name,
                "host_id": verdict.host_id,
                "zone": "r{}z{}".format(*hosts[verdict.host_id].zone),
                "verdict": verdict.kind,
                "reason": verdict.reason,
                "score": verdict.score,
                "weights": dict(verdict.weights),
            }
            for verdict in report.verdicts
        ],
    }


def image(record: ImageRecord) -> Answer:
    """An image; of a template, only the sizes of its further disks."""
    further = [each.disk_bytes for each in data_images(record)]
    return {**plain(record), "template": bool(record.template), "data_disk_bytes": further}


def shown_image(details: ImageDetails) -> Answer:
    """An image, and where it is cached."""
    return {
        "image": {**image(details.record), "cached_on": [{"pool": pool, "sr": sr} for pool, sr in details.cached_on]}
    }


def image_work(work: ImageWork) -> Answer:
    """An image, and the task that saves it."""
    return {"image": image(work.image), "task": work.task_id}


# ---------------------------------------------------------------------------------------------------- pools, hosts, zones


def pool(details: PoolDetails) -> Answer:
    """A pool: no password, and of a certificate only how it is verified."""
    record, seen = details.record, details.inventory
    return {
        "id": record.id,
        "name": record.name,
        "url": record.url,
        "user": record.user,
        "verify": record.verify,
        "zone": details.zone,
        "state": "not connected" if not details.connected else "up" if not details.problem else "down",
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
    """A host that was enabled or disabled."""
    return {"host": plain(switched.record), "warning": switched.warning}


def drain(work: Drain) -> Answer:
    """Hosts that are emptied."""
    return {"task": work.task_id, "hosts": list(work.hosts)}


def levelling(plan: Levelling) -> Answer:
    """Moves in the order of their waves, and what share of each host is claimed before and after them."""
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
    """What is in a zone, and what would be left without it."""
    return {
        "zone": details.zone,
        "hosts": [asdict(host) for host in details.hosts],
        "servers": [server(each) for each in details.servers],
        "volumes": [volume(each) for each in details.volumes],
        "groups": [asdict(each) for each in details.groups],
        "room": asdict(details.room),
    }


def reconciled(found: Reconciled) -> Answer:
    """What does not fit, and what is not ours."""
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
    """Figures for `ringstead status`."""
    return {
        **asdict(found.executor),
        "servers": found.servers,
        "pools": found.pools,
        "pools_down": found.pools_down,
        "open": found.open_tasks,
        "held": found.held_tasks,
        "pool_problems": dict(found.pool_problems),
        "mark_refusals": dict(found.mark_refusals),
    }
