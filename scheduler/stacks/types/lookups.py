"""Turns the names in templates into ids, and has the small steps that all resource types share.

Problem: templates name resources as OpenStack's APIs show them. Such names may repeat, and the service knows other ones.

Idea: each custom constraint lists what the project can use. An id comes before any name, and the project's own resource
before another's. An id costs one small request where the service can filter by it.
"""

from __future__ import annotations

import difflib
import json
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any, Final, TypeVar

from ringstead_common.messages import short
from scheduler.errors import ErrorKind, ServiceError
from scheduler.records.types import TaskState
from scheduler.requests.backups import ListVolumeBackups
from scheduler.requests.balancers import ListBalancers
from scheduler.requests.base import Request
from scheduler.requests.guests import ListKeyPairs
from scheduler.requests.images import ListFlavors, ListImages, ShowImage
from scheduler.requests.networks import ListNetworks, ListSubnetPools, ListSubnets
from scheduler.requests.ports import ListPorts
from scheduler.requests.qos_policies import ListQosPolicies
from scheduler.requests.routers import ListFloatingIps, ListRouters
from scheduler.requests.security_groups import ListSecurityGroups
from scheduler.requests.servers import ListGroups, SummarizeServers
from scheduler.requests.storage import ListVolumeTypes
from scheduler.requests.tasks import WaitForTask
from scheduler.requests.volumes import ListVolumes, ShowVolume
from scheduler.stacks.hot.schema import Values
from scheduler.stacks.resource_type import Cloud, ResourceFailed, Step

T = TypeVar("T")

TASK_WAIT_S: Final = 20.0
PATIENCE_S: Final = 60.0
"""Hidden dependencies end at a template's edge, so a step waits this long for what another nested stack is doing."""
NAMES_SHOWN_MAX: Final = 8
ANY_ZONE: Final = {"nova": None}
"""The synonyms of a zone. OpenStack's only zone is called so by default, so a template that names it has no wish."""
UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


@dataclass(frozen=True, slots=True)
class LookupTarget:
    """What a constraint refers to.

    request   from the project and an id, which is empty to ask for all
    records   the records in one item of the answer
    """

    noun: str
    request: Callable[[str, str], Request[Any]]
    records: Callable[[Any], Iterable[Any]] = lambda item: [getattr(item, "record", item)]


_BALANCER_KINDS: Final = {
    "loadbalancer": LookupTarget("load balancer", ListBalancers),
    "listener": LookupTarget("listener", ListBalancers, lambda item: item.configuration.listeners),
    "pool": LookupTarget("load balancer pool", ListBalancers, lambda item: item.configuration.pools),
}
KINDS: Final = {
    "cinder.backup": LookupTarget(
        "backup",
        lambda project, _: ListVolumeBackups(project),
        lambda item: [replace(item.record, name=item.notes.display_name)],
    ),
    "cinder.snapshot": LookupTarget(
        "snapshot", lambda project, id_: ListVolumes(project, snapshot=id_), lambda item: item.snapshots
    ),
    "cinder.volume": LookupTarget(
        "volume", lambda project, id_: ShowVolume(id_, project) if id_ else ListVolumes(project)
    ),
    "cinder.vtype": LookupTarget("volume type", lambda *_: ListVolumeTypes()),
    "glance.image": LookupTarget("image", lambda project, id_: ShowImage(id_, project) if id_ else ListImages(project)),
    "neutron.floatingip": LookupTarget("floating IP", ListFloatingIps),
    "neutron.network": LookupTarget("network", ListNetworks),
    "neutron.port": LookupTarget("port", lambda project, id_: ListPorts(project, id=id_)),
    "neutron.qos_policy": LookupTarget("QoS policy", ListQosPolicies),
    "neutron.router": LookupTarget("router", ListRouters),
    "neutron.security_group": LookupTarget(
        "security group", lambda project, id_: ListSecurityGroups(project, "" if id_ else project, False, id_)
    ),
    "neutron.subnet": LookupTarget("subnet", ListSubnets),
    "neutron.subnetpool": LookupTarget("subnet pool", ListSubnetPools),
    "nova.flavor": LookupTarget("flavor", lambda *_: ListFlavors()),
    "nova.keypair": LookupTarget("key pair", lambda project, _: ListKeyPairs(project)),
    "nova.network": LookupTarget("network", ListNetworks),
    "nova.server": LookupTarget("server", SummarizeServers),
    "nova.server_group": LookupTarget("server group", ListGroups),
    **{f"{api}.{name}": kind for api in ("octavia", "neutron.lbaas") for name, kind in _BALANCER_KINDS.items()},
}


async def resolve(cloud: Cloud, constraint: str, name: str | None) -> str:
    """The id of what `find` finds. Empty for no name."""
    return str((await find(cloud, constraint, name)).id) if name else ""


async def find(cloud: Cloud, constraint: str, name: str) -> Any:
    """The record of that name or id. Raises ServiceError: NOT_FOUND, or CONFLICT if several have the name."""
    kind = KINDS[constraint]
    for id_ in (name, "") if UUID.fullmatch(name) else ("",):
        answer = await or_none(cloud.ask(kind.request(cloud.project, id_))) or ()
        records = [each for item in (answer if isinstance(answer, tuple) else [answer]) for each in kind.records(item)]
        if by_id := [each for each in records if each.id == name]:
            return by_id[0]
    named = [each for each in records if name in (each.name, shown_name(each))]
    owned = ([each for each in named if getattr(each, "project", "") == owner] for owner in (cloud.project, ""))
    best = next(filter(None, owned), named)
    if not best:
        raise ServiceError(ErrorKind.NOT_FOUND, f"there is no {kind.noun} {short(name)!r}{_advice(name, records)}")
    if len(best) > 1:
        ids = ", ".join(each.id for each in best[:NAMES_SHOWN_MAX])
        raise ServiceError(ErrorKind.CONFLICT, f"more than one {kind.noun} is called {name!r}; use the id: {ids}")
    return best[0]


def shown_name(record: Any) -> str:
    """The name in OpenStack's APIs."""
    return str(record.name if getattr(record, "display_name", None) is None else record.display_name)


def _advice(name: str, records: Iterable[Any]) -> str:
    names = [] if UUID.fullmatch(name) else sorted({shown_name(each) for each in records} - {""})
    if near := difflib.get_close_matches(short(name), names, n=1):
        return f"; did you mean {near[0]!r}?"
    return f"; use one of {', '.join(names)}" if 0 < len(names) <= NAMES_SHOWN_MAX else ""


@contextmanager
def ignoring(*kinds: ErrorKind) -> Iterator[None]:
    """Suppress the service's errors of these kinds."""
    try:
        yield
    except ServiceError as error:
        if error.kind not in kinds:
            raise


async def or_none(work: Awaitable[T]) -> T | None:
    """None instead of NOT_FOUND."""
    try:
        return await work
    except ServiceError as error:
        if error.kind is not ErrorKind.NOT_FOUND:
            raise
    return None


async def ask_patiently(step: Step, request: Request[T], cause: type[Exception]) -> T:
    """Repeat a request for PATIENCE_S while it is refused for this cause."""
    deadline_s = step.now_s() + PATIENCE_S

    async def attempt() -> T | None:
        try:
            return await step.ask(request)
        except ServiceError as error:
            if not isinstance(error.__cause__, cause) or step.now_s() > deadline_s:
                raise
        return None

    return await step.until(attempt)


async def finish(cloud: Cloud, task_id: int | None) -> None:
    """Wait until the task has succeeded, if there is one. Raises ResourceFailed."""
    while task_id:
        task = await cloud.ask(WaitForTask(task_id, TASK_WAIT_S, cloud.project))
        if task.state is TaskState.FAILED:
            raise ResourceFailed(task.error)
        if task.state is TaskState.DONE:
            return


def differences(wanted: Values, actual: Values) -> dict[str, str]:
    """For `Outcome.differences`: the keys of `actual` that are wanted otherwise. None wants nothing; sets have no order."""
    texts = ((key, _text(each), _text(wanted[key])) for key, each in actual.items() if wanted.get(key) is not None)
    return {key: f"it is {found} instead of {expected}" for key, found, expected in texts if found != expected}


def _text(value: object) -> str:
    return json.dumps(value, sort_keys=True, ensure_ascii=False, default=sorted)


def check_not_retained(step: Step) -> None:
    """Before a resource makes way for its replacement. Raises ResourceFailed."""
    if step.deletion_policy == "Retain":
        raise ResourceFailed("it is retained, and its replacement can't exist beside it; remove Retain first")
