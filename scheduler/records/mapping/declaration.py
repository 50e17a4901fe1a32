"""The parts of a declaration in `scheduler.records.kinds`.

Every command imports this module. So these are named tuples, which load faster than dataclasses, and they refer to records,
requests and commands by name.
"""

import importlib
from enum import Enum, auto
from typing import Any, NamedTuple


class Owner(Enum):
    """Who owns the resources of a kind. This decides the requests that name no project."""

    OPERATOR = auto()
    """Only administrators may send such a request."""
    CLOUD = auto()
    """Every project may read the resources that belong to no project."""
    PROJECT = auto()
    """Each resource has a project. A search may leave it out: the service checks each resource that it finds."""


class Stored(NamedTuple):
    """A record and its table; see `scheduler.records.mapping.columns`. Lists of fields are separated by spaces.

    record    the full name of a frozen dataclass with an `id`
    unique    lists of fields whose values no two rows share
    indexed   the fields that have an index each
    wide      the strings that may exceed 255 characters, and the integers that may exceed 32 bits
    part_of   for records without a project: a field with the id of their owner, and that one's table. The field needs
              an index. Their bytes count for the owner's project; see `scheduler.records.quotas.project_bytes`
    project   the field with the project, if it has another name
    """

    record: str
    table: str
    unique: tuple[str, ...] = ()
    indexed: str = ""
    wide: str = ""
    part_of: tuple[str, ...] = ()
    project: str = "project"


class Quota(NamedTuple):
    """A limit on a project's resources; see `scheduler.records.quotas.quota_table`.

    name              a plural with underscores; it is stored
    default           for projects that have no limit set; None is no limit
    only_on_libvirt   the default holds only in a cluster with libvirt hosts
    default_counts    a boolean field: only the records that have it set count against the default
    through           for records without a project: the field with their parent's id, and the name of the parent's kind
    unit_bytes        0 for a number of resources
    label, help       for `ringstead quota` and the console, if the name does not say enough
    """

    name: str
    default: int | None = None
    only_on_libvirt: bool = False
    default_counts: str = ""
    through: tuple[str, str] | None = None
    unit_bytes: int = 0
    label: str = ""
    help: str = ""

    @property
    def words(self) -> str:
        return self.label or self.name.replace("_", " ")


class Listing(NamedTuple):
    """The request that lists a kind.

    request      the name of its class
    key          where the control socket's answer has the list
    by_project   whether the request has the field `project`
    field        the field by which users name a resource
    """

    request: str
    key: str = "answer"
    by_project: bool = True
    field: str = "name"


class Command(NamedTuple):
    """The command group of a kind. A subgroup, such as `server group`, has only `words`.

    words              what follows `ringstead`
    module             has the group under that name, with underscores for dashes
    section, summary   for `ringstead --help`
    """

    words: str
    module: str = ""
    section: str = ""
    summary: str = ""


class RecordKind(NamedTuple):
    """A kind of resource, or of internal record.

    noun   what messages call it
    name   begins the actions of its requests, as in `server.create`; empty if it has no requests of its own
    """

    noun: str
    stored: Stored | None
    name: str = ""
    owner: Owner = Owner.OPERATOR
    quota: Quota | None = None
    listing: Listing | None = None
    command: Command | None = None

    @property
    def record(self) -> type[Any]:
        """The class of its records. This imports their module."""
        assert self.stored is not None, f"a {self.noun} has no record"
        module, _, name = self.stored.record.rpartition(".")
        record: type[Any] = getattr(importlib.import_module(module), name)
        return record
