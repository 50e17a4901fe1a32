"""What a cluster backup keeps of each node, so that one backup brings back all machines.

Most of a node's folder is the same on all nodes, or is written at every start. Each agent describes the rest: its settings
and the files that they name, where its disks are mounted, and the identity of its host.

Invariant: the node's own key, `identity.pem`, is in no backup and no answer, even if a setting names it.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from ringstead.errors import RingsteadError, UsageError
from ringstead.node import disks, protocol
from ringstead.node.controllers import assignment
from ringstead.node.kept_disks import read_kept
from ringstead.node.record import Member
from ringstead.node.state import Node
from ringstead.settings.wire_tls import TlsFiles

if TYPE_CHECKING:
    from cattrs import Converter

REQUEST: Final = "own-files"
HOST_IDENTITY: Final = "host.json"
_DEFINITIONS: Final = "storage-definitions"


@dataclass(frozen=True)
class OwnFile:
    """A file. Its owners are names, since numbers differ between machines."""

    path: str
    mode: int
    owner: str
    group: str
    data: bytes = field(repr=False)


@dataclass(frozen=True)
class OwnFolder:
    """A folder with data. `mount` is its file system's mount point, and `uuid` that of its device or storage, if known."""

    path: str
    mount: str
    uuid: str = ""


@dataclass(frozen=True)
class OwnHost:
    """A compute host.

    folders   its folder, the local storage in that, and the directories that were added for it alone
    files     the definitions of added storage, with their secrets
    """

    uuid: str
    folders: tuple[OwnFolder, ...] = ()
    files: tuple[OwnFile, ...] = ()


@dataclass(frozen=True)
class OwnFiles:
    """One node. `settings` is its node.toml, and `disks` go by their names."""

    number: int
    settings: str = field(repr=False)
    files: tuple[OwnFile, ...] = ()
    disks: dict[str, OwnFolder] = field(default_factory=dict)
    host: OwnHost | None = None


def dumps(nodes: Sequence[OwnFiles]) -> bytes:
    return json.dumps(_converter().unstructure(list(nodes))).encode()


def loads(data: bytes) -> list[OwnFiles]:
    """The reverse of `dumps`. Empty data has no nodes. Raises UsageError."""
    from cattrs.errors import BaseValidationError

    try:
        return _converter().structure(json.loads(data or b"[]"), list[OwnFiles])
    except (ValueError, TypeError, BaseValidationError):
        raise UsageError("the backup's list of nodes is damaged; use another backup") from None


def _converter() -> Converter:
    from cattrs.preconf.json import make_converter  # an agent needs it once a day

    return make_converter()


async def ask_own_files(members: Sequence[Member], key_file: Path) -> list[OwnFiles]:
    """Ask every member's agent. Those that are down, or run an earlier release, are left out."""
    found: list[OwnFiles] = []

    async def ask(member: Member) -> None:
        with suppress(RingsteadError):
            found.extend(loads((await protocol.ask_member(member, key_file, {"do": REQUEST}))["nodes"]))

    async with trio.open_nursery() as nursery:
        for member in members:
            nursery.start_soon(ask, member)
    return sorted(found, key=lambda one: one.number)


def describe(node: Node) -> OwnFiles:
    """Read this node's files. Blocks. Raises RingsteadError."""
    try:
        mounts = disks.read_mounts()
        folders = {name: _folder(path, mounts, _device_uuid(path)) for name, path in node.disk_paths().items()}
        files = tuple(_file(path) for path in without_identity(_paths(node), [node.directory.key_file]))
        host = _host(node, mounts) if node.settings.config.run_compute else None
        return OwnFiles(node.member.number, node.settings.file.read_text(), files, folders, host)
    except OSError as error:
        raise RingsteadError(f"{node.member} can't read {error.filename}: {error.strerror}") from error


def without_identity(paths: Iterable[Path], key_files: Iterable[Path]) -> list[Path]:
    """Return the files that exist, sorted, but not the node's own key beside one of these cluster keys. Raises OSError."""
    identities = [path for key_file in key_files if (path := TlsFiles(key_file).identity).exists()]
    files = sorted({path for path in paths if path.is_file()})
    return [path for path in files if not any(map(path.samefile, identities))]


def _paths(node: Node) -> Iterator[Path]:
    state = node.directory.path
    yield from (state / "master.keys", state / assignment.FILE_NAME, node.directory.credentials_file)
    for config in node.services():
        for name in node.settings.tables.get(config.service, {}):
            value = getattr(config, name)
            if isinstance(value, Path) and name.endswith("_file"):
                yield value


def _device_uuid(path: Path) -> str:
    with suppress(UsageError, OSError):  # a failed disk must not stop the backup
        return read_kept(path).uuid.hex()
    return ""


def _host(node: Node, mounts: Sequence[disks.Mount]) -> OwnHost | None:
    """Return this node's identity as a host, its storage folders and its definitions; None if it has no identity."""
    from scheduler.drivers.hypervisor import HypervisorError  # most nodes never need these
    from scheduler.drivers.storage import StorageKind
    from scheduler.libvirt.agent.files import read_record
    from scheduler.libvirt.agent.identity import Identity
    from scheduler.libvirt.definitions import Definition, in_use
    from scheduler.libvirt.model import local_sr

    top = node.compute().data_dir
    paths = sorted((top / _DEFINITIONS).glob("[!.]*"))
    try:
        identity = read_record(top / HOST_IDENTITY, Identity)
        definitions = [read_record(path, Definition) for path in paths if path.suffix == ".json"]
    except HypervisorError as error:
        raise RingsteadError(str(error)) from error
    if identity is None:
        return None
    folders = [_folder(top, mounts), _folder(top / "disks", mounts, local_sr(identity.uuid))]
    added = (each for each in in_use(filter(None, definitions)).values() if each.is_for(node.member.name))
    directories = (each for each in added if each.spec.kind is StorageKind.DIRECTORY)
    folders += [_folder(Path(each.spec.path), mounts, each.sr) for each in directories]
    return OwnHost(identity.uuid, tuple(folders), tuple(map(_file, paths)))


def _folder(path: Path, mounts: Sequence[disks.Mount], uuid: str = "") -> OwnFolder:
    return OwnFolder(str(path), str(disks.mount_of(path.resolve(), mounts).point), uuid)


def _file(path: Path) -> OwnFile:
    file = OwnFile(str(path), path.stat().st_mode & 0o666, "", "", path.read_bytes())
    with suppress(KeyError):
        return dataclasses.replace(file, owner=path.owner(), group=path.group())
    return file
