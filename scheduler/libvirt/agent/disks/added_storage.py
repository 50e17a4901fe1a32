"""The storage that operators have added: this host's copy of the definitions, and the table of kinds.

See `scheduler.libvirt.definitions`. Each definition is a file in a folder that only the agent's user can enter. Its secret
is a second file, from which QEMU's tools read it.
"""

from __future__ import annotations

import tempfile
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.drivers.storage import StorageKind
from scheduler.libvirt.agent.access import require_group
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.files import encode_record, read_record, sync, write_file
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.storage.base import Storage
from scheduler.libvirt.agent.storage.ceph.storage import CephStorage
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.storage.folder import LABEL, Label, label
from scheduler.libvirt.agent.storage.iscsi.storage import IscsiStorage
from scheduler.libvirt.agent.storage.network import NetworkStorage
from scheduler.libvirt.agent.vms import checked_id
from scheduler.libvirt.calls.storage import KeepDefinitions, ProbeStorage, ReadDefinitions
from scheduler.libvirt.definitions import Definition, in_use, lacking

PROBE_S_MAX: Final = 30.0
MAINTAIN_EVERY_S: Final = 10.0
SIGN: Final = ".added"
"""A file in a directory with the id of the definition under which it was last added."""
_LOCK: Final = "storage definitions"

log = structlog.get_logger("scheduler.agent")


@dataclass(frozen=True)
class StorageBackend:
    """`open` does no I/O. `probe` answers `ProbeStorage`."""

    open: Callable[[Host, Definition, Path], Storage]
    probe: Callable[[Host, ProbeStorage], Awaitable[str]]


def _open_directory(host: Host, definition: Definition, secret_file: Path) -> Storage:
    spec, shared = definition.spec, definition.spec.kind is StorageKind.SHARED
    return Directory(Path(spec.path), definition.sr, spec.name, host.uuid, shared=shared, tags=frozenset(spec.tags))


async def _probe_directory(host: Host, call: ProbeStorage) -> str:
    if call.repair:
        raise Refused(f"storage {call.definition.spec.name} has no label to repair")
    return await trio.to_thread.run_sync(_see_directory, call, host.group, abandon_on_cancel=True)


def _see_directory(call: ProbeStorage, group: int | None) -> str:
    """The label could be a copy. The sign is new, so a host that finds it has the same folder as the first host."""
    path, sign = Path(call.definition.spec.path), call.definition.id.encode()
    if not path.is_dir():
        raise Refused(f"{path} is not a folder; create or mount it first")
    require_group(path, group)
    if call.is_first:
        sr = label(path, str(uuid.uuid4()))
        write_file(path / SIGN, sign)
        return sr
    with tempfile.NamedTemporaryFile(dir=path, prefix=".probe-"):  # also makes an NFS client forget cached names
        found = read_record(path / LABEL, Label)
        if found is None or not (path / SIGN).exists() or (path / SIGN).read_bytes() != sign:
            raise Refused(f"{path} is not the folder that the other hosts have there; mount the same export on all")
    return found.uuid


def _network_kind(kind: type[NetworkStorage]) -> StorageBackend:
    async def probe(host: Host, call: ProbeStorage) -> str:
        storage = kind(host, call.definition, _secret_file(host, call.definition))
        try:
            return await storage.probe(prepare=call.is_first, repair=call.repair)
        finally:
            await storage.close()

    return StorageBackend(kind, probe)


KINDS: Final = {
    StorageKind.DIRECTORY: StorageBackend(_open_directory, _probe_directory),
    StorageKind.SHARED: StorageBackend(_open_directory, _probe_directory),
    StorageKind.ISCSI: _network_kind(IscsiStorage),
    StorageKind.CEPH: _network_kind(CephStorage),
}


def _folder(host: Host) -> Path:
    return host.settings.folder.absolute() / "storage-definitions"


def _secret_file(host: Host, definition: Definition) -> Path:
    return _folder(host) / f"{checked_id(definition.id)}.secret"


def _write(host: Host, definition: Definition) -> None:
    """Store a storage's secret and definition in their files.

    The record comes last. After a crash before it, the controller sends the definition again.
    """
    secret = _secret_file(host, definition)
    if definition.spec.secret and not definition.removed:
        write_file(secret, definition.spec.secret.encode(), 0o600)
    else:
        secret.unlink(missing_ok=True)
    write_file(secret.with_suffix(".json"), encode_record(definition.without_secret()), 0o600)


async def open_added_storage(host: Host) -> None:
    """Read the definitions. Raises Unreadable, OSError."""
    folder = _folder(host)
    folder.mkdir(mode=0o700, exist_ok=True)
    sync(folder.parent)
    for path in sorted(folder.glob("*.json")):
        if (definition := read_record(path, Definition)) is not None:
            secret = path.with_suffix(".secret")
            spec = replace(definition.spec, secret=secret.read_text() if secret.exists() else "")
            await _apply(host, replace(definition, spec=spec))


async def _apply(host: Host, definition: Definition) -> None:
    sr, before = definition.sr, in_use(host.definitions.values()).get(definition.sr)
    host.definitions[definition.id] = definition
    if (after := in_use(host.definitions.values()).get(sr)) == before:
        return
    old = host.storages.pop(sr, None)
    if after is not None and after.is_for(host.name):
        new = KINDS[after.spec.kind].open(host, after, _secret_file(host, after))
        if isinstance(old, Directory) and isinstance(new, Directory) and before is not None and before.id == after.id:
            old.tags = new.tags
            new = old  # a new one would delete the layers that the old one is making
        host.storages[sr] = new
    if isinstance(old, NetworkStorage):
        await old.close()
        if sr not in host.storages:
            await old.forget_login()


async def probe_storage(host: Host, call: ProbeStorage, channel: Channel) -> str:
    try:
        with trio.move_on_after(PROBE_S_MAX):
            return await KINDS[call.definition.spec.kind].probe(host, call)
    except HypervisorError as error:
        raise Refused(f"host {host.name}: {error}") from error
    raise Refused(f"host {host.name}: storage {call.definition.spec.name} has not answered for {PROBE_S_MAX:.0f} s")


async def keep_definitions(host: Host, call: KeepDefinitions, channel: Channel) -> None:
    async with host.locks[_LOCK]:
        for definition in lacking(host.definitions.values(), call.definitions):
            await trio.to_thread.run_sync(_write, host, definition)
            await _apply(host, definition)


async def read_definitions(host: Host, call: ReadDefinitions, channel: Channel) -> tuple[Definition, ...]:
    return tuple(host.definitions.values())


async def maintain_added_storage(host: Host) -> None:
    """Notice storage that fails or recovers while nobody asks, and finish what crashes have left on it."""
    busy: set[str] = set()
    problems: dict[str, str] = {}

    async def maintain(storage: Storage) -> None:
        try:
            (report,) = await host.watch.reports([storage])
            if isinstance(storage, NetworkStorage) and not report.problem:
                await storage.maintain()
        except (HypervisorError, OSError) as error:
            if problems.get(storage.uuid) != str(error):
                log.warning("leftovers on a storage stay for now", storage=storage.name, reason=str(error))
            problems[storage.uuid] = str(error)
        finally:
            busy.discard(storage.uuid)

    async with trio.open_nursery() as nursery:
        while True:
            for sr in (in_use(host.definitions.values()).keys() & host.storages.keys()) - busy:
                busy.add(sr)
                nursery.start_soon(maintain, host.storages[sr])
            await trio.sleep(MAINTAIN_EVERY_S)


HANDLERS: Final[Handlers] = {
    ProbeStorage: probe_storage,
    KeepDefinitions: keep_definitions,
    ReadDefinitions: read_definitions,
}
