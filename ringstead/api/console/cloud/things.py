"""What the cloud's pages share: how a thing is named in a query, how states and tasks look, and the choices of forms.

A query names a thing by its id and its project. The cloud service decides whether the visitor may act in that project.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from typing import Any, Final, Protocol, TypeVar

from old_imports import renamed_in
from ringstead.api.console.frame.view import (
    Badge,
    Block,
    Button,
    Cell,
    Field,
    Link,
    Meter,
    Refused,
    Table,
    Time,
    Tone,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.sizes import size_text
from ringstead_common.counts import count_text
from scheduler.backup_files import bundle
from scheduler.formats.public_names import zone_label
from scheduler.managed_databases.datastores import is_database_image
from scheduler.networks.operations.fabric import cluster_fabric
from scheduler.pools.links import Pools
from scheduler.records.applications.databases import DatabasePart
from scheduler.records.types import Firmware, ImageRecord, ImageState, TaskRecord, TaskState, VolumeState
from scheduler.requests.base import Request
from scheduler.requests.databases import ListDatabaseParts
from scheduler.requests.hosts import ListZones
from scheduler.requests.images import ListFlavors, ListImages
from scheduler.requests.networks import ListNetworks
from scheduler.requests.security_groups import ListSecurityGroups
from scheduler.requests.servers import SummarizeServers
from scheduler.requests.tasks import ListHistory
from scheduler.requests.volumes import ListVolumes
from scheduler.tasks.holds import is_held
from scheduler.tasks.machine import WORKING
from scheduler.tasks.task_names import stage_text, task_text
from scheduler.transactions.display_names import displayed

__getattr__ = renamed_in(__name__)

E = TypeVar("E", bound=Enum)
T = TypeVar("T")
R = TypeVar("R", bound="Owned")
Choices = dict[str, str]

FIRMWARES: Final = {
    Firmware.DEFAULT.value: "Automatic",
    Firmware.BIOS.value: "BIOS",
    Firmware.UEFI.value: "UEFI",
    Firmware.SECURE_BOOT.value: "UEFI with Secure Boot",
}
_TONES: Final[Mapping[Tone, tuple[str, ...]]] = {
    "good": ("active", "available", "in-use", "ready", "done"),
    "busy": ("building", "creating", "saving", "deleting", "queued"),
    "warn": ("paused", "suspended"),
    "bad": ("error", "failed", "damaged"),
}


class Owned(Protocol):
    @property
    def id(self) -> str: ...
    @property
    def name(self) -> str: ...
    @property
    def project(self) -> str: ...


def key_of(record: Owned) -> dict[str, str]:
    return {"name": record.id, "project": record.project}


def is_for_servers(image: ImageRecord) -> bool:
    """Tell whether to offer an image for new servers. Those of databases and file readers are of no use there."""
    return not is_database_image(image) and bundle.PROPERTY not in image.properties


def link(record: Owned, path: str) -> Link:
    return Link(getattr(record, "display_name", None) or record.name, path, key_of(record))


def project_of(visit: Visit) -> str:
    """Return the project of the thing that the visit names, or else the visitor's."""
    return visit.exact("project", visit.project)


def target(visit: Visit) -> tuple[str, str]:
    """The first two arguments of an operation on one thing."""
    return visit.exact("name"), project_of(visit)


def shown(visit: Visit) -> tuple[str, str]:
    """Return name and project like `target`, for a page, whose link may leave the project out."""
    return visit.exact("name"), visit.exact("project", "" if visit.admin else visit.project)


async def candidates(visit: Visit, listing: Callable[[str, str], Request[tuple[T, ...]]]) -> tuple[T, ...]:
    """The item whose id the visit names, or else all of the project. `listing` takes a project and an id."""
    project = project_of(visit)
    return await visit.ask(listing(project, visit.exact("name"))) or await visit.ask(listing(project, ""))


def the_named(visit: Visit, records: Iterable[R]) -> R:
    """The one that the visit names, where the service has only a list."""
    for record in records:
        if visit.exact("name") in (record.id, record.name):
            return record
    raise Refused("This item no longer exists.", 404)


def scope(visit: Visit) -> str:
    """The project that a list is of; empty for all."""
    return "" if visit.admin and visit.flag("all") else visit.project


def pools_of(visit: Visit) -> Pools:
    """The pools of the cloud, which a route with a `cloud` rule has."""
    assert visit.backend.cloud is not None
    return visit.backend.cloud.tools.pools


def has_libvirt(visit: Visit) -> bool:
    """Whether the cloud has the hosts that overlays, DHCP, load balancers and traces need."""
    return cluster_fabric(pools_of(visit)) is not None


def list_buttons(visit: Visit, first: str, *others: str) -> list[Button]:
    """A list's actions, and for administrators the switch between one project and all."""
    switch = (
        Button(visit.path, {"all": "1"}, "All projects") if scope(visit) else Button(visit.path, {}, "This project")
    )
    buttons = [Button(first, primary=True), *map(Button, others)]
    if visit.admin:
        buttons.append(switch)
    return buttons


def project_column(visit: Visit) -> dict[str, Callable[[Any], Cell]]:
    """The column for a list of all projects' records, or of values with a `record`."""
    return {} if scope(visit) else {"Project": lambda one: getattr(one, "record", one).project}


def state_badge(state: Enum) -> Badge:
    return Badge(state.value, next((tone for tone, states in _TONES.items() if state.value in states), "plain"))


def state_cell(state: Enum, task: TaskRecord | None) -> Cell:
    """The state, or the progress of the task that is changing it."""
    if task is None:
        return state_badge(state)
    if is_held(task):
        return Badge(f"{task_text(task)}: held", "warn")
    stage = "" if stage_text(task) == WORKING else f": {stage_text(task)}"
    return Meter(task.progress, task_text(task) + stage, progress=True)


async def history(visit: Visit, record: Owned) -> Block:
    """Return a table of the record's latest tasks, with those of its backups and volumes."""
    return Table(
        await visit.ask(ListHistory(record.id, record.project)),
        {
            "Task": lambda one: task_text(one.task) + (f": {one.about}" if one.about else ""),
            "State": lambda one: state_cell(one.task.state, one.task if one.task.state is TaskState.OPEN else None),
            "Started": lambda one: Time(one.task.created_s),
            "Error": lambda one: one.task.error,
        },
        title="History",
        name="task-",
    )


async def database_parts(visit: Visit, among: tuple[str, ...] | None = None) -> dict[str, DatabasePart]:
    """Return the parts of the database instances that the visitor sees, by their ids: all, or those among some ids."""
    if not visit.may(ListDatabaseParts.action):
        return {}
    return {one.id: one for one in await visit.ask(ListDatabaseParts("" if visit.admin else visit.project, among))}


# ---------------------------------------------------------------------------------------------------------------- forms


def select(name: str, label: str, choices: Choices, value: str = "", *, advanced: bool = False) -> Field:
    """A field to choose one. Without anything to choose, the form is refused."""
    if not choices:
        raise Refused(f"There is no {label.lower()} to choose. Create one first, or ask an administrator.", 409)
    return Field(name, label, "select", choices=choices, value=value, advanced=advanced)


def name_field(value: str = "") -> Field:
    """The field for a new name. `name` is taken by the thing that an action is about."""
    return Field("new_name", "Name", value=value, required=True)


def new_id_field() -> Field:
    """Makes a form safe to send twice."""
    return Field("id", "", "hidden", value=str(uuid.uuid4()))


def free_name(stem: str, taken: Iterable[str]) -> str:
    """`stem-1`, or the first higher one that is free."""
    names = set(taken)
    return next(name for number in range(1, len(names) + 2) if (name := f"{stem}-{number}") not in names)


def member_of(visit: Visit, name: str, kind: type[E]) -> E:
    """The member of an Enum that a field names; by default the first."""
    values = [member.value for member in kind]
    return kind(visit.choice(name, values, values[0]))


def hardware(vcpus: int, memory_mib: int) -> str:
    """`2 vCPUs, 4 GiB`."""
    return f"{count_text(vcpus, 'vCPU')}, {size_text(memory_mib << 20)}"


async def flavor_choices(visit: Visit, *, with_disk: bool = True) -> Choices:
    """The flavors by name, the smallest first."""
    flavors = sorted(await visit.ask(ListFlavors()), key=lambda one: (one.memory_mib, one.vcpus))
    choices = {}
    for flavor in flavors:
        disk = f", {size_text(flavor.disk_bytes)} disk" if with_disk else ""
        choices[flavor.name] = f"{flavor.name}: {hardware(flavor.vcpus, flavor.memory_mib)}{disk}"
    return choices


async def image_choices(visit: Visit) -> Choices:
    """The newest disk image first. Those of databases are left out: they have no login, and run no user data."""
    images = sorted(await visit.ask(ListImages(project_of(visit))), key=lambda one: (one.is_iso, -one.created_s))
    usable = [one for one in images if one.state is ImageState.READY and not one.hidden and is_for_servers(one)]
    return {one.id: f"{one.name} (ISO)" if one.is_iso else one.name for one in usable}


async def zone_choices(visit: Visit) -> Choices:
    """Return the zones to choose from, with "Any" first."""
    return {"": "Any"} | {one.zone: zone_label(one.zone) for one in await visit.ask(ListZones())}


async def server_choices(visit: Visit, *, with_parts: bool = False) -> Choices:
    """The servers, newest first. Those of database instances are only for requests that merely mention a server."""
    parts = {} if with_parts else await database_parts(visit)
    servers = [one.record for one in await visit.ask(SummarizeServers(project_of(visit)))]
    return {one.id: displayed(one) for one in servers if one.id not in parts}


async def security_group_choices(visit: Visit) -> Choices:
    """The groups that a port can join. Those of database instances are not among them."""
    parts = await database_parts(visit)
    groups = [one.record for one in await visit.ask(ListSecurityGroups(project_of(visit), with_servers=False))]
    return {one.id: one.name for one in groups if one.id not in parts}


async def volume_choices(visit: Visit, *, detached: bool = True) -> Choices:
    """The volumes that no server has, or all. Those of database instances are left out."""
    parts = await database_parts(visit)
    volumes = [one.record for one in await visit.ask(ListVolumes(project_of(visit))) if one.record.id not in parts]
    offered = [one for one in volumes if one.state is VolumeState.AVAILABLE or not detached]
    return {one.id: f"{displayed(one)} ({size_text(one.size_bytes)})" for one in offered}


async def network_choices(visit: Visit, *, external: bool = False) -> Choices:
    """The networks for servers, the project's own first; or the external ones."""
    project = project_of(visit)
    networks = [one.record for one in await visit.ask(ListNetworks(project))]
    offered = [one for one in networks if (one.external if external else one.shared or one.project == project)]
    return {one.id: one.name for one in sorted(offered, key=lambda one: (one.external, one.project != project))}
