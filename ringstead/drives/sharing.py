"""Whether a key lies on the same drive as the data that it protects.

Invariant: what is under dm-crypt counts as on no drive, because the drive alone does not reveal it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from ringstead.drives.kernel import Kernel
from ringstead.drives.mounts import Mount, mount_of


@dataclass(frozen=True)
class KeyPlace:
    """Where one key file lies, compared with the data."""

    key_file: Path
    folders: tuple[Path, ...]
    """Those that share a drive or a file system with it."""
    drives: tuple[str, ...]
    """The shared drives, as far as the kernel names them."""
    is_known: bool
    """False if the drives of the key or of some folder can't be seen, as in a container."""


def key_places(kernel: Kernel, key_files: Iterable[Path], folders: Iterable[Path]) -> Iterator[KeyPlace]:
    """Compare each key file with the folders. All paths are free of links."""
    mounts = kernel.mounts()
    of_folders = {folder: mount_of(folder, mounts) for folder in folders}
    exposed = {folder: mount for folder, mount in of_folders.items() if not _is_safe(kernel, mount)}
    for key_file in key_files:
        own = mount_of(key_file, mounts)
        if _is_safe(kernel, own):
            yield KeyPlace(key_file, (), (), is_known=True)
            continue
        own_drives = kernel.drives_under(own, plain_only=True)
        sharing = []
        drives: set[str] = set()
        for folder, mount in exposed.items():
            common = own_drives & kernel.drives_under(mount, plain_only=True)
            if common or (own.kind and mount.file_system == own.file_system):
                sharing.append(folder)
                drives |= common
        is_known = all(map(kernel.drives_under, (own, *exposed.values())))
        yield KeyPlace(key_file, tuple(sharing), tuple(sorted(drives)), is_known)


def _is_safe(kernel: Kernel, mount: Mount) -> bool:
    """Whether a file system is in memory, or wholly under dm-crypt."""
    if mount.kind in ("tmpfs", "ramfs"):
        return True
    return bool(kernel.drives_under(mount)) and not kernel.drives_under(mount, plain_only=True)
