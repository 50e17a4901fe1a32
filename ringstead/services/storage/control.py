"""Control of a storage process's devices: checks them, logs what is wrong, fences them, and applies operators' changes.

Problem: a device that takes no writes (its disk failed a sync, a read, or is full; or somebody fenced it) goes on answering
reads, and its replicas' writes go elsewhere: nobody notices until the next disk fails. And its directory may go away under
the process (unmounted, removed), which then writes into files that nobody will see again.

Idea: look at each device once a second, log what has changed, and fence what must be: a disk that failed to read (noted by
whichever process met it, see storage_node.device.files.suspects), a directory that is not the one that was opened. The
control socket shows each device and takes `fence` and `release`.

A fence is released by an operator, never by itself: whether a disk that failed once is to be trusted again is not for a
program to decide. (That a disk was full is no failure: such a fence goes when there is room.) After a failed sync the
device has to be opened anew, so that its log ends where it is certain; that is done in place, without a restart of
the process. What it missed meanwhile the replicator brings.

A device that was fenced for a read is, once released, let go on for GRACE_S whatever reads fail: the auditor must be able to
write the object whose bytes can't be read to another place, and until it has, every read of it fails as before.

A device that cannot be opened, at the start or anew, is tried again: it comes back when its disk is mounted. One whose
directory was emptied or replaced is let go, and what is there now is opened: an empty directory becomes a new device, which
the replicator fills. Not so where the directory is on another file system than before: then its disk is not mounted, and
nothing is written to its mount point.

Invariants: a device is in `devices` exactly while it is open and served; closing one needs the lock `turn`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Protocol

import structlog
import trio

from ringstead.errors import RingsteadError
from ringstead.processes.control import Answer, Operation, Refused
from storage_node.device.device import NO_ROOM_TO_PUBLISH, Device
from storage_node.device.files import old_format
from storage_node.device.files.suspects import take_disk_error
from storage_node.errors import DeviceError, DeviceFenced
from storage_node.polling import next_poll
from storage_node.wire.remembered import is_old_copy

POLL_S: Final = 1.0
TRY_AGAIN_S: Final = 5.0
"""How often it is tried to open what could not be opened: finding out may take reading a whole log."""
READ_FAILED: Final = "the disk failed to read"
"""How the reason of such a fence begins."""
GRACE_S: Final = 900.0
"""Longer than the auditor waits between two attempts to mend something."""

log = structlog.get_logger("ringstead.devices")


class DeviceServer(Protocol):
    def add_device(self, name: str, device: Device) -> None:
        """Serve it from now on."""

    async def remove_device(self, name: str) -> Device:
        """Serve it no more; what it has accepted is answered."""
        ...


class DeviceControl:
    """Controls one process. `devices` is its own table of open devices, which changes as devices come and go."""

    def __init__(
        self,
        devices: dict[str, Device],
        server: DeviceServer,
        open_device: Callable[[str], Device],
        failed: Mapping[str, RingsteadError] = {},
        has_earlier_clients: Callable[[int], bool] = lambda _: False,
    ) -> None:
        self._has_earlier_clients = has_earlier_clients
        self._devices = devices
        self._server = server
        self._open_device = open_device
        self.turn = trio.Lock()
        """Held for an operator's command, and by whoever closes a device."""
        self._said: dict[str, str] = {}
        self._filling: dict[str, str] = {}
        """What each device's filling was called when it was last looked at."""
        self._places: dict[Device, tuple[int, int] | None] = {}
        """Which directory was opened, as its identity file's device and inode."""
        self._released_s: dict[str, float] = {}
        self._closed: dict[str, str] = {}
        """Devices of this process that could not be opened, and why: tried again."""
        self._try_at_s = 0.0
        self._homes: dict[str, tuple[Path, int]] = {}
        """Where each device was last, and on which file system."""
        for name, error in failed.items():
            self._could_not_open(name, error)

    async def run(self) -> None:
        while True:
            if trio.current_time() >= self._try_at_s:
                self._try_at_s = trio.current_time() + TRY_AGAIN_S
                for name in list(self._closed):
                    await self._try_again(name)
            for name in list(self._devices):
                device = self._devices.get(name)
                if device is None:  # closed while an earlier one was replaced
                    continue
                self.check(name, device)
                if self._is_gone(device) or (
                    device.fenced.startswith(NO_ROOM_TO_PUBLISH) and not device.statistics().full
                ):
                    await self._replace(name, device)
            await next_poll(POLL_S)

    # ------------------------------------------------------------------------------------------------------------ watching

    def check(self, name: str, device: Device) -> None:
        """Fence a device that must be, and say what has changed."""
        if not device.fenced and self._is_gone(device):
            device.leave(f"the directory that was opened is no longer at {device.path}")
        try:
            error = take_disk_error(str(device.path))
        except OSError as failure:
            error = str(failure)
        if error and not device.fenced:
            released_s = self._released_s.get(name)
            if released_s is not None and trio.current_time() - released_s < GRACE_S:
                log.warning("a disk fails to read, after its release", device=name, reason=error)
            else:
                device.fence(f"{READ_FAILED}: {error}")
        self._say(name, device)

    def _is_gone(self, device: Device) -> bool:
        """Return whether the device's directory is no longer the one that was first seen for it, as after an unmount."""
        try:
            place = _place_of(device.path)
        except OSError:  # a disk that fails, which is for the fence
            return False
        if device not in self._places:
            self._places = {known: self._places[known] for known in self._devices.values() if known in self._places}
            self._places[device] = place
            if place is not None:
                self._homes[device.name] = device.path, place[0]
        return place != self._places[device]

    def _say(self, name: str, device: Device) -> None:
        """Log when a device becomes fenced or full, takes writes again, or turns out to be an old copy."""
        before = self._filling.get(name, "")
        self._filling[name] = device.filling
        if device.filling != before and is_old_copy(device.filling):
            log.warning("a device is of an older state than other nodes remember", device=name)
        state = f"fenced: {device.fenced}" if device.fenced else device.statistics().full and "full"
        before = self._said.get(name, "")
        if state == before:
            return
        self._said[name] = state
        if device.fenced:
            log.error("a device takes no writes", device=name, reason=device.fenced)
        elif state:
            log.error("a device is full", device=name, reason=device.statistics().full)
        else:
            log.info("a device takes writes again", device=name)

    # ---------------------------------------------------------------------------------------------------------- operations

    def operations(self) -> dict[str, Operation]:
        async def status(_: Mapping[str, Any]) -> Answer:
            return {"devices": {name: self.describe(name) for name in self._devices}, "closed": dict(self._closed)}

        async def fence(request: Mapping[str, Any]) -> Answer:
            return await self.fence(str(request["name"]), str(request.get("reason", "")))

        async def release(request: Mapping[str, Any]) -> Answer:
            return await self.release(str(request["name"]))

        async def enable_format(request: Mapping[str, Any]) -> Answer:
            # The command names the format that it found all nodes to know. That of release 0.2 names none.
            number = request.get("format", 2)
            if number not in range(2, old_format.FORMAT + 1):
                raise Refused(f"this service does not know format {number}; restart it with the new release first")
            if self._has_earlier_clients(old_format.PROTOCOLS[number]):  # they would misread what is stored then
                raise Refused(
                    f"{request['name']} keeps its format: a service of an earlier release still uses this machine's "
                    "devices; restart all proxies, daemons and controllers with this release first"
                )
            return await self._change_format(str(request["name"]), number)

        return {"status": status, "fence": fence, "release": release, "enable_format": enable_format}

    def describe(self, name: str) -> dict[str, Any]:
        device = self._device(name)
        statistics = device.statistics()._asdict()
        statistics["progress"] = statistics["progress"].hex()
        return {"path": str(device.path), "notes": device.notes, **statistics, "uuid": device.uuid.hex()}

    async def fence(self, name: str, reason: str) -> Answer:
        """Take a device out of service for writing. Raises Refused."""
        async with self.turn:
            device = self._device(name)
            if device.fenced:
                raise Refused(f"{name} is already fenced: {device.fenced}")
            device.fence(reason or "taken out of service by an operator")
            self._say(name, device)
            return self.describe(name)

    async def release(self, name: str) -> Answer:
        """Let a device take writes again, opened anew where that has to be. Raises Refused."""
        async with self.turn:
            device = self._device(name)
            reason = device.fenced
            if not reason:
                raise Refused(f"{name} takes writes already")
            try:
                if self._is_gone(device):
                    device = await self._open_anew(name)
                try:
                    device.release_fence()
                except DeviceFenced:
                    device.keep_fence()
                    device = await self._open_anew(name)
                    device.release_fence()
            except (OSError, RingsteadError) as error:
                raise Refused(f"{name} can't be released: {error}") from error
            if _is_for_a_failed_read(reason):
                self._released_s[name] = trio.current_time()
            self._say(name, device)
            return self.describe(name)

    async def _change_format(self, name: str, number: int) -> Answer:
        """The device is closed meanwhile, so its clients agree on a protocol version anew. Raises Refused."""
        async with self.turn:
            path = self._device(name).path
            try:
                await self._close(name)
                try:
                    await trio.to_thread.run_sync(old_format.enable_format, path, number)
                finally:
                    await self._open(name)
            except (OSError, DeviceError, RingsteadError) as error:
                raise Refused(f"{name}: {error}") from error
            return self.describe(name)

    def _device(self, name: str) -> Device:
        device = self._devices.get(name)
        if device is None and name in self._closed:
            raise Refused(f"{name} is not open: {self._closed[name]}; the service keeps retrying")
        if device is None:
            raise Refused(f"this process serves no device {name!r}; it serves {', '.join(self._devices) or 'none'}")
        return device

    async def _open_anew(self, name: str) -> Device:
        """Close a device and open it again, in place. Raises RingsteadError; it is tried again then."""
        await self._close(name)
        return await self._open(name)

    async def _close(self, name: str) -> None:
        device = await self._server.remove_device(name)
        del self._devices[name]
        self._closed[name] = "it is being reopened"
        await trio.to_thread.run_sync(device.close)

    async def _replace(self, name: str, gone: Device) -> None:
        """Open what is now where a device's directory was, or the same once more."""
        async with self.turn:
            if self._devices.get(name) is gone:
                with suppress(RingsteadError, OSError):
                    device = await self._open_anew(name)
                    if device.fenced.startswith(NO_ROOM_TO_PUBLISH):
                        device.release_fence()

    def _check_mounted(self, name: str) -> None:
        """Raise RingsteadError if a device's directory is empty and its file system is gone, or if its disk fails."""
        if name not in self._homes:
            return
        path, file_system = self._homes[name]
        try:
            unmounted = _place_of(path) is None and _file_system_of(path) != file_system
        except OSError as error:
            raise RingsteadError(f"device {path}: {error}") from error
        if unmounted:
            raise RingsteadError(f"{path} is empty, and on another file system than before: its disk is not mounted")

    async def _open(self, name: str) -> Device:
        """Open a closed device again, and serve it. Raises RingsteadError, and notes the failure."""
        try:
            self._check_mounted(name)
            device = await trio.to_thread.run_sync(self._open_device, name)
        except RingsteadError as error:
            self._could_not_open(name, error)
            raise
        self._closed.pop(name, None)
        self._devices[name] = device
        self._server.add_device(name, device)
        log.info("a device was reopened", device=name, notes=device.notes)
        return device

    async def _try_again(self, name: str) -> None:
        async with self.turn:
            if name in self._devices:  # somebody else has opened it
                self._closed.pop(name, None)
                return
            with suppress(RingsteadError):
                await self._open(name)

    def _could_not_open(self, name: str, error: RingsteadError) -> None:
        if self._closed.get(name) != str(error):
            log.error("a device can't be opened; retrying", device=name, reason=str(error))
        self._closed[name] = str(error)


def _file_system_of(path: Path) -> int:
    """The file system that a path is on, or would be."""
    while not path.exists() and path != path.parent:
        path = path.parent
    return os.stat(path).st_dev


def _place_of(path: Path) -> tuple[int, int] | None:
    """File system and inode of the identity of the device in a directory; None if there is none. Raises OSError."""
    try:
        found = os.stat(path / "device.json")
    except (FileNotFoundError, NotADirectoryError):
        return None
    return found.st_dev, found.st_ino


def _is_for_a_failed_read(fence_reason: str) -> bool:
    """Return whether a device was fenced because a read failed. A fence is stored as text alone, so that has to tell."""
    return fence_reason.startswith(READ_FAILED)
