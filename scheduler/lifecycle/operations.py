"""Requests about servers: each is validated, recorded and made a task in one transaction.

Problem: an invalid request must be refused at once and change nothing; a valid one must be carried out even if the
controller that accepted it crashes.

Idea: everything that needs no pool is validated here (names, states, running tasks, references). Then the record's new
state and the task are written together. The task's first stage finds out whether there is capacity; if there is none, the
new record is removed again (`withdraw`).

Rule: at most one task works on a server, and a second is refused with the first one's name; but a deletion cancels
whatever is open and comes after it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, Final

from sqlalchemy import Connection, func, select

from scheduler import references
from scheduler.drivers.hypervisor import PowerAction
from scheduler.drivers.limits import DISK_BYTES_MAX as DISK_BYTES_MAX
from scheduler.drivers.limits import check_disk_bytes as check_disk_bytes
from scheduler.errors import RequestError, SchedulerError
from scheduler.first_boot.devices import tag_devices
from scheduler.first_boot.servers import FirstBoot, forget_first_boot, record_first_boot
from scheduler.lifecycle import holds, tasks
from scheduler.lifecycle.display_names import names_for
from scheduler.lifecycle.image_catalog import check_minimums, firmware_named, inherited_metadata
from scheduler.lifecycle.labels import Labels, check_description, labelled
from scheduler.lifecycle.machine import MACHINES, verb_of
from scheduler.lifecycle.pools import UUID
from scheduler.lifecycle.requests import parse_zone
from scheduler.lifecycle.server_notes import ServerNotes
from scheduler.lifecycle.task_data import (
    UNSHELVE,
    AdoptData,
    BuildData,
    CaptureData,
    DeleteData,
    MoveData,
    NewSnapshotData,
    PowerData,
    ResizeData,
    RevertData,
    ServerSize,
    SnapshotData,
    Uses,
    VolumeAdoptData,
    power_action,
)
from scheduler.lifecycle.zones import RecordedZones
from scheduler.networks import ports
from scheduler.placement.request import DISKS_MAX, LOCAL, SHARED, Policy
from scheduler.placement.resources import Zone, zone_name
from scheduler.records import store, tables
from scheduler.records.backups import BackupRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.records.templates import data_images
from scheduler.records.types import (
    Firmware,
    GroupRecord,
    HostRecord,
    ImageRecord,
    ImageState,
    Restart,
    ServerOptions,
    ServerRecord,
    ServerState,
    SnapshotRecord,
    TaskData,
    TaskRecord,
    TaskState,
    Visibility,
    VolumeRecord,
    VolumeState,
)
from scheduler.records.volume_types import VolumeTypeRecord
from scheduler.references import find_image, volume_snapshot

NAME_CHARACTERS_MAX: Final = 63
START_ORDER_MAX: Final = 1_000_000


class Busy(SchedulerError):
    """The caller's: a task is at work on it. Wait for it, or delete the thing."""


class WrongStateForThis(SchedulerError):
    """The caller's: it is in a state in which this means nothing."""


class NoPlace(SchedulerError):
    """The cloud's or the project's: there is no room or no quota for it now. Nothing was done, and nothing is left.

    lacks   `scheduler.lifecycle.tools.CAPACITY` or `QUOTA`; empty where it is neither
    """

    def __init__(self, message: str, lacks: str = "") -> None:
        super().__init__(message)
        self.lacks = lacks


class InUse(SchedulerError):
    """The caller's: something else depends on it; that goes first."""


@dataclass(frozen=True)
class TransactionContext:
    """What a request is carried out with: a connection in a transaction, the time, new ids, and the zones that there are.

    Functions here take it as `desk`, an argument's name of earlier versions.
    """

    connection: Connection
    now_s: float
    new_id: Callable[[], str]
    zones: frozenset[Zone] = frozenset()
    user: str = ""
    """Who asks, if it is somebody; tasks remember it."""
    request_id: str = ""
    obeys_locks: bool = False
    by_admin: bool = False
    secrets: PoolSecrets | None = None

    def submit(self, kind: str, subject: str, project: str, **data: Any) -> TaskRecord:
        """A new task. Pass `**` a value of its class in `scheduler.lifecycle.task_data`."""
        data |= TaskData(user=self.user, request=self.request_id) if self.user else {}
        return tasks.submit(self.connection, kind, subject, project, data, self.now_s)

    def not_locked(self, server: ServerRecord) -> None:
        """WrongStateForThis if the server is locked against whoever asks."""
        if server.locked_by and self.obeys_locks:
            raise WrongStateForThis(f"server {server.name} is locked; `openstack server unlock` unlocks it")

    def not_busy(self, noun: str, name: str, subject: str) -> None:
        """Busy while a task is at work on it."""
        task = tasks.open_task(self.connection, subject)
        if task is not None and holds.is_held(task):
            raise Busy(f"{noun} {name} is busy: task {task.id}, {verb_of(task)}, is {task.error}")
        if task is not None:
            raise Busy(f"{noun} {name} is busy: task {task.id}, {verb_of(task)}, is at stage {task.stage}")


Desk = TransactionContext
"""The name in earlier versions."""


def check_name(noun: str, name: str) -> str:
    """A name that a person and a shell can handle. RequestError."""
    if not name or name != name.strip() or not name.isprintable():
        raise RequestError(f"{noun} name {name[:60]!r} is empty, or begins or ends with a space, or cannot be printed")
    if len(name) > NAME_CHARACTERS_MAX:
        raise RequestError(f"{noun} name {name[:20]!r}… is longer than {NAME_CHARACTERS_MAX} characters")
    if name.startswith("-") or "/" in name:
        raise RequestError(f"{noun} name {name!r} begins with a dash or holds a slash")
    return name


def check_zone(desk: TransactionContext, text: str) -> str:
    """The zone as it is written everywhere (`r1z2`), if a host or a pool is in it. RequestError."""
    zone = parse_zone(text)
    if zone is None:
        return ""
    # A controller that has just started has not heard from the hosts yet.
    if zone not in desk.zones and zone not in (zones := desk.zones | RecordedZones(desk.connection).all()):
        known = ", ".join(zone_name(known) for known in sorted(zones)) or "none: add a pool first"
        raise RequestError(f"there is no availability zone {text}; there are {known}")
    return zone_name(zone)


def known_zone(connection: Connection, text: str) -> str:
    """As `check_zone`, where something is only looked up: by what is recorded. Empty for none. RequestError."""
    zone = parse_zone(text)
    if zone is None:
        return ""
    known = sorted(RecordedZones(connection).all())
    if zone not in known:
        listed = ", ".join(zone_name(each) for each in known) or "none: add a pool first"
        raise RequestError(f"there is no availability zone {text!r}; there are {listed}")
    return zone_name(zone)


# -------------------------------------------------------------------------------------------------------------- creating


@dataclass(frozen=True, slots=True)
class BlockDevice:
    """A volume of a new server: the existing `volume`, or a new one from an `image`, from a volume's `snapshot` (an id), or
    empty. `size_bytes` 0 is the size of the source. With `boot` it is the first disk."""

    volume: str = ""
    image: str = ""
    snapshot: str = ""
    size_bytes: int = 0
    type: str = ""
    boot: bool = False
    delete_with_server: bool = False
    tag: str = field(default="", kw_only=True)
    """See `scheduler.first_boot.devices`."""


class DefaultNetwork(StrEnum):
    """Where a server that names no network gets its card. A member's server never gets one on a pool's own network."""

    POOL = "pool"
    """The pool's first network; for a member, as `PROJECT`."""
    PROJECT = "project"
    """The project's only network, else the only shared one, else the pool's first."""


@dataclass(frozen=True)
class NewServer:
    """What a server is asked with; names or ids where something is referred to."""

    name: str
    project: str
    flavor: str
    image: str = ""
    template: str = ""
    zone: str = ""
    group: str = ""
    network: str = ""
    volumes: Sequence[str] = ()
    disk_bytes: int = 0
    """0: the flavor's, or the image's if that is larger."""
    same_host_as: Sequence[str] = ()
    different_host_from: Sequence[str] = ()
    required_traits: Sequence[str] = ()
    forbidden_traits: Sequence[str] = ()
    stopped: bool = False
    storage: str = ""
    """`local` or `shared`: its disk lies on that kind only. Empty: on shared storage, if there is room."""
    id: str = ""
    """The id that it is to have, by which a request that is repeated is known again; empty for a new one."""
    first_boot: FirstBoot = field(default_factory=FirstBoot)
    firmware: Firmware = Firmware.DEFAULT
    labels: Labels = field(default_factory=Labels)
    cards: Sequence[ports.NewCard] = ()
    """Cards on managed networks, after the one on `network`. Alone, `network` may also name a pool's own network."""
    security_groups: Sequence[str] = ()
    boot_volume: str = ""
    """A volume that is its first disk, instead of an image or a template."""
    block_devices: Sequence[BlockDevice] = ()
    """Further volumes, attached in this order."""
    description: str = ""
    any_name: bool = False
    """A name that is taken or not valid becomes its display name."""
    host: str = ""
    """The only host that it may be built on."""
    no_network: bool = False
    """It gets no card but those that it names."""
    default_network: DefaultNetwork = DefaultNetwork.POOL
    no_security_group: bool = False
    """Its new cards are not even in the project's default group."""
    config_drive: bool = False
    """It gets a config drive, with a host name after `name`, also if there is nothing else to tell it."""
    root_tag: str = field(default="", kw_only=True)
    """The device tag of its own root disk."""
    notes: ServerNotes = field(default_factory=ServerNotes)

    @property
    def all_volumes(self) -> Sequence[str]:
        """The boot volume and the others."""
        return (self.boot_volume, *self.volumes) if self.boot_volume else self.volumes


def new_server(desk: TransactionContext, wanted: NewServer) -> ServerRecord:
    """The record that the server would have; nothing is written. RequestError, NoSuchRecord."""
    connection = desk.connection
    check_name("server", wanted.name)
    check_name("project", wanted.project)
    flavor = references.find_flavor(connection, wanted.flavor, None if desk.by_admin else wanted.project)
    image = ready_image(connection, wanted.image, wanted.project) if wanted.image else None
    boot = _boot_volume(connection, wanted)
    if boot is None and (image is None) == (not wanted.template):
        raise RequestError("a server is made from an image or from a template: name one of the two")
    disk_bytes = wanted.disk_bytes or max(flavor.disk_bytes, image.disk_bytes if image and not image.is_iso else 0)
    if image is not None and not image.is_iso and disk_bytes < image.disk_bytes:
        raise RequestError(f"image {image.name} holds a disk of {image.disk_bytes} bytes; {disk_bytes} are too few")
    check_disk_bytes(boot.size_bytes if boot else disk_bytes)
    origin = store.find(connection, ImageRecord, boot.image_id) if boot else image
    if origin is not None:
        check_minimums(origin, boot.size_bytes if boot else disk_bytes, flavor.memory_mib)
    group, index = _group(desk, wanted)
    options = ServerOptions(
        same_host_as=tuple(
            references.owned(connection, ServerRecord, name, wanted.project).id for name in wanted.same_host_as
        ),
        different_host_from=tuple(
            references.owned(connection, ServerRecord, name, wanted.project).id for name in wanted.different_host_from
        ),
        required_traits=tuple(sorted({*flavor.required_traits, *wanted.required_traits})),
        forbidden_traits=tuple(sorted({*flavor.forbidden_traits, *wanted.forbidden_traits})),
        required_tags=flavor.required_tags,
        boot_volume=boot.name if boot else "",
        storage=check_storage(wanted.storage),
        data_disk_bytes=tuple(each.disk_bytes for each in data_images(image)) if image else (),
    )
    if both := {*options.required_traits} & {*options.forbidden_traits}:
        raise RequestError(f"trait {min(both)} is both required and forbidden")
    server = ServerRecord(
        wanted.id or desk.new_id(),
        wanted.name,
        wanted.project,
        ServerState.BUILDING,
        flavor.memory_mib,
        flavor.vcpus,
        boot.size_bytes if boot else disk_bytes,
        boot.id if boot else desk.new_id(),
        flavor.name,
        desk.now_s,
        image_id=image.id if image is not None else "",
        template=wanted.template,
        zone=check_zone(desk, wanted.zone),
        group_id=group.id if group is not None else "",
        member_index=index,
        network="" if ports.wanted_cards(connection, wanted.project, wanted.network, wanted.cards) else wanted.network,
        options=options,
        firmware=wanted.firmware
        or (origin.firmware if origin else firmware_named(boot.image_metadata if boot else {})),
        iso=image.name if image and image.is_iso else "",
        description=check_description(wanted.description),
        creator=desk.user,
        **wanted.notes.changes(),
    )
    return labelled(server, wanted.labels)


def _boot_volume(connection: Connection, wanted: NewServer) -> VolumeRecord | None:
    if not wanted.boot_volume:
        return None
    if wanted.image or wanted.template or wanted.disk_bytes or wanted.storage:
        raise RequestError("a server that boots from a volume takes no image, template, disk size or kind of storage")
    return references.owned(connection, VolumeRecord, wanted.boot_volume, wanted.project)


def check_own_root(server: ServerRecord, advice: str) -> None:
    """WrongStateForThis for a server that has no root disk of its own."""
    if server.boots_from_volume:
        raise WrongStateForThis(f"server {server.name} boots from volume {server.options.boot_volume}: {advice}")


def create_server(desk: TransactionContext, wanted: NewServer) -> tuple[ServerRecord, TaskRecord]:
    """Record the server and have it built. NameTaken, Busy, RequestError, NoSuchRecord."""
    names: dict[str, Any] = {}
    if wanted.any_name:
        server_id = wanted.id or desk.new_id()
        names = names_for(desk.connection, ServerRecord, server_id, wanted.name, project=wanted.project)
        wanted = replace(wanted, id=server_id, name=names["name"])
    devices = _block_devices(desk, wanted)
    boot = next((key for key, device in devices.items() if device.boot), wanted.boot_volume)
    server = replace(new_server(desk, replace(wanted, boot_volume=boot)), **names)
    existing = [*wanted.all_volumes, *(key for key, device in devices.items() if device.volume)]
    volumes = [references.owned(desk.connection, VolumeRecord, name, wanted.project, lock=True) for name in existing]
    store.add(desk.connection, server)
    record_first_boot(desk.connection, server, wanted.first_boot, desk.secrets)
    for volume in volumes:
        desk.not_busy("volume", volume.name, volume.id)
        if volume.state is not VolumeState.AVAILABLE:
            raise WrongStateForThis(
                f"volume {volume.name} is {volume.state.value}; only an available one can be attached"
            )
        if volume.reserved:
            raise WrongStateForThis(f"volume {volume.name} is reserved; end its reservation first")
        if volume.read_only and volume.id == server.disk_id:
            raise RequestError(
                f"volume {volume.name} is read-only, and a server writes to the volume that it boots from"
            )
        store.change(desk.connection, VolumeRecord, volume.id, server_id=server.id, state=VolumeState.IN_USE)
    for key, device in devices.items():
        store.change(
            desk.connection, VolumeRecord, key, server_id=server.id, delete_with_server=device.delete_with_server
        )
    cards = ports.wanted_cards(desk.connection, wanted.project, wanted.network, wanted.cards)
    added = ports.add_cards(desk.connection, desk.new_id, server, cards, wanted.security_groups)
    tags = {server.disk_id: wanted.root_tag} | {key: device.tag for key, device in devices.items()}
    tag_devices(desk.connection, server, tags | {port.mac: card.tag for port, card in zip(added, cards, strict=True)})
    data = BuildData(
        stopped=wanted.stopped,
        volume_order=tuple(devices),
        only_hosts=tuple(_only_hosts(desk, wanted)),
        plain_cards=() if wanted.no_network else None,
    )
    return server, desk.submit("build", server.id, server.project, **data)


def _block_devices(desk: TransactionContext, wanted: NewServer) -> dict[str, BlockDevice]:
    """By volume id. New volumes are recorded (`scheduler.lifecycle.server_volumes`)."""
    if len(wanted.block_devices) >= DISKS_MAX:
        raise RequestError(f"a server has at most {DISKS_MAX} disks")
    if sum(device.boot for device in wanted.block_devices) + bool(wanted.boot_volume) > 1:
        raise RequestError("a server boots from one volume only")
    found = {}
    for index, device in enumerate(wanted.block_devices):
        if device.volume:
            volume = references.owned(desk.connection, VolumeRecord, device.volume, wanted.project)
        else:
            volume = _new_volume(desk, f"{wanted.name}-{'root' if device.boot else index}", wanted.project, device)
            store.add(desk.connection, volume)
        found[volume.id] = device
    return found


def _new_volume(desk: TransactionContext, name: str, project: str, device: BlockDevice) -> VolumeRecord:
    connection, volume_id = desk.connection, desk.new_id()
    image = ready_image(connection, device.image, project) if device.image else None
    snapshot, parent = volume_snapshot(connection, device.snapshot, project) if device.snapshot else (None, None)
    if image and image.is_iso:
        raise RequestError(f"image {image.name} is an ISO: create the server from it without a new volume")
    needed = max(image.disk_bytes, image.min_disk_bytes) if image else snapshot.size_bytes if snapshot else 0
    if 0 < device.size_bytes < needed:
        raise RequestError(f"the source of a volume has {needed} bytes; {device.size_bytes} are too few")
    kind = store.named(connection, VolumeTypeRecord, device.type) if device.type else None
    return VolumeRecord(
        volume_id,
        names_for(connection, VolumeRecord, volume_id, name, project=project)["name"],
        project,
        VolumeState.CREATING,
        check_disk_bytes(device.size_bytes or needed),
        desk.now_s,
        type=kind.name if kind else "",
        type_id=kind.id if kind else "",
        image_id=image.id if image else "",
        source_snapshot_id=snapshot.id if snapshot else "",
        image_metadata=inherited_metadata(connection, parent) if parent else {},
        bootable=device.boot or image is not None,
        creator=desk.user,
    )


def _only_hosts(desk: TransactionContext, wanted: NewServer) -> list[str]:
    """The named host, or those in the pool of the snapshots that are copied; empty for any."""
    snapshots = [each.snapshot for each in wanted.block_devices if each.snapshot]
    pools = {store.get(desk.connection, SnapshotRecord, each).pool_id for each in snapshots}
    hosts = [store.named(desk.connection, HostRecord, wanted.host)] if wanted.host else []
    if len(pools | {host.pool_id for host in hosts}) > 1:
        raise RequestError("a server's host and the snapshots that it is made from must be in one pool")
    if pools and not hosts:
        hosts = store.all_of(desk.connection, HostRecord, pool_id=pools.pop())
    return [host.id for host in hosts]


def check_storage(text: str) -> str:
    """A kind of storage, or empty. RequestError."""
    if text not in ("", LOCAL, SHARED):
        raise RequestError(f"storage {text[:40]!r} is neither {LOCAL} nor {SHARED}")
    return text


def check_id(text: str) -> str:
    """An id that a client chose: a UUID, or empty. RequestError."""
    if text and not UUID.fullmatch(text):
        raise RequestError(f"{text[:60]!r} is no UUID in small letters")
    return text


def first_task(desk: TransactionContext, subject: str) -> TaskRecord | None:
    """The task that created a server or volume, as it is now: what a repeated request for it is answered with."""
    found = store.all_of(desk.connection, TaskRecord, subject=subject)
    # The last one: an earlier request with this id may have found no room.
    return next((task for task in reversed(found) if task.kind in ("build", "volume-create")), None)


def withdraw(desk: TransactionContext, task: TaskRecord) -> None:
    """Forget a server or volume for which no place was found, as if it had not been asked for: nobody wants to clean up
    what never was. Whatever had a place once stays, with what went wrong."""
    unplaced = task.state is TaskState.FAILED and task.stage == MACHINES[task.kind].first and task.round == 0
    if not unplaced:
        return
    server = store.find(desk.connection, ServerRecord, task.subject)
    volume = store.find(desk.connection, VolumeRecord, task.subject)
    if task.kind == "build" and server is not None and server.state is ServerState.ERROR:
        forget_first_boot(desk.connection, server.id)
        store.remove(desk.connection, ServerRecord, server.id)
        ports.release_server(desk.connection, server.id)
    if task.kind == "volume-create" and volume is not None and volume.state is VolumeState.ERROR:
        store.remove(desk.connection, VolumeRecord, volume.id)


def ready_image(connection: Connection, name: str, project: str = "", *, lock: bool = False) -> ImageRecord:
    """The image of that name, if the project can use it. NoSuchRecord, WrongStateForThis."""
    image = find_image(connection, name, project, lock=lock)
    if image.is_deactivated:
        raise RequestError(f"image {image.name} is deactivated")
    if image.state is not ImageState.READY:
        raise WrongStateForThis(f"image {image.name} is {image.state.value}{f': {image.fault}' if image.fault else ''}")
    return image


def _group(desk: TransactionContext, wanted: NewServer) -> tuple[GroupRecord | None, int]:
    """The server group and the lowest member number that nobody has."""
    if not wanted.group:
        return None, 0
    group = references.owned(desk.connection, GroupRecord, wanted.group, wanted.project, lock=True)
    taken = {server.member_index for server in store.all_of(desk.connection, ServerRecord, group_id=group.id)}
    return group, next(index for index in range(len(taken) + 1) if index not in taken)


# ------------------------------------------------------------------------------------------------------------- thereafter

POWER_STATES: Final = {
    PowerAction.START: {ServerState.STOPPED},
    PowerAction.SHUT_DOWN: {ServerState.ACTIVE},
    PowerAction.CUT: {ServerState.ACTIVE, ServerState.PAUSED, ServerState.SUSPENDED},
    PowerAction.REBOOT: {ServerState.ACTIVE},
    PowerAction.RESET: {ServerState.ACTIVE, ServerState.PAUSED},
    PowerAction.PAUSE: {ServerState.ACTIVE},
    PowerAction.UNPAUSE: {ServerState.PAUSED},
    PowerAction.SUSPEND: {ServerState.ACTIVE},
    PowerAction.RESUME: {ServerState.SUSPENDED, ServerState.PAUSED},
}
"""The states in which each action is accepted."""
_SETTLED: Final = frozenset({ServerState.ACTIVE, ServerState.STOPPED, ServerState.PAUSED, ServerState.SUSPENDED})


def idle_server(
    desk: TransactionContext, name: str, project: str, states: Sequence[ServerState] = (), *, rescued_too: bool = False
) -> ServerRecord:
    """The server of that name, if nobody works on it and it is in one of these states. Busy, WrongStateForThis."""
    server = references.owned(desk.connection, ServerRecord, name, project, lock=True)
    desk.not_locked(server)
    desk.not_busy("server", server.name, server.id)
    if server.rescue_image and not rescued_too:
        raise WrongStateForThis(f"server {server.name} is in rescue; unrescue it first")
    if server.state not in (states or _SETTLED):
        may = " or ".join(sorted(state.value for state in states or _SETTLED))
        fault = f" ({server.fault})" if server.fault else ""
        raise WrongStateForThis(f"server {server.name} is {server.state.value}{fault}; this needs one that is {may}")
    return server


def power(
    desk: TransactionContext, name: str, project: str, action: PowerAction, *, or_hard: bool = False
) -> tuple[ServerRecord, TaskRecord]:
    """Start, stop, reboot, pause, suspend, resume. A hard stop or reboot replaces a clean one that waits for the guest."""
    if action in (PowerAction.CUT, PowerAction.RESET):
        server = references.owned(desk.connection, ServerRecord, name, project, lock=True)
        task = tasks.open_task(desk.connection, server.id)
        if task and not task.cancelled and power_action(task) in (PowerAction.SHUT_DOWN, PowerAction.REBOOT):
            desk.not_locked(server)
            tasks.cancel_open(desk.connection, server.id)
            return server, desk.submit("power", server.id, server.project, **PowerData(action=action))
    server = idle_server(
        desk, name, project, sorted(POWER_STATES[action], key=lambda state: state.value), rescued_too=True
    )
    if server.is_offloaded:
        return server, submit_unshelve(desk, server, "")
    if action is PowerAction.RESUME and server.state is ServerState.PAUSED:
        action = PowerAction.UNPAUSE
    return server, desk.submit("power", server.id, server.project, **PowerData(action=action, or_hard=or_hard))


def submit_unshelve(desk: TransactionContext, server: ServerRecord, zone: str) -> TaskRecord:
    """Have an offloaded server placed and started. See `scheduler.lifecycle.offloading`."""
    data = ResizeData(start=True, wanted=ServerSize(flavor=server.flavor), action=UNSHELVE, to_zone=zone)
    return desk.submit("resize", server.id, server.project, **data)


def check_no_backup_waits(connection: Connection, source: ServerRecord | VolumeRecord) -> None:
    """InUse until the backups of it that somebody asked for have their snapshots.

    A backup waits for its source's other tasks, so it would save what an overwrite leaves. A scheduled backup was
    promised no particular content, and delays nothing.
    """
    for task in store.all_of(connection, TaskRecord, state=TaskState.OPEN, stage="snapshot"):
        backup = store.find(connection, BackupRecord, Uses.of(task.data).backup)
        if backup is not None and backup.source_id == source.id and not backup.schedule_id:
            raise InUse(
                f"backup {backup.name} has not taken its snapshots of {source.name} yet; wait until task {task.id} has"
            )


def check_not_offloaded(server: ServerRecord) -> None:
    """WrongStateForThis, for work that needs the server's host."""
    if server.is_offloaded:
        raise WrongStateForThis(f"server {server.name} is offloaded; unshelve or start it first")


def set_server(
    desk: TransactionContext, name: str, project: str, restart: str, start_order: int | None
) -> ServerRecord:
    """When it is started without being asked to, and in which order; what is empty or None stays. RequestError."""
    server = references.owned(desk.connection, ServerRecord, name, project, lock=True)
    desk.not_locked(server)
    changes: dict[str, Any] = {}
    if restart:
        if restart not in {each.value for each in Restart}:
            raise RequestError(f"restart {restart[:40]!r} is none of {', '.join(each.value for each in Restart)}")
        changes["restart"] = Restart(restart)
    if start_order is not None:
        if abs(start_order) > START_ORDER_MAX:
            raise RequestError(f"start order {start_order} is outside -{START_ORDER_MAX}..{START_ORDER_MAX}")
        changes["start_order"] = start_order
    if changes:
        store.change(desk.connection, ServerRecord, server.id, **changes)
    return store.find(desk.connection, ServerRecord, server.id) or server


def delete_server(desk: TransactionContext, name: str, project: str) -> tuple[ServerRecord, TaskRecord]:
    """Whatever is being done with it is given up first."""
    server = references.owned(desk.connection, ServerRecord, name, project, lock=True)
    desk.not_locked(server)
    task = tasks.open_task(desk.connection, server.id)
    if task is not None and task.kind == "delete":
        return server, task
    tasks.cancel_open(desk.connection, server.id)
    store.change(desk.connection, ServerRecord, server.id, state=ServerState.DELETING)
    pool = "" if task is None else task.data.pool
    return server, desk.submit("delete", server.id, server.project, **DeleteData(pool=pool, vm=server.vm_uuid))


@dataclass(frozen=True)
class Found:
    """A VM or disk in a pool, as an operator has named it."""

    pool_id: str
    uuid: str
    memory_bytes: int = 0
    vcpu_count: int = 0
    disk_bytes: int = 0
    may_be: str = ""
    """The server or disk id that it is the original or a copy of, where nothing in the pool tells which."""
    own_id: str = ""
    """The server or disk id that it carries, if it is this cluster's. A record that was lost is made again under it."""
    root_disk_id: str = ""


def adopt_server(desk: TransactionContext, name: str, project: str, vm: Found) -> tuple[ServerRecord, TaskRecord]:
    """Make a VM the server's whose own is gone, or a server of its own where none is called that.

    A deletion that waits for somebody to say which VM is the server goes on with this one, and its task is the answer.
    """
    try:
        server = references.owned(desk.connection, ServerRecord, name, project, lock=True)
    except store.NoSuchRecord:
        check_name("server", name)
        check_name("project", project)
        forgotten = vm.own_id and not store.count_of(desk.connection, ServerRecord, id=vm.own_id)
        server = ServerRecord(
            vm.own_id if forgotten else desk.new_id(),
            name,
            project,
            ServerState.BUILDING,
            max(1, vm.memory_bytes >> 20),
            max(1, vm.vcpu_count),
            vm.disk_bytes,
            vm.root_disk_id if forgotten and vm.root_disk_id else desk.new_id(),
            "",
            desk.now_s,
        )
        store.add(desk.connection, server)
    deletion = tasks.open_task(desk.connection, server.id)
    if deletion is not None and deletion.kind == "delete" and not server.vm_uuid and vm.may_be == server.id:
        store.change(desk.connection, ServerRecord, server.id, vm_uuid=vm.uuid, pool_id=vm.pool_id)
        tasks.hurry(desk.connection, server.id)
        return server, deletion
    desk.not_busy("server", server.name, server.id)
    return server, desk.submit("adopt", server.id, server.project, **AdoptData(pool=vm.pool_id, vm=vm.uuid))


def adopt_volume(desk: TransactionContext, name: str, project: str, disk: Found) -> tuple[VolumeRecord, TaskRecord]:
    """Make a disk the volume's whose own is gone, or a volume of its own where none is called that. As `adopt_server`, if
    the volume is being deleted."""
    try:
        volume = references.owned(desk.connection, VolumeRecord, name, project, lock=True)
    except store.NoSuchRecord:
        check_name("volume", name)
        check_name("project", project)
        known = any(store.count_of(desk.connection, kind, id=disk.own_id) for kind in (VolumeRecord, SnapshotRecord))
        volume_id = disk.own_id if disk.own_id and not known else desk.new_id()
        volume = VolumeRecord(volume_id, name, project, VolumeState.CREATING, disk.disk_bytes, desk.now_s)
        store.add(desk.connection, volume)
    deletion = tasks.open_task(desk.connection, volume.id)
    if deletion is not None and deletion.kind == "volume-delete" and not volume.disk_uuid and disk.may_be == volume.id:
        store.change(desk.connection, VolumeRecord, volume.id, disk_uuid=disk.uuid, pool_id=disk.pool_id)
        tasks.hurry(desk.connection, volume.id)
        return volume, deletion
    desk.not_busy("volume", volume.name, volume.id)
    data = VolumeAdoptData(pool=disk.pool_id, disk=disk.uuid)
    return volume, desk.submit("volume-adopt", volume.id, volume.project, **data)


def withdraw_adoption(desk: TransactionContext, task: TaskRecord) -> None:
    """Forget a server or volume that was to be made of something that could not be taken over."""
    if task.state is not TaskState.FAILED or task.stage != MACHINES[task.kind].first:
        return
    server = store.find(desk.connection, ServerRecord, task.subject)
    volume = store.find(desk.connection, VolumeRecord, task.subject)
    if server is not None and server.state is ServerState.BUILDING:
        store.remove(desk.connection, ServerRecord, server.id)
    if volume is not None and volume.state is VolumeState.CREATING:
        store.remove(desk.connection, VolumeRecord, volume.id)


def migrate_server(
    desk: TransactionContext, name: str, project: str, to_hosts: Sequence[str], to_zone: str
) -> tuple[ServerRecord, TaskRecord]:
    """To one of these hosts (ids), into this zone, or anywhere else than it is."""
    server = idle_server(desk, name, project, [ServerState.ACTIVE, ServerState.STOPPED])
    if server.host_id in to_hosts and len(to_hosts) == 1:
        raise RequestError(f"server {server.name} is on that host already")
    zone = check_zone(desk, to_zone)
    _check_moves_alone(desk, server)
    runs = server.state is ServerState.ACTIVE
    data = MoveData(to_hosts=tuple(to_hosts), to_zone=zone, from_host=server.host_id, live=runs)
    return server, desk.submit("migrate", server.id, server.project, **data)


def _check_moves_alone(desk: TransactionContext, server: ServerRecord) -> None:
    """A server is not asked to leave those that it must share a host with. RequestError."""
    group = store.find(desk.connection, GroupRecord, server.group_id) if server.group_id else None
    if group is None or group.policy != Policy.AFFINITY.value:
        return
    members = store.all_of(desk.connection, ServerRecord, group_id=group.id)
    others = [other.name for other in members if other.id != server.id and other.host_id]
    if others:
        raise RequestError(
            f"server {server.name} must share its host with {', '.join(sorted(others)[:5])} (affinity group {group.name}); "
            "they move together when their host or zone is emptied: `ringstead host evacuate`, `zone drain`"
        )


def snapshot_server(
    desk: TransactionContext, name: str, project: str, snapshot: str
) -> tuple[ServerRecord, TaskRecord, str]:
    """Keep its disks as they are now; also the snapshot's id."""
    server = idle_server(desk, name, project)
    check_own_root(server, "take a snapshot of the volume, or a backup")
    check_name("snapshot", snapshot)
    if any(known.name == snapshot for known in store.all_of(desk.connection, SnapshotRecord, server_id=server.id)):
        raise store.NameTaken(f"server {server.name} has a snapshot {snapshot!r} already")
    data = NewSnapshotData(snapshot=desk.new_id(), name=snapshot)
    return server, desk.submit("snapshot", server.id, server.project, **data), data.snapshot


def snapshot_of(desk: TransactionContext, server_id: str, name: str) -> SnapshotRecord:
    """The snapshot of that name or id of a server. NoSuchRecord."""
    for snapshot in store.all_of(desk.connection, SnapshotRecord, server_id=server_id):
        if name in (snapshot.name, snapshot.id):
            return snapshot
    raise store.NoSuchRecord(f"the server has no snapshot {name!r}")


def revert_server(desk: TransactionContext, name: str, project: str, snapshot: str) -> tuple[ServerRecord, TaskRecord]:
    """Bring its disks back to the snapshot; it runs again afterwards if it runs now."""
    server = idle_server(desk, name, project, [ServerState.ACTIVE, ServerState.STOPPED])
    check_not_offloaded(server)
    check_no_backup_waits(desk.connection, server)
    found = snapshot_of(desk, server.id, snapshot)
    if found.pool_id != server.pool_id:
        raise RequestError(f"snapshot {found.name} was left behind in another pool when the server moved")
    runs = server.state is ServerState.ACTIVE
    return server, desk.submit("revert", server.id, server.project, **RevertData(snapshot=found.id, start=runs))


def delete_snapshot(
    desk: TransactionContext, name: str, project: str, snapshot: str
) -> tuple[ServerRecord, TaskRecord]:
    """Remove a snapshot of a server."""
    server = idle_server(desk, name, project)
    found = snapshot_of(desk, server.id, snapshot)
    return server, desk.submit("snapshot-delete", server.id, server.project, **SnapshotData(snapshot=found.id))


def capture_image(
    desk: TransactionContext,
    name: str,
    project: str,
    image_name: str,
    image_format: str,
    object_name: str,
    *,
    private: bool = False,
) -> tuple[ImageRecord, TaskRecord]:
    """An image from a server's disk; its record is there at once, `saving`. It is the cloud's unless `private`."""
    server = idle_server(desk, name, project)
    image = ImageRecord(
        desk.new_id(),
        image_name,
        ImageState.SAVING,
        image_format,
        0,
        server.disk_bytes,
        object_name,
        "",
        desk.now_s,
        firmware=server.firmware,
        project=project if private else "",
        visibility=Visibility.PRIVATE if private else Visibility.PUBLIC,
    )
    if private:
        image = replace(image, **names_for(desk.connection, ImageRecord, image.id, image_name, project=project))
    check_name("image", image.name)
    store.add(desk.connection, image)
    data = CaptureData(image=image.id, object_name=object_name, frozen=desk.new_id(), format=image_format)
    return image, desk.submit("capture", server.id, server.project, **data)


# ---------------------------------------------------------------------------------------------------------------- groups


def create_group(desk: TransactionContext, name: str, project: str, policy: str) -> GroupRecord:
    """A server group. RequestError, NameTaken."""
    check_name("server group", name)
    check_name("project", project)
    if policy not in {known.value for known in Policy}:
        raise RequestError(f"policy {policy!r} is none of {', '.join(known.value for known in Policy)}")
    group = GroupRecord(desk.new_id(), name, project, policy)
    store.add(desk.connection, group)
    return group


def delete_group(desk: TransactionContext, name: str, project: str) -> GroupRecord:
    """An empty server group. InUse."""
    group = references.owned(desk.connection, GroupRecord, name, project, lock=True)
    members = store.count_of(desk.connection, ServerRecord, group_id=group.id)
    if members:
        raise InUse(f"server group {group.name} has {members} servers; delete them first")
    store.remove(desk.connection, GroupRecord, group.id)
    return group


def open_task_count(connection: Connection) -> int:
    """How much work is open."""
    query = select(func.count()).where(tables.TASKS.c.state == "open")
    return int(connection.execute(query).scalar_one())
