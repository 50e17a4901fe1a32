"""May some nodes stop their services, or lose power? For `node may-stop`, maintenance, drills and the console.

Stopping the services leaves guests running, so only objects and disks decide (`ringstead.node.maintenance`). A loss of power
also takes guests, routers and the controller with it.

Invariant: for a loss of power, whatever is unknown is a no.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import trio

from proxy.monitoring.health.asking import ask_statistics, states_of, up_in
from proxy.monitoring.health.availability import DOWN, DeviceState
from proxy.monitoring.health.census import THOROUGH_S_MAX, CensusTaker
from proxy.monitoring.health.verdict import Level, judge
from proxy.store.model import StoreError
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from ringstead.errors import UsageError
from ringstead.health.controllers import controllers_without
from ringstead.health.machines import Machines, ask_machines
from ringstead.node import maintenance
from ringstead.node.maintenance import Permission
from ringstead.node.record import canonical
from ringstead.node.registry import Registry
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.ring_disks import health_of, is_host
from ringstead.settings.config import ServiceConfig
from ringstead_common.control_characters import escape_unprintable

if TYPE_CHECKING:
    from scheduler.lifecycle.health.report import CloudLoss

_NO_RECORD = Permission(False, "too few disks answer; see `ringstead status`")


async def may_stop(
    settings: ServiceConfig,
    store: ObjectStore,
    nodes: Collection[str],
    *,
    power_off: bool = False,
    allow_restarts: bool = False,
    ignored: Collection[str] = (),
    census_s_max: float = THOROUGH_S_MAX,
) -> Permission:
    """`nodes` are names or addresses. `allow_restarts` accepts guests that would restart elsewhere. Raises UsageError."""
    addresses, cluster = sorted(map(canonical, nodes)), store.cluster
    if DataDirectory(settings.ring_file.parent).member_file.exists():
        try:
            record = await Registry(store).read()
        except StoreError:
            return _NO_RECORD
        addresses = sorted({record.member(name).place.address for name in nodes})
    machines = await ask_machines(settings, store, addresses)
    if machines.is_node and machines.record is None:
        return _NO_RECORD
    for name in () if machines.is_node else addresses:
        if all(one.device.node != name for one in cluster.replicas.values()) and not is_host(name, machines.ring_news):
            raise UsageError(f"the ring has no disk at {name}; name the machine by its address")
    states = states_of(cluster, await ask_statistics(cluster))
    census = await CensusTaker(store).take(up_in(states), thorough=True, within_s=census_s_max)
    objects = await trio.to_thread.run_sync(
        maintenance.may_stop, addresses, cluster.rings, states, _replicators(machines), census
    )
    has_store = await _keeps_majority(cluster, states, addresses)
    if power_off:
        return without_power(
            objects, machines, addresses, allow_restarts=allow_restarts, ignored=ignored, has_store=has_store
        )
    return without_services(objects, machines, addresses, has_store=has_store)


async def controllers_without_zone(settings: ServiceConfig, store: ObjectStore, zone: str) -> Permission:
    """The verdict for a cluster of nodes. `zone` is written with its region: `r1z2`."""
    machines = await ask_machines(settings, store)
    inside = [one.place.address for one in machines.members if f"r{one.place.region}z{one.place.zone}" == zone]
    has_store = await _keeps_majority(
        store.cluster, states_of(store.cluster, await ask_statistics(store.cluster)), inside
    )
    return controllers_without(machines.controllers, inside, has_store=has_store) if machines.record else _NO_RECORD


async def _keeps_majority(cluster: Cluster, states: Mapping[int, DeviceState], addresses: Collection[str]) -> bool:
    """Full devices count: they still take the controller's records."""
    kept = {number for number, replica in cluster.replicas.items() if replica.device.node not in addresses}
    after = {number: replace(state, full="") if number in kept else DOWN for number, state in states.items()}
    return (await trio.to_thread.run_sync(judge, cluster.rings, after)).level != Level.FAILING


def without_services(
    objects: Permission, machines: Machines, addresses: Sequence[str], *, has_store: bool = True
) -> Permission:
    """The answer for the objects, with all else counted. The loss of the controller is told, but is no reason for a no."""
    loss, ring = _loss_of(machines), health_of(machines.ring_news)
    if ring and addresses[1:]:
        disks = loss.ring_disks if loss else None
        if disks is None:
            return Permission(False, "the state of the ring disks is unknown")
        ring = replace(ring, stops={addresses[0]: disks})
    details = _details("controller", [controllers_without(machines.controllers, addresses, has_store=has_store).reason])
    if loss and loss.guests:
        details += (
            f"servers: {loss.guests:,} would stay there; before a reboot, run `ringstead node may-stop --power-off`",
        )
    return replace(maintenance.with_ring_disks(objects, addresses[0], ring), details=details)


def without_power(
    objects: Permission,
    machines: Machines,
    addresses: Sequence[str],
    *,
    allow_restarts: bool = False,
    ignored: Collection[str] = (),
    has_store: bool = True,
) -> Permission:
    """The same for whole machines. The reason for a no is the first obstacle, and the details have every part.

    The parts `ignored`, by their titles in the details, are no obstacle.
    """
    loss, control = _loss_of(machines), controllers_without(machines.controllers, addresses, has_store=has_store)
    details = _details("objects", [objects.reason.replace("all data keeps", "every object keeps")])
    obstacles = [] if objects.may_stop or "objects" in ignored else [objects.reason]
    has_ring = health_of(machines.ring_news) is not None
    if loss:
        for title, part in (("ring disks", loss.ring_disks), ("servers", loss.servers), ("routers", loss.routers)):
            details += _details(title, part.lines if part else ())
            obstacles += part.lines[:1] if part and not part.harmless and title not in ignored else ()
        if has_ring and loss.ring_disks is None:
            obstacles.append("the state of the ring disks is unknown")
        if loss.guests and not allow_restarts and "servers" not in ignored:
            count = "1 server runs" if loss.guests == 1 else f"{loss.guests:,} servers run"
            obstacles.append(f"{count} there; `ringstead node maintenance on` empties the node")
    elif has_ring or machines.hosts.ports:
        obstacles.append("no controller says which servers and disks are there; see `ringstead status`")
    has_nothing_to_manage = "answer" in machines.judgement and loss is None
    if not control.may_stop and not has_nothing_to_manage and "controller" not in ignored:
        obstacles.append(control.reason)
    details += _details("controller", [control.reason])
    harm = "its servers would restart elsewhere" if loss and loss.guests else "no server runs there"
    return Permission(
        not obstacles,
        next(map(escape_unprintable, obstacles), f"clients are served without it, and {harm}"),
        details,
        objects.is_catching_up,
    )


def _details(title: str, lines: Sequence[str]) -> tuple[str, ...]:
    return tuple(f"{title}: {escape_unprintable(line)}" for line in lines if line)


def _replicators(machines: Machines) -> dict[str, Mapping[str, Any]]:
    own = machines.daemons.get("replicator", {}).get("statistics", {})
    others = {member.place.address: report.replicator if report else {} for member, report in machines.others}
    return {machines.settings.node: own, **others}


def _loss_of(machines: Machines) -> CloudLoss | None:
    if not (answer := machines.judgement.get("answer")):
        return None
    from cattrs import structure

    from scheduler.lifecycle.health.report import CloudLoss

    return structure(answer, CloudLoss)
