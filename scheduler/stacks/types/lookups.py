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
    """Return the id of the resource with this name or id, of the kind that the constraint names. Empty for no name.

    Raises ServiceError, as `find` does.
    """
    if not name:
        return ""
    record = await find(cloud, constraint, name)
    return str(record.id)


async def find(cloud: Cloud, constraint: str, name: str) -> Any:
    """Return the record with this name or id, of the kind that a constraint such as `nova.flavor` names.

    Raises ServiceError: NOT_FOUND, or CONFLICT if several have the name.
    """
    kind = KINDS[constraint]
    filters = (name, "") if UUID.fullmatch(name) else ("",)
    for id_ in filters:
        records = await _records(cloud, kind, id_)
        for each in records:
            if each.id == name:
                return each
    named = [each for each in records if name in (each.name, shown_name(each))]
    own = [each for each in named if getattr(each, "project", "") == cloud.project]
    public = [each for each in named if getattr(each, "project", "") == ""]
    best = own or public or named
    if not best:
        raise ServiceError(ErrorKind.NOT_FOUND, f"there is no {kind.noun} {short(name)!r}{_advice(name, records)}")
    if len(best) > 1:
        ids = ", ".join(each.id for each in best[:NAMES_SHOWN_MAX])
        raise ServiceError(ErrorKind.CONFLICT, f"more than one {kind.noun} is called {name!r}; use the id: {ids}")
    return best[0]


async def _records(cloud: Cloud, kind: LookupTarget, id_: str) -> list[Any]:
    """List the records of a kind that the project can use. An id narrows the list where the service can filter by it."""
    answer = await or_none(cloud.ask(kind.request(cloud.project, id_))) or ()
    items = answer if isinstance(answer, tuple) else [answer]
    return [each for item in items for each in kind.records(item)]


def shown_name(record: Any) -> str:
    """Return the name that OpenStack's APIs show for a record: its display name if it has one, else its own."""
    display_name = getattr(record, "display_name", None)
    return str(record.name if display_name is None else display_name)


def _advice(name: str, records: Iterable[Any]) -> str:
    """Return the end of a message about an unknown name: a similar name, or the few that exist. It may be empty."""
    if UUID.fullmatch(name):
        return ""
    names = sorted({shown_name(each) for each in records} - {""})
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
    """Await the work and return its result, or None if the service answers NOT_FOUND."""
    try:
        return await work
    except ServiceError as error:
        if error.kind is not ErrorKind.NOT_FOUND:
            raise
    return None


async def ask_with_retries(step: Step, request: Request[T], cause: type[Exception]) -> T:
    """Send a request, and repeat it for up to PATIENCE_S while it is refused with an error of the class `cause`."""
    deadline_s = step.now_s() + PATIENCE_S

    async def attempt() -> T | None:
        """Send the request once. Return None if it is to be repeated."""
        try:
            return await step.ask(request)
        except ServiceError as error:
            if not isinstance(error.__cause__, cause) or step.now_s() > deadline_s:
                raise
        return None

    return await step.until(attempt)


async def wait_for_task(cloud: Cloud, task_id: int | None) -> None:
    """Wait until the task has succeeded, if there is one. Raises ResourceFailed."""
    while task_id:
        task = await cloud.ask(WaitForTask(task_id, TASK_WAIT_S, cloud.project))
        if task.state is TaskState.FAILED:
            raise ResourceFailed(task.error)
        if task.state is TaskState.DONE:
            return


async def run_task(cloud: Cloud, request: Request[Any]) -> None:
    """Send a request, and wait for its task. Raises ResourceFailed."""
    answer = await cloud.ask(request)
    await wait_for_task(cloud, answer.task_id)


def differences(wanted: Values, actual: Values) -> dict[str, str]:
    """Return a sentence for each key of `actual` whose value is not the wanted one, for `Outcome.differences`.

    A wanted value of None accepts anything. Sets have no order.
    """
    found = {}
    for key, value in actual.items():
        if wanted.get(key) is None:
            continue
        actual_text = _text(value)
        wanted_text = _text(wanted[key])
        if actual_text != wanted_text:
            found[key] = f"it is {actual_text} instead of {wanted_text}"
    return found


def _text(value: object) -> str:
    """Return a value as JSON, with its keys and sets sorted, so that equal values give equal texts."""
    return json.dumps(value, sort_keys=True, ensure_ascii=False, default=sorted)


def check_not_retained(step: Step) -> None:
    """Raise ResourceFailed if the deletion policy is Retain. Call it before a resource makes way for its replacement."""
    if step.deletion_policy == "Retain":
        raise ResourceFailed("it is retained, and its replacement can't exist beside it; remove Retain first")
