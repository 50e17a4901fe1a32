"""IAM directories in the store: one stored record for each project, replaced only if nobody else changed it meanwhile.

Every read asks the store which document is current, and fetches and parses it only if it is a new one. So reading a
directory of thousands of users usually costs one HEAD.

Invariant: directories are in a container that version 0.1 does not read. Its proxies, which give every user all rights in
the project, therefore know no IAM user.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from proxy.identity.directory import Directory, decode_directory, encode_directory
from proxy.identity.users import IdentityError
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.ballots import RecordChanged
from proxy.store.records.stored import JSON

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore

DIRECTORIES: Final = b"\x00iam"
DIRECTORY_BYTES_MAX: Final = 4 * 1024 * 1024
_PARSED_MAX: Final = 256

_parsed: dict[str, Directory] = {}
"""The last directory of each project. Shared by the process: an entry is used only for a document with its etag."""


class DirectoryChanged(IdentityError):
    """Somebody else changed the directory first. Read it and decide again."""


class DirectoryFull(IdentityError):
    """The project has too many or too long policies."""


async def read_directory(store: ObjectStore, project: str) -> Directory:
    """A project's current directory, empty if it has none. Raises CorruptRecord, Unavailable."""
    known = _parsed.get(project, Directory(project))
    stored = await store.records.read(_name(project), known_etag=known.etag)
    if stored.data is None:
        return Directory(project)
    if stored.etag == known.etag:
        return known
    known = _parsed.get(project, known)  # another task may have parsed it meanwhile
    return known if stored.etag == known.etag else _remember(decode_directory(project, stored.data, stored.etag))


async def write_directory(store: ObjectStore, directory: Directory, *, revokes: bool = False) -> None:
    """Store a changed directory. A change that `revokes` is accepted even if the directory is full.

    Raises DirectoryChanged, DirectoryFull, Unavailable.
    """
    try:
        stored = await store.records.replace(
            _name(directory.project), directory.etag, _encode(directory, revokes), JSON
        )
    except RecordChanged:
        raise DirectoryChanged(f"IAM of project {directory.project} is being changed by others; retry") from None
    _remember(replace(directory, etag=stored.etag))


async def change_directory(
    store: ObjectStore, project: str, change: Callable[[Directory], tuple[Directory, bool]]
) -> None:
    """Store what `change` makes of a directory; it also says whether it `revokes`. Raises DirectoryFull, Unavailable."""

    def change_data(data: bytes | None) -> bytes:
        return _encode(*change(Directory(project) if data is None else decode_directory(project, data, "")))

    await store.records.change(_name(project), change_data, JSON)


async def all_directories(store: ObjectStore) -> list[Directory]:
    return [await read_directory(store, name) for name in await store.records.etags(RESERVED_ACCOUNT, DIRECTORIES)]


def check_room(directory: Directory) -> None:
    """Check that `write_directory` could store the directory. Raises DirectoryFull."""
    _encode(directory, revokes=False)


def _name(project: str) -> ObjectName:
    return ObjectName(RESERVED_ACCOUNT, DIRECTORIES, project.encode())


def _encode(directory: Directory, revokes: bool) -> bytes:
    data = encode_directory(directory)
    if len(data) > DIRECTORY_BYTES_MAX and not revokes:
        raise DirectoryFull(
            f"the IAM entities and policies of a project take at most {DIRECTORY_BYTES_MAX >> 20} MiB; delete unused ones"
        )
    return data


def _remember(directory: Directory) -> Directory:
    _parsed.pop(directory.project, None)
    if len(_parsed) >= _PARSED_MAX:
        del _parsed[next(iter(_parsed))]
    _parsed[directory.project] = directory
    return directory
