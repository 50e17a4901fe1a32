"""Requests about servers and server groups."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import InProject, Request, Resource, deferred

if TYPE_CHECKING:
    from scheduler.answers.as_json.servers import (
        ConsoleJson,
        GroupListJson,
        OneGroupJson,
        OneServerJson,
        PlacementJson,
        ServerListJson,
        ServerWorkJson,
    )
    from scheduler.answers.servers import GroupDetails, PlacementReport, Preview, ServerDetails, ServerWork
    from scheduler.drivers.hypervisor import PowerAction
    from scheduler.lifecycle.clones.request import NewClone
    from scheduler.lifecycle.servers.labels import Labels
    from scheduler.lifecycle.servers.migrations import ServerMigration
    from scheduler.lifecycle.servers.needs import Need, Shortage
    from scheduler.lifecycle.servers.new_server import NewServer
    from scheduler.lifecycle.servers.server_notes import ServerNotes
    from scheduler.lifecycle.servers.summaries import ServerSummary
    from scheduler.placement.request import Policy
    from scheduler.records.types import GroupRecord, SnapshotRecord


class CreateServer(Request["ServerWork", "ServerWorkJson"], action="server.create"):
    """A server. Who repeats the request with the same `wanted.id` gets the same server and task."""

    wanted: NewServer

    @property
    def resource(self) -> Resource:
        return Resource("server", self.wanted.name, self.wanted.project)


class ExplainPlacement(Request["PlacementReport", "PlacementJson"], action="server.place"):
    """Say where such a server would go, and why not elsewhere. Nothing is claimed."""

    wanted: NewServer

    @property
    def resource(self) -> Resource:
        return Resource("server", self.wanted.name, self.wanted.project)


class AdoptServer(InProject["ServerWork", "ServerWorkJson"], action="server.adopt"):
    """Take over a VM that is in a pool, by its uuid or name there."""

    vm: str


class ListServers(Request["tuple[ServerDetails, ...]", "ServerListJson"], action="server.list"):
    """All servers, or those of a project, in a zone, in a state, or with all of some tags."""

    project: str = ""
    zone: str = ""
    state: str = ""
    tags: tuple[str, ...] = ()


class SummarizeServers(Request["tuple[ServerSummary, ...]"], action="server.summary-list"):
    """All, those of a project, or the one with an id; newest first and without routers. Much cheaper than `ListServers`;
    `may` is asked about each project, not about each server."""

    project: str = ""
    id: str = ""


class ShowServer(Request["tuple[ServerDetails, tuple[SnapshotRecord, ...]]", "OneServerJson"], action="server.show"):
    """Show a server with its snapshots."""

    name: str
    project: str = ""


class FindConsole(InProject[str, "ConsoleJson"], action="server.console", reads=True):
    """The URL of its console."""


class DeleteServer(InProject["ServerWork", "ServerWorkJson"], action="server.delete"):
    """Whatever is being done with it is given up first."""

    keep_volumes: tuple[str, ...] = field(default=(), kw_only=True)
    """The ids of those of its volumes that stay even if they were to be deleted with it."""


class SetServer(InProject["ServerDetails"], action="server.set"):
    """Set a server's tags and metadata, whether it returns by itself, and in which order. What is empty or None stays."""

    restart: str = ""
    start_order: int | None = None
    labels: Labels = deferred(lambda: Labels())
    description: str | None = None
    notes: ServerNotes = deferred(lambda: ServerNotes())


class LockServer(InProject[None], action="server.lock"):
    """Lock it against changes by all but administrators, or unlock it. Only they can change an administrator's lock."""

    locked: bool = True
    reason: str = ""


class SwitchServer(InProject["ServerWork", "ServerWorkJson"], action="server.power"):
    """Start, stop, reboot, pause, suspend, resume."""

    power: PowerAction
    or_hard: bool = False
    """Cut the power of a guest that does not shut down or reboot in time, instead of failing."""


class MigrateServer(InProject["ServerWork", "ServerWorkJson"], action="server.migrate"):
    """Move a server to a host, into a zone, or anywhere else than it is.

    `storage` is `ring` or `local`. It converts the server's own disks, and its volumes that are local or on the ring.
    """

    host: str = ""
    zone: str = ""
    storage: str = ""


class SnapshotServer(InProject["ServerWork", "ServerWorkJson"], action="server.snapshot"):
    snapshot: str
    id: str = field(default="", kw_only=True)


class DeleteServerSnapshot(InProject["ServerWork", "ServerWorkJson"], action="server.snapshot-delete"):
    snapshot: str


class RevertServer(InProject["ServerWork", "ServerWorkJson"], action="server.revert"):
    snapshot: str


class CreateGroup(InProject["GroupRecord", "OneGroupJson"], action="group.create"):
    """Create a server group."""

    policy: str = deferred(lambda: Policy.ANTI_AFFINITY.value)
    id: str = field(default="", kw_only=True)
    any_name: bool = field(default=False, kw_only=True)
    """See `scheduler.transactions.display_names`."""


class ListGroups(Request["tuple[GroupDetails, ...]", "GroupListJson"], action="group.list"):
    """List all server groups, or those of a project."""

    project: str = ""
    id: str = ""


class DeleteGroup(InProject["GroupRecord"], action="group.delete"):
    """Delete an empty server group."""


class AdoptVm(InProject["ServerWork", "ServerWorkJson"], action="server.adopt-vm"):
    """A VM of a pool as a new server, with its disks and NICs. `name` may be empty. `addresses` are the guest's, where it
    reports none; `security_groups` are for its NICs on networks that have them."""

    pool: str
    vm: str
    addresses: tuple[str, ...] = ()
    security_groups: tuple[str, ...] = ()


class DisownServer(InProject["ServerWork", "ServerWorkJson"], action="server.disown"):
    """Forget a server and its volumes, and leave the VM as it is. One with addresses needs `release_addresses`."""

    release_addresses: bool = False


class CloneServer(InProject["ServerWork", "ServerWorkJson"], action="server.clone"):
    """An independent copy of the server `name`, in its project and pool. The answer has the copy."""

    wanted: NewClone


class OffloadServer(InProject["ServerWork"], action="server.offload"):
    """Give back the memory and vCPUs of a shelved server. Its disks and addresses stay."""


class UnshelveServer(InProject["ServerWork"], action="server.unshelve"):
    """Start it. An offloaded one claims a host first: in `zone` if that is given, which becomes its zone."""

    zone: str = ""


class ListMigrations(Request["tuple[ServerMigration, ...]"], action="migration.list"):
    """List migrations, newest first, for as long as their tasks are kept. `server_id` may be that of a deleted server."""

    server_id: str = ""


class AbortMigration(InProject[None], action="server.migration-abort"):
    """Stop a server's move. It stays where it was, unless it arrives first."""

    task_id: int


class PreviewServer(Request["Preview"], action="server.preview"):
    """A preview for a request that `CreateServer` takes."""

    wanted: NewServer

    @property
    def resource(self) -> Resource:
        return Resource("server", self.wanted.name, self.wanted.project)


class PreviewVolume(InProject["Preview"], action="volume.preview"):
    """A preview for an empty volume; the fields are those of `CreateVolume`."""

    size_bytes: int
    zone: str = ""
    type: str = ""
    near: str = ""
    storage: str = ""


class CheckRoom(Request["tuple[Shortage, ...]"], action="server.check-room", reads=True):
    """Whether quotas and hosts have room for all of this together. `counts` is by the names of counted quotas."""

    project: str
    needs: tuple[Need, ...] = ()
    counts: Mapping[str, int] = field(default_factory=dict, hash=False)


class CheckNeed(Request[None], action="server.check-need", reads=True):
    """Fail as the real request would, except for quotas and room."""

    project: str
    need: Need
