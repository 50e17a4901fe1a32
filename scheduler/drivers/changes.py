"""The verbs with which a driver changes a server that exists.

They are a protocol of their own because `Hypervisor` was released without them. Its rules hold here too: things are named by
our ids, and every verb can be repeated. Unless it says otherwise, a verb needs the server halted.
"""

from __future__ import annotations

from typing import Protocol, cast

from scheduler.drivers.hypervisor import DiskSpec, Hardware, Hypervisor, Progress, Refused


class ChangeVerbs(Protocol):
    """Size, hardware and own disks of one pool's servers."""

    async def resize(self, server_id: str, memory_bytes: int, vcpu_count: int) -> None:
        """Set its memory and vCPUs. If it has them already, it may be running."""
        ...

    async def check_hardware(self, hardware: Hardware, server_id: str = "") -> None:
        """Check the hardware.

        Raises NextHost if the pool cannot provide it, Refused if that server would not start with it.
        """
        ...

    async def set_hardware(self, server_id: str, hardware: Hardware) -> None: ...

    async def make_disk(self, server_id: str, spec: DiskSpec, progress: Progress) -> None:
        """Make a disk that is deleted with the server and is not in it yet. The server may be running."""
        ...

    async def write_disk(self, server_id: str, spec: DiskSpec) -> None:
        """Overwrite a small disk in the server with a raw image; it is made and attached if it is missing."""
        ...

    async def remove_disk(self, server_id: str, disk_id: str) -> None:
        """Take an own disk out and delete it. For a CD, or a disk that is not in it, the server may be running."""
        ...

    async def replace_disk(self, server_id: str, disk_id: str, by_disk_id: str) -> None:
        """Delete an own disk, and give its id to one from `make_disk`."""
        ...

    async def boot_from(
        self, server_id: str, disk_id: str, *, cd: str = "", cd_first: bool = False, rescue: bool = False
    ) -> None:
        """Make a disk the server's first; the one that was first stays attached. `cd` is the disk id for its CD drive.

        With `rescue`, the firmware's own boot entries are set aside until the next call without it.
        """
        ...


def can_change(hypervisor: Hypervisor) -> bool:
    return hasattr(hypervisor, "changes")


def change_verbs(hypervisor: Hypervisor) -> ChangeVerbs:
    """Return the driver's verbs for changing servers. Raises Refused if it has none."""
    verbs = getattr(hypervisor, "changes", None)
    if verbs is None:
        raise Refused(f"pool {hypervisor.name}: its driver cannot change servers")
    return cast("ChangeVerbs", verbs)
