"""Making an empty drive the successor of a storage directory's old one. See `scheduler.libvirt.controller.drives`.

Invariants:
- Nothing is deleted or overwritten. Only an empty folder is labelled, and the label comes last.
- The disk service lets go of the old drive before the new one has its label. So it never takes one for the other.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

import trio

from scheduler.drivers.hypervisor import Refused
from scheduler.drivers.replication import reserve_bytes
from scheduler.libvirt.agent.access import require_group, shared_group
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.disks.added_storage import PROBE_S_MAX
from scheduler.libvirt.agent.files import read_record
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.ring import without_store
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.storage.folder import FOLDERS, JOURNAL, LABEL, Label, label
from scheduler.libvirt.calls.storage import PrepareDrive
from scheduler.libvirt.model import local_sr


async def prepare_drive(host: Host, call: PrepareDrive, channel: Channel) -> None:
    """See `PrepareDrive`."""
    async with host.locks[call.sr]:
        path = _path_of(host, call)
        try:
            with trio.fail_after(PROBE_S_MAX):
                is_new = await trio.to_thread.run_sync(_is_new_drive, host, path, call, abandon_on_cancel=True)
            if is_new and not call.only_checks:
                await _label(host, path, call.sr)
        except trio.TooSlowError:
            raise Refused(f"host {host.name}: {path} has not answered for {PROBE_S_MAX:.0f} s") from None
        except OSError as error:
            raise Refused(f"host {host.name}: {path}: {error.strerror}; mount a drive there that works") from error
        except Refused as error:
            raise Refused(f"host {host.name}: {error}") from error


def _path_of(host: Host, call: PrepareDrive) -> Path:
    directories = {sr: each for sr, each in host.storages.items() if isinstance(each, Directory)}
    if not call.path:
        if call.sr not in directories:
            raise Refused(f"host {host.name} has no such directory")
        return directories[call.sr].folder.path
    for each in directories.values():
        if Path(call.path) in (each.folder.path, each.real_path):
            raise Refused(f"{call.path} is the folder of storage {each.name}; to renew that one, give no path")
    return Path(call.path)


def _is_new_drive(host: Host, path: Path, call: PrepareDrive) -> bool:
    """Tell whether the folder still needs its label. Raises Refused and OSError if it is unfit. Blocks."""
    if not path.is_dir():
        raise Refused(f"{path} is not a folder; create it, and mount the new drive there")
    if (found := read_record(path / LABEL, Label)) is not None:
        if found.uuid != call.sr:
            raise Refused(f"{path} holds another storage, {found.uuid}; mount an empty drive there")
        return False
    if not call.allows_folder and not _is_drive(path):
        raise Refused(f"no drive is mounted at {path}; mount one, or give --allow-folder to use the drive below it")
    if names := sorted(each.name for each in path.iterdir() if not is_harmless(each)):
        raise Refused(f"{path} is not empty (it has {names[0]}); mount an empty drive there")
    # The host's own directory needs no mode of its own, since the host's folder keeps others out.
    is_own = call.sr == local_sr(host.uuid) and shared_group(path) == host.group
    if not is_own or not os.access(path, os.W_OK):
        require_group(path, host.group)
    space = os.statvfs(path)
    room_bytes = max(0, space.f_bavail * space.f_frsize - reserve_bytes(space.f_blocks * space.f_frsize))
    if room_bytes < call.needed_bytes:
        needed_mib = -(-call.needed_bytes >> 20)
        raise Refused(f"{path} has room for {room_bytes >> 20} MiB, and the copies take {needed_mib} MiB")
    return True


def _is_drive(path: Path) -> bool:
    return path.resolve().is_mount() and path.stat().st_dev != Path("/").stat().st_dev


def is_harmless(path: Path) -> bool:
    """Tell whether `mkfs` or an interrupted labelling has left this."""
    if path.name in FOLDERS:
        return path.is_dir() and not any(path.iterdir())
    return path.name in ("lost+found", JOURNAL) or path.name.startswith(f".{LABEL}.")


async def _label(host: Host, path: Path, sr: str) -> None:
    async with without_store(host, sr):
        await trio.to_thread.run_sync(label, path, sr)
        if isinstance(old := host.storages.get(sr), Directory):  # it remembers the old drive's folders
            host.storages[sr] = Directory(path, sr, old.name, host.uuid, shared=False, tags=old.tags)


HANDLERS: Final[Handlers] = {PrepareDrive: prepare_drive}
