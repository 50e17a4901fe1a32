"""Changes of a server that need its pool: resize, rename, rebuild, rescue, eject. Tags and metadata are `SetServer`'s."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar

from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle import change_operations as changes
from scheduler.lifecycle.labels import Labels
from scheduler.lifecycle.operations import TransactionContext
from scheduler.lifecycle.server_notes import ServerNotes
from scheduler.records.types import Firmware
from scheduler.service.servers import ServerWork, begin_work
from scheduler.service.service import Context, InProject
from scheduler.service.tasks import await_claim


@dataclass(frozen=True)
class ResizeServer(InProject[ServerWork]):
    """Another flavor, a larger root disk, or both. A running server is shut down and started again."""

    action: ClassVar[str] = "server.resize"
    flavor: str = ""
    disk_bytes: int = 0
    revertible: bool = False
    """Remember the old flavor until `ConfirmResize` or `RevertResize`."""
    or_hard: bool = False
    """As in `SwitchServer`."""

    async def perform(self, context: Context) -> ServerWork:
        traits = {pool_id: link.traits for pool_id, link in context.controller.tools.pools.links.items()}
        work = await begin_work(
            context,
            lambda d: changes.resize_server(
                d,
                self.name,
                self.project,
                self.flavor,
                self.disk_bytes,
                revertible=self.revertible,
                or_hard=self.or_hard,
                traits=traits,
            ),
        )
        await await_claim(context.controller, work.task_id, f"server {work.server.record.name} keeps its size")
        return work


@dataclass(frozen=True)
class ConfirmResize(InProject[None]):
    """Keep the new flavor."""

    action: ClassVar[str] = "server.resize-confirm"

    async def perform(self, context: Context) -> None:
        await context.request(lambda d: changes.confirm_resize(d, self.name, self.project))


@dataclass(frozen=True)
class RevertResize(InProject[ServerWork]):
    """Go back to the old flavor. Its disks stay as they are."""

    action: ClassVar[str] = "server.resize-revert"

    async def perform(self, context: Context) -> ServerWork:
        work = await begin_work(context, lambda d: changes.revert_resize(d, self.name, self.project))
        await await_claim(context.controller, work.task_id, f"server {work.server.record.name} keeps its size")
        return work


@dataclass(frozen=True)
class ShelveServer(InProject[ServerWork]):
    """Stop it and mark it as put away. It keeps its place, and a start brings it back."""

    action: ClassVar[str] = "server.shelve"

    async def perform(self, context: Context) -> ServerWork:
        return await begin_work(context, lambda d: changes.shelve_server(d, self.name, self.project))


@dataclass(frozen=True)
class RenameServer(InProject[ServerWork]):
    """Here at once, and in its pool by the task. The guest keeps its host name."""

    action: ClassVar[str] = "server.rename"
    new_name: str
    any_name: bool = False

    async def perform(self, context: Context) -> ServerWork:
        return await begin_work(
            context, lambda d: changes.rename_server(d, self.name, self.project, self.new_name, any_name=self.any_name)
        )


@dataclass(frozen=True)
class RebuildServer(InProject[ServerWork]):
    """Replace its root disk by a new one. What the request leaves out stays, as do its id, addresses and volumes."""

    action: ClassVar[str] = "server.rebuild"
    image: str = ""
    first_boot: FirstBoot = field(default_factory=FirstBoot)
    firmware: Firmware = Firmware.DEFAULT
    labels: Labels = field(default_factory=Labels)
    description: str | None = None
    notes: ServerNotes = field(default_factory=ServerNotes)

    async def perform(self, context: Context) -> ServerWork:
        def work(desk: TransactionContext) -> changes.Work:
            server, task = changes.rebuild_server(
                desk, self.name, self.project, self.image, self.first_boot, self.firmware
            )
            server = changes.note_server(desk, server, self.notes)
            return changes.label_server(desk, server, self.labels, self.description), task

        return await begin_work(context, work)


@dataclass(frozen=True)
class RescueServer(InProject[ServerWork]):
    """Boot it from an image or ISO, by default its own, with its disks attached. `first_boot` is for that system alone."""

    action: ClassVar[str] = "server.rescue"
    image: str = ""
    first_boot: FirstBoot = field(default_factory=FirstBoot)

    async def perform(self, context: Context) -> ServerWork:
        return await begin_work(
            context, lambda d: changes.rescue_server(d, self.name, self.project, self.image, self.first_boot)
        )


@dataclass(frozen=True)
class UnrescueServer(InProject[ServerWork]):
    """Delete the rescue system, and boot from the root disk again."""

    action: ClassVar[str] = "server.unrescue"

    async def perform(self, context: Context) -> ServerWork:
        return await begin_work(context, lambda d: changes.unrescue_server(d, self.name, self.project))


@dataclass(frozen=True)
class EjectIso(InProject[ServerWork]):
    """After an installation."""

    action: ClassVar[str] = "server.eject"

    async def perform(self, context: Context) -> ServerWork:
        return await begin_work(context, lambda d: changes.eject_iso(d, self.name, self.project))
