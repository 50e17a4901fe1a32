"""IAM directories in the store: one object for each project, replaced only if nobody else changed it meanwhile.

Every read asks the store which document is current, and fetches and parses it only if it is a new one. So reading a
directory of thousands of users usually costs one HEAD.

Invariant: directories are in a container that version 0.1 does not read. Its proxies, which give every user all rights in
the project, therefore know no IAM user.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from proxy.identity.directory import Directory, decode_directory, encode_directory
from proxy.identity.users import IdentityError
from proxy.store.model import (
    Conditions,
    ListedObject,
    ListQuery,
    NoSuchAccount,
    NoSuchContainer,
    NoSuchObject,
    PreconditionFailed,
    PutObjectRequest,
)
from proxy.store.names import RESERVED_ACCOUNT
from proxy.store.streams import BytesBody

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
    name = (RESERVED_ACCOUNT, DIRECTORIES, project.encode())
    try:
        known = _parsed.get(project)
        if known is not None and known.etag == (await store.head_object(*name)).etag:
            return known
        info, data = await store.read_object(*name)
    except (NoSuchObject, NoSuchContainer):
        return Directory(project)
    known = _parsed.get(project)  # another task may have parsed it meanwhile
    if known is not None and known.etag == info.etag:
        return known
    return _remember(decode_directory(project, data, info.etag))


async def write_directory(store: ObjectStore, directory: Directory, *, revokes: bool = False) -> None:
    """Store a changed directory. A change that `revokes` is accepted even if the directory is full.

    Raises DirectoryChanged, DirectoryFull, Unavailable.
    """
    data = encode_directory(directory)
    if len(data) > DIRECTORY_BYTES_MAX and not revokes:
        raise DirectoryFull(
            f"the IAM entities and policies of a project take at most {DIRECTORY_BYTES_MAX >> 20} MiB; delete unused ones"
        )
    if not directory.etag:
        await store.create_container(RESERVED_ACCOUNT, DIRECTORIES, {})
    conditions = Conditions(if_match=(directory.etag,)) if directory.etag else Conditions(if_none_match=("*",))
    request = PutObjectRequest(content_type="application/json", conditions=conditions)
    try:
        info = await store.put_object(
            RESERVED_ACCOUNT, DIRECTORIES, directory.project.encode(), BytesBody(data), request
        )
    except (PreconditionFailed, NoSuchObject):
        raise DirectoryChanged(f"IAM of project {directory.project} is being changed by others; retry") from None
    _remember(replace(directory, etag=info.etag))


async def all_directories(store: ObjectStore) -> list[Directory]:
    """The directories of all projects."""
    found: list[Directory] = []
    query = ListQuery()
    while True:
        try:
            page = await store.list_objects(RESERVED_ACCOUNT, DIRECTORIES, query)
        except (NoSuchAccount, NoSuchContainer):
            return found
        found += [await read_directory(store, one.name.decode()) for one in page.items if isinstance(one, ListedObject)]
        if not page.truncated:
            return found
        query = ListQuery(marker=page.next_marker)


def _remember(directory: Directory) -> Directory:
    _parsed.pop(directory.project, None)
    if len(_parsed) >= _PARSED_MAX:
        del _parsed[next(iter(_parsed))]
    _parsed[directory.project] = directory
    return directory
