"""What a zone holds, from the ring and from the controller. It takes long to import, so `zone list` doesn't."""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict

import numpy as np

from proxy.store.store import ObjectStore
from ring.builder.topology_file import Design, Settings
from ring.builder.what_if import Loss, loss_of
from ring.ring import NO_DEVICE, Ring
from ring.topology import Topology
from ringstead.commands.access import Target, cluster_settings, open_cluster, run_command, service_settings
from ringstead.commands.cloud.session import Session
from ringstead.commands.now import Now, cluster_now
from ringstead.errors import RingsteadError, UsageError
from ringstead.health.loss import controllers_without_zone
from ringstead.one_machine.layout import DataDirectory
from ringstead.rings.in_force import load_ring
from scheduler.placement.resources import zone_name
from scheduler.pools.placement_requests import parse_zone
from scheduler.requests.hosts import ShowZone

if TYPE_CHECKING:
    from scheduler.answers.as_json.hosts import ZoneContentsJson


class DataLoss(TypedDict):
    """What the loss of a zone would do to partitions. `down` is None if no device has answered."""

    partitions: int
    gone: int
    below_majority: int
    one_fewer: int
    untouched: int
    repairs: int
    obstacle: str
    down: Sequence[str] | None
    verdict: str
    storage_policies: Sequence[str]


class ZoneData(TypedDict):
    """What the ring has in a zone."""

    devices: list[dict[str, object]]
    replicas: int
    replicas_all: int
    fragment_bytes: int | None
    loss: DataLoss


class ZoneReport(TypedDict):
    """A zone as `--json` prints it. If `compute` is None, `compute_problem` says why."""

    zone: str
    data: ZoneData
    compute: ZoneContentsJson | None
    compute_problem: str


class ControllerLoss(TypedDict):
    harmless: bool
    lines: list[str]


def gather(session: Session, name: str) -> ZoneReport:
    """Return what the ring and the controller have in a zone. Without a controller, the ring's half is still there."""
    wanted = parse_zone(name)
    if wanted is None:
        raise UsageError("name a zone: z2")
    stored = _data_of(wanted, session.data, session.config)
    compute = None
    problem = ""
    try:
        compute = session.send(ShowZone(name))
    except UsageError as error:
        problem = str(error)
        if not stored["devices"]:
            raise
    except RingsteadError as error:
        problem = str(error)
    return {"zone": zone_name(wanted), "data": stored, "compute": compute, "compute_problem": problem}


def controllers_without(name: str, data: Path, config: Path | None) -> ControllerLoss:
    """Return what the loss of a zone would do to the controllers. That of a cluster without nodes is in no zone."""
    settings = cluster_settings(data, config)

    async def ask() -> ControllerLoss:
        async with open_cluster(settings) as cluster:
            answer = await controllers_without_zone(settings, ObjectStore(cluster), name)
        return {"harmless": answer.may_stop, "lines": [answer.reason] if answer.reason else []}

    is_node = DataDirectory(settings.ring_file.parent).member_file.exists()
    return run_command(ask) if is_node else {"harmless": True, "lines": []}


def _data_of(wanted: tuple[int, int], data: Path, config: Path | None) -> ZoneData:
    """Return what the ring has in the zone, and what it would mean to lose it."""
    settings = service_settings(data, config, "controller") if config else Target(data).settings()
    ring = load_ring(settings.ring_file)
    devices = [device for device in ring.devices if device is not None and device.kind == "disk"]
    inside = [device for device in devices if (device.region, device.zone) == wanted]
    ids = np.array([device.id for device in inside], dtype=np.int64)
    present = ring.table != NO_DEVICE
    lost = {device.id for device in inside}
    now = Now.assumed(ring)
    with suppress(RingsteadError):  # what the ring says is worth telling without the devices
        now = cluster_now(data, config, for_loss=True) or now
    found: Loss = _loss(ring, lost, now.down)
    return {
        "devices": [{"id": device.id, "name": device.name, "node": device.node} for device in inside],
        "replicas": int(np.count_nonzero(np.isin(ring.table, ids) & present)),
        "replicas_all": int(np.count_nonzero(present)),
        "fragment_bytes": sum(now.census.held_by(number).size_bytes for number in lost) if now.census else None,
        "loss": {
            "partitions": ring.part_count,
            "gone": len(found.gone),
            "below_majority": len(found.below),
            "one_fewer": found.fewer,
            "untouched": found.untouched,
            "repairs": found.repairs,
            "obstacle": found.obstacle,
            "down": now.titles(now.down - lost) if now.asked else None,
            "verdict": now.verdict_without(lost).text,
            "storage_policies": now.bodies_without(lost),
        },
    }


def _loss(ring: Ring, lost: Collection[int], down: Collection[int]) -> Loss:
    """Return what happens to the partitions if the devices `lost` are lost while the devices `down` are down."""
    devices = [device for device in ring.devices if device is not None]
    settings = Settings(part_power=ring.part_power, replicas=ring.replica_count, seed=ring.seed, min_part_hours=0)
    return loss_of(Design(settings, Topology.of(devices)), ring, lost, int(time.time()) // 60, down)
