"""What a driver offers that can fill a new server's disks from an export (`scheduler.server_import`)."""

from __future__ import annotations

from collections.abc import AsyncIterable
from enum import StrEnum
from typing import Protocol, cast

from scheduler.drivers.hypervisor import Hypervisor


class ImportState(StrEnum):
    """The pool keeps it with the VM, because the controller's database can go back in time. It only moves down this list."""

    NONE = ""
    """The VM was not built with `ServerSpec.awaits_import`, so no import writes to it."""
    BLANK = "blank"
    PARTIAL = "partial"
    DONE = "done"
    DISKS_ONLY = "disks only"
    """As DONE, but the file's UEFI variables or TPM state were unusable."""
    DAMAGED = "damaged"
    """Its file was refused. Like DONE, this is final."""

    @property
    def may_start(self) -> bool:
        """Whether the VM's disks are whole."""
        return self is ImportState.NONE or self.is_done

    @property
    def is_done(self) -> bool:
        return self in (ImportState.DONE, ImportState.DISKS_ONLY)


class ImportVerbs(Protocol):
    """Every verb may raise Gone."""

    async def state(self, server_id: str) -> ImportState: ...

    async def agent(self, server_id: str) -> tuple[str, str]:
        """Name and address of the host to which a command sends the file itself."""
        ...

    async def fill(
        self, server_id: str, fingerprint: str, size_bytes: int, pieces: AsyncIterable[bytes], project: str = ""
    ) -> str:
        """Send the file. Returns why it was refused, or nothing. A server that is DONE is left as it is.

        It may wait for the project's turn on the host.
        """
        ...


def import_verbs(hypervisor: Hypervisor) -> ImportVerbs | None:
    return cast("ImportVerbs | None", getattr(hypervisor, "imports", None))
