"""Lists and reads the files of mounted file systems.

Problem: a download can be larger than any message, its client can go away, and its reader can be replaced.

Idea: a folder is walked in the order of its names, and each question says where the last reply ended. So the reader keeps
no state, and every question can be repeated.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from scheduler.backup_files.guest.file_systems import FileSystem, ReadError
from scheduler.backup_files.guest.protocol import (
    DATA_BYTES_MAX,
    DEPTH_MAX,
    ENTRIES_MAX,
    PATH_BYTES_MAX,
    TEXT_CHARS_MAX,
    TOP,
    text_chars,
)

Json = dict[str, Any]

LINKS_MAX: Final = 40
"""As in Linux."""
_GET_FLAGS: Final = 0x80086601
_ENCRYPTED: Final = 0x800
"""`FS_IOC_GETFLAGS` and `FS_ENCRYPT_FL` of linux/fs.h."""
_FSCRYPT: Final = "it is encrypted with fscrypt; restore the disk as a new volume, and unlock it there"
_KINDS: Final = {stat.S_IFREG: "file", stat.S_IFDIR: "folder", stat.S_IFLNK: "link"}
_FULL_CHARS: Final = TEXT_CHARS_MAX - 8 * PATH_BYTES_MAX
"""With more text, a reply takes no further entry. The rest is room for the last entry, the path and a warning."""


class NoSuchPath(ReadError):
    """The user's: the backup has nothing at a path."""


# ------------------------------------------------------------------------------------------------------------------ paths


def locate(file_systems: Mapping[str, FileSystem], path: str) -> str:
    """Return the reader's own path for a user's, without links. Raises ReadError, OSError.

    A path begins with a file system's name. That may be left out if only one file system has the path's first folder.
    """
    first, *rest = names = [name for name in path.split("/") if name]
    if first in file_systems:
        return _resolve(file_systems[first].folder(), rest)
    holders = []
    for each in file_systems.values():
        try:
            if _has_at_top(each, first):
                holders.append(each)
        except ReadError:  # it is not mounted, and has a `problem`
            continue
        except OSError as error:
            raise ReadError(f"/{each.name}/{first}: {_reason(error)}; begin the path with a file system") from None
    if len(holders) == 1:
        return _resolve(holders[0].folder(), names)
    if holders:
        choices = " or ".join(f"/{each.name}/{first}" for each in holders)
        raise NoSuchPath(f"several file systems have /{first}; begin the path with {choices}")
    closed = [each for each in file_systems.values() if each.problem and each.kind not in ("", "swap")]
    hint = f"; /{closed[0].name} was not searched, because {closed[0].problem}" if closed else ""
    raise NoSuchPath(f"no file system of the backup has /{first}{hint}")


@lru_cache(maxsize=ENTRIES_MAX)
def _has_at_top(file_system: FileSystem, name: str) -> bool:
    """Tell whether its root has the name. Without the cache, twins would be mounted in turn for every question."""
    return _exists(f"{file_system.folder()}/{name}")


def _exists(path: str) -> bool:
    """Tell whether something is at a path. Raises OSError where `os.path.lexists` would take damage for absence."""
    try:
        os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


def _resolve(root: str, names: list[str]) -> str:
    """Follow names and links from the root of a file system, and never leave it."""
    reached: list[str] = []
    pending = names[::-1]
    link_count = 0
    while pending:
        name = pending.pop()
        if name == "..":
            del reached[-1:]
        elif name not in ("", "."):
            folder = "/".join([root, *reached])
            path = f"{folder}/{name}"
            if not _exists(path):
                _require_plain(folder)
                raise NoSuchPath(f"the backup has no {shown(path)}" + (", to which a link leads" if link_count else ""))
            if not os.path.islink(path):
                reached.append(name)
                continue
            link_count += 1
            if link_count > LINKS_MAX:
                raise ReadError(f"{shown(path)}: its links form a loop")
            target = _target(path)
            if target.startswith("/"):
                reached.clear()
            pending += target.split("/")[::-1]
    return "/".join([root, *reached])


def shown(path: str) -> str:
    """Return the user's path for one of the reader's."""
    return path.removeprefix("/mnt")


def _target(link: str) -> str:
    """Return a link's target. ntfs-3g puts the mount point before that of a junction, which is taken off again."""
    root = "/".join(link.split("/")[:3])
    target = os.readlink(link)
    return target.removeprefix(root) if target.startswith(f"{root}/") else target


def _require_plain(folder: str) -> None:
    """Raise ReadError if the folder is encrypted. Its names would be shown as random text."""
    with suppress(OSError):  # most kinds of file system have no flags
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            flags = int.from_bytes(fcntl.ioctl(descriptor, _GET_FLAGS, bytes(8))[:4], "little")
        finally:
            os.close(descriptor)
        if flags & _ENCRYPTED:
            raise ReadError(f"{shown(folder)}: {_FSCRYPT}")


@lru_cache(maxsize=DEPTH_MAX)
def _names(folder: str) -> list[str]:
    """Return the sorted names in a folder. Raises ReadError, OSError."""
    _require_plain(folder)
    return sorted(set(os.listdir(folder)))  # a damaged folder can have a name twice


def _entry(path: str, name: str) -> Json:
    """Describe what is at a path, without following a link. A failure becomes the entry's `problem`."""
    try:
        about = os.lstat(path)
        kind = _KINDS.get(stat.S_IFMT(about.st_mode), "special")
        target = _target(path) if kind == "link" else ""
    except OSError as error:
        return {"name": name, "kind": "special", "problem": _reason(error)}
    if target.startswith("unsupported reparse"):  # how ntfs-3g shows them
        return {"name": name, "kind": "special", "problem": "Windows has compressed or deduplicated it"}
    return {
        "name": name,
        "kind": kind,
        "size_bytes": about.st_size if kind == "file" else 0,
        "mode": stat.S_IMODE(about.st_mode),
        "uid": about.st_uid,
        "gid": about.st_gid,
        "modified_s": int(about.st_mtime),
        "target": target,
    }


def _reason(error: Exception) -> str:
    if not isinstance(error, OSError):
        return str(error).rpartition(": ")[2]
    if error.errno in (errno.EACCES, errno.ENOKEY):  # root is refused nothing else
        return "it is encrypted"
    return f"it can't be read ({error.strerror})"


# --------------------------------------------------------------------------------------------------------------- listings


def listing(path: str, after: str, prefix: str) -> Json:
    """Return the next entries of a folder, or the one entry of anything else. Raises ReadError, OSError."""
    if not os.path.isdir(path):
        return {"entries": [_entry(path, os.path.basename(path))]}
    names = [name for name in _names(path) if name.startswith(prefix)] if prefix else _names(path)
    first = bisect_right(names, after)
    entries = []
    char_count = 0
    for name in names[first : first + ENTRIES_MAX]:
        entries.append(_entry(f"{path}/{name}", name))
        char_count += text_chars(entries[-1])
        if char_count > _FULL_CHARS:
            break
    return {"entries": entries, "is_folder": True, "has_more": first + len(entries) < len(names)}


# -------------------------------------------------------------------------------------------------------------- downloads


def batch(path: str, after: str, offset: int) -> tuple[Json, bytes]:
    """Return the next pieces of a download, and their content.

    They follow the entry `after`. With an `offset`, they begin there in that file.
    """
    pieces: list[Json] = []
    content = bytearray()
    char_count = 0
    last = [] if after in ("", TOP) else after.split("/")
    for place in _walk(path, [], last):
        name = "/".join(place) or TOP
        if name == after and not offset:
            continue
        for piece, data in _pieces("/".join([path, *place]), name, offset if name == after else 0, len(place)):
            is_full = len(content) + len(data) > DATA_BYTES_MAX or len(pieces) == ENTRIES_MAX
            if is_full or char_count > _FULL_CHARS:
                return {"pieces": pieces, "has_more": True}, bytes(content)
            pieces.append({**piece, "length": len(data)})
            content += data
            char_count += text_chars(piece["entry"])
    return {"pieces": pieces}, bytes(content)


def _walk(path: str, place: list[str], first: list[str]) -> Iterator[list[str]]:
    """Yield `place` and the places below it, parents first. Begin at `first`, which is relative to `place`."""
    if not first:
        yield place
    try:
        is_folder = stat.S_ISDIR(os.lstat(path).st_mode)
        names = _names(path) if is_folder and len(place) < DEPTH_MAX else []
    except (ReadError, OSError):  # `_pieces` has reported it
        return
    for index in range(bisect_left(names, first[0]) if first else 0, len(names)):
        name = names[index]
        yield from _walk(f"{path}/{name}", [*place, name], first[1:] if first[:1] == [name] else [])


def _pieces(path: str, name: str, offset: int, depth: int) -> Iterator[tuple[Json, bytes]]:
    """Yield the pieces of one entry, with their content. Only a file has more than one, and its holes have none."""
    entry = _entry(path, name)
    try:
        if entry["kind"] == "folder" and _names(path) and depth == DEPTH_MAX:
            raise ReadError(f"it is inside {DEPTH_MAX} folders; fetch it by itself")
        if entry["kind"] == "file":
            for at, data in _extents(path, offset, entry["size_bytes"]):
                offset = at + len(data)
                yield {"entry": entry, "offset": at}, data
            return
    except (ReadError, OSError) as error:
        entry = {**entry, "problem": _reason(error)}
    yield {"entry": entry, "offset": offset}, b""


def _extents(path: str, offset: int, size_bytes: int) -> Iterator[tuple[int, bytes]]:
    """Yield a file's data from `offset` on, with its offsets. The last one ends at `size_bytes`, and may be empty."""
    with open(path, "rb", buffering=0) as file:
        while True:
            try:
                offset = os.lseek(file.fileno(), offset, os.SEEK_DATA)
            except OSError as error:
                if error.errno != errno.ENXIO:
                    raise
                yield size_bytes, b""
                return
            data = os.pread(file.fileno(), DATA_BYTES_MAX // 2, offset)
            if not data:
                raise ReadError("it is shorter than its size")
            yield offset, data
            offset += len(data)
            if offset >= size_bytes:
                return
