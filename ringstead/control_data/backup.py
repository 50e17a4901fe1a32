"""Collects a backup on one machine of a running cluster: its files, the store's records and the scheduler's.

Files are found by name in the cluster's folder, and through the settings that name them, so that certificates and master
keys in other places are not forgotten. Joined nodes are asked for what they have of their own.
"""

from __future__ import annotations

import dataclasses
import os
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import BinaryIO, Final

import trio

from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ring.moves import moving_dir
from ringstead.control_data.archive import Backup, Places, SavedFile, SavedRecord
from ringstead.control_data.replication import read_marker
from ringstead.control_data.sqlite_file import SqliteFile, sqlite_path
from ringstead.control_data.store_records import NODES, read_records
from ringstead.control_data.stored_database import BLOCK_BYTES, StoredDatabase
from ringstead.errors import ConfigError, RingsteadError, UsageError
from ringstead.node import own_files
from ringstead.node.record import Record
from ringstead.settings.cluster_key import cluster_keys, is_copy, parse_key_file
from ringstead.settings.config import ControllerConfig, ProxyConfig, ServiceConfig
from ringstead.settings.config_file import load, load_any, read_document
from ringstead.settings.key_generations import Generations
from ringstead.settings.sizes import size_text

_PATTERNS: Final = ("*.toml", "*.ring", "*.memory", "node.json", "controllers.json", "credentials.env")
_BESIDE_KEY: Final = ("master.keys", "cluster.home", "cluster.copy", "tls/*")
_READ_ATTEMPTS: Final = 5


def normal(path: Path) -> Path:
    """Absolute and without `..`; links are not followed."""
    return Path(os.path.abspath(path))


def require_room(folder: Path, size_bytes: int) -> None:
    """Raise RingsteadError unless the folder's file system has that much free."""
    free_bytes = shutil.disk_usage(folder).free
    if free_bytes < size_bytes:
        raise RingsteadError(f"{folder} has {size_text(free_bytes)} free, and the backup needs {size_text(size_bytes)}")


def saved_generations(backup: Backup) -> Generations:
    """Return the cluster keys that a backup has. Raises UsageError."""
    content = next((one.data for one in backup.files if one.path == backup.places.key_file), b"")
    try:
        return parse_key_file(content)
    except ValueError:
        raise UsageError("the backup has no cluster key that this version can read; use another backup") from None


async def collect(
    store: ObjectStore,
    folder: Path,
    proxy_file: Path,
    more_files: Sequence[Path] = (),
    scratch: Path | None = None,
    spare_bytes: int = 0,
) -> Backup:
    """Collect a backup. `folder` is the cluster's on this machine. Raises RingsteadError, StoreError and OSError.

    The database becomes a file in the folder `scratch`. Without one it is held in memory.
    A copy of SQLite's is begun only if it leaves `spare_bytes` free there.
    """
    if scratch is None:
        with tempfile.TemporaryDirectory() as name:
            backup = await collect(store, folder, proxy_file, more_files, Path(name))
            return dataclasses.replace(backup, scheduler=backup.scheduler_image())
    folder, proxy_file = normal(folder), normal(proxy_file)
    proxy = load(ProxyConfig, proxy_file)
    services = {**dict(_services(proxy_file.parent)), proxy_file: proxy}
    controller_file = next((path for path, one in services.items() if isinstance(one, ControllerConfig)), None)
    controller = load(ControllerConfig, controller_file) if controller_file else None
    records = await read_records(store)
    stored, image = StoredDatabase(store, cluster_keys(proxy.cluster_key_file)), scratch / "controller.db"
    scheduler = image if await _copy_database(controller, stored, image, spare_bytes) else b""
    files = _files(folder, [*services, *more_files], list(services.values()), proxy.devices_dir)
    places = Places(folder, proxy_file, normal(proxy.cluster_key_file), controller_file)
    nodes = await _nodes(records, proxy.cluster_key_file)
    return Backup(store.now_us() // 1_000_000, proxy.node, places, files, tuple(records), scheduler, nodes)


async def _nodes(records: Sequence[SavedRecord], key_file: Path) -> bytes:
    for one in records:
        if (one.kind, one.name) == (NODES, "record"):
            return own_files.dumps(await own_files.ask_own_files(Record.loads(one.data).members, key_file))
    return b""


def _services(folder: Path) -> Iterator[tuple[Path, ServiceConfig]]:
    for path in sorted(folder.glob("*.toml")):
        if path.with_suffix(".memory").exists():
            continue  # a topology, which may be larger than settings can be
        if "service" in read_document(path):
            yield path, load_any(path)
        elif path.stem == "controller":
            raise ConfigError(f'{path}: add the line service = "controller", so that its database is backed up')


def _files(folder: Path, named: list[Path], services: list[ServiceConfig], devices: Path) -> tuple[SavedFile, ...]:
    paths = {*named, *(path for pattern in _PATTERNS for path in folder.glob(pattern))}
    for config in services:
        paths.update(moving_dir(config.ring_file).glob("*"))
        paths.update(path for pattern in _BESIDE_KEY for path in config.cluster_key_file.parent.glob(pattern))
        for name, value in dataclasses.asdict(config).items():
            if isinstance(value, Path) and name.endswith("_file") and name != "log_file":
                paths.add(value)
        if isinstance(config, ControllerConfig) and config.topology_file:
            paths.update(config.topology_file.with_suffix(suffix) for suffix in (".memory", ".ring"))
    key_files = [config.cluster_key_file for config in services]
    files = [_saved(path) for path in own_files.without_identity(map(normal, paths), key_files)]
    links = [path for path in sorted(normal(devices).glob("*")) if path.is_symlink()]
    return (*files, *(SavedFile(path, 0, *_owners(path.parent), link=os.readlink(path)) for path in links))


def _saved(path: Path) -> SavedFile:
    return SavedFile(path, path.stat().st_mode & 0o666, *_owners(path), data=path.read_bytes())


def _owners(path: Path) -> tuple[str, str]:
    """Return a file's user and group by name, since numbers differ between machines."""
    try:
        return path.owner(), path.group()
    except KeyError:
        return "", ""


async def _copy_database(
    config: ControllerConfig | None, stored: StoredDatabase, image: Path, spare_bytes: int
) -> bool:
    """Copy the database itself where that is the active one, else its copy in the store. False if there is neither."""
    if config is not None and not (config.database and is_copy(config.cluster_key_file)):  # that is the original's
        path = sqlite_path(config)
        if path is None:
            from ringstead.control_data import postgresql

            await trio.to_thread.run_sync(postgresql.dump_to, config.database, image)
            return True
        head = await stored.head()
        with closing(SqliteFile(path)) as file:
            if file.exists and (config.failover == "off" or read_marker(path).owns(head)):
                require_room(image.parent, path.stat().st_size + spare_bytes)
                await trio.to_thread.run_sync(file.copy_to, image)
                return True
    require_room(image.parent, await _stored_bytes(stored) + spare_bytes)
    with image.open("w+b") as copy:
        for _ in range(_READ_ATTEMPTS - 1):
            with suppress(StoreError):  # a busy controller overwrites blocks while they are read
                return await _fetch_database(stored, copy)
        return await _fetch_database(stored, copy)


async def _stored_bytes(stored: StoredDatabase) -> int:
    with suppress(StoreError):  # the fetch tries again, and reports it
        if head := await stored.head():
            return len(head.blocks) * BLOCK_BYTES
    return 0


async def _fetch_database(stored: StoredDatabase, copy: BinaryIO) -> bool:
    if head := await stored.head():
        await stored.fetch(head, copy)
    return copy.seek(0, os.SEEK_END) > 0
