"""Requests about a server's size, image, name and hardware."""

from __future__ import annotations

from typing import TYPE_CHECKING

from scheduler.requests.base import InProject, deferred

if TYPE_CHECKING:
    from scheduler.answers.as_json.servers import SecureBootUpdateJson, ServerWorkJson
    from scheduler.answers.servers import ServerWork
    from scheduler.first_boot.servers import FirstBoot
    from scheduler.lifecycle.servers.labels import Labels
    from scheduler.lifecycle.servers.server_notes import ServerNotes
    from scheduler.records.hardware import PLAIN, VirtualHardware
    from scheduler.records.types import Firmware


class ResizeServer(InProject["ServerWork", "ServerWorkJson"], action="server.resize"):
    """Another flavor, a larger root disk, or both. A running server is shut down and started again."""

    flavor: str = ""
    disk_bytes: int = 0
    revertible: bool = False
    """Remember the old flavor until `ConfirmResize` or `RevertResize`."""
    or_hard: bool = False
    """As in `SwitchServer`."""


class ConfirmResize(InProject[None], action="server.resize-confirm"):
    """Keep the new flavor."""


class RevertResize(InProject["ServerWork"], action="server.resize-revert"):
    """Go back to the old flavor. Its root and ephemeral disks stay as they are."""


class ShelveServer(InProject["ServerWork"], action="server.shelve"):
    """Stop it and mark it as put away. It keeps its place, and a start brings it back."""


class RenameServer(InProject["ServerWork", "ServerWorkJson"], action="server.rename"):
    """Here at once, and in its pool by the task. The guest keeps its host name."""

    new_name: str
    any_name: bool = False


class RebuildServer(InProject["ServerWork", "ServerWorkJson"], action="server.rebuild"):
    """Replace its root and ephemeral disks. What the request leaves out stays, as do its id, addresses and volumes."""

    image: str = ""
    first_boot: FirstBoot = deferred(lambda: FirstBoot())
    firmware: Firmware = deferred(lambda: Firmware.DEFAULT)
    labels: Labels = deferred(lambda: Labels())
    description: str | None = None
    notes: ServerNotes = deferred(lambda: ServerNotes())


class RescueServer(InProject["ServerWork", "ServerWorkJson"], action="server.rescue"):
    """Boot it from an image or ISO, by default its own, with its disks attached. `first_boot` is for that system alone."""

    image: str = ""
    first_boot: FirstBoot = deferred(lambda: FirstBoot())


class UnrescueServer(InProject["ServerWork", "ServerWorkJson"], action="server.unrescue"):
    """Delete the rescue system, and boot from the root disk again."""


class EjectIso(InProject["ServerWork", "ServerWorkJson"], action="server.eject"):
    """Eject a server's ISO after an installation."""


class ChangeHardware(InProject["ServerWork", "ServerWorkJson"], action="server.hardware"):
    """Change a stopped server's virtual hardware. What `hardware` leaves empty stays."""

    hardware: VirtualHardware = deferred(lambda: PLAIN)


class UpdateSecureBoot(InProject[tuple[str, ...], "SecureBootUpdateJson"], action="server.update-secure-boot"):
    """Add Microsoft's certificates of 2023 to a stopped server's keys. The answer names those that were missing."""

    tpm_prepared: bool = False
    """The caller knows that secrets which are sealed to the server's TPM will no longer open."""


class ChangeCd(InProject["ServerWork", "ServerWorkJson"], action="server.cd"):
    """Put an ISO into the first CD drive, or with `drivers` the second. Without an image, empty that drive."""

    image: str = ""
    drivers: bool = False
