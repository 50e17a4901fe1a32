"""What a name or id in a request refers to, and whether the request's project may use that.

Problem: a request names networks, volumes, snapshots, images, templates, groups, keys and backups, and may choose the id
of what it creates. One look-up that forgets the project gives away another project's data.

Idea: every such look-up is a function here, and runs in the transaction that acts on its result. What a project may not
use does not exist for it: the error is the one for a name that nothing has.

Invariants:
- An id comes before any name, so no project can catch another's references by the names that it chooses.
- A pool's own names are for the operator. A project reaches a pool's network or template only if it was offered.
- A chosen id is refused if anything has it or still refers to it, or if the records show that another project had it.

Rejected: checking all references before the request is carried out. The answer could be out of date by then. Only
templates are checked beforehand, because the pools' inventories are not part of any transaction.

`tests/scheduler/service/test_isolation.py` tries every field of every request with another project's objects.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import cache
from typing import Final, TypeVar

from sqlalchemy import ColumnElement, Connection, Select, String, bindparam, cast, exists, or_, select

from ringstead_common.messages import short
from scheduler.claims.tables import SPANS
from scheduler.drivers.hypervisor import PoolInventory, Unreachable
from scheduler.drivers.network_plan import provider_device
from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.applications.databases import RepositoryRecord
from scheduler.records.compute.pool_templates import PoolTemplateRecord
from scheduler.records.compute.templates import data_images
from scheduler.records.disk_ids import cached_image
from scheduler.records.network.networks import (
    NetworkRecord,
    RuleRecord,
    SecurityGroupRecord,
    SubnetPoolRecord,
    SubnetRecord,
)
from scheduler.records.network.qos import QosPolicyRecord
from scheduler.records.tables import BACKUPS, SERVERS, TASKS, VOLUMES
from scheduler.records.types import (
    FlavorRecord,
    ImageRecord,
    SnapshotRecord,
    TaskState,
    Visibility,
    VolumeRecord,
)
from scheduler.records.volume.backups import BackupState, ScheduleRecord
from scheduler.sql.metadata import METADATA

R = TypeVar("R")

_HISTORY: Final = (TASKS.c.subject, BACKUPS.c.source_id, SPANS.c.owner)
"""Where the id of a server or volume outlives its record."""
_TRACES: Final[Mapping[type, tuple[ColumnElement[str], ...]]] = {
    ImageRecord: (SERVERS.c.image_id, VOLUMES.c.image_id),
    ScheduleRecord: (BACKUPS.c.schedule_id,),
    SnapshotRecord: (VOLUMES.c.source_snapshot_id,),
}
"""References that stay when a record is deleted. A new record with its id would inherit them."""
_EC2_CHARACTERS: Final = 20
"""So much of an id is in its EC2 form."""


def owned(connection: Connection, kind: type[R], name: str, project: str, *, lock: bool = False) -> R:
    """The project's record of that name or id; with an empty project, anybody's. NoSuchRecord, AmbiguousName."""
    assert "project" in store.TABLES[kind].c, f"a {store.NOUNS[kind]} has no project"
    record = store.named(connection, kind, name, project, lock=lock)
    store.note_use(connection, kind, getattr(record, "id", ""))
    return record


def mentioned(connection: Connection, kind: type[R], name: str, project: str) -> R:
    """Find, like `owned`, a record that the request does not change, copy or depend on.

    It may be part of a database instance.
    """
    with store.watching(None):
        return owned(connection, kind, name, project)


def _candidates(connection: Connection, kind: type[R], name: str, is_usable: Callable[[R], bool]) -> list[R]:
    """Return the records that match the name, by `store.matching`, which reads the whole table.

    A usable record of that id wins anyway, and saves that.
    """
    record = store.find(connection, kind, name) if name.isprintable() else None
    return [record] if record is not None and is_usable(record) else store.matching(connection, kind, name)


def other_owners(connection: Connection, missing: store.NoSuchName) -> list[str]:
    """The other projects that have a record of exactly this name or id. Only administrators may be told."""
    found = {
        getattr(record, "project", "")
        for record in store.matching(connection, missing.kind, missing.name)
        if missing.name in (record.id, getattr(record, "name", None))
        and getattr(record, "state", None) is not BackupState.DELETED
    }
    return sorted(found - {"", missing.project})


def find_flavor(connection: Connection, name: str, project: str | None) -> FlavorRecord:
    """The flavor of that name or id that is offered to a project; with None, any. NoSuchRecord, AmbiguousName."""
    found = _candidates(connection, FlavorRecord, name, lambda each: project is None or each.is_offered_to(project))
    found = [each for each in found if project is None or each.is_offered_to(project)]
    found = [each for each in found if each.id == name] or [each for each in found if each.name == name] or found
    if not found:
        raise store.NoSuchRecord(f"there is no flavor {short(name)!r}")
    if len(found) > 1:
        raise store.AmbiguousName(f"the ids of several flavors begin with {name!r}; give the whole id")
    return found[0]


def volume_snapshot(connection: Connection, snapshot_id: str, project: str) -> tuple[SnapshotRecord, VolumeRecord]:
    """A snapshot of one of the project's volumes, and that volume. NoSuchRecord."""
    snapshot = store.find(connection, SnapshotRecord, snapshot_id) if snapshot_id.isprintable() else None
    volume = store.find(connection, VolumeRecord, snapshot.volume_id, lock=True) if snapshot else None
    if snapshot is None or volume is None or volume.project != project:
        raise store.NoSuchRecord(f"there is no snapshot {short(snapshot_id)!r}")
    return snapshot, volume


# ---------------------------------------------------------------------------------------------------- images and templates


def usable(image: ImageRecord, project: str) -> bool:
    """Whether the project can see the image and make disks from it."""
    return image.project == project or is_offered(image, project)


def is_offered(image: ImageRecord, project: str) -> bool:
    """Whether the project can use the image without owning it."""
    return image.visibility_name in ("public", "community") or bool(image.member_status(project))


def _answers_to(image: ImageRecord, name: str, project: str) -> bool:
    """Return whether the project may refer to the image by this name.

    Anybody can offer an image to anybody. Until that is accepted, only its whole id finds it.
    """
    if image.id == name:
        return usable(image, project)
    return (
        image.project == project or image.visibility is Visibility.PUBLIC or image.member_status(project) == "accepted"
    )


def find_image(connection: Connection, name: str, project: str | None, *, lock: bool = False) -> ImageRecord:
    """The image of that name or id that a project can use; with None, anybody's. NoSuchRecord, AmbiguousName.

    A name means the project's own image before the cloud's, then another project's public one, then a shared one.
    """
    matches = _candidates(connection, ImageRecord, name, lambda each: project is None or usable(each, project))
    found = [each for each in matches if project is None or _answers_to(each, name, project)]
    if not found:
        raise store.NoSuchName(ImageRecord, name, project or "")
    ranks = [
        (each.id != name, each.name != name, each.project != project, each.project != "", _is_lent(each, project))
        for each in found
    ]
    best = [each for each, rank in zip(found, ranks, strict=True) if rank == min(ranks)]
    if len(best) > 1:
        raise store.AmbiguousName(
            f"{len(best)} images are called {name!r}; use the id: {', '.join(i.id for i in best)}"
        )
    image = store.find(connection, ImageRecord, best[0].id, lock=True) if lock else best[0]
    if image is None:
        raise store.NoSuchRecord(f"there is no image {name!r}")
    return image


def _is_lent(image: ImageRecord, project: str | None) -> bool:
    return project is not None and bool(image.member_status(project))


def imported_template(connection: Connection, name: str, project: str) -> ImageRecord | None:
    """The image of that name or id, if it is a template that the project can use."""
    found = [each for each in store.matching(connection, ImageRecord, name) if name in (each.id, each.name)]
    return next((each for each in found if each.template and _answers_to(each, name, project)), None)


def pool_templates(connection: Connection, pools: Collection[PoolInventory]) -> dict[str, PoolTemplateRecord]:
    """Who may use each template of the pools, by its name.

    Unless the operator says otherwise, a template is public only if it is a blank one in every pool that has it.
    """
    custom = {name for pool in pools for name in {*pool.templates} - {*pool.blank_templates}}
    found = {
        name: PoolTemplateRecord(name, Visibility.PRIVATE if name in custom else Visibility.PUBLIC)
        for pool in pools
        for name in pool.templates
    }
    return found | {each.id: each for each in store.all_of(connection, PoolTemplateRecord)}


def check_pool_template(connection: Connection, name: str, project: str, pools: Collection[PoolInventory]) -> None:
    """Raise NoSuchRecord unless a template of the pools is offered to the project under this name. A uuid never is."""
    template = pool_templates(connection, pools).get(name)
    if template is None and not pools:
        raise Unreachable("no pool answers yet, so its templates are not known; try again in a minute")
    if template is None or not template.is_offered_to(project):
        raise store.NoSuchRecord(
            f"there is no template {short(name)!r} for project {project}; an administrator offers one with"
            " `ringstead template set`"
        )


# ---------------------------------------------------------------------------------------------------------------- networks


def find_network(connection: Connection, name: str, project: str) -> NetworkRecord:
    """The project's own network of that name or id, or else a shared or external one. NoSuchRecord, AmbiguousName."""
    matches = _candidates(
        connection, NetworkRecord, name, lambda n: n.shared or n.external or project in ("", n.project)
    )
    public = [each for each in matches if (each.shared or each.external) and name in (each.name, each.id)]
    if by_id := [each for each in public if each.id == name]:
        return by_id[0]
    if any(project in ("", each.project) for each in matches):
        return owned(connection, NetworkRecord, name, project)
    if not public:
        raise store.NoSuchName(NetworkRecord, name, project, "check the name or id, or create the network first")
    if len(public) > 1:
        raise store.AmbiguousName(
            f"several networks are called {name!r}; use the id: {', '.join(n.id for n in public)}"
        )
    return public[0]


def named_network(connection: Connection, name: str, project: str, *, pools_too: bool) -> NetworkRecord | None:
    """Find a network like `find_network`.

    With `pools_too`, which is for the operator, None stands for a pool's own network of that name.
    """
    try:
        return find_network(connection, name, project)
    except store.NoSuchRecord:
        if pools_too:
            return None
        raise


def find_subnet(connection: Connection, name: str, project: str) -> SubnetRecord:
    """The project's own subnet of that name or id, or else one that all projects see. NoSuchRecord, AmbiguousName."""
    matches = _candidates(connection, SubnetRecord, name, lambda each: each.project == project)
    named = [each for each in matches if name in (each.name, each.id)]
    networks = (store.get(connection, NetworkRecord, each.network_id) for each in named)
    shared = [each for each, network in zip(named, networks, strict=True) if network.shared or network.external]
    if by_id := [each for each in shared if each.id == name]:
        return by_id[0]
    if not shared or any(each.project == project for each in matches):
        return owned(connection, SubnetRecord, name, project)
    if len(shared) > 1:
        raise store.AmbiguousName(f"several subnets are called {name!r}; use the id: {', '.join(s.id for s in shared)}")
    return shared[0]


def find_subnet_pool(connection: Connection, pool_id: str, project: str) -> SubnetPoolRecord:
    """The project's own subnet pool of that id, or a shared one. NoSuchRecord."""
    pool = store.find(connection, SubnetPoolRecord, pool_id) if pool_id.isprintable() else None
    if pool is None or not (pool.shared or pool.project == project):
        raise store.NoSuchRecord(f"there is no subnet pool {short(pool_id)!r}")
    return pool


def joinable_network(connection: Connection, name: str, project: str) -> NetworkRecord:
    """A network that the project may put servers on. RequestError, and as `find_network`."""
    network = find_network(connection, name, project)
    if network.project != project and not network.shared:
        raise RequestError(f"network {network.name} is not shared: reach it through a router and a floating address")
    return network


def find_security_group(connection: Connection, name: str, project: str) -> SecurityGroupRecord:
    """The project's group of that id or name, also by the name that it displays. NoSuchRecord, AmbiguousName."""
    shown = (
        store.all_of(connection, SecurityGroupRecord, project=project, display_name=name) if name.isprintable() else []
    )
    if not (name and shown) or store.filtered(connection, SecurityGroupRecord, id=name, project=project):
        return owned(connection, SecurityGroupRecord, name, project)
    named = store.filtered(connection, SecurityGroupRecord, name=name, project=project)
    if len(found := [*named, *shown]) > 1:
        ids = ", ".join(each.id for each in found)
        raise store.AmbiguousName(f"several security groups are called {short(name)!r}; use the id: {ids}")
    return owned(connection, SecurityGroupRecord, found[0].id, project)


def find_rule(connection: Connection, rule_id: str, group_id: str) -> RuleRecord:
    """The group's rule whose id is or begins with `rule_id`. NoSuchRecord, AmbiguousName."""
    exact = store.all_of(connection, RuleRecord, id=rule_id) if rule_id.isprintable() else []
    found = [each for each in exact or store.matching(connection, RuleRecord, rule_id) if each.group_id == group_id]
    if not found:
        raise store.NoSuchRecord(f"there is no rule {short(rule_id)!r}")
    if len(found) > 1:
        ids = ", ".join(each.id for each in found)
        raise store.AmbiguousName(f"{len(found)} rules are called {rule_id!r}; use the id: {ids}")
    return found[0]


def find_qos_policy(connection: Connection, name: str, project: str) -> QosPolicyRecord:
    """The project's own QoS policy of that name or id, or else a shared one. NoSuchRecord, AmbiguousName."""
    found = [
        each for each in store.matching(connection, QosPolicyRecord, name) if each.shared or each.project == project
    ]
    if not found:
        raise store.NoSuchName(QosPolicyRecord, name, project)
    ranks = [(each.id != name, each.name != name, each.project != project) for each in found]
    best = [each for each, rank in zip(found, ranks, strict=True) if rank == min(ranks)]
    if len(best) > 1:
        raise store.AmbiguousName(
            f"several QoS policies are called {name!r}; use the id: {', '.join(p.id for p in best)}"
        )
    return best[0]


def find_repositories(connection: Connection, name: str, project: str) -> list[RepositoryRecord]:
    """The backups of the database instance with that id, or else of all that have had that name, the newest first."""
    found = store.matching(connection, RepositoryRecord, name, project)
    found = [each for each in found if each.id == name] or [each for each in found if each.name == name] or found
    return sorted(found, key=lambda each: (bool(each.description.deleted_s), -each.description.created_s))


# -------------------------------------------------------------------------------------------------------------- chosen ids


class IdInUse(store.NameTaken):
    """The caller's: a chosen id is not free. The message does not say what has it."""

    def __init__(self, chosen: str) -> None:
        super().__init__(f"the id {chosen} is in use; send the request with a new one")


def check_free(connection: Connection, kind: type, chosen: str, project: str, pools: Collection[PoolInventory]) -> None:
    """Raise IdInUse unless the project may give this id to a new record. It then stays free until the transaction ends.

    The driver finds VMs, disks and networks by their ids, so a new record with an id in use would take over what has it.
    """
    store.lock_name(connection, chosen)
    if (
        is_in_use(connection, kind, chosen, project)
        or any(chosen in _ids_in(pool) for pool in pools)
        or (kind is ImageRecord and _means_an_image(connection, chosen, project, pools))
        or (kind is NetworkRecord and _shares_a_device(connection, chosen))
    ):
        raise IdInUse(chosen)


def is_in_use(connection: Connection, kind: type, chosen: str, project: str) -> bool:
    """Whether the records forbid the project a new record of this kind and id."""
    return bool(connection.scalar(_uses(kind), {"chosen": chosen, "project": project}))


@cache
def _uses(kind: type) -> Select[tuple[bool]]:
    chosen, project = bindparam("chosen", type_=String), bindparam("project", type_=String)
    # A stack records an id before it creates something under it.
    tables = [table for name, table in METADATA.tables.items() if name != "stack_resources"]
    keys = [table.c.id for table in tables if "id" in table.c and isinstance(table.c.id.type, String)]
    # An id comes before a name, so it would catch the references to that name.
    names = [column for column in store.TABLES[kind].c if column.name == "name"]
    is_open = TASKS.c.state == TaskState.OPEN.value
    uses = (
        *(exists().where(column == chosen) for column in (*keys, *names, SERVERS.c.disk_id, *_TRACES.get(kind, ()))),
        # A project may try its own id again, after a request that found no room.
        *(exists().where(column == chosen, column.table.c.project != project) for column in _HISTORY),
        # Snapshots and scratch disks have no record while a task makes them.
        exists().where(is_open, or_(TASKS.c.subject == chosen, cast(TASKS.c.data, String).contains(chosen))),
    )
    return select(or_(*uses))


def _means_an_image(connection: Connection, chosen: str, project: str, pools: Collection[PoolInventory]) -> bool:
    """An earlier release leaves no record of a deleted image, but its cached copies may stay."""
    images = store.all_of(connection, ImageRecord)
    return (
        any(chosen == cached_image(disk.disk_id) for pool in pools for disk in pool.disks)
        or any(chosen == disk.id for each in images for disk in data_images(each))
        or any(each.project != project and each.id.startswith(chosen[:_EC2_CHARACTERS]) for each in images)
    )


def _shares_a_device(connection: Connection, chosen: str) -> bool:
    """Return whether a network with this id would get another network's device name.

    A device's name has room for so few bits of a hash that a collision can be searched for.
    """
    return provider_device(chosen) in {
        provider_device(each.id) for each in store.all_of(connection, NetworkRecord, vni=0)
    }


def _ids_in(pool: PoolInventory) -> set[str]:
    """Return all ids that a pool uses, also those of copies and of what has lost its record."""
    of_vms = (each for vm in pool.vms for each in (vm.server_id, vm.snapshot_id, vm.copy_of))
    of_disks = (each for disk in pool.disks for each in (disk.disk_id, disk.server_id, disk.snapshot_of, disk.copy_of))
    return {*of_vms, *of_disks, *(network.network_id for network in pool.networks)}
